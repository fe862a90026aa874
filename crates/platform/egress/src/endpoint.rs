//! One URL of a tenant, with its idle connections.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bifrust_http_client::{IDLE_FOR, Location, PRODUCT, Response};
use bifrust_tls_files::ServerCheck;
use bytes::Bytes;
use hyper::header::{AUTHORIZATION, HOST, HeaderValue, USER_AGENT};
use hyper::{Method, Request, Uri};
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::client::Resumption;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};

use crate::connection::{Connection, addresses};
use crate::consent::{Confirmation, Consent, REQUEST_ORIGIN};
use crate::slots::{Cause, Gate, Lane, Slot};
use crate::{Egress, Task};

/// Maximum size of the body of a response.
pub(crate) const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Time limit of a request, from the resolution of its name to the last byte of the response.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum length of a URL.
const URL_BYTES_MAX: usize = 2048;

/// Maximum number of the authorities in a server's chain that are used.
const CHAIN_MAX: usize = 3;

/// Minimum time between a handshake that got no consent and the tenant's next one, whatever their URLs are.
const HANDSHAKE_PAUSE: Duration = Duration::from_secs(1);

/// Maximum number of new connections for one request. Each may go to another address, which needs its own handshake.
const CONNECTIONS_MAX: usize = 4;

/// Gets the size of each request that is sent: its target, headers and body.
pub type SentBytes = Arc<dyn Fn(u64) + Send + Sync>;

/// Why a request has no response. The texts are for the tenant, so they name no address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The policy of addresses refuses it.
    #[error(
        "the URL leads to an address that is not public; use a public one, or ask the operator to allow its network"
    )]
    Forbidden,
    /// The time limit has passed.
    #[error("no response within {} s", TIMEOUT.as_secs())]
    Timeout,
    /// The body is too large.
    #[error("the response is larger than {} KiB", RESPONSE_BYTES_MAX >> 10)]
    TooLarge {
        /// The status of the response.
        status: u16,
    },
    /// The connection failed, or the server does not speak HTTP.
    #[error("{0}")]
    Failed(String),
}

pub(crate) fn failed(why: impl ToString) -> RequestError {
    RequestError::Failed(why.to_string())
}

/// Sends requests to one URL.
pub struct Endpoint {
    egress: Arc<Egress>,
    lane: Arc<Lane>,
    location: Location,
    /// TLS that trusts the tenant's authorities instead of the system's.
    own_tls: Option<Arc<ClientConfig>>,
    authorization: Option<HeaderValue>,
    sent: SentBytes,
    /// `None` if requests need no consent.
    consent: Option<Mutex<Consent>>,
    gate: Gate,
    /// The end of the pause that the server has asked for with `Retry-After`.
    paused_until: Mutex<Option<Instant>>,
    /// The oldest first.
    idle: Arc<Mutex<Vec<Idle>>>,
}

struct Idle {
    connection: Connection,
    until: Instant,
    _place: OwnedSemaphorePermit,
    _expiry: Task<()>,
}

impl Endpoint {
    /// Checks the form of the URL; does not connect yet.
    pub fn new(
        egress: &Arc<Egress>,
        lane: &Arc<Lane>,
        url: &str,
        sent: SentBytes,
    ) -> Result<Self, String> {
        if url.len() > URL_BYTES_MAX {
            return Err(format!("the URL is longer than {URL_BYTES_MAX} bytes"));
        }
        let location = Location::of_http(url).map_err(|error| error.to_string())?;
        if location.credentials.is_some() {
            return Err(
                "the URL has a user or password, which every viewer could read; use a token"
                    .to_owned(),
            );
        }
        (location.target.parse::<Uri>())
            .map_err(|_| "the URL has a character that must be percent-encoded")?;
        Ok(Self {
            egress: egress.clone(),
            lane: lane.clone(),
            location,
            own_tls: None,
            authorization: None,
            sent,
            consent: None,
            gate: Gate::new(false),
            paused_until: Mutex::default(),
            idle: Arc::default(),
        })
    }

    /// Trusts the certificates in this PEM text instead of the system's authorities.
    pub fn trust(&mut self, authorities: &str) -> Result<(), String> {
        self.own_tls = Some(tls_config(ServerCheck::of_text(authorities)?));
        Ok(())
    }

    /// Sends this bearer token with each request.
    pub fn set_token(&mut self, token: &str) -> Result<(), String> {
        let value = HeaderValue::from_bytes(format!("Bearer {token}").as_bytes());
        self.authorization = Some(
            value
                .map_err(|_| "it has a character that HTTP does not allow, such as a line break")?,
        );
        Ok(())
    }

