//! Accepts HTTP connections over TCP, TLS and the Unix socket, and limits their number and duration.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::extract::Request;
use axum::extract::connect_info::{ConnectInfo, Connected};
use axum::http::{HeaderValue, header};
use axum::middleware::Next;
use axum::response::Response;
use axum::serve::{IncomingStream, Listener};
use bifrust_mqtt::Tls;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Sleep};
use tokio_rustls::{Accept, TlsAcceptor};

use crate::owner;

/// Maximum number of simultaneous connections of each listener; further ones wait in the queue of the operating
/// system.
pub(crate) const CONNECTIONS_MAX: usize = 64;
/// Age from which a connection is closed after its next response, so that waiting clients get a turn.
const REUSE_FOR: Duration = Duration::from_secs(20);
/// Maximum duration of a connection, so that slow clients do not block others. Each request has at least 60 s of it.
const LIFETIME: Duration = Duration::from_secs(85);
/// Maximum time without a complete request, from the beginning of the connection or the last
/// response. Otherwise, a few silent clients could block all others.
const SILENCE: Duration = Duration::from_secs(5);
/// Pause after a failed accept, for example because of too many open files.
const RETRY: Duration = Duration::from_millis(200);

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

impl Connected<IncomingStream<'_, Bounded>> for Peer {
    fn connect_info(stream: IncomingStream<'_, Bounded>) -> Self {
        *stream.remote_addr()
    }
}

impl Peer {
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
                let ask = move || owner::of_connection(remote, local);
                tokio::task::spawn_blocking(ask).await.ok()??
            }
        };
        [0, rustix::process::geteuid().as_raw()]
            .contains(&user)
            .then_some(user)
    }
}

/// Middleware that ends an old connection between two requests, before its lifetime can end in the middle of one.
pub(crate) async fn close_when_old(
    ConnectInfo(peer): ConnectInfo<Peer>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = next.run(request).await;
    if peer.since.elapsed() >= REUSE_FOR {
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
    async fn accept(&self) -> io::Result<(Stream, Origin)> {
        match self {
            Self::Tcp(listener, tls) => {
                let (stream, remote) = listener.accept().await?;
                stream.set_nodelay(true)?;
                let local = stream.local_addr()?;
                let stream = match tls {
                    Some(tls) => {
                        Stream::Handshake(Box::new(TlsAcceptor::from(tls.config()).accept(stream)))
                    }
                    None => Stream::Open(Box::new(stream)),
                };
                Ok((stream, Origin::Tcp { remote, local }))
            }
            Self::Socket(listener) => {
                let (stream, _) = listener.accept().await?;
                let user = stream.peer_cred()?.uid();
                Ok((Stream::Open(Box::new(stream)), Origin::Socket { user }))
            }
        }
    }
}

trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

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
    places: Arc<Semaphore>,
}

impl Bounded {
    pub(crate) fn new(source: Source) -> Self {
        Self {
            source,
            places: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
        }
    }
}

impl Listener for Bounded {
    type Io = Held;
    type Addr = Peer;

    async fn accept(&mut self) -> (Held, Peer) {
        let place = loop {
            if let Ok(place) = self.places.clone().acquire_owned().await {
                break place;
            }
        };
        loop {
            match self.source.accept().await {
                Ok((stream, origin)) => {
                    let since = Instant::now();
                    let held = Held {
                        stream,
                        end: Box::pin(tokio::time::sleep(SILENCE)),
                        last: since + LIFETIME,
                        question: Question::default(),
                        _place: place,
                    };
                    return (held, Peer { origin, since });
                }
                Err(error) => {
                    tracing::warn!(%error, "the API port cannot accept a connection");
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }

    /// A listener has no peer. axum does not call this while it serves.
    fn local_addr(&self) -> io::Result<Peer> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// A connection that counts against the limit until it ends.
pub(crate) struct Held {
    stream: Stream,
    /// When the connection is closed if no complete request arrives.
    end: Pin<Box<Sleep>>,
    /// When the connection is closed in any case.
    last: Instant,
    question: Question,
    _place: OwnedSemaphorePermit,
}

/// Detects the end of a request's header, which is an empty line.
#[derive(Debug, Default)]
struct Question {
    is_line_empty: bool,
    is_whole: bool,
}

impl Question {
    fn read(&mut self, bytes: &[u8]) {
        for byte in bytes {
            match byte {
                b'\n' => {
                    self.is_whole |= self.is_line_empty;
                    self.is_line_empty = true;
                }
                b'\r' => {}
                _ => self.is_line_empty = false,
            }
        }
    }
}

impl Held {
    fn ends_within(&mut self, limit: Duration) {
        let end = Instant::now() + limit;
        self.end.as_mut().reset(end.min(self.last));
    }

    fn check_end(&mut self, context: &mut Context<'_>) -> io::Result<()> {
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
        if !self.question.is_whole {
            self.question.read(&buffer.filled()[before..]);
            if self.question.is_whole {
                self.ends_within(LIFETIME);
            }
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
        // After `100 Continue`, the request is still under way.
        if written.is_ready() && !bytes.starts_with(b"HTTP/1.1 100 ") {
            self.question = Question::default();
            self.ends_within(SILENCE);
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
