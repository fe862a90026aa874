//! Which web pages may open a WebSocket.
//!
//! A browser lets every page connect to every address that it reaches, and shows its client certificate for it. So where
//! a client needs no password, only the page's origin keeps foreign sites out.

use std::net::IpAddr;

use crate::config::TransportConfig;

/// Whether a request with these values of `Origin` and `Host` is accepted. A client that has shown a certificate may
/// need no password: only its CONNECT would tell.
pub(super) fn is_allowed(
    origin: &str,
    host: &str,
    config: &TransportConfig,
    has_certificate: bool,
) -> bool {
    let listed = &config.websocket.allowed_origins;
    if !listed.is_empty() {
        return listed
            .iter()
            .any(|it| it == "*" || it.eq_ignore_ascii_case(origin));
    }
    !(config.needs_no_password || has_certificate) || is_local(origin, host, config.kind.has_tls())
}

/// Whether the page comes from the client's own machine, or from the broker's.
fn is_local(origin: &str, host: &str, has_tls: bool) -> bool {
    let origin = origin.to_ascii_lowercase();
    // Not the origin `null`, which every site can give to a frame.
    let Some((scheme, authority)) = origin.split_once("://") else {
        return false;
    };
    let page = without_port(authority);
    let address = page.parse::<IpAddr>().ok();
    let is_of_client = scheme == "file"
        || page == "localhost"
        || page.ends_with(".localhost")
        || address.is_some_and(|it| it.to_canonical().is_loopback());
    // The console has the broker's host as its origin, and libraries such as Paho send it too. A foreign site can
    // point its own name at the broker (DNS rebinding), but that name has a dot, and fails the check of a certificate.
    let is_proved = address.is_some() || !page.contains('.') || has_tls || scheme == "https";
    is_of_client || (is_proved && page.eq_ignore_ascii_case(without_port(host)))
}

/// The host of `HOST` or `HOST:PORT`, without brackets.
fn without_port(authority: &str) -> &str {
    let parts = match authority.strip_prefix('[') {
        Some(rest) => rest.split_once(']'),
        None => authority.rsplit_once(':'),
    };
    parts.map_or(authority, |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ListenerKind;

    fn config(kind: ListenerKind, needs_no_password: bool, listed: &[&str]) -> TransportConfig {
        let mut config = TransportConfig::new(kind);
        config.needs_no_password = needs_no_password;
        config.websocket.allowed_origins = listed.iter().map(|it| (*it).to_owned()).collect();
        config
    }

    #[test]
    fn without_a_password_or_a_list_only_local_pages_connect() {
        let open = config(ListenerKind::Ws, true, &[]);
        for (origin, host, expected) in [
            ("http://localhost:5173", "b.example", true),
            ("http://app.localhost", "b.example", true),
            ("capacitor://localhost", "b.example", true),
            ("http://127.0.0.2:1", "b.example", true),
            ("http://[::1]:1", "b.example", true),
            ("file://", "b.example", true),
            ("http://10.0.0.1:8091", "10.0.0.1:8083", true),
            ("http://[fd00::1]:8091", "[fd00::1]", true),
            ("http://broker:8083", "Broker:8083", true),
            ("https://b.example", "b.example:443", true),
            ("https://foreign.example", "localhost:8083", false),
            ("http://localhost.foreign.example", "localhost", false),
            ("http://127.0.0.1.foreign.example", "127.0.0.1", false),
            ("http://foreignlocalhost", "localhost", false),
            ("http://10.0.0.2", "10.0.0.1", false),
            ("http://rebound.example:8083", "rebound.example:8083", false),
            ("null", "null", false),
            ("", "", false),
        ] {
            assert_eq!(is_allowed(origin, host, &open, false), expected, "{origin}");
        }
        let secure = config(ListenerKind::Wss, false, &[]);
        let allows = |origin, has_certificate| {
            is_allowed(origin, "b.example:8084", &secure, has_certificate)
        };
        assert!(allows("http://b.example:8084", true));
        assert!(!allows("https://foreign.example", true));
        assert!(allows("https://foreign.example", false));
    }

    #[test]
    fn a_list_alone_decides() {
        for needs_no_password in [false, true] {
            let allows = |listed: &str, origin| {
                let config = config(ListenerKind::Ws, needs_no_password, &[listed]);
                is_allowed(origin, "b.example", &config, false)
            };
            assert!(allows("*", "https://foreign.example"));
            assert!(allows("https://app.example", "https://APP.example"));
            assert!(!allows("https://app.example", "https://app.example:8443"));
            assert!(!allows("https://app.example", "http://localhost"));
        }
    }
}
