//! Where a broker is and how bytes travel there: what `pub`, `sub` and `bench` have in common.

use std::path::PathBuf;
use std::sync::Once;

use anyhow::{Context as _, ensure};
pub(crate) use bifrust_client_transport::Named;
use bifrust_client_transport::{TLS_PORT, Transport, Url, authority, tls};
use clap::Args;

/// Where the broker is, and how bytes travel there.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Endpoint {
    /// Host of the broker [default: 127.0.0.1]
    #[arg(short = 'h', long)]
    host: Option<String>,
    /// Port of the broker [default: 1883, with TLS 8883]; 8883 turns TLS on
    #[arg(short, long)]
    port: Option<u16>,
    /// mqtt://HOST:PORT/TOPIC, mqtts://, ws://HOST:PORT/PATH or wss://, instead of -h and -p; USER:PASSWORD@ may stand
    /// before the host. tcp:// is without TLS on port 8883 too
    #[arg(short = 'L', long, value_name = "URL", conflicts_with_all = ["host", "port"])]
    url: Option<String>,
    /// PEM file with the CAs that may have signed the broker's certificate; turns TLS on.
    /// By default the system's CAs
    #[arg(long, value_name = "FILE")]
    cafile: Option<PathBuf>,
    /// PEM file with the client's certificate; turns TLS on
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// PEM file with the key of --cert
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Accept a certificate for another host name; without --cafile accept any certificate, so that
    /// another server can take password and messages. Turns TLS on
    #[arg(long)]
    insecure: bool,
}

/// A checked endpoint with its files loaded.
#[derive(Clone)]
pub(crate) struct Route {
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The path of the WebSocket request.
    path: Option<String>,
    tls: Option<tls::Config>,
}

impl std::fmt::Debug for Route {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Route")
            .field("host", &self.host)
            .field("port", &self.port)
            .finish_non_exhaustive()
    }
}

impl Endpoint {
    /// The parts of the URL besides the broker's address.
    pub(crate) fn named(&self) -> anyhow::Result<Named> {
        let url = self.url.as_deref().map(read_url).transpose()?;
        Ok(url.map(|url| url.named).unwrap_or_default())
    }

    /// Checks the endpoint and reads its files.
    pub(crate) fn route(&self) -> anyhow::Result<Route> {
        let has_flag = self.cafile.is_some() || self.cert.is_some() || self.insecure;
        let Some(url) = &self.url else {
            let standard = if has_flag { TLS_PORT } else { 1883 };
            let host = self.host.as_deref().unwrap_or("127.0.0.1");
            let host = host.trim_matches(['[', ']']).to_owned();
            let has_tls = has_flag || self.port == Some(TLS_PORT);
            return Ok(Route {
                tls: has_tls.then(|| self.tls(&host, "mqtt")).transpose()?,
                host,
                port: self.port.unwrap_or(standard),
                path: None,
            });
        };
        let parts = read_url(url)?;
        ensure!(
            parts.has_tls || !has_flag,
            "--url {}: no TLS, but --cafile, --cert or --insecure was given; use mqtts or wss",
            without_login(url)
        );
        let alpn = if parts.path.is_some() {
            "http/1.1"
        } else {
            "mqtt"
        };
        let tls = parts.has_tls.then(|| self.tls(&parts.host, alpn));
        Ok(Route {
            tls: tls.transpose()?,
            host: parts.host,
            port: parts.port,
            path: parts.path,
        })
    }

    fn tls(&self, host: &str, alpn: &str) -> anyhow::Result<tls::Config> {
        static WARNING: Once = Once::new();
        if self.insecure && self.cafile.is_none() {
            WARNING.call_once(|| {
                eprintln!(
                    "warning: --insecure without --cafile accepts any certificate: another server can take the \
                     password and the messages"
                );
            });
        }
        let identity = self.cert.as_deref().zip(self.key.as_deref());
        tls::Config::read(host, alpn, self.cafile.as_deref(), identity, self.insecure)
    }
}

