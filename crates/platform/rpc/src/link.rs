//! State machine of one link to another node: flow control, priorities, deadlines and keepalive. It
//! takes input and the current time and returns frames and effects; it has no socket, clock or
//! thread.
//!
//! ```text
//! request, one_way, answer --> credit? --yes--> outbox --take--> bytes for the socket
//!                                 '--no--> queue, bounded; tenants take turns
//! bytes from the socket --receive--> effects: calls for services, results for callers
//! ```
//!
//! A link outlives its TCP connections. When a connection ends, calls that were sent over it fail
//! with [`CallError::Lost`]; queued calls wait for the next connection.

mod limits;
mod outbox;
mod ping;
mod receive;
mod send;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bifrust_fair_queue::{FairQueue, Weights};
use bytes::{Bytes, BytesMut};
use hashbrown::HashMap;
use slab::Slab;

use crate::error::{CallError, LinkError, Status};
use crate::frame::{Answer, Call, CallKind, Frame, Priority, Side, Target};

pub use limits::Limits;
pub(crate) use limits::WINDOW_MIN;
use outbox::Outbox;
use ping::AwaitedPing;

/// Content of a message: a header that the service decodes, and a payload of raw bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Body {
    /// A prost message of the service; at most [`HEADER_MAX`](crate::frame::HEADER_MAX) bytes.
    pub header: Bytes,
    /// Raw bytes.
    pub payload: Bytes,
}

impl Body {
    /// A body without a header.
    pub fn payload(payload: impl Into<Bytes>) -> Self {
        Self {
            header: Bytes::new(),
            payload: payload.into(),
        }
    }
}

/// A message to a service on another node.
#[derive(Clone, Debug, Default)]
pub struct Outgoing {
    /// The service, its instance and the method.
    pub target: Target,
    /// Messages of a higher priority are sent first.
    pub priority: Priority,
    /// Queued messages of different flows take turns. A flow that is a tenant's number has that tenant's weight.
    pub flow: u64,
    /// Messages with the same lane and priority reach the service in the order they were sent; 0
    /// means no order.
    pub lane: u32,
    /// The content.
    pub body: Body,
}

/// Limits and timeouts of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// What this side accepts from the peer.
    pub limits: Limits,
    /// Bytes of calls that may be queued for each priority, and the same again for answers. A
    /// single message is always accepted, whatever its size.
    pub waiting_bytes: usize,
    /// Calls that may be queued for each priority.
    pub waiting_messages: usize,
    /// Milliseconds without received bytes after which a peer that owes an answer or credit is
    /// pinged.
    pub ping_after_ms: u64,
    /// Milliseconds without received bytes after which any other peer is pinged.
    pub idle_ping_after_ms: u64,
    /// Milliseconds without received bytes after a ping until the connection is closed.
    pub silence_ms: u64,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            limits: Limits::default(),
            waiting_bytes: 16 << 20,
            waiting_messages: 16 << 10,
            ping_after_ms: 1_000,
            idle_ping_after_ms: 15_000,
            silence_ms: 3_000,
        }
    }
}

/// What the caller of a link must do next, in order.
#[derive(Debug)]
pub enum Effect<W> {
    /// Pass a request to its service. Every request must be answered with [`Link::answer`].
    Request(Incoming),
    /// Pass a one-way message to its service. [`Link::calls_done`] returns its credit after it was
    /// handled.
    OneWay(Incoming),
    /// Pass the result of a call of this node to its caller.
    Answered {
        /// The caller.
        waiter: W,
        /// The answer or an error.
        result: Result<Body, CallError>,
    },
    /// The peer accepts no new requests on this connection.
    Leaving,
    /// The peer sent the following messages at this time.
    Clock(u64),
}

/// A message received from the peer.
#[derive(Debug)]
pub struct Incoming {
    /// Id of the request.
    pub id: u64,
    /// The priority, which the answer shares.
    pub priority: Priority,
    /// The service, its instance and the method.
    pub target: Target,
    /// Time after which the peer ignores an answer; `None` if it has no limit.
    pub deadline_ms: Option<u64>,
    /// The content.
    pub body: Body,
    /// Bytes of the flow control window that the message uses until its credit is returned.
    pub cost: u32,
    /// Set when the peer has cancelled the request.
    pub cancelled: Option<Arc<AtomicBool>>,
}

