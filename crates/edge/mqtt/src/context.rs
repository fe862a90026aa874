//! What all connections of a shard have in common.

pub(crate) mod broadcasts;
mod events;
pub(crate) mod exchanges;
mod holds;
mod input;
pub(crate) mod outbox;
pub(crate) mod pace;
mod progress;
mod replies;
mod routes;
pub(crate) mod scheduler;
pub(crate) mod spans;
mod standstill;
pub(crate) mod timer;
mod times;
mod unconfirmed;
pub(crate) mod usage_counters;

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use bifrust_dist::{LiveMember, Recent, RouteCalls};
use bifrust_model::{Expiry, Hlc, Message, NodeRef, TenantNumber};
use bifrust_planted::planted;
use bifrust_planted::protocol::Fault;
use bifrust_session_dict::ConnectionRef;
use bifrust_transport::Transport;
use bifrust_transport::epoll::{Epoll, Source};
use bytes::BytesMut;

use crate::connection::encode::Unsent;
use crate::connection::ending::Ending;
use crate::edge::{Edge, Host};
use crate::id::ConnectionId;
use crate::mailbox::Mail;
use crate::mailbox::stores::StoreLoad;
use crate::metrics::Metrics;
use crate::others::is_recent;
use crate::session::charge::Pool;
use crate::session::orphan::Orphan;
use crate::session::rate::Beginning;
use crate::subscriptions::{RouteStep, Subscriptions};
use broadcasts::Broadcasts;
use exchanges::Exchanges;
use holds::Holds;
use input::Input;
use outbox::Outgoing;
use pace::Pace;
use scheduler::{Owner, Scheduler};
use spans::Spans;
use standstill::Standstill;
use timer::{STEP_MS, Wheel};
use times::Times;
use unconfirmed::Unconfirmed;
use usage_counters::UsageCounters;

/// Size in bytes of the read buffer that all connections of a shard share.
pub(crate) const READ_BUFFER: usize = 64 << 10;

/// Large CONNECTs that are still arriving may use up to 1/4 of `max_queue_bytes`, in addition to
/// it. So may the input of connected clients.
const INPUT_PART: usize = 4;

/// Maximum number of TLS handshake steps per turn: each takes as much time as thousands of
/// messages.
pub(crate) const HANDSHAKES_PER_TURN: u32 = 8;

/// Maximum number of outstanding lookups of receivers, over all shards: they share the queue of the range.
const LOOKUPS_MAX: usize = 4096;

/// The time, the services, the counters and the lists of one shard. It has no access to connections.
pub(crate) struct Context {
    /// The number of the shard.
    pub(crate) shard: u16,
    /// Some handlers clone this. The outer `Arc` gives the shard a reference count of its own: one that all shards share
    /// would move between their cores each time.
    #[expect(clippy::redundant_allocation, reason = "see above")]
    pub(crate) edge: Arc<Arc<Edge>>,
    /// That of the worker which runs the shard.
    pub(crate) epoll: Epoll,
    pub(crate) is_stopping: bool,

    /// Milliseconds since the server started, at the beginning of this turn.
    pub(crate) now_ms: u64,
    /// The node's time, taken once for all publishes of one read.
    pub(crate) arrived_ms: Option<u64>,
    /// When the shard last ticked.
    pub(crate) ticked_ms: u64,
    pub(crate) standstill: Standstill,
    pub(crate) wheel: Wheel,
    /// The source of all random choices.
    pub(crate) rng: fastrand::Rng,
    /// Random seed for choosing members of groups.
    seed: u64,

    /// The slots of the connections to serve.
    pub(crate) woken: VecDeque<u32>,
    /// The slots of the connections that have something to write.
    pub(crate) dirty: Vec<u32>,
    pub(crate) broadcasts: Broadcasts,
    pub(crate) must_flush: bool,
    /// Persistent sessions whose last acknowledgement is stored with the next tick at the latest.
    pub(crate) held_acknowledgements: Vec<ConnectionId>,
    /// Connections to close after the current operation.
    pub(crate) to_close: Vec<(ConnectionId, Ending)>,
    /// The connection whose packets are being handled.
    pub(crate) reading: Option<ConnectionId>,
    pub(crate) scheduler: Scheduler,
    /// Work done so far, in the unit of [`Scheduler`].
    pub(crate) work: u64,
    /// Steps of all searches for routes so far. Tests compare them with the work.
    pub(crate) route_steps: u64,
    /// Number of TLS handshake steps left in this turn.
    pub(crate) handshakes_left: u32,