impl Route {
    /// `HOST:PORT`, with an IPv6 address in brackets.
    pub(crate) fn authority(&self) -> String {
        authority(&self.host, self.port)
    }

    /// Creates the TLS and WebSocket layers for one connection.
    pub(crate) fn transport(&self) -> anyhow::Result<Transport> {
        let tls = self.tls.as_ref().map(tls::Config::connection).transpose()?;
        let host = self.authority();
        Transport::new(tls, self.path.as_deref().map(|path| (host.as_str(), path)))
    }
}

/// A URL as errors show it: without user name and password, also if it has no scheme.
fn without_login(url: &str) -> String {
    let Some((login, place)) = url.rsplit_once('@') else {
        return url.to_owned();
    };
    match login.split_once("://") {
        Some((scheme, _)) => format!("{scheme}://...@{place}"),
        None => format!("...@{place}"),
    }
}

fn read_url(text: &str) -> anyhow::Result<Url> {
    Url::parse(text).with_context(|| format!("--url {}", without_login(text)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_name_topic_and_user_as_for_mosquittos_clients() {
        let named = |text: &str| {
            let Named {
                topic,
                user,
                password,
            } = Url::parse(text).unwrap().named;
            [topic, user, password].map(Option::unwrap_or_default)
        };
        assert_eq!(named("mqtt://b/"), ["", "", ""]);
        assert_eq!(named("mqtt://b/t/+/%2f#"), ["t/+/%2f#", "", ""]);
        assert_eq!(named("mqtts://me:p:w@b:1//t"), ["/t", "me", "p:w"]);
        assert_eq!(named("ws://me@b/mqtt"), ["", "me", ""]);
        let wrong = read_url("mqtt://me:secret@:1/t").unwrap_err();
        assert_eq!(wrong.to_string(), "--url mqtt://...@:1/t");
        let wrong = read_url("me:secret@b/t").unwrap_err();
        assert_eq!(wrong.to_string(), "--url ...@b/t");
        let endpoint = Endpoint {
            url: Some("mqtt://me:secret@b".to_owned()),
            insecure: true,
            ..Endpoint::default()
        };
        assert!(!endpoint.route().unwrap_err().to_string().contains("secret"));
    }

    #[test]
    fn the_port_of_mqtt_over_tls_turns_tls_on() {
        let has_tls = |port, url: Option<&str>| {
            let endpoint = Endpoint {
                port,
                url: url.map(str::to_owned),
                ..Endpoint::default()
            };
            endpoint.route().unwrap().tls.is_some()
        };
        assert!(has_tls(Some(8883), None) && !has_tls(Some(8884), None));
        assert!(has_tls(None, Some("mqtt://localhost:8883/t")));
        assert!(!has_tls(None, Some("tcp://localhost:8883")));
        assert!(!has_tls(None, Some("ws://localhost:8883")));
    }

    #[test]
    fn an_ipv6_address_has_brackets_only_before_a_port() {
        for (host, url) in [
            (Some("::1"), None),
            (Some("[::1]"), None),
            (None, Some("ws://[::1]:1883")),
        ] {
            let endpoint = Endpoint {
                host: host.map(str::to_owned),
                url: url.map(str::to_owned),
                ..Endpoint::default()
            };
            let route = endpoint.route().unwrap();
            assert_eq!(route.host, "::1");
            assert_eq!(route.authority(), "[::1]:1883");
            route.transport().unwrap();
        }
    }

    #[test]
    fn flags_turn_tls_on() {
        let endpoint = Endpoint {
            insecure: true,
            ..Endpoint::default()
        };
        let route = endpoint.route().unwrap();
        assert!(route.tls.is_some());
        assert_eq!((route.host.as_str(), route.port), ("127.0.0.1", 8883));
        let endpoint = Endpoint {
            url: Some("ws://b".to_owned()),
            ..endpoint
        };
        assert!(endpoint.route().is_err(), "no TLS where it was asked for");
        assert_eq!(Endpoint::default().route().unwrap().port, 1883);
    }
}
