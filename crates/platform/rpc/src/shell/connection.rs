//! A TCP connection: its handshake, and then the loop that reads and writes frames of its link.

use std::collections::VecDeque;
use std::future::{Future as _, poll_fn};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bifrust_cluster::NodeRef;
use bytes::BytesMut;
use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};

use super::stream::{self, ClockSlot, Stream};
use super::wire::{Read, Wire};
use super::{Dispatcher, LinkHandle, Waiter};
use crate::error::LinkError;
use crate::frame::Frame;
use crate::hello::{Handshake, Identity, NONCE_BYTES, Peer, Reason, Refusal, Role};
use crate::link::Effect;
use crate::tls;

/// Limits on what is read and discarded from a peer after the end of the link.
const DRAINED_MAX: usize = 1 << 20;
const DRAIN_TIME: Duration = Duration::from_secs(1);

/// Rounds of reading and writing before other tasks of the thread may run.
const ROUNDS_MAX: usize = 8;

pub(super) struct Connection {
    stream: Arc<Mutex<Stream>>,
    input: BytesMut,
    timer: Pin<Box<Sleep>>,
    timer_ms: u64,
}

/// Result of one exchange with the link.
struct Round {
    /// Nothing is left to read or write; the task is woken by the next change.
    is_done: bool,
    /// The connection can be closed once everything is written.
    wants_close: bool,
}

/// Why a connection ended.
#[derive(Debug)]
pub(crate) enum Ended {
    /// One side closed it after a `Leave` frame.
    Closed,
    /// The socket failed, or the peer closed it without a `Leave` frame.
    Lost(io::Error),
    /// The peer violated the protocol.
    Fault(LinkError),
}

impl Connection {
    pub(super) fn new(
        socket: TcpStream,
        tls: Option<rustls::Connection>,
        clock: &ClockSlot,
    ) -> Self {
        let stream = Stream {
            wire: Wire::new(socket, tls),
            out: VecDeque::new(),
            clock: clock.clone(),
        };
        Self {
            stream: Arc::new(Mutex::new(stream)),
            input: BytesMut::new(),
            timer: Box::pin(tokio::time::sleep(Duration::ZERO)),
            timer_ms: u64::MAX,
        }
    }