/// A request of this node.
#[derive(Debug)]
struct OwnRequest<W> {
    generation: u32,
    priority: Priority,
    deadline_ms: u64,
    state: RequestState,
    /// The caller; `None` after the call was cancelled. The entry stays until the peer has
    /// answered, because the peer counts the request as open until then.
    waiter: Option<W>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestState {
    Queued,
    Sent,
}

/// A call of this node that is queued for credit.
#[derive(Debug)]
struct QueuedCall {
    call: Call,
    deadline_ms: u64,
}

/// A request of the peer that is not answered.
#[derive(Debug)]
struct PeerRequest {
    cancelled: Arc<AtomicBool>,
}

/// A message whose payload arrives in several frames.
#[derive(Debug)]
struct Assembly {
    first: Frame,
    payload: BytesMut,
    total: usize,
}

/// Identifies a call of this node, to cancel it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CallId(u64);

/// State of a link. `W` identifies the caller of a request.
#[derive(Debug)]
pub struct Link<W> {
    bounds: Bounds,
    /// The lower limits of both sides; `None` while there is no connection.
    agreed: Option<Limits>,
    is_leaving: bool,
    peer_is_leaving: bool,
    outbox: Outbox,
    /// Bytes that may still be sent, by class (`CALLS`, `ANSWERS`) and priority.
    credit: [[u32; 3]; 2],
    /// Bytes received whose credit was not returned, by class and priority.
    received: [[u32; 3]; 2],
    /// The part of `received` that is handled: credit to return with the next `Credit` frame.
    credit_owed: [[u32; 3]; 2],
    waiting: [FairQueue<QueuedCall>; 3],
    waiting_answers: [VecDeque<Answer>; 3],
    waiting_answer_bytes: usize,
    own_requests: Slab<OwnRequest<W>>,
    generation: u32,
    /// Requests that were sent and not answered, including cancelled ones.
    open_requests: u32,
    one_way_ids: u64,
    /// No request has an earlier deadline.
    next_deadline_ms: u64,
    peer_requests: HashMap<u64, PeerRequest>,
    assemblies: HashMap<(u64, Side), Assembly>,
    last_received_ms: u64,
    /// Length of the incomplete frame that the last call of `receive` has left in its buffer.
    incomplete_bytes: usize,
    /// When the first bytes arrived after this side's last output.
    listening_since_ms: Option<u64>,
    ping_sent_ms: Option<u64>,
    awaited_ping: Option<AwaitedPing<W>>,
}

/// Bytes that a flow of weight 1 may send per turn.
const QUANTUM: u32 = 64 << 10;

/// Minimum time in milliseconds between two checks of all deadlines.
const TICK_MS: u64 = 5;

impl<W> Link<W> {
    /// A link without a connection, on which all flows have the same weight.
    pub fn new(bounds: Bounds) -> Self {
        Self::weighted(bounds, &Weights::default())
    }

    /// A link without a connection, on which tenants take turns by these weights.
    pub fn weighted(bounds: Bounds, weights: &Weights) -> Self {
        Self {
            bounds,
            agreed: None,
            is_leaving: false,
            peer_is_leaving: false,
            outbox: Outbox::default(),
            credit: [[0; 3]; 2],
            received: [[0; 3]; 2],
            credit_owed: [[0; 3]; 2],
            waiting: std::array::from_fn(|_| FairQueue::new(QUANTUM, weights.clone())),
            waiting_answers: <[VecDeque<Answer>; 3]>::default(),
            waiting_answer_bytes: 0,
            own_requests: Slab::new(),
            generation: 0,
            open_requests: 0,
            one_way_ids: 0,
            next_deadline_ms: u64::MAX,
            peer_requests: HashMap::new(),
            assemblies: HashMap::new(),
            last_received_ms: 0,
            incomplete_bytes: 0,
            listening_since_ms: None,
            ping_sent_ms: None,
            awaited_ping: None,
        }
    }

