//! Sends requests to an HTTP or HTTPS service that the config names, such as a webhook.
//!
//! Each request has a time limit and each response a size limit. Connections are kept alive. Calls
//! block, so callers use threads of their own. This crate never retries and never follows a
//! redirect, which could take credentials to another host.
//!
//! ```text
//! Client -> Pool -> Http1: hyper
//!                -> dialer: proxy, TLS -> Server: the addresses of a name -> Wire
//! ```
//!
//! [`Http1`] and [`Pool`] open no socket, so each caller has to bring its address policy. [`Client`] reaches any address,
//! the command line reaches one node, and `bifrust-egress` reaches only public addresses for the URLs of tenants.
//!
//! URLs, proxy variables and files of authorities mean what they mean to curl; docs/operating/outgoing.md has the
//! exceptions. Clients of other protocols use [`Location`], [`Server`] and [`tls_config`].

mod dialer;
mod http1;
mod location;
mod pool;
mod proxy;
mod server;
mod wire;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use bifrust_tls_files::{FileError, ServerCheck};
use bytes::Bytes;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, Request, Uri};
use parking_lot::{Mutex, MutexGuard};
use rustls::ClientConfig;

use self::dialer::Dialer;
pub use self::http1::{ExchangeError, Http1, PRODUCT};
pub use self::location::Location;
pub use self::pool::{Limits, Pool};
pub use self::server::Server;
pub use self::wire::Wire;

/// Maximum pause that a service can ask for. One wrong header must not cut it off for a day.
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// Maximum size of the headers of a service's response.
pub const HEAD_BYTES_MAX: usize = 16 << 10;

/// How long an idle connection to a service is kept for another request.
pub const IDLE_FOR: Duration = Duration::from_secs(15);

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
    /// The request was not sent, because the service has asked for a pause with `Retry-After`.
    #[error("the service has asked for a pause with Retry-After")]
    Paused,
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
    pool: Arc<Pool>,
    authority: String,
    /// The path and the query; the whole URL for a forwarding proxy.
    target: Uri,
    headers: HeaderMap,
    /// The end of the pause that the service has asked for.
    paused_until: Arc<Mutex<Option<Instant>>>,
}

/// Checks a URL without connecting to it.
pub fn check_url(url: &str) -> Result<(), ConfigError> {
    Location::of_http(url).map(drop)
}

/// TLS that trusts the authorities in the file, or else those of the system.
pub fn tls_config(ca_file: Option<&Path>) -> Result<Arc<ClientConfig>, ConfigError> {
    let check = match ca_file {
        Some(file) => ServerCheck::of_file(file)?,
        None => ServerCheck::of_system().ok_or(ConfigError::NoAuthorities)?,
    };
    Ok(Arc::new(check.builder().with_no_client_auth()))
}

/// The pause that a response asks for with `Retry-After`, in seconds or as a date (RFC 9110, 10.2.3).
pub fn pause_of(status: u16, headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = |name| headers.get(name)?.to_str().ok();
    let asked = text(header::RETRY_AFTER)
        .filter(|_| matches!(status, 429 | 503))?
        .trim();
    let date = |text| httpdate::parse_http_date(text).ok();
    let pause = match asked.parse() {
        Ok(seconds) => {
            Duration::try_from_secs_f64(f64::clamp(seconds, -1.0, u32::MAX.into())).ok()?
        }
        // The service's clock may differ from this one.
        Err(_) => {
            (date(asked)?.duration_since(text(header::DATE).and_then(date).unwrap_or(now))).ok()?
        }
    };
    Some(pause.min(PAUSE_MAX))
}

fn add_header(headers: &mut HeaderMap, name: &str, value: &str) -> Result<(), ConfigError> {
    // As a string, the value could only be ASCII.
    let value = HeaderValue::from_bytes(value.as_bytes());
    match (HeaderName::try_from(name), value) {
        (Ok(name), Ok(value)) => {
            headers.insert(name, value);
            Ok(())
        }
        _ => Err(ConfigError::Header(name.to_owned())),
    }
}

