//! The cookies of a login, and the check that a request comes from the console itself.

use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bifrust_management::access::login::{ATTEMPT_SECONDS, IDLE_SECONDS};
use sha2::{Digest as _, Sha256};

/// The console sends this header, with the path below which it reaches the node. A page of another origin cannot,
/// because the node answers no preflight request.
const CONSOLE_HEADER: &str = "x-bifrust-console";

/// Maximum size of the value in one cookie. Browsers drop a cookie whose name and value have more than 4,096 bytes.
const PART_BYTES_MAX: usize = 3900;

/// Maximum size of a login's value. A large refresh token needs a second cookie, and proxies refuse headers over 8 KiB.
pub(crate) const VALUE_BYTES_MAX: usize = 2 * PART_BYTES_MAX;

/// Ends a value that goes on in a second cookie. Base64 does not have this character.
const CONTINUED: &str = ".";

/// What the names of the second cookie and of the cookie of an attempt add to the name of the login's cookie.
const SECOND: &str = "_2";
const ATTEMPT: &str = "_oidc";

/// The seconds for which a browser keeps a cookie, and its attribute `SameSite`.
const OF_LOGIN: (u64, &str) = (IDLE_SECONDS, "Strict");
const OF_ATTEMPT: (u64, &str) = (ATTEMPT_SECONDS, "Lax");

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

/// The path below which the console reaches the node, if a proxy has put one before all paths.
pub(crate) fn base_path(headers: &HeaderMap) -> Option<&str> {
    text(headers, CONSOLE_HEADER).filter(|it| it.len() > 1 && it.starts_with('/'))
}

/// The name of the cookie with HTTPS. Because of its prefix, neither a sibling domain nor a page with plain HTTP can set
/// it. The prefix demands `Path=/`, so the name tells apart the clusters that a proxy serves below different paths.
fn host_name(headers: &HeaderMap) -> String {
    let hash =
        base_path(headers).map(|base| BASE64_URL_SAFE_NO_PAD.encode(&Sha256::digest(base)[..6]));
    let suffix = hash.map(|hash| format!("_{hash}")).unwrap_or_default();
    format!("__Host-{}{suffix}", plain_name(headers))
}

/// The name and the attributes of a new cookie. Without Path, a cookie is for the folder of the request that sets it, also
/// if a proxy puts a prefix before that.
fn form(request: &HeaderMap, has_tls: bool) -> (String, &'static str) {
    if is_https(request, has_tls) {
        (host_name(request), "; Secure; Path=/")
    } else {
        (plain_name(request), "")
    }
}

fn named<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    // Other programs on the host may have set cookies that are not ASCII.
    let lines = headers.get_all(header::COOKIE).iter();
    let all = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    all.filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='))
        .find_map(|(found, value)| (found == name).then_some(value))
}

/// The empty value deletes the cookie.
fn line(
    name: &str,
    value: &str,
    (seconds, same_site): (u64, &str),
    attributes: &str,
) -> (HeaderName, HeaderValue) {
    let seconds = if value.is_empty() { 0 } else { seconds };
    let line =
        format!("{name}={value}; Max-Age={seconds}; HttpOnly; SameSite={same_site}{attributes}");
    (
        header::SET_COOKIE,
        HeaderValue::try_from(line).expect("the value is Base64"),
    )
}

/// The value of the login's cookie in a request, and whether its name has the prefix `__Host-`.
pub(crate) fn value(headers: &HeaderMap) -> Option<(String, bool)> {
    let whole = |name: String| {
        let first = named(headers, &name)?;
        match first.strip_suffix(CONTINUED) {
            Some(first) => Some([first, named(headers, &format!("{name}{SECOND}"))?].concat()),
            None => Some(first.to_owned()),
        }
    };
    let prefixed = whole(host_name(headers)).map(|value| (value, true));
    prefixed.or_else(|| Some((whole(plain_name(headers))?, false)))
}

