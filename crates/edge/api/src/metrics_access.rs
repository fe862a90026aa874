//! Who may read `/metrics`, which names tenants, groups and topic filters.

use std::fmt;
use std::net::SocketAddr;

use axum::http::{HeaderMap, StatusCode, header};
use sha2::{Digest as _, Sha256};

use crate::problem::Problem;

/// Minimum length of a token. Nothing limits the attempts to guess it.
const TOKEN_BYTES_MIN: usize = 16;

const NO_TOKEN: Problem = Problem::fixed(
    StatusCode::UNAUTHORIZED,
    "/metrics needs a token because api.address is not a loopback address; put one into the file api.metrics_token_file, \
     and send it as `Authorization: Bearer TOKEN`",
);

const WRONG_TOKEN: Problem = Problem::fixed(
    StatusCode::UNAUTHORIZED,
    "send the token of api.metrics_token_file or api.metrics_token as `Authorization: Bearer TOKEN`; API keys do not open \
     /metrics",
);

/// Who may read `/metrics` on the HTTP port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum MetricsAccess {
    /// Everybody if the port has a loopback address, else nobody. The client's own address does not count, because a
    /// proxy on this machine would lend its address to others.
    #[default]
    Loopback,
    /// Requests with this token, which opens nothing else.
    Token(MetricsToken),
    /// Everybody.
    Public,
}

/// The hash of a token. The time that a comparison of hashes takes says nothing about the token.
#[derive(Clone, PartialEq, Eq)]
pub struct MetricsToken([u8; 32]);

impl fmt::Debug for MetricsToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MetricsToken")
    }
}

impl MetricsToken {
    /// Ignores white space around the token. The error says what a token must look like.
    pub fn new(token: &str) -> Result<Self, String> {
        let token = token.trim();
        if token.len() < TOKEN_BYTES_MIN || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(format!(
                "the token must have at least {TOKEN_BYTES_MIN} ASCII characters, without spaces; `openssl rand -hex 32` \
                 makes a good one"
            ));
        }
        Ok(Self(Sha256::digest(token).into()))
    }

    fn of_request(headers: &HeaderMap) -> Option<Self> {
        let credentials = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
        let (scheme, token) = credentials.split_once(' ')?;
        Self::new(token)
            .ok()
            .filter(|_| scheme.eq_ignore_ascii_case("bearer"))
    }
}

impl MetricsAccess {
    /// Whether nobody can read `/metrics` on a port with this address.
    pub fn is_closed_at(&self, port: SocketAddr) -> bool {
        *self == Self::Loopback && !port.ip().to_canonical().is_loopback()
    }

    /// Checks a request to the port with this address.
    pub(crate) fn check(&self, port: SocketAddr, headers: &HeaderMap) -> Result<(), Problem> {
        match self {
            Self::Token(token) if MetricsToken::of_request(headers).as_ref() != Some(token) => {
                Err(WRONG_TOKEN)
            }
            _ if self.is_closed_at(port) => Err(NO_TOKEN),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "0123456789abcdef";

    fn admits(access: &MetricsAccess, port: &str, credentials: &str) -> bool {
        let mut headers = HeaderMap::new();
        if !credentials.is_empty() {
            headers.insert(header::AUTHORIZATION, credentials.parse().unwrap());
        }
        access.check(port.parse().unwrap(), &headers).is_ok()
    }

    #[test]
    fn without_a_token_only_a_loopback_port_or_a_public_one_answers() {
        for (port, is_loopback) in [
            ("127.0.0.2:1", true),
            ("[::1]:1", true),
            ("0.0.0.0:1", false),
            ("[::]:1", false),
            ("10.0.0.1:1", false),
        ] {
            assert_eq!(admits(&MetricsAccess::Loopback, port, ""), is_loopback);
            assert!(admits(&MetricsAccess::Public, port, ""));
        }
    }

    #[test]
    fn a_token_is_needed_on_every_address_once_there_is_one() {
        let access = MetricsAccess::Token(MetricsToken::new(&format!("{TOKEN}\n")).unwrap());
        for port in ["127.0.0.1:1", "0.0.0.0:1"] {
            assert!(admits(&access, port, &format!("bearer {TOKEN}")));
            for wrong in [
                "",
                "Bearer ",
                TOKEN,
                &format!("Basic {TOKEN}"),
                &format!("Bearer {TOKEN}0"),
            ] {
                assert!(!admits(&access, port, wrong), "{wrong}");
            }
        }
        for weak in ["", "short", "two words of some length"] {
            assert!(MetricsToken::new(weak).is_err(), "{weak}");
        }
    }
}