impl Client {
    /// Checks the config, and reads the authorities and the proxy variables; does not connect yet. The client also
    /// reaches private addresses, so the URL must come from the operator, never from a tenant.
    pub fn for_any_address(config: &Config) -> Result<Self, ConfigError> {
        let location = Location::of_http(&config.url)?;
        let dialer = Dialer::new(&location, config.ca_file.as_deref())?;
        let proxy = dialer.forwarding_proxy();
        let url = format!("http://{}{}", location.authority, location.target);
        let url: Uri = url.parse().map_err(|_| ConfigError::Url("is invalid"))?;
        let path = url.path_and_query().filter(|_| proxy.is_none()).cloned();
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("host", Some(&*location.authority)),
            ("authorization", location.credentials.as_deref()),
            (
                "proxy-authorization",
                proxy.and_then(|it| it.credentials.as_deref()),
            ),
        ] {
            value.map_or(Ok(()), |value| add_header(&mut headers, name, value))?;
        }
        for (name, value) in &config.headers {
            add_header(&mut headers, name, value)?;
        }
        let limits = Limits {
            timeout: config.timeout,
            head_bytes_max: HEAD_BYTES_MAX,
            body_bytes_max: config.response_bytes_max,
            idle_max: config.idle_connections_max,
            idle_for: IDLE_FOR,
        };
        Ok(Self {
            pool: Arc::new(Pool::new(limits, move |deadline| dialer.dial(deadline))),
            authority: location.authority,
            target: path.map_or(url, Uri::from),
            headers,
            paused_until: Arc::default(),
        })
    }

    /// Sends a GET request.
    pub fn get(&self) -> Result<Response, RequestError> {
        self.send(Method::GET, &[], &[])
    }

    /// Sends a POST request with `headers`, such as `content-type`, besides those of the config.
    pub fn post(&self, headers: &[(&str, &str)], body: &[u8]) -> Result<Response, RequestError> {
        self.send(Method::POST, headers, body)
    }

    /// Sends a PUT request with `headers` besides those of the config.
    pub fn put(&self, headers: &[(&str, &str)], body: &[u8]) -> Result<Response, RequestError> {
        self.send(Method::PUT, headers, body)
    }

    /// Sends a DELETE request.
    pub fn delete(&self) -> Result<Response, RequestError> {
        self.send(Method::DELETE, &[], &[])
    }

    /// Sends a request that a library has made for any path of the service, and returns the headers of the response too.
    /// The caller decides about pauses, so `Retry-After` has no effect.
    pub fn exchange(
        &self,
        mut request: Request<Bytes>,
    ) -> Result<hyper::Response<Bytes>, RequestError> {
        // Only a forwarding proxy gets the whole URL.
        if let (None, Some(path)) = (self.target.scheme(), request.uri().path_and_query()) {
            *request.uri_mut() = path.clone().into();
        }
        for (name, value) in &self.headers {
            request
                .headers_mut()
                .entry(name)
                .or_insert_with(|| value.clone());
        }
        let mut response = hyper::Response::new(());
        let received = self.pool.send(request, |_, headers| {
            response.headers_mut().clone_from(headers)
        });
        let Response { status, body } = received.map_err(|error| self.explain(error))?;
        *response.status_mut() = status.try_into().unwrap_or(hyper::StatusCode::BAD_GATEWAY);
        Ok(response.map(|()| body.into()))
    }

    /// The number of requests of this client and its clones that got a connection, and so may have reached the service.
    pub fn requests_sent(&self) -> u64 {
        self.pool.exchanges.load(Ordering::Relaxed)
    }

    /// The bytes that this client and its clones have written, also of requests that are still being sent.
    pub fn bytes_sent(&self) -> u64 {
        self.pool.bytes_sent.load(Ordering::Relaxed)
    }

    fn paused_until(&self) -> MutexGuard<'_, Option<Instant>> {
        self.paused_until.lock()
    }

    fn send(
        &self,
        method: Method,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<Response, RequestError> {
        if *self.paused_until() > Some(Instant::now()) {
            return Err(RequestError::Paused);
        }
        let mut request = Request::new(Bytes::copy_from_slice(body));
        *request.method_mut() = method;
        *request.uri_mut() = self.target.clone();
        *request.headers_mut() = self.headers.clone();
        for (name, value) in headers {
            add_header(request.headers_mut(), name, value)
                .map_err(|error| RequestError::Failed(error.to_string()))?;
        }
        let received = self.pool.send(request, |status, headers| {
            if let Some(pause) = pause_of(status, headers, SystemTime::now()) {
                let mut until = self.paused_until();
                if *until < Some(Instant::now()) && !pause.is_zero() {
                    tracing::warn!(
                        service = self.authority,
                        status,
                        ?pause,
                        "this service has sent Retry-After, so it gets no request for that time"
                    );
                }
                *until = until.max(Some(Instant::now() + pause));
            }
        });
        received.map_err(|error| self.explain(error))
    }

    fn explain(&self, error: ExchangeError) -> RequestError {
        let limits = &self.pool.limits;
        match error {
            ExchangeError::TooLarge { .. } => RequestError::TooLarge(limits.body_bytes_max),
            ExchangeError::Io(error) if error.kind() == std::io::ErrorKind::TimedOut => {
                RequestError::Timeout(limits.timeout)
            }
            ExchangeError::Io(error) => RequestError::Failed(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests;
