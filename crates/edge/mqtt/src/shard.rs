//! A connection shard: one event loop, and the connections that it owns.

mod event_loop;
mod mail;
mod read;
pub(crate) mod reports;
pub(crate) mod set;
mod sweep;
mod tick;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bifrust_dist::{Recent, RouteCalls};
use bifrust_transport::epoll::Epoll;
use bytes::BytesMut;
use slab::Slab;

use crate::connection::Connection;
use crate::connection::ending::Ending;
use crate::context::exchanges::Exchanges;
use crate::context::holds::Holds;
use crate::context::outbox::Outgoing;
use crate::context::pace::Pace;
use crate::context::passes::Broadcasts;
use crate::context::spans::Spans;
use crate::context::standstill::Standstill;
use crate::context::tallies::Tallies;
use crate::context::timer::Wheel;
use crate::context::times::Times;
use crate::context::turns::Turns;
use crate::context::{HANDSHAKES_PER_TURN, READ_BUFFER, STRANGERS_PART};
use crate::drain::Moving;
use crate::edge::{Edge, Host};
use crate::fanout::repeats::Repeats;
use crate::fanout::unreached::Unreached;
use crate::id::Seat;
use crate::mailbox::Mail;
use crate::mailbox::stores::StoreLoad;
use crate::metrics::Metrics;
use crate::session::charge::Room;
use crate::session::orphan::Orphan;
use crate::session::share::Shared;
use crate::subscriptions::{RouteStep, Subscriptions};
use reports::Reports;
use sweep::Reviews;

/// The state of one shard.
pub(crate) struct Shard {
    pub(crate) id: u16,
    /// Handlers clone this for each packet. The outer `Arc` gives the shard a reference count of its own: one that all
    /// shards share would move between their cores each time.
    #[expect(clippy::redundant_allocation, reason = "see above")]
    pub(crate) edge: Arc<Arc<Edge>>,
    /// Boxed, because moving many large slots would make growth expensive.
    pub(crate) connections: Slab<Box<Connection>>,
    next_generation: u32,
    /// That of the worker which runs the shard.
    pub(crate) epoll: Epoll,
    /// The slots of the connections to serve.
    pub(crate) woken: VecDeque<u32>,
    /// The connection whose packets are being handled.
    pub(crate) reading: Option<Seat>,
    post: mail::Post,
    pub(crate) subscriptions: Subscriptions,
    /// By the index of the filter.
    pub(crate) route_calls: RouteCalls<(usize, RouteStep)>,
    /// Memory for the queues of transient sessions.
    pub(crate) room: Room,
    /// Memory for CONNECTs that are still arriving, whose tenant is not known yet.
    pub(crate) strangers: Room,
    pub(crate) metrics: Metrics,
    pub(crate) times: Times,
    pub(crate) tallies: Tallies,
    /// Clients that are not read because of a quota, and until when.
    pub(crate) paused_by_quota: HashMap<Seat, u64>,
    pub(crate) wheel: Wheel,
    pub(crate) turns: Turns,
    pub(crate) pace: Pace,
    /// Work done so far, in the unit of [`Turns`].
    pub(crate) work: u64,
    /// The work at which the connection that reads now stops handling packets.
    pub(crate) packets_until: u64,
    pub(crate) read_buffer: Vec<u8>,
    /// Empty buffers for outgoing packets.
    pub(crate) buffers: Vec<BytesMut>,
    /// Connections that have something to write.
    pub(crate) dirty: Vec<u32>,
    pub(crate) broadcasts: Broadcasts,
    /// Connections to end after the current operation.
    pub(crate) doomed: Vec<(Seat, Ending)>,
    /// Publishes for the other shards.
    pub(crate) outgoing: Vec<Vec<Mail>>,
    /// Publishes for subscribers on other nodes.
    pub(crate) for_others: Vec<Outgoing>,
    pub(crate) unreached: Unreached,
    /// What the publishes of new connections wait for.
    pub(crate) holds: Holds,
    /// Refused QoS 2 publishes by their tokens, while their stored choices of group members are being removed.
    pub(crate) refused_orphans: HashMap<(Seat, u64), Box<Orphan>>,
    pub(crate) repeats: Repeats,
    /// Publishers that wait for durable stores or other shards.
    pub(crate) waiting_for_stores: Vec<Seat>,
    /// Bytes on their way to durable stores.
    pub(crate) stores: StoreLoad,
    /// Number of outstanding lookups of receivers.
    pub(crate) lookups: usize,
    /// The version of the tenants' settings that connections use.
    settings_version: u64,
    /// The version of the standings of tenants at the last tick.
    pub(crate) standings_version: u64,
    /// Progress of applying changed users and rules to connected clients.
    pub(crate) reviews: Reviews,
    /// Random seed for choosing members of groups.
    pub(crate) seed: u64,
    /// The source of all random choices.
    pub(crate) rng: fastrand::Rng,
    /// Messages that move from one member of a group to another.
    pub(crate) moving: VecDeque<Shared>,
    /// Whether the first of these messages is being moved, or its members looked up.
    pub(crate) is_moving: bool,
    /// The last slot for which the balancer was asked.
    balanced: usize,
    /// While this node is being drained.
    moving_out: Option<Moving>,
    pub(crate) must_flush: bool,
    /// Since the worker last measured its load.
    pub(crate) reports: Reports,
    /// Whether the shard has read, and has not written yet.
    is_in_turn: bool,
    /// Number of TLS handshake steps left in this turn.
    pub(crate) handshakes_left: u32,
    /// Milliseconds since the server started, at the beginning of this turn.
    pub(crate) now_ms: u64,
    /// The node's time, taken once for all publishes of one read.
    pub(crate) arrived_ms: Option<u64>,
    /// When [`Self::tick`] ran last.
    pub(crate) ticked_ms: u64,
    pub(crate) standstill: Standstill,
    /// Whether a trace runs on this node.
    pub(crate) is_tracing: bool,
    /// Whether a trace runs or spans are exported. One flag for both keeps it at one branch per packet.
    pub(crate) is_observed: bool,
    /// `None` unless spans are exported.
    pub(crate) spans: Option<Spans>,
    /// Whether this shard has ever served a user with an ACL. Until then, deliveries skip the check.
    pub(crate) has_acls: bool,
    pub(crate) exchanges: Exchanges,
    pub(crate) is_stopping: bool,
}

