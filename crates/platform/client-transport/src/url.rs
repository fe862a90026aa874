//! URLs of brokers, as mosquitto's clients read them.

use anyhow::{Context as _, bail, ensure};

/// The port for MQTT over TLS. It turns TLS on even without other TLS options, as in mosquitto's
/// clients.
pub const TLS_PORT: u16 = 8883;

/// `HOST:PORT`, with an IPv6 address in brackets.
pub fn authority(host: &str, port: u16) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Parts of a URL besides the broker's address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Named {
    /// The path of an `mqtt://` URL, without its first slash.
    pub topic: Option<String>,
    /// The user before the host.
    pub user: Option<String>,
    /// The password before the host.
    pub password: Option<String>,
}

/// The parts of a URL.
#[derive(Debug, PartialEq, Eq)]
pub struct Url {
    /// Whether the scheme or the port asks for TLS.
    pub has_tls: bool,
    /// A name, or an IP address without brackets.
    pub host: String,
    /// The port; that of the scheme if the URL has none.
    pub port: u16,
    /// The path of the WebSocket request; `None` without WebSocket.
    pub path: Option<String>,
    /// The other parts.
    pub named: Named,
}

impl Url {
    /// Parses a URL. The error does not repeat it, because it may have a password.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let (scheme, rest) = text.split_once("://").context("expected SCHEME://HOST")?;
        let (mut has_tls, is_websocket, standard) = match scheme {
            "mqtt" | "tcp" => (false, false, 1883),
            "mqtts" | "tls" | "ssl" => (true, false, TLS_PORT),
            "ws" => (false, true, 80),
            "wss" => (true, true, 443),
            _ => bail!("the scheme must be mqtt, mqtts, ws or wss"),
        };
        let (place, path) = match rest.split_once('/') {
            Some((place, path)) => (place, format!("/{path}")),
            None => (rest, String::new()),
        };
        let (login, place) = match place.rsplit_once('@') {
            Some((login, place)) => (Some(login), place),
            None => (None, place),
        };
        let (user, password) = match login.map(|login| login.split_once(':').unwrap_or((login, "")))
        {
            Some((user, "")) => (Some(user.to_owned()), None),
            Some((user, password)) => (Some(user.to_owned()), Some(password.to_owned())),
            None => (None, None),
        };
        let topic = path.strip_prefix('/').filter(|topic| !topic.is_empty());
        let topic = topic.filter(|_| !is_websocket).map(str::to_owned);
        // Colons of an IPv6 address are inside brackets.
        let (host, port) = match place.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => {
                (host, port.parse().context("the port must be a number")?)
            }
            _ => (place, standard),
        };
        let host = host.trim_start_matches('[').trim_end_matches(']');
        ensure!(!host.is_empty(), "the URL has no host");
        has_tls |= scheme == "mqtt" && port == TLS_PORT;
        let path = if path.is_empty() {
            "/mqtt".to_owned()
        } else {
            path
        };
        Ok(Self {
            has_tls,
            host: host.to_owned(),
            port,
            path: is_websocket.then_some(path),
            named: Named {
                topic,
                user,
                password,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(text: &str) -> Option<(bool, String, u16, Option<String>)> {
        let url = Url::parse(text).ok()?;
        Some((url.has_tls, url.host, url.port, url.path))
    }

    #[test]
    fn urls_are_taken_apart() {
        let found = |has_tls, host: &str, port, path: Option<&str>| {
            Some((has_tls, host.to_owned(), port, path.map(str::to_owned)))
        };
        assert_eq!(url("mqtt://b"), found(false, "b", 1883, None));
        assert_eq!(url("mqtts://b:1/"), found(true, "b", 1, None));
        assert_eq!(url("ws://b:8083"), found(false, "b", 8083, Some("/mqtt")));
        assert_eq!(url("wss://b/"), found(true, "b", 443, Some("/")));
        assert_eq!(
            url("wss://[::1]:2/x?y"),
            found(true, "::1", 2, Some("/x?y"))
        );
        assert_eq!(url("mqtt://[::1]"), found(false, "::1", 1883, None));
        for wrong in ["b:1883", "http://b", "mqtt://", "ws://b:x/"] {
            assert_eq!(url(wrong), None, "{wrong}");
        }
    }
}
