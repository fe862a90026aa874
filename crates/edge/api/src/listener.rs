//! Accepts HTTP connections over TCP, TLS and the Unix socket, and limits their number and duration.

mod places;
mod shares;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::Router;
use axum::body::HttpBody as _;
use axum::extract::Request;
use axum::extract::connect_info::{ConnectInfo, Connected};
use axum::http::{HeaderValue, header};
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::serve::{IncomingStream, Listener};
use bifrust_management::access::holder::Holder;
use bifrust_mqtt::{Tls, buffers};
use bifrust_plugin_api::{Meter, Meters};
use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Sleep};
use tokio_rustls::server::TlsStream;
use tokio_rustls::{Accept, TlsAcceptor};

pub(crate) use self::places::Place;
use self::places::Places;

/// Maximum number of simultaneous connections of each listener. For each further one, another gives way.
const PLACES_MAX: usize = 512;
/// The same if the process may open only few files.
const PLACES_MIN: usize = 64;
/// Maximum number of connections that have given way and are not closed yet.
const CLOSING_MAX: usize = 8;
/// Age from which a connection is closed after its next response.
const REUSE_FOR: Duration = Duration::from_secs(20);
/// Size of a request with its response from which the connection is closed, because only that frees its buffers.
const REUSE_BYTES_MAX: usize = 256 << 10;
/// Maximum duration of a connection, so that slow clients do not block others. Each request has at least 60 s of it.
const LIFETIME: Duration = Duration::from_secs(85);
/// The further time for a request that is [prolonged](Place::prolong).
const PROLONGED_BY: Duration = Duration::from_hours(1);
/// [`SILENCE`] for such a request, whose answer is made while it is sent.
const PROLONGED_SILENCE: Duration = Duration::from_secs(60);
/// Maximum time without the complete header of a request, from the beginning of the connection or the last response.
const SILENCE: Duration = Duration::from_secs(5);
/// Bytes of a response that may wait in the socket. The rest stays in the process, where it is charged to the caller.
const UNSENT_MAX: u32 = 32 << 10;
/// Pause after a failed accept, for example because of too many open files.
const RETRY: Duration = Duration::from_millis(200);

/// The number of connections that a listener may have: at most an eighth of the files that the process may open.
pub(crate) fn places() -> usize {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(files / 8).map_or(PLACES_MAX, |part| part.clamp(PLACES_MIN, PLACES_MAX))
}

/// What each request knows of its connection.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    peer: Peer,
    place: Place,
}

/// The other end of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    origin: Origin,
    since: Instant,
}

#[derive(Clone, Copy, Debug)]
enum Origin {
    Tcp {
        remote: SocketAddr,
        local: SocketAddr,
    },
    Socket {
        user: u32,
    },
}

impl Connected<IncomingStream<'_, Bounded>> for Connection {
    fn connect_info(stream: IncomingStream<'_, Bounded>) -> Self {
        stream.remote_addr().clone()
    }
}

impl Peer {
    /// For whom the client counts as long as it has shown no credentials.
    pub(crate) fn stranger(&self) -> Holder {
        match self.origin {
            Origin::Tcp { remote, .. } => Holder::at(remote.ip()),
            Origin::Socket { user } => Holder::User(user),
        }
    }

    /// The client's address; `None` on the Unix socket.
    pub(crate) fn ip(&self) -> Option<IpAddr> {
        match self.origin {
            Origin::Tcp { remote, .. } => Some(remote.ip().to_canonical()),
            Origin::Socket { .. } => None,
        }
    }

    /// Whether the client runs on this machine.
    pub(crate) fn is_local(&self) -> bool {
        self.ip().is_none_or(|ip| ip.is_loopback())
    }

    /// The client's user id, if it runs on this machine as the same user as this process, or as root.
    pub(crate) async fn our_user(&self) -> Option<u32> {
        let user = match self.origin {
            Origin::Socket { user } => user,
            Origin::Tcp { remote, local } => {
                let ask = move || bifrust_os::owner_of_connection(remote, local);
                tokio::task::spawn_blocking(ask).await.ok()??
            }
        };
        [0, rustix::process::geteuid().as_raw()]
            .contains(&user)
            .then_some(user)
    }
}

