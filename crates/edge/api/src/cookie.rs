//! The cookie of a login, and the check that a request comes from the console itself.

use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, header};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use sha2::{Digest as _, Sha256};

/// The console sends this header, with the path below which it reaches the node. A page of another origin cannot,
/// because the node answers no preflight request.
const CONSOLE_HEADER: &str = "x-bifrust-console";

/// Whether a page of this origin has sent the request. `SameSite` alone would let in other ports and sibling domains.
pub(crate) fn is_from_console(headers: &HeaderMap) -> bool {
    let is_same_origin = match (text(headers, "sec-fetch-site"), text(headers, "origin")) {
        (Some(site), _) => site == "same-origin",
        // Browsers send Sec-Fetch-Site only with HTTPS and to the loopback interface.
        (None, Some(origin)) => {
            origin.split_once("://").map(|(_, host)| host) == text(headers, "host")
        }
        (None, None) => true,
    };
    is_same_origin && headers.contains_key(CONSOLE_HEADER)
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    Some(headers.get(name)?.to_str().unwrap_or_default())
}

/// Whether the browser uses HTTPS. A proxy may have ended its TLS. Browsers send no `Origin` with a GET.
pub(crate) fn is_https(request: &HeaderMap, has_tls: bool) -> bool {
    let page = text(request, "origin").or_else(|| text(request, "referer"));
    has_tls || page.is_some_and(|it| it.starts_with("https://"))
}

/// The name of the cookie with plain HTTP. It has the port, because browsers
/// send the cookies of a host to all its ports, where other clusters may be.
fn plain_name(headers: &HeaderMap) -> String {
    let host = text(headers, "host").and_then(|host| Authority::try_from(host).ok());
    format!(
        "bifrust_login_{}",
        host.and_then(|host| host.port_u16()).unwrap_or(0)
    )
}

/// The name of the cookie with HTTPS. Because of its prefix, neither a sibling domain nor a page with plain HTTP can set
/// it. The prefix demands `Path=/`, so the name tells apart the clusters that a proxy serves below different paths.
fn host_name(headers: &HeaderMap) -> String {
    let base = text(headers, CONSOLE_HEADER).filter(|it| it.len() > 1 && it.starts_with('/'));
    let hash = base.map(|base| BASE64_URL_SAFE_NO_PAD.encode(&Sha256::digest(base)[..6]));
    let suffix = hash.map(|hash| format!("_{hash}")).unwrap_or_default();
    format!("__Host-{}{suffix}", plain_name(headers))
}

/// The value of the cookie in a request, and whether its name has the prefix `__Host-`.
pub(crate) fn value(headers: &HeaderMap) -> Option<(&str, bool)> {
    let named = |name: String| {
        // Other programs on the host may have set cookies that are not ASCII.
        let lines = headers.get_all(header::COOKIE).iter();
        let all = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        all.filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='))
            .find_map(|(found, value)| (found == name).then_some(value))
    };
    let prefixed = named(host_name(headers)).map(|value| (value, true));
    prefixed.or_else(|| Some((named(plain_name(headers))?, false)))
}

/// The headers `Set-Cookie` in the response to a request. The empty value deletes the cookie. With HTTPS, the cookie with
/// the other name is deleted, so that a browser never has two logins.
pub(crate) fn setting(request: &HeaderMap, has_tls: bool, value: &str) -> HeaderMap {
    let line = |name: String, value: &str, attributes: &str| {
        let seconds = if value.is_empty() {
            0
        } else {
            bifrust_management::access::login::IDLE_SECONDS
        };
        let line =
            format!("{name}={value}; Max-Age={seconds}; HttpOnly; SameSite=Strict{attributes}");
        (
            header::SET_COOKIE,
            HeaderValue::try_from(line).expect("the value is Base64"),
        )
    };
    // Without Path, the cookie is for the folder of /v1/login, also if a proxy puts a prefix before that.
    let plain = |value, attributes| line(plain_name(request), value, attributes);
    let prefixed = |value| line(host_name(request), value, "; Secure; Path=/");
    let lines = if is_https(request, has_tls) {
        vec![prefixed(value), plain("", "; Secure")]
    } else {
        vec![plain(value, "")]
    };
    lines.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(more: &[(&'static str, &'static str)]) -> HeaderMap {
        let all = [("host", "node:8091")].iter().chain(more);
        all.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect()
    }

    #[test]
    fn only_the_own_origin_counts_as_the_console() {
        let mark = (CONSOLE_HEADER, "1");
        for (more, is_own) in [
            (&[mark][..], true),
            (&[mark, ("origin", "http://node:8091")], true),
            (
                &[
                    mark,
                    ("origin", "https://proxy"),
                    ("sec-fetch-site", "same-origin"),
                ],
                true,
            ),
            (&[], false),
            (
                &[
                    ("origin", "http://node:8091"),
                    ("sec-fetch-site", "same-origin"),
                ],
                false,
            ),
            (&[mark, ("origin", "http://node:8092")], false),
            (&[mark, ("origin", "null")], false),
            (&[mark, ("sec-fetch-site", "same-site")], false),
        ] {
            assert_eq!(is_from_console(&headers(more)), is_own, "{more:?}");
        }
    }

    #[test]
    fn the_cookie_is_found_among_others_and_the_prefixed_one_first() {
        let plain = (
            "cookie",
            "\u{e4}=1; bifrust_login_1=x; bifrust_login_8091=y",
        );
        assert_eq!(value(&headers(&[plain])), Some(("y", false)));
        let both = headers(&[plain, ("cookie", "__Host-bifrust_login_8091=z")]);
        assert_eq!(value(&both), Some(("z", true)));
    }

    #[test]
    fn the_cookie_has_the_prefix_behind_https() {
        let lines = |request: &HeaderMap, has_tls| -> Vec<String> {
            let set = setting(request, has_tls, "v");
            set.values()
                .map(|it| it.to_str().unwrap().to_owned())
                .collect()
        };
        let (direct, proxied) = (headers(&[]), headers(&[("origin", "https://proxy")]));
        let plain = "bifrust_login_8091=v; Max-Age=3600; HttpOnly; SameSite=Strict";
        let deleted = "bifrust_login_8091=; Max-Age=0; HttpOnly; SameSite=Strict; Secure";
        assert_eq!(lines(&direct, false), [plain]);
        let prefixed = [
            format!("__Host-{plain}; Secure; Path=/"),
            deleted.to_owned(),
        ];
        assert_eq!(lines(&direct, true), prefixed);
        assert_eq!(lines(&proxied, false), prefixed);
        let below = |base| host_name(&headers(&[(CONSOLE_HEADER, base)]));
        assert_eq!(below("/"), below("1"));
        assert_ne!(below("/eu/"), below("/us/"));
    }
}