    pub(crate) read_buffer: Vec<u8>,
    /// Empty buffers for outgoing packets.
    pub(crate) buffers: Vec<BytesMut>,
    /// Memory for the messages that wait for sessions.
    pub(crate) queues: Pool<TenantNumber>,
    /// Memory for CONNECTs that are still arriving, whose tenant is not known yet; by their network.
    pub(crate) unauthenticated: Pool<IpAddr>,
    /// Memory for incomplete packets and waiting publishes.
    input: Input,
    /// When memory may be taken back from owners again, after an attempt that has freed too little.
    pub(crate) reclaim_ms: u64,

    pub(crate) subscriptions: Subscriptions,
    /// By the index of the filter.
    pub(crate) route_calls: RouteCalls<(usize, RouteStep)>,
    pub(crate) pace: Pace,
    /// Whether this shard has ever served a user with an ACL. Until then, deliveries skip the check.
    pub(crate) has_acls: bool,
    /// Whether the shortcut and series are used. Tests compare the results with and without them.
    pub(crate) has_fast_paths: bool,

    /// Publishes for the other shards.
    outgoing: Vec<Vec<Mail>>,
    /// Publishes for subscribers on other nodes.
    for_others: Vec<Outgoing>,
    /// What the publishes of new connections wait for.
    pub(crate) holds: Holds,
    /// Messages of the client whose handler runs, which go to their members when it has returned.
    pub(crate) orphans: Vec<Orphan>,
    /// Refused QoS 2 publishes by their tokens, while their stored choices of group members are being removed.
    pub(crate) refused_orphans: HashMap<(ConnectionId, u64), Box<Orphan>>,
    /// Publishers that wait for durable stores, other shards, or memory for their input.
    pub(crate) waiting_for_stores: Vec<ConnectionId>,
    /// What is on its way to durable stores.
    pub(crate) stores: StoreLoad,
    pub(crate) progress: progress::StoreProgress,

    pub(crate) usage_counters: UsageCounters,
    /// Clients that are not read because of a quota, and until when.
    pub(crate) paused_by_quota: HashMap<ConnectionId, u64>,
    /// The connections whose tenant had a limit of messages per second when they began.
    pub(crate) beginnings: HashMap<ConnectionId, Beginning>,
    pub(crate) metrics: Metrics,
    pub(crate) times: Times,
    /// Whether a trace runs on this node.
    pub(crate) is_tracing: bool,
    /// Whether a trace runs, or a sink wants events of deliveries.
    pub(crate) observes_deliveries: bool,
    /// Whether deliveries are observed or spans are exported. One flag for all of these keeps it at one branch per packet.
    pub(crate) is_observed: bool,
    /// `None` unless spans are exported.
    pub(crate) spans: Option<Spans>,
    pub(crate) exchanges: Exchanges,
    pub(crate) unconfirmed: Unconfirmed,
}

impl Context {
    pub(crate) fn new(shard: usize, edge: Arc<Edge>, epoll: Epoll, mut rng: fastrand::Rng) -> Self {
        let (config, services, shards) = (&edge.config, &edge.services, edge.mailboxes.shards());
        let weights = services.registry.weights();
        let recent = match edge.host {
            Host::Threads(_) => Recent::new(),
            // Only cached topics form a series, so the keys of this table can change when bytes are written.
            #[cfg(feature = "testing")]
            Host::Memory(_) => Recent::with_seed(rng.u64(..)),
        };
        let observes_deliveries = !services.exports.deliveries.is_empty();
        let spans = services.exports.spans.clone();
        let spans = spans.map(|sink| Spans::new(sink, edge.time.clone(), rng.fork()));
        Self {
            shard: u16::try_from(shard).unwrap_or(u16::MAX),
            epoll,
            is_stopping: false,
            now_ms: 0,
            arrived_ms: None,
            ticked_ms: 0,
            standstill: Standstill::default(),
            wheel: Wheel::new(),
            seed: rng.u64(..),
            rng,
            woken: VecDeque::new(),
            dirty: Vec::new(),
            broadcasts: Broadcasts::default(),
            must_flush: false,
            held_acknowledgements: Vec::new(),
            to_close: Vec::new(),
            reading: None,
            scheduler: Scheduler::new(weights.clone()),
            work: 0,
            route_steps: 0,
            handshakes_left: HANDSHAKES_PER_TURN,
            read_buffer: vec![0; READ_BUFFER],
            buffers: Vec::new(),
            queues: Pool::of(config.max_queue_bytes),
            reclaim_ms: 0,
            unauthenticated: Pool::of(config.max_queue_bytes / INPUT_PART),
            input: Input::of(config.max_queue_bytes / INPUT_PART),
            subscriptions: Subscriptions::within(config.max_result_bytes, recent),
            // Persistent sessions count as one more caller.
            route_calls: RouteCalls::new(shards + 1, weights.clone()),
            pace: Pace::default(),
            has_acls: false,
            has_fast_paths: true,
            outgoing: (0..shards).map(|_| Vec::new()).collect(),
            for_others: Vec::new(),
            holds: Holds::default(),
            orphans: Vec::new(),
            refused_orphans: HashMap::new(),
            waiting_for_stores: Vec::new(),
            stores: StoreLoad::new(
                config.max_store_bytes,
                LOOKUPS_MAX / shards,
                edge.services.registry.weights().clone(),
            ),
            progress: progress::StoreProgress::default(),
            usage_counters: UsageCounters::new(),
            paused_by_quota: HashMap::new(),
            beginnings: HashMap::new(),
            metrics: Metrics::new(&*services.meters),
            times: Times::new(&*services.meters),
            is_tracing: false,
            observes_deliveries,
            is_observed: observes_deliveries || spans.is_some(),
            spans,
            exchanges: Exchanges::default(),
            unconfirmed: Unconfirmed::default(),
            edge: Arc::new(edge),
        }
    }