    /// Sends requests only to servers that have agreed to them, if the config asks for that.
    pub fn require_consent(&mut self) {
        let origin = self.egress.webhook_origin.clone();
        self.consent = origin.map(|origin| Mutex::new(Consent::new(origin)));
    }

    /// The result of the last handshake; `None` if requests need no consent.
    pub fn confirmation(&self) -> Option<Confirmation> {
        Some(self.consent.as_ref()?.lock().last)
    }

    /// Asks for the server's consent now, instead of before the first request.
    pub async fn confirm(&self) -> Result<(), RequestError> {
        let confirmed = async {
            let turn = self.turn(Cause::Tenant, 0).await;
            let _turn = turn.ok_or_else(|| failed("too many requests of the tenant wait"))?;
            self.check_pause()?;
            let connection = self.lane.pace.run(Box::pin(self.open())).await?;
            self.keep(connection);
            Ok(())
        };
        (timeout(TIMEOUT, confirmed).await).unwrap_or(Err(RequestError::Timeout))
    }

    /// An endpoint of the same tenant with the same trust, and without the token.
    pub fn sibling(&self, url: &str) -> Result<Self, String> {
        let own_tls = self.own_tls.clone();
        Ok(Self {
            own_tls,
            ..Self::new(&self.egress, &self.lane, url, self.sent.clone())?
        })
    }

    /// What it shares with all endpoints.
    pub fn egress(&self) -> &Arc<Egress> {
        &self.egress
    }

    /// Whether the URL leads only to forbidden addresses at present. Each connection is checked again.
    pub fn is_forbidden(&self) -> impl Future<Output = bool> + use<> {
        let (egress, location) = (self.egress.clone(), self.location.clone());
        let found = self
            .egress
            .run(async move { timeout(TIMEOUT, addresses(&egress, &location)).await });
        async { matches!(found.await, Some(Ok(Err(RequestError::Forbidden)))) }
    }

    /// Waits until a request may be sent, which holds `bytes` meanwhile. `None` if too many of the tenant's requests wait.
    pub async fn turn(&self, cause: Cause, bytes: usize) -> Option<Turn<'_>> {
        let _slot = self.lane.take(cause, bytes, &self.gate).await?;
        Some(Turn {
            endpoint: self,
            _slot,
        })
    }

    fn tls(&self) -> Result<Arc<ClientConfig>, RequestError> {
        let of_system = || {
            self.egress
                .system_tls
                .get_or_init(|| ServerCheck::of_system().map(tls_config))
                .clone()
        };
        (self.own_tls.clone().or_else(of_system)).ok_or_else(|| {
            failed("this node knows no public certificate authorities; give the server's in ca")
        })
    }

    fn check_pause(&self) -> Result<(), RequestError> {
        if *self.paused_until.lock() > Some(Instant::now()) {
            return Err(failed(bifrust_http_client::RequestError::Paused));
        }
        Ok(())
    }

    fn request(
        &self,
        method: Method,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Request<Bytes>, RequestError> {
        let mut request = (Request::builder().method(method).uri(&self.location.target))
            .header(HOST, &self.location.authority)
            .header(USER_AGENT, PRODUCT);
        if let Some(value) = &self.authorization {
            request = request.header(AUTHORIZATION, value);
        }
        if let Some(consent) = &self.consent {
            request = request.header(REQUEST_ORIGIN, consent.lock().origin.as_bytes());
        }
        for (name, value) in headers {
            request = request.header(*name, value.as_bytes());
        }
        request.body(body).map_err(failed)
    }

    async fn exchange(&self, request: Request<Bytes>) -> Result<Response, RequestError> {
        let mut newest = std::iter::from_fn(|| Some(self.idle.lock().pop()?.connection));
        let is_usable = |it: &Connection| !it.is_closed() && self.lacks_consent(it).is_none();
        if let Some(mut connection) = newest.find(is_usable) {
            match self.exchange_on(&mut connection, request.clone()).await {
                Err(RequestError::Failed(_)) => {} // The server may have closed it just now.
                result => return result.inspect(|_| self.keep(connection)),
            }
        }
        let mut connection = self.open().await?;
        (self.exchange_on(&mut connection, request).await).inspect(|_| self.keep(connection))
    }

    async fn exchange_on(
        &self,
        connection: &mut Connection,
        request: Request<Bytes>,
    ) -> Result<Response, RequestError> {
        let headers = request.headers().iter();
        let head = headers.map(|(name, value)| name.as_str().len() + value.len());
        let head = self.location.target.len() + head.sum::<usize>();
        (self.sent)((head + request.body().len()) as u64);
        let response = connection.exchange(request).await?;
        if let Some(pause) = connection.pause {
            *self.paused_until.lock() = Some(Instant::now() + pause);
        }
        Ok(response)
    }

    /// A new connection to a server that may get requests. The connection of a handshake is not used again, because the
    /// server may be closing it.
    async fn open(&self) -> Result<Connection, RequestError> {
        for _ in 0..CONNECTIONS_MAX {
            let tls = self.location.has_tls.then(|| self.tls()).transpose()?;
            let connection = Connection::open(&self.egress, &self.location, tls).await?;
            match self.lacks_consent(&connection) {
                Some(consent) => self.ask_consent(connection, consent).await?,
                None => return Ok(connection),
            }
        }
        Err(failed(
            "the name leads to a new address with each connection",
        ))
    }

    /// The record of consent, if the server of this connection has to be asked first.
    fn lacks_consent(&self, connection: &Connection) -> Option<&Mutex<Consent>> {
        (self.consent.as_ref()).filter(|it| !it.lock().covers(connection.peer, Instant::now()))
    }

    async fn ask_consent(
        &self,
        mut connection: Connection,
        consent: &Mutex<Consent>,
    ) -> Result<(), RequestError> {
        let mut next = self.lane.next_handshake.lock().await;
        if let Some(at) = *next {
            tokio::time::sleep_until(at).await;
        }
        *next = Some(Instant::now() + HANDSHAKE_PAUSE);
        let request = self.request(Method::OPTIONS, &[], Bytes::new())?;
        // The caller would take `TooLarge` for the response to its own request.
        let status = match self.exchange_on(&mut connection, request).await {
            Ok(Response { status, .. }) | Err(RequestError::TooLarge { status }) => status,
            Err(error) => return Err(error),
        };
        let answer = (status, connection.allowed_origin.as_deref());
        let now = (Instant::now(), SystemTime::now());
        (consent.lock().record(connection.peer, answer, now)).map_err(failed)?;
        *next = None;
        Ok(())
    }

    fn keep(&self, connection: Connection) {
        let Ok(_place) = self.egress.idle.clone().try_acquire_owned() else {
            return;
        };
        let idle = Arc::downgrade(&self.idle);
        let until = Instant::now() + IDLE_FOR;
        let _expiry = self.egress.run(async move {
            tokio::time::sleep_until(until).await;
            if let Some(idle) = idle.upgrade() {
                idle.lock().retain(|it| it.until > until);
            }
        });
        self.idle.lock().push(Idle {
            connection,
            until,
            _place,
            _expiry,
        });
    }
}

