//! A connection shard: one event loop, and the connections that it owns.

mod acl;
mod balance;
mod broadcast;
pub(crate) mod deliver;
mod durable;
mod event_loop;
mod events;
mod flush;
mod keep_alive;
mod mail;
mod quotas;
pub(crate) mod receiver;
mod register;
pub(crate) mod repeats;
mod route;
mod series;
pub(crate) mod set;
pub(crate) mod share;
mod standstill;
pub(crate) mod stores;
pub(crate) mod tallies;
pub(crate) mod timer;
mod times;
pub(crate) mod turns;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bifrust_dist::{Recent, RouteCalls};
use bifrust_model::{EventKind, TenantNumber};
use bifrust_plugin_api::{AuthError, Later};
use bifrust_session_dict::ConnectionRef;
use bifrust_transport::Transport;
use bifrust_transport::epoll::Epoll;
use bytes::BytesMut;
use slab::Slab;

use crate::connection::observe::Exchanges;
use crate::connection::publish::{Holds, Orphan};
use crate::connection::review::Reviews;
use crate::connection::spans::Spans;
use crate::connection::{Connection, Ending, Pause, Phase};
use crate::drain::Moving;
use crate::mailbox::{Completion, Mail, Seat, Then};
use crate::metrics::Metrics;
use crate::others::{Outgoing, Unreached};
use crate::retained::Pace;
use crate::server::{Edge, Host};
use crate::session::Session;
use crate::session::charge::Room;
use crate::session::rate::Rate;
use crate::session::share::Shared;
use crate::subscriptions::{RouteStep, Subscriptions};
use crate::workers::moderation::Reports;
use broadcast::Broadcasts;
pub(crate) use deliver::{OUT_MAX, dropped_kind};
pub(crate) use flush::ANSWERS_MAX;
use repeats::Repeats;
pub(crate) use route::{DURABLE_MAX, is_kept, undelivered_kind};
use standstill::Standstill;
use stores::{StoreLoad, Ticket};
use tallies::Tallies;
use timer::{STEP_MS, Timer, Wheel};
use times::Times;
use turns::Turns;

/// Size in bytes of the read buffer that all connections of a shard share.
pub(crate) const READ_BUFFER: usize = 64 << 10;

/// Large CONNECTs that are still arriving may use up to 1/4 of `max_queue_bytes`, in addition to
/// it.
const STRANGERS_PART: usize = 4;