    /// Starts using a new connection to a peer with these limits, and sends what is queued.
    pub fn connect(&mut self, now_ms: u64, peer: &Limits, effects: &mut Vec<Effect<W>>) {
        let agreed = peer.lower(&self.bounds.limits);
        self.agreed = Some(agreed);
        self.is_leaving = false;
        self.peer_is_leaving = false;
        self.credit = [agreed.windows; 2];
        self.last_received_ms = now_ms;
        self.incomplete_bytes = 0;
        self.listening_since_ms = None;
        self.ping_sent_ms = None;
        self.refuse_too_large(effects);
        self.send_awaited_ping(now_ms);
        self.pump(now_ms);
    }

    /// Handles the end of the connection: calls that were sent fail, queued calls stay for the next
    /// connection.
    pub fn disconnect(&mut self, effects: &mut Vec<Effect<W>>) {
        self.agreed = None;
        self.outbox.clear();
        self.credit = [[0; 3]; 2];
        self.received = [[0; 3]; 2];
        self.credit_owed = [[0; 3]; 2];
        self.waiting_answers = <[VecDeque<Answer>; 3]>::default();
        self.waiting_answer_bytes = 0;
        self.assemblies.clear();
        self.open_requests = 0;
        self.end_awaited_ping(Err(CallError::Lost), effects);
        for (_, request) in self.peer_requests.drain() {
            request.cancelled.store(true, Ordering::Relaxed);
        }
        self.own_requests.retain(|_, request| {
            if request.state == RequestState::Queued {
                return true;
            }
            report(effects, request.waiter.take(), Err(CallError::Lost));
            false
        });
    }

    /// Fails all queued calls with `error`, because no connection can be made.
    pub fn refuse_waiting(&mut self, error: &CallError, effects: &mut Vec<Effect<W>>) {
        self.end_awaited_ping(Err(error.clone()), effects);
        for waiting in &mut self.waiting {
            waiting.extract(|_| true);
        }
        self.own_requests.retain(|_, request| {
            if request.state == RequestState::Sent {
                return true;
            }
            report(effects, request.waiter.take(), Err(error.clone()));
            false
        });
    }

    /// Whether calls or a ping are queued for a connection or for credit.
    pub fn has_waiting(&self) -> bool {
        self.waiting.iter().any(|waiting| !waiting.is_empty())
            || (self.awaited_ping.as_ref()).is_some_and(|ping| !ping.is_sent)
    }

    /// Whether no request is open and nothing is left to send on this connection.
    pub fn is_drained(&self) -> bool {
        self.open_requests == 0 && self.peer_requests.is_empty() && self.outbox.is_empty()
    }

    /// Whether the link has no calls, requests or output at all.
    pub fn is_idle(&self) -> bool {
        self.own_requests.is_empty()
            && self.peer_requests.is_empty()
            && !self.has_waiting()
            && self.outbox.is_empty()
    }

    /// Tells the peer that this node accepts no new requests on this connection.
    pub fn leave(&mut self) {
        if !self.is_leaving && self.agreed.is_some() {
            self.is_leaving = true;
            self.outbox.frame(Priority::Consensus, &Frame::Leave);
        }
    }

    /// Whether the peer accepts no new requests on this connection.
    pub fn peer_is_leaving(&self) -> bool {
        self.peer_is_leaving
    }

    /// Received bytes whose credit was not returned.
    #[cfg(feature = "testing")]
    pub(crate) fn held_bytes(&self) -> u64 {
        let counts = self.received.iter().flatten();
        counts.map(|bytes| u64::from(*bytes)).sum()
    }

    /// Moves about `budget` bytes of output to `out`.
    pub fn take(&mut self, budget: usize, out: &mut VecDeque<Bytes>) {
        if self.has_output() {
            self.listening_since_ms = None;
        }
        self.outbox.take(budget, out);
    }

    /// Whether [`take`](Self::take) has output.
    pub fn has_output(&self) -> bool {
        !self.outbox.is_empty()
    }

    /// Time at which [`tick`](Self::tick) must be called.
    pub fn next_due_ms(&self) -> u64 {
        let life = match (self.agreed, self.ping_sent_ms) {
            (None, _) => u64::MAX,
            (Some(_), Some(pinged)) => pinged + self.bounds.silence_ms,
            (Some(_), None) => self.last_received_ms + self.ping_after_ms(),
        };
        self.next_deadline_ms.min(life)
    }

    /// A peer that owes an answer or credit is pinged sooner.
    fn ping_after_ms(&self) -> u64 {
        let owes = self.open_requests > 0 || self.has_waiting() || self.awaited_ping.is_some();
        if owes {
            self.bounds.ping_after_ms
        } else {
            self.bounds.idle_ping_after_ms
        }
    }