/// The right to send one request.
pub struct Turn<'a> {
    endpoint: &'a Endpoint,
    _slot: Slot<'a>,
}

impl Turn<'_> {
    /// Sends a GET request.
    pub async fn get(self) -> Result<Response, RequestError> {
        self.send(Method::GET, &[], Bytes::new()).await
    }

    /// Sends a POST request with further headers.
    pub async fn post(
        self,
        headers: &[(&str, &str)],
        body: Vec<u8>,
    ) -> Result<Response, RequestError> {
        self.send(Method::POST, headers, body.into()).await
    }

    async fn send(
        self,
        method: Method,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Response, RequestError> {
        let Endpoint { gate, lane, .. } = self.endpoint;
        self.endpoint.check_pause()?;
        let request = self.endpoint.request(method, headers, body)?;
        // Boxed, so that a request that waits for its turn stays small.
        let result = timeout(
            TIMEOUT,
            lane.pace.run(Box::pin(self.endpoint.exchange(request))),
        )
        .await;
        let result = result.unwrap_or(Err(RequestError::Timeout));
        gate.answers
            .send_if_modified(|it| std::mem::replace(it, result.is_ok()) != *it);
        result
    }
}

fn tls_config(check: ServerCheck) -> Arc<ClientConfig> {
    let mut config = check
        .with_chain_max(CHAIN_MAX)
        .builder()
        .with_no_client_auth();
    config.resumption = Resumption::disabled(); // Tenants share no TLS sessions.
    Arc::new(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_token_and_a_header_may_have_text_beyond_ascii_but_no_line_break() {
        let egress = Egress::new(
            &crate::Config::default(),
            u64::MAX,
            tokio::runtime::Handle::current(),
        );
        let lane = crate::Slots::new(1).lane();
        let url = "http://127.0.0.1:1/";
        let mut endpoint = Endpoint::new(&egress, &lane, url, Arc::new(drop)).unwrap();
        assert!(endpoint.set_token("a\r\nb: c").is_err());
        endpoint.set_token("süß").unwrap();
        let request = endpoint.request(Method::POST, &[("x-site", "Zürich")], Bytes::new());
        let (head, _) = request.unwrap().into_parts();
        assert_eq!(head.headers[AUTHORIZATION], "Bearer süß".as_bytes());
        assert_eq!(head.headers["x-site"], "Zürich".as_bytes());
    }
}
