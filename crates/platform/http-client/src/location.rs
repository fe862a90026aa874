//! URLs, read as curl reads them.

use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;
use url::{Host, Position, Url};

use crate::ConfigError;

/// The parts of a URL.
#[derive(Clone, PartialEq, Eq)]
pub struct Location {
    /// Whether the scheme ends in `s`.
    pub has_tls: bool,
    /// A name in lower-case ASCII, or an IP address without brackets.
    pub host: String,
    /// The port; that of the scheme if the URL has none.
    pub port: u16,
    /// The host, and the port unless it is that of the scheme.
    pub authority: String,
    /// The path and the query.
    pub target: String,
    /// The user and the password, as the value of a header.
    pub credentials: Option<String>,
}

impl Location {
    /// Parses an `http://` or `https://` URL.
    pub fn of_http(text: &str) -> Result<Self, ConfigError> {
        let wrong = ConfigError::Url("must start with http:// or https://");
        Self::parse(text, "http", [80, 443]).and_then(|found| found.ok_or(wrong))
    }

    /// Parses an `ldap://` or `ldaps://` URL.
    pub fn of_ldap(text: &str) -> Option<Self> {
        Self::parse(text, "ldap", [389, 636]).ok().flatten()
    }

    /// `None` if the scheme is neither `plain`, nor that with an `s`.
    fn parse(text: &str, plain: &str, ports: [u16; 2]) -> Result<Option<Self>, ConfigError> {
        let text = text.trim();
        let Some((_, rest)) = text.split_once("://") else {
            return Ok(None);
        };
        // The parser repairs these as a browser does, which could change the host.
        let server = rest.split(['/', '?', '#']).next().unwrap_or_default();
        if server.is_empty() {
            return Err(ConfigError::Url("has no host"));
        }
        if server.contains('\\') || text.contains(|it: char| it.is_whitespace() || it.is_control())
        {
            return Err(ConfigError::Url(
                "has white space or a backslash, which must be percent-encoded",
            ));
        }
        let url = Url::parse(text).map_err(|error| match error {
            url::ParseError::InvalidPort => ConfigError::Url(
                "has an invalid port, or a password with #, / or ?, which must be percent-encoded",
            ),
            _ => ConfigError::Url("is invalid"),
        })?;
        let has_tls = match url.scheme().strip_prefix(plain) {
            Some("") => false,
            Some("s") => true,
            _ => return Ok(None),
        };
        let host = match url.host().ok_or(ConfigError::Url("has no host"))? {
            Host::Ipv6(address) => address.to_string(),
            host => host.to_string().to_ascii_lowercase(),
        };
        // The parser would encode `'`, which breaks a signature of the query.
        let query = rest.split('#').next().and_then(|it| it.split_once('?'));
        let query = query.map(|(_, query)| query).filter(|it| it.is_ascii());
        let target = match query.filter(|it| !it.contains(['"', '<', '>'])) {
            Some(query) => format!("{}?{query}", url.path()),
            None => url[Position::BeforePath..Position::AfterQuery].to_owned(),
        };
        let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        let login: Vec<u8> = percent_decode_str(&login).collect();
        Ok(Some(Self {
            has_tls,
            host,
            port: url.port().unwrap_or_else(|| ports[usize::from(has_tls)]),
            authority: url[Position::BeforeHost..Position::AfterPort].to_owned(),
            target,
            credentials: (login != b":").then(|| format!("Basic {}", STANDARD.encode(login))),
        }))
    }

    /// Whether the host is this machine.
    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.address().is_some_and(|it| it.is_loopback())
    }

    /// Whether others on the network can neither read nor change what is sent.
    pub fn is_secure(&self) -> bool {
        self.has_tls || self.is_loopback()
    }

    /// The host, if it is an IP address.
    pub(crate) fn address(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// `HOST:PORT`, with an IPv6 address in brackets.
    pub(crate) fn host_and_port(&self) -> String {
        match self.address() {
            Some(address) => std::net::SocketAddr::new(address, self.port).to_string(),
            None => format!("{}:{}", self.host, self.port),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_means_what_it_means_to_curl() {
        for (url, server, target) in [
            ("HTTP://Example.COM", "example.com:80", "/"),
            ("https://[::1]/a/../b?x='1'#part", "[::1]:443", "/b?x='1'"),
            (
                "http://bücher.test:81?ü",
                "xn--bcher-kva.test:81",
                "/?%C3%BC",
            ),
            (" http://a_b:/p\n", "a_b:80", "/p"),
        ] {
            let found = Location::of_http(url).unwrap();
            assert_eq!((&*found.host_and_port(), &*found.target), (server, target));
        }
        let found = Location::of_http("http://hook:p%40ss%23@127.0.0.1:8000/hook").unwrap();
        let expected = format!("Basic {}", STANDARD.encode("hook:p@ss#"));
        assert_eq!(found.credentials, Some(expected));
        assert_eq!(found.authority, "127.0.0.1:8000");
        for wrong in [
            "http://a:99999/",
            "http:///a",
            "http://a\\@b/",
            "http://u:p#x@a/",
        ] {
            assert!(Location::of_http(wrong).is_err(), "{wrong}");
        }
    }
}