    /// Fails calls whose deadline has passed, and pings or gives up a silent peer.
    pub fn tick(&mut self, now_ms: u64, effects: &mut Vec<Effect<W>>) -> Result<(), LinkError> {
        if now_ms >= self.next_deadline_ms {
            self.expire(now_ms, effects);
        }
        if self.agreed.is_none() {
            return Ok(());
        }
        match self.ping_sent_ms {
            Some(pinged) if now_ms >= pinged + self.bounds.silence_ms => Err(LinkError::Silent),
            None if now_ms >= self.last_received_ms + self.ping_after_ms() => {
                self.ping_sent_ms = Some(now_ms);
                let ping = Frame::Ping { id: now_ms };
                self.outbox.frame(Priority::Consensus, &ping);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn expire(&mut self, now_ms: u64, effects: &mut Vec<Effect<W>>) {
        let mut earliest = u64::MAX;
        let (mut removed, mut cancelled) = (false, Vec::new());
        self.own_requests.retain(|slot, request| {
            if request.waiter.is_none() {
                return true;
            }
            if request.deadline_ms > now_ms {
                earliest = earliest.min(request.deadline_ms);
                return true;
            }
            let is_sent = request.state == RequestState::Sent;
            let error = if is_sent {
                CallError::Unknown
            } else {
                CallError::NotSent
            };
            report(effects, request.waiter.take(), Err(error));
            if is_sent {
                cancelled.push((call_id(slot, request.generation), request.priority));
            } else {
                removed = true;
            }
            is_sent
        });
        if earliest < u64::MAX {
            // A check visits all calls, so it runs at most every `TICK_MS`; calls may expire that
            // much late.
            earliest = earliest.max(now_ms + TICK_MS);
        }
        self.next_deadline_ms = earliest;
        for (id, priority) in cancelled {
            self.send_cancel(id, priority);
        }
        if removed {
            self.drop_cancelled_calls();
        }
    }

    /// Fails calls that were queued without a connection and exceed the limits of this peer.
    fn refuse_too_large(&mut self, effects: &mut Vec<Effect<W>>) {
        let limits = self.limits();
        let mut refused = Vec::new();
        for waiting in &mut self.waiting {
            waiting.extract(|queued| {
                let is_fine =
                    limits::cost_of(&queued.call) <= limits.message_max(queued.call.priority);
                if !is_fine && queued.call.kind == CallKind::Request {
                    refused.push(queued.call.id);
                }
                !is_fine
            });
        }
        for id in refused {
            let request = self.own_requests.try_remove(slot_of(id).0);
            let waiter = request.and_then(|request| request.waiter);
            report(effects, waiter, Err(CallError::TooLarge));
        }
    }

    /// The limits of the connection, or of this node while there is none.
    fn limits(&self) -> Limits {
        self.agreed.unwrap_or(self.bounds.limits)
    }

    /// Removes queued requests that were cancelled.
    fn drop_cancelled_calls(&mut self) {
        let own_requests = &self.own_requests;
        for waiting in &mut self.waiting {
            waiting.extract(|queued| match queued.call.kind {
                CallKind::OneWay => false,
                CallKind::Request => {
                    let (slot, generation) = slot_of(queued.call.id);
                    let request = own_requests.get(slot);
                    request.is_none_or(|request| request.generation != generation)
                }
            });
        }
    }

    /// The frame has the priority of the request, so that it cannot arrive before it.
    fn send_cancel(&mut self, id: u64, priority: Priority) {
        let status = Status::CANCELLED.0;
        let frame = Frame::Cancel { id, status };
        self.outbox.frame(priority, &frame);
    }
}

fn report<W>(effects: &mut Vec<Effect<W>>, waiter: Option<W>, result: Result<Body, CallError>) {
    if let Some(waiter) = waiter {
        effects.push(Effect::Answered { waiter, result });
    }
}

fn call_id(slot: usize, generation: u32) -> u64 {
    (u64::from(generation) << 32) | slot as u64
}

fn slot_of(id: u64) -> (usize, u32) {
    ((id & u64::from(u32::MAX)) as usize, (id >> 32) as u32)
}
