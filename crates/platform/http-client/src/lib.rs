//! Sends requests to an HTTP or HTTPS service that the config names, such as a webhook.
//!
//! Each request has a time limit and each response a size limit. Connections are kept alive. Calls
//! block, so callers use threads of their own. This crate never retries and never follows a
//! redirect, which could take credentials to another host.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bifrust_tls_files::{FileError, Purpose, certificates, system_authorities};
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};
use ureq::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri};
use ureq::tls::{Certificate, RootCerts, TlsConfig};

/// Size of the buffer for each direction of a connection. It also limits the response headers.
const BUFFER_BYTES: usize = 32 * 1024;

/// A service and the limits of requests to it.
#[derive(Clone)]
pub struct Config {
    /// An `http://` or `https://` URL.
    pub url: String,
    /// The authorities that may sign the service's certificate; `None` for those of the system.
    pub ca_file: Option<PathBuf>,
    /// Headers of every request. Their values may be secrets.
    pub headers: Vec<(String, String)>,
    /// Time limit of a request, from name resolution to the last byte of the response.
    pub timeout: Duration,
    /// Maximum number of idle connections that stay open.
    pub idle_connections_max: usize,
    /// Maximum size of a response body.
    pub response_bytes_max: u64,
}

/// Why a [`Config`] cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The URL is invalid. The text leaves it out, because it may contain a secret.
    #[error("the URL {0}; write it like https://example.com/path")]
    Url(&'static str),
    /// The name or value of this header is invalid.
    #[error("the header {0:?} has a character that HTTP does not allow, such as a line break")]
    Header(String),
    /// The CA file cannot be used.
    #[error(transparent)]
    CaFile(#[from] FileError),
    /// HTTPS needs authorities, and there are none.
    #[error(
        "the system has no certificate authorities; install them (Debian: ca-certificates) or set ca_file"
    )]
    NoAuthorities,
}

/// Why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The time limit has passed.
    #[error("no response within {} ms", .0.as_millis())]
    Timeout(Duration),
    /// The body exceeds this number of bytes.
    #[error("the response is larger than {0} bytes")]
    TooLarge(u64),
    /// The connection failed, or the service does not speak HTTP.
    #[error("{0}")]
    Failed(String),
}

/// A response with any status.
#[derive(Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The complete body.
    pub body: Vec<u8>,
}

/// Sends requests to one URL. Clones share their connections.
#[derive(Clone)]
pub struct Client {
    agent: ureq::Agent,
    url: Uri,
    headers: HeaderMap,
    timeout: Duration,
    response_bytes_max: u64,
}

/// Checks a URL without connecting to it.
pub fn check_url(url: &str) -> Result<(), ConfigError> {
    parse_url(url).map(drop)
}

fn parse_url(url: &str) -> Result<Uri, ConfigError> {
    let url: Uri = url.parse().map_err(|_| ConfigError::Url("is invalid"))?;
    if !matches!(url.scheme_str(), Some("http" | "https")) {
        return Err(ConfigError::Url("must start with http:// or https://"));
    }
    if url.host().is_none_or(str::is_empty) {
        return Err(ConfigError::Url("has no host"));
    }
    Ok(url)
}

fn is_loopback(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn authorities(ca_file: Option<&Path>) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    let authorities = match ca_file {
        Some(file) => certificates(file, &[Purpose::ServerAuth])?,
        None => system_authorities(),
    };
    if authorities.is_empty() {
        return Err(ConfigError::NoAuthorities);
    }
    Ok(authorities)
}

/// TLS that trusts the same authorities as a [`Client`], for a service with another protocol.
pub fn tls_config(ca_file: Option<&Path>) -> Result<Arc<ClientConfig>, ConfigError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities(ca_file)?);
    let config = ClientConfig::builder_with_provider(bifrust_tls_files::crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions");
    Ok(Arc::new(
        config.with_root_certificates(roots).with_no_client_auth(),
    ))
}

fn tls(ca_file: Option<&Path>) -> Result<TlsConfig, ConfigError> {
    let roots: Vec<_> = (authorities(ca_file)?.iter())
        .map(|der| Certificate::from_der(der).to_owned())
        .collect();
    Ok(TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(&roots))
        .unversioned_rustls_crypto_provider(bifrust_tls_files::crypto_provider())
        .build())
}

fn add_header(headers: &mut HeaderMap, name: &str, value: &str) -> Result<(), ConfigError> {
    match (HeaderName::try_from(name), HeaderValue::try_from(value)) {
        (Ok(name), Ok(value)) => {
            headers.insert(name, value);
            Ok(())
        }
        _ => Err(ConfigError::Header(name.to_owned())),
    }
}

impl Client {
    /// Checks the config and reads the authorities; does not connect yet. Requests to other machines
    /// use the proxy that `HTTPS_PROXY` or `HTTP_PROXY` names, unless `NO_PROXY` lists the host.
    pub fn new(config: &Config) -> Result<Self, ConfigError> {
        let url = parse_url(&config.url)?;
        let mut headers = HeaderMap::new();
        for (name, value) in &config.headers {
            add_header(&mut headers, name, value)?;
        }
        let mut agent = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            .user_agent(concat!("bifrust/", env!("CARGO_PKG_VERSION")))
            .timeout_global(Some(config.timeout))
            .max_idle_connections(config.idle_connections_max)
            .max_idle_connections_per_host(config.idle_connections_max)
            .input_buffer_size(BUFFER_BYTES)
            .output_buffer_size(BUFFER_BYTES)
            .max_response_header_size(BUFFER_BYTES / 2);
        if url.scheme_str() == Some("https") {
            agent = agent.tls_config(tls(config.ca_file.as_deref())?);
        }
        if is_loopback(&url) {
            agent = agent.proxy(None);
        }
        Ok(Self {
            agent: agent.build().new_agent(),
            url,
            headers,
            timeout: config.timeout,
            response_bytes_max: config.response_bytes_max,
        })
    }

    /// Sends a GET request.
    pub fn get(&self) -> Result<Response, RequestError> {
        self.send(Method::GET, &[], ())
    }

    /// Sends a POST request with `headers`, such as `content-type`, besides those of the config.
    pub fn post(&self, headers: &[(&str, &str)], body: &[u8]) -> Result<Response, RequestError> {
        self.send(Method::POST, headers, body)
    }

    fn send(
        &self,
        method: Method,
        headers: &[(&str, &str)],
        body: impl ureq::AsSendBody,
    ) -> Result<Response, RequestError> {
        let mut request = Request::new(body);
        *request.method_mut() = method;
        *request.uri_mut() = self.url.clone();
        *request.headers_mut() = self.headers.clone();
        for (name, value) in headers {
            add_header(request.headers_mut(), name, value)
                .map_err(|error| RequestError::Failed(error.to_string()))?;
        }
        let received = self.agent.run(request).and_then(|mut response| {
            let body = response
                .body_mut()
                .with_config()
                .limit(self.response_bytes_max)
                .read_to_vec()?;
            let status = response.status().as_u16();
            Ok(Response { status, body })
        });
        received.map_err(|error| match error {
            ureq::Error::Timeout(_) => RequestError::Timeout(self.timeout),
            ureq::Error::BodyExceedsLimit(_) => RequestError::TooLarge(self.response_bytes_max),
            ureq::Error::Io(error) => RequestError::Failed(error.to_string()),
            other => RequestError::Failed(other.to_string()),
        })
    }
}

#[cfg(test)]
mod tests;
