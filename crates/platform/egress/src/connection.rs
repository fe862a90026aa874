//! One connection to a tenant's server. It goes to an address that was checked, never to a name.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bifrust_http_client::{ExchangeError, HEAD_BYTES_MAX, Http1, Location, Response, pause_of};
use bytes::Bytes;
use futures_util::future::select_ok;
use hyper::Request;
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

/// Maximum bytes from the socket for a handshake or a response, with everything that TLS and HTTP add.
const WIRE_BYTES_MAX: usize = 2 * RESPONSE_BYTES_MAX;

/// Dropping it closes the socket.
pub(crate) struct Connection {
    http: Http1,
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
        let (http, driver) = Http1::over(stream, HEAD_BYTES_MAX).await.map_err(failed)?;
        Ok(Self {
            http,
            budget,
            pause: None,
            allowed_origin: None,
            peer,
            _driver: egress.run(driver),
        })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.http.is_closed()
    }

    pub(crate) async fn exchange(
        &mut self,
        request: Request<Bytes>,
    ) -> Result<Response, RequestError> {
        self.budget.set(WIRE_BYTES_MAX);
        let response =
            (self.http).exchange(request, RESPONSE_BYTES_MAX as u64, |status, headers| {
                self.pause = pause_of(status, headers, SystemTime::now());
                let allowed = headers.get(ALLOWED_ORIGIN);
                self.allowed_origin = allowed.and_then(|it| Some(it.to_str().ok()?.to_owned()));
            });
        response.await.map_err(|error| match error {
            ExchangeError::TooLarge { status } => RequestError::TooLarge { status },
            ExchangeError::Io(error) => failed(error),
        })
    }
}