/// The headers `Set-Cookie` for a login in the response to a request. The empty value deletes the cookie. With HTTPS, the
/// cookie with the other name is deleted, so that a browser never has two logins.
pub(crate) fn setting(request: &HeaderMap, has_tls: bool, value: &str) -> HeaderMap {
    let (name, attributes) = form(request, has_tls);
    let (first, second) = value.split_at(value.len().min(PART_BYTES_MAX));
    let first = format!("{first}{}", if second.is_empty() { "" } else { CONTINUED });
    let mut lines = vec![line(&name, &first, OF_LOGIN, attributes)];
    let second_name = format!("{name}{SECOND}");
    if !second.is_empty() || named(request, &second_name).is_some() {
        lines.push(line(&second_name, second, OF_LOGIN, attributes));
    }
    if is_https(request, has_tls) {
        lines.push(line(&plain_name(request), "", OF_LOGIN, "; Secure"));
    }
    lines.into_iter().collect()
}

/// The value of the cookie of an attempt of single sign-on. With HTTPS, only one that no sibling domain can set counts.
pub(crate) fn attempt(request: &HeaderMap, has_tls: bool) -> Option<&str> {
    named(request, &(form(request, has_tls).0 + ATTEMPT))
}

/// The header `Set-Cookie` for an attempt. The empty value deletes the cookie, so that its `state` counts only once.
pub(crate) fn setting_attempt(request: &HeaderMap, has_tls: bool, value: &str) -> HeaderMap {
    let (name, attributes) = form(request, has_tls);
    HeaderMap::from_iter([line(&(name + ATTEMPT), value, OF_ATTEMPT, attributes)])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(more: &[(&'static str, &'static str)]) -> HeaderMap {
        let all = [("host", "node:8091")].iter().chain(more);
        all.map(|(name, value)| (name.parse().unwrap(), value.as_bytes().try_into().unwrap()))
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
        assert_eq!(value(&headers(&[plain])), Some(("y".to_owned(), false)));
        let both = headers(&[plain, ("cookie", "__Host-bifrust_login_8091=z")]);
        assert_eq!(value(&both), Some(("z".to_owned(), true)));
    }

    /// The request of a browser that has got these headers.
    fn with_cookies(set: &HeaderMap) -> HeaderMap {
        let pairs = set
            .values()
            .map(|line| line.to_str().unwrap().split(';').next().unwrap());
        let pairs = Vec::from_iter(pairs.filter(|pair| !pair.ends_with('=')));
        assert!(pairs.iter().all(|pair| pair.len() <= 4096));
        let mut request = headers(&[]);
        request.insert(header::COOKIE, pairs.join("; ").parse().unwrap());
        request
    }

    #[test]
    fn a_large_login_takes_two_cookies_and_a_logout_deletes_both() {
        for (bytes, has_tls) in [
            (PART_BYTES_MAX, false),
            (PART_BYTES_MAX + 1, false),
            (VALUE_BYTES_MAX, true),
        ] {
            let large = String::from_iter(('a'..='w').cycle().take(bytes));
            let request = with_cookies(&setting(&headers(&[]), has_tls, &large));
            assert_eq!(value(&request), Some((large, has_tls)));
            let deleting = setting(&request, has_tls, "");
            let has_second = deleting
                .values()
                .any(|it| it.to_str().unwrap().contains("_2=; Max-Age=0"));
            assert_eq!(has_second, bytes > PART_BYTES_MAX);
        }
    }

    #[test]
    fn an_attempt_without_the_prefix_does_not_count_behind_https() {
        for (was_set_with_tls, has_tls) in [(true, true), (false, false), (false, true)] {
            let request = with_cookies(&setting_attempt(&headers(&[]), was_set_with_tls, "a"));
            assert_eq!(
                attempt(&request, has_tls).is_some(),
                was_set_with_tls == has_tls
            );
            assert_eq!(value(&request), None);
        }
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
