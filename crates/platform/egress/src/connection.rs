//! One connection to a tenant's server. It goes to an address that was checked, never to a name.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bifrust_http_client::{Location, Response, pause_of};
use bytes::Bytes;
use futures_util::future::select_ok;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::Request;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use self::budget::Budget;
use crate::consent::ALLOWED_ORIGIN;
use crate::endpoint::{RESPONSE_BYTES_MAX, RequestError, failed};
use crate::{Egress, Task};

mod budget;

/// Maximum number of a name's addresses that are tried.
const ADDRESSES_MAX: usize = 3;

/// Time after which the next address is tried too (RFC 8305, 5).
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);

/// Maximum size of the headers of a response.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// Maximum bytes from the socket for a handshake or a response, with everything that TLS and HTTP add.
const WIRE_BYTES_MAX: usize = 2 * RESPONSE_BYTES_MAX;

/// Dropping it closes the socket.
pub(crate) struct Connection {
    sender: SendRequest<Full<Bytes>>,
    budget: Budget,
    /// The pause that the last response has asked for.
    pub(crate) pause: Option<Duration>,
    /// The origin that the last response has allowed.
    pub(crate) allowed_origin: Option<String>,
    /// The address of the server.
    pub(crate) peer: IpAddr,
    _driver: Task<()>,
}

/// The addresses of a URL that may be connected to; at least one.
pub(crate) async fn addresses(
    egress: &Egress,
    location: &Location,
) -> Result<Vec<SocketAddr>, RequestError> {
    // The kernel gives out the lowest free descriptor.
    let lowest = std::os::unix::net::UnixDatagram::unbound().map(|it| it.as_raw_fd() as u64);
    if !lowest.is_ok_and(|it| it < egress.first_reserved) {
        return Err(failed("this node has no file descriptor to spare"));
    }
    let host = &location.host;
    let found: Vec<IpAddr> = match (host.parse(), &egress.resolver) {
        (Ok(address), _) => vec![address],
        (Err(_), None) => return Err(failed("this node has no name server")),
        // The last dot keeps the operator's search domains out.
        (Err(_), Some(resolver)) => match resolver
            .lookup_ip(format!("{}.", host.trim_end_matches('.')))
            .await
        {
            Ok(found) => found.iter().collect(),
            Err(error) if error.is_no_records_found() => {
                return Err(failed(format!("{host} has no address")));
            }
            Err(_) => {
                return Err(failed(format!(
                    "the name servers gave no answer for {host}"
                )));
            }
        },
    };
    let all = found
        .into_iter()
        .map(|ip| SocketAddr::new(ip.to_canonical(), location.port));
    let permitted = all
        .take(ADDRESSES_MAX)
        .filter(|it| egress.policy.permits(it.ip(), || is_own(*it)));
    Some(Vec::from_iter(permitted))
        .filter(|it| !it.is_empty())
        .ok_or(RequestError::Forbidden)
}

/// The kernel takes an address of this machine as the source of packets to that address. Asking for it sends nothing.
fn is_own(address: SocketAddr) -> bool {
    let any: IpAddr = if address.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let Ok(socket) = UdpSocket::bind((any, 0)) else {
        return true; // What cannot be checked is refused.
    };
    let source = socket.connect(address).and_then(|()| socket.local_addr());
    source.is_ok_and(|source| source.ip() == address.ip())
}

impl Connection {
    pub(crate) async fn open(
        egress: &Egress,
        location: &Location,
        tls: Option<Arc<ClientConfig>>,
    ) -> Result<Self, RequestError> {
        let attempts = (0..)
            .zip(addresses(egress, location).await?)
            .map(|(index, address)| {
                Box::pin(async move {
                    if index > 0 {
                        tokio::time::sleep(NEXT_ADDRESS_AFTER * index).await;
                    }
                    TcpStream::connect(address).await
                })
            });
        let stream = select_ok(attempts)
            .await
            .map(|(stream, _)| stream)
            .map_err(failed)?;
        stream.set_nodelay(true).map_err(failed)?;
        let peer = stream.peer_addr().map_err(failed)?.ip();
        let budget = Budget::default();
        budget.set(WIRE_BYTES_MAX);
        let stream = budget.limit(stream);
        let Some(tls) = tls else {
            return Self::over(egress, stream, peer, budget).await;
        };
        let name = ServerName::try_from(location.host.clone()).map_err(failed)?;
        let stream = Box::pin(TlsConnector::from(tls).connect(name, stream)).await;
        let stream = stream.map_err(|error| {
            let is_unknown = error.to_string().contains("UnknownIssuer");
            failed(format!(
                "TLS: {error}{}",
                if is_unknown {
                    "; give the server's authority in ca"
                } else {
                    ""
                }
            ))
        })?;
        Self::over(egress, Box::new(stream), peer, budget).await
    }

    async fn over(
        egress: &Egress,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        peer: IpAddr,
        budget: Budget,
    ) -> Result<Self, RequestError> {
        let opened = Builder::new()
            .max_buf_size(HEAD_BYTES_MAX)
            .handshake(TokioIo::new(stream))
            .await;
        let (sender, driver) = opened.map_err(failed)?;
        // Its errors also reach the request.
        let _driver = egress.run(async { drop(driver.await) });
        Ok(Self {
            sender,
            budget,
            pause: None,
            allowed_origin: None,
            peer,
            _driver,
        })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    pub(crate) async fn exchange(
        &mut self,
        request: Request<Full<Bytes>>,
    ) -> Result<Response, RequestError> {
        self.budget.set(WIRE_BYTES_MAX);
        self.sender.ready().await.map_err(|error| broken(&error))?;
        let response = self
            .sender
            .send_request(request)
            .await
            .map_err(|error| broken(&error))?;
        let status = response.status().as_u16();
        self.pause =
            pause_of(response.headers(), SystemTime::now()).filter(|_| matches!(status, 429 | 503));
        let allowed = response.headers().get(ALLOWED_ORIGIN);
        self.allowed_origin = allowed.and_then(|it| Some(it.to_str().ok()?.to_owned()));
        match Limited::new(response.into_body(), RESPONSE_BYTES_MAX)
            .collect()
            .await
        {
            Ok(body) => Ok(Response {
                status,
                body: body.to_bytes().into(),
            }),
            Err(error) if error.is::<LengthLimitError>() => Err(RequestError::TooLarge { status }),
            Err(error) => Err(broken(&*error)),
        }
    }
}

/// The texts of hyper's errors leave out their causes.
fn broken(error: &dyn std::error::Error) -> RequestError {
    match error.source() {
        Some(cause) => failed(format!("{error}: {cause}")),
        None => failed(error),
    }
}