    fn stream(&self) -> MutexGuard<'_, Stream> {
        stream::lock(&self.stream)
    }

    /// Writes these bytes behind those that wait.
    async fn send(&mut self, bytes: BytesMut) -> io::Result<()> {
        if !bytes.is_empty() {
            self.stream().out.push_back(bytes.freeze());
        }
        self.flush().await
    }

    /// Performs the TLS and the cluster handshake. Before it returns a refusal, it has sent the
    /// reason to the peer.
    pub(super) async fn handshake(
        &mut self,
        role: Role,
        identity: Identity,
        too_old: crate::hello::TooOld,
    ) -> Result<Peer, Refusal> {
        self.handshake_tls().await?;
        let binding = self.stream().wire.tls().map(tls::binding).transpose();
        let binding = binding.map_err(refused_tls)?;
        let mut nonce = [0; NONCE_BYTES];
        getrandom::fill(&mut nonce).map_err(|error| {
            Refusal::own(
                Reason::Malformed,
                format!("the system provides no random bytes: {error}"),
            )
        })?;
        let mut handshake = Handshake::new(role, identity, nonce, binding).refusing(too_old);
        let mut message = BytesMut::new();
        handshake.start(&mut message);
        loop {
            let handled = handshake.handle(&mut self.input, &mut message);
            let written = self.send(message.split()).await;
            if let Some(peer) = handled? {
                written.map_err(refused_io)?;
                return Ok(peer);
            }
            written.map_err(refused_io)?;
            if self.read().await.map_err(refused_io)? == Read::End {
                return Err(Refusal::own(
                    Reason::Malformed,
                    "the peer closed the connection during the handshake",
                ));
            }
        }
    }

    async fn handshake_tls(&mut self) -> Result<(), Refusal> {
        while self.stream().wire.is_handshaking() {
            self.flush().await.map_err(refused_tls)?;
            if !self.stream().wire.is_handshaking() {
                break;
            }
            match self.read().await {
                Ok(Read::End) => return Err(refused_tls("the peer closed the connection")),
                Ok(_) => {}
                Err(error) => {
                    let _ = self.flush().await; // sends the TLS alert
                    return Err(refused_tls(error));
                }
            }
        }
        self.flush().await.map_err(refused_tls)
    }

    async fn read(&mut self) -> io::Result<Read> {
        poll_fn(|context| self.poll_read(context)).await
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Read>> {
        (stream::lock(&self.stream).wire).poll_read(context, &mut self.input)
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        poll_fn(|context| self.stream().poll_write(context)).await
    }

    /// Sends the reason for a refusal to the peer.
    pub(super) async fn refuse(&mut self, reason: Reason, text: &str) {
        let mut message = BytesMut::new();
        crate::hello::refuse(reason, text, &mut message);
        let _ = self.send(message).await; // the peer may have closed the connection
    }

    /// Refuses a peer without a handshake, because this node accepts no more links.
    pub(super) async fn refuse_full(&mut self, text: &str) -> Result<Peer, Refusal> {
        self.handshake_tls().await?;
        self.refuse(Reason::Full, text).await;
        Err(Refusal::own(Reason::Full, text))
    }

    /// Sends a `Leave` frame and closes the connection.
    pub(super) async fn leave(&mut self) {
        let mut message = BytesMut::new();
        Frame::Leave.write(&mut message);
        let _ = self.send(message).await; // the peer may have closed the connection
        self.close().await;
    }

    /// Closes the connection. Received bytes are read and discarded for a while, because closing a
    /// socket with unread bytes would discard what was just written to the peer.
    pub(super) async fn close(&mut self) {
        self.stream().wire.close();
        let shutdown = poll_fn(|context| self.stream().wire.poll_shutdown(context));
        if shutdown.await.is_err() {
            return;
        }
        let drained = async {
            let mut left = DRAINED_MAX;
            while left > 0 {
                match self.read().await {
                    Ok(Read::End) | Err(_) => return,
                    Ok(_) => left = left.saturating_sub(self.input.len()),
                }
                self.input.clear();
            }
        };
        let _ = tokio::time::timeout(DRAIN_TIME, drained).await;
    }

    /// Runs the link until the connection ends.
    pub(super) async fn serve(
        &mut self,
        handle: &Arc<LinkHandle>,
        dispatcher: &Dispatcher,
        peer: NodeRef,
    ) -> Ended {
        let mut effects = Vec::new();
        handle.update_from_task(|core| {
            (core.stream, core.is_asleep) = (Arc::downgrade(&self.stream), false);
        });
        let served =
            poll_fn(|context| self.poll_serve(context, handle, dispatcher, peer, &mut effects));
        let ended = served.await;
        handle.update_from_task(|core| core.stream = Weak::new());
        ended
    }

    fn poll_serve(
        &mut self,
        context: &mut Context<'_>,
        handle: &Arc<LinkHandle>,
        dispatcher: &Dispatcher,
        peer: NodeRef,
        effects: &mut Vec<Effect<Waiter>>,
    ) -> Poll<Ended> {
        for _ in 0..ROUNDS_MAX {
            let is_idle = match self.poll_input(context, handle) {
                Ok(is_idle) => is_idle,
                Err(ended) => return Poll::Ready(ended),
            };
            let now_ms = handle.clock.now_ms();
            let mut done = [0; 3];
            // The first round has input without a read if frames followed the handshake.
            if !self.input.is_empty() {
                let input = &mut self.input;
                let received = handle.update_from_task(|core| {
                    // No wake-up is needed: this round also handles output.
                    core.is_asleep = false;
                    core.link.receive(now_ms, input, effects)
                });
                dispatcher.perform(handle, peer, effects, &mut done);
                if let Err(error) = received {
                    return Poll::Ready(Ended::Fault(error));
                }
            }
            let round = self.take(context, handle, now_ms, is_idle, done, effects);
            dispatcher.perform(handle, peer, effects, &mut [0; 3]);
            let round = match round {
                Ok(round) => round,
                Err(error) => return Poll::Ready(Ended::Fault(error)),
            };
            let written = self.stream().poll_write(context);
            match written {
                Poll::Ready(Err(error)) => return Poll::Ready(Ended::Lost(error)),
                Poll::Ready(Ok(())) if round.wants_close => return Poll::Ready(Ended::Closed),
                Poll::Ready(Ok(())) if round.is_done => return Poll::Pending,
                Poll::Ready(Ok(())) => {}
                // The socket is full. The task is woken when it can be read or written.
                Poll::Pending if is_idle => return Poll::Pending,
                Poll::Pending => {}
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Reads available bytes. Returns true when the socket has no more, in which case the task is
    /// woken by the next bytes.
    fn poll_input(
        &mut self,
        context: &mut Context<'_>,
        handle: &LinkHandle,
    ) -> Result<bool, Ended> {
        for has_read in [false, true] {
            match self.poll_read(context) {
                // Received bytes are handled first. The next read reports the end again.
                Poll::Ready(Ok(Read::End)) if has_read => return Ok(false),
                Poll::Ready(Ok(Read::End)) => return Err(end_of_stream(handle)),
                Poll::Ready(Ok(Read::Bytes)) => return Ok(false),
                // The second read makes no system call: the runtime knows that the socket is empty.
                Poll::Ready(Ok(Read::Last)) => {}
                Poll::Ready(Err(error)) => return Err(Ended::Lost(error)),
                Poll::Pending => return Ok(true),
            }
        }
        Ok(false)
    }

    /// One exchange with the link: returns credit, runs due timers, fetches output and sets the next timer.
    fn take(
        &mut self,
        context: &mut Context<'_>,
        handle: &LinkHandle,
        now_ms: u64,
        is_idle: bool,
        done: [u32; 3],
        effects: &mut Vec<Effect<Waiter>>,
    ) -> Result<Round, LinkError> {
        let is_elapsed = self.timer.is_elapsed();
        let armed_ms = if is_elapsed { u64::MAX } else { self.timer_ms };
        let mut stream = self.stream();
        let (round, timer_ms) = handle.update_from_task(|core| {
            core.link.calls_done(done);
            if now_ms >= core.link.next_due_ms() {
                core.link.tick(now_ms, effects)?;
            }
            // Before `take`, so that the `Leave` frame is sent in this round; no later event may
            // come.
            if core.is_closing {
                core.link.leave();
            }
            stream.take(&mut core.link);
            let ends = core.is_closing || core.link.peer_is_leaving();
            let wants_close = ends && core.link.is_drained();
            let is_done = is_idle && (stream.out.is_empty() || !core.link.has_output());
            if is_done {
                core.sleep(context.waker());
            }
            core.timer_ms = (core.link.next_due_ms().min(armed_ms)).min(now_ms + 60_000);
            let round = Round {
                is_done,
                wants_close,
            };
            Ok::<_, LinkError>((round, core.timer_ms))
        })?;
        drop(stream);
        if is_elapsed && self.input.is_empty() {
            self.input = BytesMut::new(); // an idle link needs no buffer
        }
        if timer_ms < armed_ms {
            self.set_timer(context, handle, timer_ms);
        }
        Ok(round)
    }

    fn set_timer(&mut self, context: &mut Context<'_>, handle: &LinkHandle, at_ms: u64) {
        self.timer_ms = at_ms;
        let at = Instant::from_std(handle.clock.at_ms(at_ms));
        self.timer.as_mut().reset(at);
        if self.timer.as_mut().poll(context).is_ready() {
            context.waker().wake_by_ref();
        }
    }
}

/// The peer closed its side. The operating system also does that for a killed process, so only a
/// `Leave` frame tells the two cases apart.
fn end_of_stream(handle: &LinkHandle) -> Ended {
    let is_expected =
        handle.update_from_task(|core| core.is_closing || core.link.peer_is_leaving());
    if is_expected {
        Ended::Closed
    } else {
        Ended::Lost(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "the peer closed the connection without notice",
        ))
    }
}

/// Runs `future` while the link has no connection, and meanwhile fails calls whose deadline passes.
pub(super) async fn with_deadlines<T>(
    handle: &Arc<LinkHandle>,
    dispatcher: &Dispatcher,
    peer: NodeRef,
    future: impl Future<Output = T>,
) -> T {
    let mut future = std::pin::pin!(future);
    let mut timer = Box::pin(tokio::time::sleep(Duration::ZERO));
    let mut effects = Vec::new();
    poll_fn(|context| {
        loop {
            if let Poll::Ready(result) = future.as_mut().poll(context) {
                return Poll::Ready(result);
            }
            let now_ms = handle.clock.now_ms();
            let due_ms = handle.update_from_task(|core| {
                // `tick` only fails if there is a connection.
                let _ = core.link.tick(now_ms, &mut effects);
                core.sleep(context.waker());
                core.link.next_due_ms()
            });
            dispatcher.perform(handle, peer, &mut effects, &mut [0; 3]);
            let at_ms = due_ms.min(now_ms + 60_000);
            let at = Instant::from_std(handle.clock.at_ms(at_ms));
            timer.as_mut().reset(at);
            ready!(timer.as_mut().poll(context));
        }
    })
    .await
}

fn refused_tls(error: impl std::fmt::Display) -> Refusal {
    Refusal::own(Reason::Tls, format!("TLS failed: {error}"))
}

fn refused_io(error: io::Error) -> Refusal {
    Refusal::own(Reason::Malformed, format!("the connection broke: {error}"))
}
