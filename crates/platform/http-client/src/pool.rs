//! Blocking requests on connections that are kept alive.
//!
//! hyper reads and writes a pipe in memory, and the calling thread copies between that pipe and the socket. So a request
//! needs neither a runtime nor a second thread.

use std::cell::Cell;
use std::io::ErrorKind::{ConnectionAborted, ConnectionReset, TimedOut, UnexpectedEof};
use std::io::{self, Read as _, Write as _};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use hyper::header::{ACCEPT, HeaderValue, TRANSFER_ENCODING};
use hyper::{HeaderMap, Request};
use parking_lot::Mutex;
use tokio::io::{AsyncRead as _, AsyncWriteExt as _, DuplexStream, ReadBuf};

use crate::{ExchangeError, Http1, Response, Wire};

/// Maximum size of one read or write of a socket.
const BUFFER_BYTES: usize = 32 << 10;

/// The limits of a [`Pool`].
pub struct Limits {
    /// Time limit of a request, from name resolution to the last byte of the response.
    pub timeout: Duration,
    /// Maximum size of a response's headers; at least 8 KiB.
    pub head_bytes_max: usize,
    /// Maximum size of a response's body.
    pub body_bytes_max: u64,
    /// Maximum number of idle connections that stay open.
    pub idle_max: usize,
    /// The time after which an idle connection is not used again.
    pub idle_for: Duration,
}

/// The connections to one server.
pub struct Pool {
    dial: Box<dyn Fn(Instant) -> io::Result<Wire> + Send + Sync>,
    pub(crate) limits: Limits,
    /// Each with the time of its last response, the oldest first.
    idle: Mutex<Vec<(Link, Instant)>>,
    pub(crate) exchanges: AtomicU64,
    pub(crate) bytes_sent: AtomicU64,
}

impl Pool {
    /// `dial` opens a connection before a deadline. It alone decides which addresses the requests reach.
    pub fn new(
        limits: Limits,
        dial: impl Fn(Instant) -> io::Result<Wire> + Send + Sync + 'static,
    ) -> Self {
        Self {
            dial: Box::new(dial),
            limits,
            idle: Mutex::default(),
            exchanges: AtomicU64::new(0),
            bytes_sent: AtomicU64::new(0),
        }
    }

    /// Like [`Http1::exchange`], but blocks. Fails with [`TimedOut`] at the time limit.
    pub fn send(
        &self,
        mut request: Request<Bytes>,
        on_head: impl FnOnce(u16, &HeaderMap),
    ) -> Result<Response, ExchangeError> {
        let Self {
            dial, limits, idle, ..
        } = self;
        // A command accepts time limits that `Instant` cannot hold.
        let deadline = Instant::now() + limits.timeout.min(Duration::from_secs(u32::MAX.into()));
        let any_type = HeaderValue::from_static("*/*");
        request.headers_mut().entry(ACCEPT).or_insert(any_type);
        let idle = || idle.lock();
        idle().retain(|(_, used)| used.elapsed() < limits.idle_for);
        let kept =
            std::iter::from_fn(|| idle().pop()).find(|(link, used)| link.wire.is_usable(*used));
        let mut link = match kept {
            Some((link, _)) => link,
            None => Link::new(dial(deadline)?, limits.head_bytes_max)?,
        };
        self.exchanges.fetch_add(1, Ordering::Relaxed);
        link.wire.limit(deadline);
        let result = at_once(async {
            link.exchange(request, limits.body_bytes_max, &self.bytes_sent, on_head)
        })?;
        match &result {
            Ok(_) if !link.http.is_closed() => {
                let mut idle = idle();
                idle.push((link, Instant::now()));
                if idle.len() > limits.idle_max {
                    idle.remove(0);
                }
            }
            Err(ExchangeError::Io(error)) if error.kind() == TimedOut => link.wire.note_silence(),
            _ => {}
        }
        result
    }
}

/// Runs work that awaits nothing. If the caller is a task of tokio, the task's budget must not stop hyper's channels.
fn at_once<T>(work: impl Future<Output = T>) -> io::Result<T> {
    let done = tokio::task::unconstrained(work).now_or_never();
    done.ok_or_else(|| io::Error::other("the HTTP connection is stuck"))
}

/// Whether hyper can continue without more input.
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct Link {
    http: Http1,
    driver: BoxFuture<'static, ()>,
    pipe: DuplexStream,
    wire: Wire,
    buffer: Vec<u8>,
}

impl Link {
    fn new(wire: Wire, head_bytes_max: usize) -> Result<Self, ExchangeError> {
        let (pipe, other_end) = tokio::io::duplex(BUFFER_BYTES);
        let (http, driver) = at_once(Http1::over(other_end, head_bytes_max))??;
        Ok(Self {
            http,
            driver: driver.fuse().boxed(),
            pipe,
            wire,
            buffer: vec![0; BUFFER_BYTES],
        })
    }

    fn exchange(
        &mut self,
        request: Request<Bytes>,
        body_bytes_max: u64,
        bytes_sent: &AtomicU64,
        on_head: impl FnOnce(u16, &HeaderMap),
    ) -> Result<Response, ExchangeError> {
        let woken = Arc::new(Woken(AtomicBool::new(false)));
        let waker = Waker::from(woken.clone());
        let context = &mut Context::from_waker(&waker);
        let is_chunked = Cell::new(false);
        let on_head = |status, headers: &HeaderMap| {
            let encoding = headers.get_all(TRANSFER_ENCODING).iter().next_back();
            is_chunked
                .set(encoding.is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"chunked")));
            on_head(status, headers);
        };
        let mut exchange = pin!(self.http.exchange(request, body_bytes_max, on_head));
        let mut has_ended = false;
        loop {
            let result = exchange.as_mut().poll(context);
            // Also after the response, so that `is_closed` is up to date.
            let _ = self.driver.as_mut().poll(context);
            if let Poll::Ready(result) = result {
                return result;
            }
            let mut output = ReadBuf::new(&mut self.buffer);
            let _ = Pin::new(&mut self.pipe).poll_read(context, &mut output)?;
            if !output.filled().is_empty() {
                self.wire.stream.write_all(output.filled())?;
                self.wire.stream.flush()?;
                bytes_sent.fetch_add(output.filled().len() as u64, Ordering::Relaxed);
            } else if !woken.0.swap(false, Ordering::Relaxed) {
                match self.wire.stream.read(&mut self.buffer) {
                    // hyper waits for input, so the pipe is empty.
                    Ok(len @ 1..) => at_once(self.pipe.write_all(&self.buffer[..len]))??,
                    // Many servers end a body without a length by a reset, or without the close_notify of TLS.
                    Err(error)
                        if !matches!(
                            error.kind(),
                            UnexpectedEof | ConnectionReset | ConnectionAborted
                        ) =>
                    {
                        return Err(error.into());
                    }
                    // Some servers close after the last chunk, without the final empty line. That line cannot complete a body
                    // that was cut off earlier.
                    _ if is_chunked.take() => at_once(self.pipe.write_all(b"\r\n"))??,
                    _ if std::mem::replace(&mut has_ended, true) => {
                        return Err(io::Error::from(UnexpectedEof).into());
                    }
                    _ => at_once(self.pipe.shutdown())??,
                }
            }
        }
    }
}