    /// Has the kernel report when a connection's transport accepts bytes again.
    pub(crate) fn watch_writes(
        &self,
        id: ConnectionId,
        transport: &mut Transport,
    ) -> std::io::Result<()> {
        transport.watch_writes(&self.epoll, self.source(id.slot))
    }

    /// How the kernel's reports name the socket in this slot.
    pub(crate) fn source(&self, slot: u32) -> Source {
        let shard = self.shard;
        Source::Socket { shard, slot }
    }

    /// Corrects the node's counters for a connection that has ended, or is closed before it is served.
    pub(crate) fn uncount_connection(&self, listener: usize) {
        self.edge
            .mailboxes
            .count_connections(usize::from(self.shard), -1);
        self.edge.leave(listener);
    }

    pub(crate) fn refresh_clock(&mut self) {
        self.now_ms = u64::try_from(self.edge.time.elapsed().as_millis()).unwrap_or(u64::MAX);
    }

    /// The stamp of a publish that is being read.
    #[inline]
    pub(crate) fn stamp_arrival(&mut self) -> Hlc {
        let clock = &self.edge.services.clock;
        clock.stamp_at(*self.arrived_ms.get_or_insert_with(|| clock.now_ms()))
    }

    /// The reference to a connection that services use.
    pub(crate) fn reference(&self, id: ConnectionId) -> ConnectionRef {
        ConnectionRef {
            node: self.edge.services.node,
            shard: self.shard,
            slot: id.slot,
            generation: id.generation,
        }
    }

    /// Whether the process stood still between then and this very moment.
    pub(crate) fn has_stood_still(&mut self, since_ms: u64) -> bool {
        self.refresh_clock();
        (self.standstill).has_interrupted(since_ms, self.ticked_ms + STEP_MS, self.now_ms)
    }

    /// The remaining message expiry interval in seconds.
    pub(crate) fn left_of(&self, message: &Message) -> Result<Option<u32>, Unsent> {
        if message.expiry_seconds.is_none() {
            return Ok(None);
        }
        match message.expiry(self.edge.services.clock.now_for(message.stamp)) {
            Expiry::Never => Ok(None),
            _ if planted(Fault::ExpiryStands) => Ok(message.expiry_seconds),
            Expiry::Left(seconds) => Ok(Some(seconds)),
            Expiry::Expired => Err(Unsent::Expired),
        }
    }

    /// Makes sure that a flush follows, also if this is called during one.
    pub(crate) fn request_flush(&mut self) {
        self.must_flush = true;
    }

    /// The next seed for choosing members.
    pub(crate) fn next_seed(&mut self) -> u64 {
        self.seed = self.seed.wrapping_add(1);
        self.seed
    }

    pub(crate) fn member(&self, id: ConnectionId) -> LiveMember {
        LiveMember {
            node: self.edge.services.node,
            shard: self.shard,
            slot: id.slot,
            generation: id.generation,
        }
    }

    pub(crate) fn publish_timeout_ms(&self) -> u64 {
        u64::try_from(self.edge.config.publish_timeout.as_millis()).unwrap_or(u64::MAX)
    }

    /// The tenant of a connection that has no session yet, if its listener serves only one.
    pub(crate) fn owner_of_listener(&self, listener: usize) -> Owner {
        let name = self.edge.listeners.get(listener)?.tenant.as_ref()?;
        Some(self.edge.services.registry.known(name)?.number)
    }

    /// Whether a node may still answer, and would then know if it has had a message with this stamp.
    pub(crate) fn would_recognise(&self, node: NodeRef, stamp: Hlc) -> bool {
        let services = &self.edge.services;
        let others = services.others.as_ref();
        others.is_some_and(|others| others.recognise_repeats() && others.may_return(node))
            && is_recent(stamp, services.clock.now_ms())
    }
}