impl Shard {
    pub(crate) fn new(id: usize, edge: Arc<Edge>, epoll: Epoll, mut rng: fastrand::Rng) -> Self {
        let metrics = Metrics::new(&*edge.services.meters);
        let times = Times::new(&*edge.services.meters);
        let shards = edge.mailboxes.shards();
        let weights = edge.services.registry.weights().clone();
        // Persistent sessions count as one more caller.
        let route_calls = RouteCalls::new(edge.mailboxes.shards() + 1, weights.clone());
        let room = Room::of(edge.config.max_queue_bytes);
        let strangers = Room::of(edge.config.max_queue_bytes / STRANGERS_PART);
        let stores = StoreLoad::new(edge.config.max_store_bytes);
        let results_max = edge.config.max_result_bytes;
        let recent = match edge.host {
            Host::Threads(_) => Recent::new(),
            // Only cached topics form a series, so the keys of this table can change when bytes are written.
            Host::Memory(_) => Recent::with_seed(rng.u64(..)),
        };
        let spans = edge.services.exports.spans.clone();
        let spans = spans.map(|sink| Spans::new(sink, edge.time.clone(), rng.fork()));
        let mut shard = Self {
            id: u16::try_from(id).unwrap_or(u16::MAX),
            edge: Arc::new(edge),
            connections: Slab::new(),
            next_generation: 0,
            epoll,
            woken: VecDeque::new(),
            reading: None,
            post: mail::Post::default(),
            subscriptions: Subscriptions::within(results_max, recent),
            route_calls,
            room,
            strangers,
            metrics,
            times,
            tallies: Tallies::new(),
            repeats: Repeats::default(),
            paused_by_quota: HashMap::new(),
            wheel: Wheel::new(),
            turns: Turns::new(weights),
            pace: Pace::default(),
            work: 0,
            packets_until: 0,
            read_buffer: vec![0; READ_BUFFER],
            buffers: Vec::new(),
            dirty: Vec::new(),
            broadcasts: Broadcasts::default(),
            doomed: Vec::new(),
            outgoing: (0..shards).map(|_| Vec::new()).collect(),
            for_others: Vec::new(),
            unreached: Unreached::default(),
            holds: Holds::default(),
            refused_orphans: HashMap::new(),
            waiting_for_stores: Vec::new(),
            stores,
            lookups: 0,
            settings_version: 0,
            standings_version: 0,
            reviews: Reviews::default(),
            seed: rng.u64(..),
            rng,
            moving: VecDeque::new(),
            is_moving: false,
            balanced: 0,
            moving_out: None,
            must_flush: false,
            reports: Reports::default(),
            is_in_turn: false,
            handshakes_left: HANDSHAKES_PER_TURN,
            now_ms: 0,
            arrived_ms: None,
            ticked_ms: 0,
            standstill: Standstill::default(),
            is_tracing: false,
            is_observed: spans.is_some(),
            spans,
            has_acls: false,
            exchanges: Exchanges::default(),
            is_stopping: false,
        };
        shard.tick();
        shard
    }
}
