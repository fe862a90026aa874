//! An issuer, and the URLs that it publishes (OpenID Connect Discovery 1.0).

use std::path::PathBuf;
use std::time::Duration;

use bifrust_http_client::{Config, Location};
use serde::Deserialize;

use super::Error;
use crate::methods::jwt::fetch::{check_keys_of, check_tls, members_of, metadata_url, text_of};

/// Maximum size of a response of the issuer.
const RESPONSE_BYTES_MAX: u64 = 1 << 20;

/// An OpenID provider, and how to reach it.
#[derive(Clone, Debug)]
pub struct Issuer {
    /// Its URL, exactly as in the claim `iss`.
    pub url: String,
    /// The authorities that may sign its certificate; `None` for those of the system.
    pub ca_file: Option<PathBuf>,
    /// Time limit of a request.
    pub timeout: Duration,
}

/// The endpoints of an issuer, and what it supports.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Metadata {
    pub(super) authorization_endpoint: String,
    pub(super) token_endpoint: String,
    pub(super) userinfo_endpoint: Option<String>,
    pub(super) revocation_endpoint: Option<String>,
    pub(super) device_authorization_endpoint: Option<String>,
    pub(super) token_endpoint_auth_methods_supported: Option<Vec<String>>,
    /// RFC 9207.
    #[serde(default)]
    pub(super) authorization_response_iss_parameter_supported: bool,
}

impl Issuer {
    /// Fetches the metadata. Blocks.
    pub fn discover(&self) -> Result<Metadata, Error> {
        let url = metadata_url(&self.url);
        let fetch = || {
            let response = self.http(&url, Vec::new())?.get();
            self.parse(&text_of(response.map_err(|error| error.to_string())?)?)
        };
        fetch().map_err(|why| Error::Unavailable(format!("{url} cannot be used: {why}")))
    }

    /// Fails unless the issuer publishes a key that can verify its tokens. Blocks.
    pub fn check_keys(&self) -> Result<(), Error> {
        check_keys_of(self.url.clone(), self.ca_file.clone(), self.timeout).map_err(|why| {
            let url = &self.url;
            Error::Unavailable(format!("no signing key of {url} can be used: {why}"))
        })
    }

    fn parse(&self, text: &str) -> Result<Metadata, String> {
        let all: Metadata = members_of(&self.url, text)?;
        for (member, url) in [
            ("authorization_endpoint", Some(&all.authorization_endpoint)),
            ("token_endpoint", Some(&all.token_endpoint)),
            ("userinfo_endpoint", all.userinfo_endpoint.as_ref()),
            ("revocation_endpoint", all.revocation_endpoint.as_ref()),
            (
                "device_authorization_endpoint",
                all.device_authorization_endpoint.as_ref(),
            ),
        ] {
            let Some(url) = url else { continue };
            // The console opens one of these, and a browser would run a URL such as `javascript:`.
            if !url.starts_with("http") || Location::of_http(url).is_err() {
                return Err(format!("its {member} is no http:// or https:// URL"));
            }
            check_tls(&self.url, member, url)?;
        }
        Ok(all)
    }

    /// A client for one request. Requests are minutes apart, so an open connection would be of no use.
    pub(super) fn http(
        &self,
        url: &str,
        headers: Vec<(String, String)>,
    ) -> Result<bifrust_http_client::Client, String> {
        let config = Config {
            url: url.to_owned(),
            ca_file: self.ca_file.clone(),
            headers,
            timeout: self.timeout,
            idle_connections_max: 0,
            response_bytes_max: RESPONSE_BYTES_MAX,
        };
        bifrust_http_client::Client::for_any_address(&config).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn metadata_must_be_of_the_issuer_and_name_only_https() {
        let issuer = Issuer {
            url: "https://id.test".to_owned(),
            ca_file: None,
            timeout: Duration::ZERO,
        };
        let parse = |member: &str, value: &str| {
            let mut all = json!({
                "issuer": "https://id.test",
                "authorization_endpoint": "https://id.test/auth",
                "token_endpoint": "https://tokens.test/token",
            });
            all[member] = value.into();
            issuer.parse(&all.to_string())
        };
        parse("userinfo_endpoint", "https://id.test/me").unwrap();
        for (member, value, why) in [
            ("issuer", "https://id.test/", "it is for the issuer"),
            (
                "token_endpoint",
                "http://id.test/token",
                "does not begin with https://",
            ),
            (
                "authorization_endpoint",
                "javascript:alert(1)",
                "is no http:// or https:// URL",
            ),
        ] {
            let error = parse(member, value).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}