/// Middleware that tells the connection's place of each request, and gives the request its [`Peer`] and [`Place`]. It ends
/// an old connection between two requests, before its lifetime can end in the middle of one.
async fn track_request(
    ConnectInfo(Connection { peer, place }): ConnectInfo<Connection>,
    mut request: Request,
    next: Next,
) -> Response {
    place.begin_request(peer.stranger(), Instant::now());
    request.extensions_mut().insert(ConnectInfo(peer));
    request.extensions_mut().insert(place.clone());
    let mut response = tokio::select! {
        biased;
        // Nothing may be reading from the connection now. The attempt to write this response fails, and closes it.
        () = poll_fn(|context| place.poll_lost(context)) => return Response::default(),
        response = next.run(request) => response,
    };
    let size = usize::try_from(response.body().size_hint().lower()).unwrap_or(usize::MAX);
    let bytes = place.end_request(size, Instant::now());
    if bytes >= REUSE_BYTES_MAX || peer.since.elapsed() >= REUSE_FOR {
        (response.headers_mut()).insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Where connections come from.
pub(crate) enum Source {
    Tcp(TcpListener, Option<Tls>),
    Socket(UnixListener),
}

impl Source {
    /// `None` for a connection that has ended already. macOS tells nothing about such a socket.
    async fn accept(&self) -> io::Result<Option<(Stream, Origin)>> {
        match self {
            Self::Tcp(listener, tls) => {
                let (stream, remote) = listener.accept().await?;
                let Ok(local) = stream.set_nodelay(true).and_then(|()| stream.local_addr()) else {
                    return Ok(None);
                };
                buffers::limit_unsent(&stream, UNSENT_MAX);
                let stream = match tls {
                    Some(tls) => {
                        Stream::Handshake(Box::new(TlsAcceptor::from(tls.config()).accept(stream)))
                    }
                    None => Stream::Open(Box::new(stream)),
                };
                Ok(Some((stream, Origin::Tcp { remote, local })))
            }
            Self::Socket(listener) => {
                let (stream, _) = listener.accept().await?;
                let user = stream.peer_cred().ok().map(|peer| peer.uid());
                Ok(user.map(|user| (Stream::Open(Box::new(stream)), Origin::Socket { user })))
            }
        }
    }
}

trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {
    /// Makes closing free the output that the kernel holds.
    fn discard_output(&self);
}

impl Duplex for TcpStream {
    fn discard_output(&self) {
        buffers::reset_on_close(self);
    }
}

impl Duplex for TlsStream<TcpStream> {
    fn discard_output(&self) {
        self.get_ref().0.discard_output();
    }
}

impl Duplex for UnixStream {
    /// The output is already in the client's socket.
    fn discard_output(&self) {}
}

/// The TLS handshake runs in the connection's task, so that a slow client does not delay the next one.
enum Stream {
    Handshake(Box<Accept<TcpStream>>),
    Open(Box<dyn Duplex>),
    Failed,
}

impl Stream {
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut dyn Duplex>>> {
        if let Self::Handshake(handshake) = self {
            let result = ready!(Pin::new(handshake).poll(context));
            *self = Self::Failed;
            *self = Self::Open(Box::new(result?));
        }
        Poll::Ready(match self {
            Self::Open(stream) => Ok(Pin::new(&mut **stream)),
            _ => Err(io::ErrorKind::NotConnected.into()),
        })
    }
}

pub(crate) struct Bounded {
    source: Source,
    places: Places,
    /// One for each open connection, with or without a place.
    descriptors: Arc<Semaphore>,
    /// [`SILENCE`], except in tests.
    silence: Duration,
}

impl Bounded {
    pub(crate) fn new(source: Source, places: usize, meters: &dyn Meters) -> Self {
        let displaced = meters.counter(Meter::new(
            "bifrust_api_connections_displaced",
            "Connections of the HTTP port that were closed to make room for others.",
        ));
        Self {
            source,
            places: Places::new(places, displaced),
            descriptors: Arc::new(Semaphore::new(places + CLOSING_MAX)),
            silence: SILENCE,
        }
    }

    pub(crate) async fn serve(self, router: Router) -> io::Result<()> {
        let router = router.layer(middleware::from_fn(track_request));
        let service = router.into_make_service_with_connect_info::<Connection>();
        axum::serve(self, service).await
    }
}

impl Listener for Bounded {
    type Io = Held;
    type Addr = Connection;

    async fn accept(&mut self) -> (Held, Connection) {
        // Lets the previous connection show its key, so that a burst of callers is not taken for one of strangers.
        tokio::task::yield_now().await;
        let descriptor = loop {
            if let Ok(descriptor) = self.descriptors.clone().acquire_owned().await {
                break descriptor;
            }
        };
        loop {
            match self.source.accept().await {
                Ok(None) => {}
                Ok(Some((stream, origin))) => {
                    let since = Instant::now();
                    let peer = Peer { origin, since };
                    let place = self.places.take(peer.stranger(), since);
                    let held = Held {
                        stream,
                        end: Box::pin(tokio::time::sleep_until(since + self.silence)),
                        silence: self.silence,
                        last: since + LIFETIME,
                        written_at: since,
                        is_blocked: false,
                        place: place.clone(),
                        _descriptor: descriptor,
                    };
                    return (held, Connection { peer, place });
                }
                Err(error) => {
                    tracing::warn!(%error, "the API port cannot accept a connection");
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }

    /// A listener has no peer. axum does not call this while it serves.
    fn local_addr(&self) -> io::Result<Connection> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// A connection that counts against the limit until it ends.
pub(crate) struct Held {
    stream: Stream,
    /// When the connection is closed if no complete request arrives.
    end: Pin<Box<Sleep>>,
    silence: Duration,
    /// When the connection is closed, unless its request is prolonged.
    last: Instant,
    written_at: Instant,
    /// Whether the last write has found the socket full.
    is_blocked: bool,
    place: Place,
    _descriptor: OwnedSemaphorePermit,
}

impl Drop for Held {
    fn drop(&mut self) {
        self.place.leave();
        // The response is incomplete anyway.
        if let (Stream::Open(stream), true) = (&self.stream, self.is_blocked) {
            stream.discard_output();
        }
    }
}

impl Held {
    fn check_end(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.place.poll_lost(context).is_ready() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let (last, silence) = match self.place.is_prolonged() {
            true => (self.last + PROLONGED_BY, PROLONGED_SILENCE),
            false => (self.last, self.silence),
        };
        let end = match self.place.idle_since() {
            Some(since) => last.min(since.max(self.written_at) + silence),
            None => last,
        };
        if self.end.deadline() != end {
            self.end.as_mut().reset(end);
        }
        match self.end.as_mut().poll(context) {
            Poll::Ready(()) => Err(io::ErrorKind::TimedOut.into()),
            Poll::Pending => Ok(()),
        }
    }
}

impl AsyncRead for Held {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_end(context)?;
        let before = buffer.filled().len();
        let read = ready!(self.stream.poll_open(context))?.poll_read(context, buffer);
        if buffer.filled().len() > before {
            self.place.receive(buffer.filled().len() - before);
        }
        read
    }
}

impl AsyncWrite for Held {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_end(context)?;
        let written = ready!(self.stream.poll_open(context))?.poll_write(context, bytes);
        self.is_blocked = written.is_pending();
        if written.is_ready() {
            self.written_at = Instant::now();
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_end(context)?;
        ready!(self.stream.poll_open(context))?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_end(context)?;
        ready!(self.stream.poll_open(context))?.poll_shutdown(context)
    }
}