/// Maximum number of TLS handshake steps per turn: each takes as much time as thousands of
/// messages.
const HANDSHAKES_PER_TURN: u32 = 8;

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
    woken: VecDeque<u32>,
    /// The connection whose packets are being handled.
    pub(crate) reading: Option<Seat>,
    post: mail::Post,
    pub(crate) subscriptions: Subscriptions,
    /// By the index of the filter.
    route_calls: RouteCalls<(usize, RouteStep)>,
    /// Memory for the queues of transient sessions.
    pub(crate) room: Room,
    /// Memory for CONNECTs that are still arriving, whose tenant is not known yet.
    pub(crate) strangers: Room,
    pub(crate) metrics: Metrics,
    pub(crate) times: Times,
    pub(crate) tallies: Tallies,
    /// Clients that are not read because of a quota, and until when.
    paused_by_quota: HashMap<Seat, u64>,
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
    broadcasts: Broadcasts,
    /// Connections to end after the current operation.
    pub(crate) doomed: Vec<(Seat, Ending)>,
    /// Publishes for the other shards.
    outgoing: Vec<Vec<Mail>>,
    /// Publishes for subscribers on other nodes.
    pub(crate) for_others: Vec<Outgoing>,
    pub(crate) unreached: Unreached,
    /// What the publishes of new connections wait for.
    pub(crate) holds: Holds,
    /// Refused QoS 2 publishes by their tokens, while their stored choices of group members are being removed.
    pub(crate) refused_orphans: HashMap<(Seat, u64), Box<Orphan>>,
    repeats: Repeats,
    /// Publishers that wait for durable stores or other shards.
    waiting_for_stores: Vec<Seat>,
    /// Bytes on their way to durable stores.
    stores: StoreLoad,
    /// Number of outstanding lookups of receivers.
    pub(crate) lookups: usize,
    /// The version of the tenants' settings that connections use.
    settings_version: u64,
    /// The version of the standings of tenants at the last tick.
    pub(crate) standings_version: u64,
    /// Progress of applying changed users and rules to connected clients.
    pub(crate) reviews: Reviews,
    /// Random seed for choosing members of groups.
    seed: u64,
    /// The source of all random choices.
    pub(crate) rng: fastrand::Rng,
    /// Messages that move from one member of a group to another.
    moving: VecDeque<Shared>,
    /// Whether the first of these messages is being moved, or its members looked up.
    is_moving: bool,
    /// The last slot for which the balancer was asked.
    balanced: usize,
    /// While this node is being drained.
    moving_out: Option<Moving>,
    must_flush: bool,
    /// Since the worker last measured its load.
    pub(crate) reports: Reports,
    /// Whether the shard has read, and has not written yet.
    is_in_turn: bool,
    /// Number of TLS handshake steps left in this turn.
    handshakes_left: u32,
    /// Milliseconds since the server started, at the beginning of this turn.
    pub(crate) now_ms: u64,
    /// The node's time, taken once for all publishes of one read.
    pub(crate) arrived_ms: Option<u64>,
    /// When [`Self::tick`] ran last.
    ticked_ms: u64,
    pub(crate) standstill: Standstill,
    /// Whether a trace runs on this node.
    pub(crate) is_tracing: bool,
    /// Whether a trace runs or spans are exported. One flag for both keeps it at one branch per packet.
    pub(crate) is_observed: bool,
    /// `None` unless spans are exported.
    pub(crate) spans: Option<Spans>,
    /// Whether this shard has ever served a user with an ACL. Until then, deliveries skip the check.
    has_acls: bool,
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

    pub(crate) fn refresh_clock(&mut self) {
        self.now_ms = u64::try_from(self.edge.time.elapsed().as_millis()).unwrap_or(u64::MAX);
    }

    fn admit(&mut self, listener: usize, transport: Transport) {
        self.next_generation = self.next_generation.wrapping_add(1);
        let generation = self.next_generation;
        let packet_max = self.edge.config.max_connect_bytes;
        let connection = Connection::new(generation, listener, transport, packet_max, self.now_ms);
        let slot = self.connections.insert(Box::new(connection));
        let seat = Seat {
            slot: u32::try_from(slot).unwrap_or(u32::MAX),
            generation,
        };
        self.metrics.connections(1);
        let timeout = self.edge.config.connect_timeout.as_millis();
        let due = self.now_ms + u64::try_from(timeout).unwrap_or(u64::MAX);
        self.wheel.arm(due, seat, Timer::Connect);
    }

    /// Corrects the counters for a connection that is closed before it is served.
    fn turn_away(&mut self, listener: usize) {
        let edge = &self.edge;
        edge.mailboxes.count_connections(usize::from(self.id), -1);
        edge.leave(listener);
    }

    pub(crate) fn remove_connection(&mut self, seat: Seat) {
        if self.connection(seat).is_none() {
            return;
        }
        let connection = self.connections.remove(seat.slot as usize);
        self.tallies.release(connection.tally);
        self.paused_by_quota.remove(&seat);
        self.metrics.connections(-1);
        let mailboxes = &self.edge.mailboxes;
        mailboxes.count_connections(usize::from(self.id), -1);
    }

    #[inline]
    pub(crate) fn connection(&mut self, seat: Seat) -> Option<&mut Connection> {
        self.connections
            .get_mut(seat.slot as usize)
            .filter(|connection| connection.generation == seat.generation)
            .map(|connection| &mut **connection)
    }

    #[inline]
    pub(crate) fn session(&mut self, seat: Seat) -> Option<&mut Session> {
        self.connection(seat)?.session()
    }

    /// The session whose publishes are still being delivered, also after its connection has ended.
    #[inline]
    pub(crate) fn publisher(&mut self, seat: Seat) -> Option<&mut Session> {
        self.connection(seat)?.publisher()
    }

    #[inline]
    pub(crate) fn session_at(&mut self, slot: u32) -> Option<&mut Session> {
        self.connections.get_mut(slot as usize)?.session()
    }

    pub(crate) fn seat(&self, slot: u32) -> Option<Seat> {
        let connection = self.connections.get(slot as usize)?;
        Some(Seat {
            slot,
            generation: connection.generation,
        })
    }

    /// The reference to a connection that services use.
    pub(crate) fn reference(&self, seat: Seat) -> ConnectionRef {
        ConnectionRef {
            node: self.edge.services.node,
            shard: self.id,
            slot: seat.slot,
            generation: seat.generation,
        }
    }

    pub(crate) fn pause(&mut self, seat: Seat, pause: Pause) {
        let now_ms = self.now_ms;
        if let Some(connection) = self.connection(seat) {
            connection.pause(pause, now_ms);
        }
        if pause == Pause::Unknown {
            self.watch_answers(seat);
        }
    }

    /// Removes one reason for a pause. Reading continues after the last one is removed.
    pub(crate) fn resume(&mut self, seat: Seat, pause: Pause) {
        let now_ms = self.now_ms;
        if (self.connection(seat)).is_some_and(|connection| connection.unpause(pause, now_ms)) {
            self.wake(seat.slot);
        }
    }

    /// A callback that sends the result to this connection by mail.
    pub(crate) fn reply<T: Send + 'static>(
        &self,
        to: Seat,
        wrap: impl FnOnce(T) -> Completion + Send + 'static,
    ) -> Then<T> {
        self.reply_with(to, Ticket::default(), wrap)
    }

    /// Like [`reply`](Self::reply), and counts bytes that are on their way to a durable store until
    /// then.
    pub(crate) fn store_reply<T: Send + 'static>(
        &mut self,
        to: Seat,
        tenant: TenantNumber,
        bytes: usize,
        wrap: impl FnOnce(T) -> Completion + Send + 'static,
    ) -> Then<T> {
        let ticket = self.stores.begin(tenant, bytes);
        self.reply_with(to, ticket, wrap)
    }

    fn reply_with<T: Send + 'static>(
        &self,
        to: Seat,
        ticket: Ticket,
        wrap: impl FnOnce(T) -> Completion + Send + 'static,
    ) -> Then<T> {
        let (mailboxes, shard) = (self.edge.mailboxes.clone(), usize::from(self.id));
        Box::new(move |answer| {
            let what = wrap(answer);
            mailboxes.post(shard, Mail::Completed { to, what, ticket });
        })
    }

    /// The error of [`ask`](Self::ask) when its time limit has passed.
    pub(crate) fn late() -> AuthError {
        AuthError::Failed("no answer in time".to_owned())
    }

    /// Waits for a provider's answer without blocking the shard, at most `auth_timeout`.
    pub(crate) fn ask<T: Send + 'static>(
        &self,
        to: Seat,
        answer: Later<Result<T, AuthError>>,
        wrap: impl FnOnce(Result<T, AuthError>) -> Completion + Send + 'static,
    ) {
        let done = self.reply(to, wrap);
        let timeout = self.edge.config.auth_timeout;
        let done = move |answer: Option<_>| done(answer.unwrap_or_else(|| Err(Self::late())));
        match &self.edge.host {
            Host::Threads(runtime) => {
                runtime
                    .spawn(async move { done(tokio::time::timeout(timeout, answer).await.ok()) });
            }
            Host::Memory(late) => late.wait(answer, timeout, Box::new(done)),
        }
    }

    /// Whether the process stood still between then and this very moment.
    pub(crate) fn has_stood_still(&mut self, since_ms: u64) -> bool {
        self.refresh_clock();
        (self.standstill).has_interrupted(since_ms, self.ticked_ms + STEP_MS, self.now_ms)
    }

    fn tick(&mut self) {
        let due_ms = self.ticked_ms + STEP_MS;
        self.refresh_clock();
        self.ticked_ms = self.now_ms;
        let mut due = Vec::new();
        if !self.standstill.holds(due_ms, self.now_ms) {
            self.wheel.advance(self.now_ms, &mut due);
        }
        for (seat, timer) in due {
            self.handle_timer(seat, timer);
        }
        if !self.edge.services.lease.is_held() && !self.is_stopping {
            self.end_cut_off();
        }
        self.follow_settings();
        self.follow_standings();
        self.follow_limits();
        self.follow_auth();
        self.follow_balancer();
        self.follow_drain();
        self.follow_traces();
        self.retry_unreached();
        self.end_doomed();
        self.resume_publishers();
        self.metrics.publish();
        self.measure_queues();
        self.repeats.advance(self.now_ms);
        self.tallies.publish();
        if self.id == 0 {
            self.edge.refusals.advance(self.now_ms);
            self.edge.services.diagnosis.advance_log();
            self.edge.services.dist.tidy(self.now_ms);
        }
    }

    /// Applies changed rate limits to connected clients.
    fn follow_settings(&mut self) {
        let version = self.edge.services.registry.settings_version();
        if std::mem::replace(&mut self.settings_version, version) == version {
            return;
        }
        for seat in self.seats() {
            let Some(session) = self.session(seat) else {
                continue;
            };
            let rate = Rate::of(&session.tenant.settings.load()).map(Box::new);
            let Some(connection) = self.connection(seat) else {
                continue;
            };
            // A change for another tenant must not give this connection a new budget.
            if connection.rate.as_deref().map(Rate::limits) == rate.as_deref().map(Rate::limits) {
                continue;
            }
            connection.rate = rate;
            self.resume(seat, Pause::Rate);
            self.mark_dirty(seat.slot);
        }
    }

    pub(crate) fn seats(&self) -> Vec<Seat> {
        let seats = self.connections.iter().filter_map(|(slot, connection)| {
            Some(Seat {
                slot: u32::try_from(slot).ok()?,
                generation: connection.generation,
            })
        });
        seats.collect()
    }

    fn handle_timer(&mut self, seat: Seat, timer: Timer) {
        if timer == Timer::Route {
            return self.retry_route(seat.slot as usize);
        }
        let Some(connection) = self.connection(seat) else {
            return;
        };
        match timer {
            Timer::Connect => self.check_connect(seat),
            Timer::KeepAlive => self.check_keep_alive(seat),
            Timer::Exchange => self.check_exchange(seat),
            Timer::Expiry => self.check_expiry(seat),
            Timer::Publish => self.check_answers(seat),
            Timer::Linger if matches!(connection.phase, Phase::Closing(_)) => {
                self.leave_socket(seat)
            }
            Timer::Linger => self.end(seat, Ending::lost("the client no longer reads")),
            Timer::Hold => self.check_holds(seat),
            Timer::Leave => self.leave_at_last(seat),
            Timer::Stall => self.check_stall(seat),
            Timer::Press => self.press(seat),
            Timer::Rate => {
                self.resume(seat, Pause::Rate);
                self.mark_dirty(seat.slot);
            }
            Timer::Quota => self.check_pause(seat),
            Timer::Room => self.retry_room(seat),
            Timer::Retry => {
                connection.is_retrying = false;
                if matches!(connection.phase, Phase::Closing(_)) {
                    self.retry_detach(seat);
                } else {
                    self.retry_scans(seat);
                    self.mark_dirty(seat.slot);
                }
            }
            Timer::Route => {}
        }
    }

    fn end_cut_off(&mut self) {
        const WHY: &str = "this node closes its clients, because it was cut off or stood still";
        for seat in self.seats() {
            self.read_last(seat);
            if !self.refuse_waiting(seat, WHY) {
                let reason = bifrust_mqtt_codec::ReasonCode::SERVER_BUSY;
                self.end(seat, Ending::of(EventKind::ServerBusy, reason, WHY));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::mem::size_of;

    use super::*;

    #[test]
    fn an_idle_connection_stays_small() {
        assert!(size_of::<Connection>() + size_of::<Session>() <= 448);
        assert!(size_of::<Option<Transport>>() <= 48);
        assert!(size_of::<Connection>() <= 216);
    }
}
