//! The service's API for other crates.

mod attach;
mod broadcast;
mod deliver;
mod dormant;
mod end;
mod fanout;
mod group_history;
mod group_messages;
mod group_restore;
mod groups;
mod inbound;
mod leader_change;
mod listing;
mod loss_marks;
mod members;
mod queue;
mod reconcile;
mod restore;
mod seats;
mod subscribe;

pub use leader_change::LeaderChange;
pub use listing::SubscriptionPage;
pub use reconcile::Reconciliation;
pub use restore::Lookup;

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;

use bifrust_dist::{Deliverer, Dist};
use bifrust_kv::{Ack, CallRows, Client, Clock, ExecuteError, Node, Then};
use bifrust_model::{Durability, NodeRef, SessionKey, TenantNumber};
use bifrust_plugin_api::{Events, Meters};
use bifrust_registry::Registry;
use bifrust_session_dict::{Dict, HasRows};
use bifrust_storage::Read;
use bifrust_usage::{Stored, Usage};
use bytes::Bytes;
use parking_lot::Mutex;

use crate::gather::{Start, gather};
use crate::metrics::Metrics;
use crate::schema::Prefix;
use crate::server::{
    Hub, Reporting, RouteEnd, RouteLimit, RouteLocks, RouteRepair, Routes, Task, Tasks, Tenants,
    count_effects,
};
use crate::store::{
    Bounds, Command, Extend, HeadMemory, QUEUE_BYTES_AT_QUOTA, Reply, SetLimits, Store,
};
use crate::{Config, InboxError, OtherNodes, Owner, SessionLimits, SessionRanges, WillSender};

/// Longest client identifier of a persistent session, in bytes. The tenants' setting allows at most
/// half of this.
const CLIENT_BYTES_MAX: usize = 16 * 1024;

/// Longest topic filter that can be stored, in bytes. The tenants' setting allows at most half of
/// this.
const FILTER_BYTES_MAX: usize = 32 * 1024;

/// Persistent sessions, and the wills of all clients. Clones are cheap.
#[derive(Clone)]
pub struct Inbox {
    inner: Arc<Inner>,
}

struct Inner {
    client: Client<Store>,
    admission: bifrust_kv::fitness::Admission,
    hub: Arc<Hub>,
    weights: bifrust_fair_queue::Weights,
    route_repair: RouteRepair,
    /// Sessions whose routes may differ from their subscriptions. [`Inbox::start`] repairs them
    /// before clients are served.
    in_doubt: Mutex<Vec<RouteEnd>>,
    wills: Arc<OnceLock<Arc<dyn WillSender>>>,
    lines: broadcast::PublisherLines,
    config: Config,
}

/// Why the service could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The range with the sessions could not be opened.
    #[error("sessions: {0}")]
    Range(#[from] bifrust_kv::OpenError),
    /// The operating system refused to start a thread.
    #[error("sessions: a thread could not be started: {0}")]
    Thread(#[from] std::io::Error),
}

impl Inbox {
    /// Opens the sessions of this node. Wills and expiry only run after [`Self::start`].
    pub fn open(
        node: &Node,
        dist: Dist,
        registry: Registry,
        usage: Usage,
        events: Events,
        meters: &dyn Meters,
        config: Config,
    ) -> Result<Self, OpenError> {
        let (routes, tenants) = (Arc::new(dist), Arc::new(registry));
        let reporting = Reporting {
            events,
            metrics: Metrics::new(meters),
            usage: Some(usage),
        };
        let clock = node.clock().clone();
        Self::open_with(node, routes, tenants, clock, reporting, config)
    }

    pub(crate) fn open_with(
        node: &Node,
        routes: Arc<dyn Routes>,
        tenants: Arc<dyn Tenants>,
        clock: Clock,
        reporting: Reporting,
        config: Config,
    ) -> Result<Self, OpenError> {
        let (inbox, tasks) = Self::assemble(node, routes, tenants, clock, reporting, config)?;
        let timer = &inbox.inner.hub.timer;
        timer.spawn(move |task| tasks.begin(task))?;
        Ok(inbox)
    }

    /// The service without the thread that begins its tasks.
    pub(crate) fn assemble(
        node: &Node,
        routes: Arc<dyn Routes>,
        tenants: Arc<dyn Tenants>,
        clock: Clock,
        reporting: Reporting,
        config: Config,
    ) -> Result<(Self, Tasks), OpenError> {
        let hub = Arc::new(Hub::new(node, &routes, tenants, clock, reporting, &config));
        let handler = hub.clone();
        let (is_replicated, memory) = (
            node.is_replicated(),
            HeadMemory::new(config.heads_bytes_max),
        );
        let stored = (hub.reporting.usage.clone())
            .map(|usage| Stored::new(usage, bifrust_usage::Service::Inbox, crate::store::count));
        let counted = stored.as_ref().map(|_| node.store().clone());
        let make = move || {
            let store = Store::within(memory.clone()).counted(counted.clone());
            if is_replicated {
                store.replicated()
            } else {
                store
            }
        };
        let handle = move |range, effects: Vec<_>| {
            if let Some(stored) = &stored {
                count_effects(stored, range, &effects);
            }
            handler.handle(range, effects);
        };
        let client = node.host(make, handle)?;
        // The leader of shared sessions repairs their routes after its start.
        let in_doubt = if is_replicated {
            Vec::new()
        } else {
            let counted = hub.presence.count(node.store().read());
            counted.map_err(bifrust_kv::OpenError::from)?
        };
        let route_repair = RouteRepair {
            clock: hub.clock.clone(),
            client: client.clone(),
            routes: RouteLimit::new(routes, hub.clone(), node.weights()),
            locks: RouteLocks::default(),
        };
        let inner = Inner {
            client,
            weights: node.weights(),
            admission: node.admission(),
            hub,
            route_repair,
            in_doubt: Mutex::new(in_doubt),
            wills: Arc::default(),
            lines: Default::default(),
            config,
        };
        let tasks = Tasks {
            hub: inner.hub.clone(),
            client: inner.client.clone(),
            route_repair: inner.route_repair.clone(),
            wills: inner.wills.clone(),
        };
        let inbox = Self {
            inner: Arc::new(inner),
        };
        Ok((inbox, tasks))
    }

    /// Sets where messages for online sessions and wills are sent. Only the first call has an
    /// effect.
    pub fn bind(&self, owner: Arc<dyn Owner>, wills: Arc<dyn WillSender>) {
        let _ = self.inner.hub.owner.set(owner);
        let _ = self.inner.wills.set(wills);
        let hub = Arc::downgrade(&self.inner.hub);
        let observer = move |news: bifrust_dist::QueueNews<'_>| {
            if let Some(hub) = hub.upgrade() {
                hub.tell_members(news.into());
            }
        };
        if let Some(routes) = self.hub().routes.upgrade() {
            routes.observe_queues(Box::new(observer));
        }
    }

    /// Sets the function that is called when a session does not get a message. Only the first call has an effect.
    pub fn observe_losses(&self, observer: crate::LossObserver) {
        let _ = self.inner.hub.losses.set(observer);
    }

    /// Sets this node, and how the nodes are reached that share the sessions with it. To be called before
    /// [`Self::start`].
    pub fn share(&self, node: NodeRef, others: Arc<dyn OtherNodes>) {
        let _ = self.inner.hub.node.set(node);
        let _ = self.inner.hub.others.set(others);
    }

    /// Passes on messages for connections on this node. They come from the node that leads the sessions' range.
    pub fn handle_pushes(&self, frame: Bytes) {
        self.hub().handle_pushes(frame);
    }

    /// Makes this node's connections of these sessions read their queues, because messages that a leader sent them may be
    /// lost.
    pub fn read_queues_again(&self, sessions: &SessionRanges) {
        self.hub().change_leader(sessions);
    }

    /// The sessions that this node leads.
    pub fn led_sessions(&self) -> SessionRanges {
        self.hub().led.sessions()
    }

    /// Whether this node has led the sessions since its start.
    pub fn has_led(&self) -> bool {
        self.hub().leads.load(Ordering::Relaxed)
    }

    /// Asks the node that leads the session's range; `done` gets nothing if it did not answer.
    pub fn ask_leader(&self, session: &SessionKey, question: Bytes, done: Then<Option<Bytes>>) {
        let key = Prefix::new(session);
        let answered = move |answer: Result<_, _>| done(answer.ok().map(|(answer, _)| answer));
        (self.inner.client).call(key.as_bytes(), question, Box::new(answered));
    }

    /// Lets the dictionary answer [`Self::ask_leader`] on this node.
    pub fn answer_claims(&self, dict: Dict, registry: &Registry) {
        let weights = registry.weights().clone();
        let answer = move |_, rows: &dyn CallRows, from, question, done| {
            let has_rows = |session: &SessionKey| {
                if !weights.is_contended() {
                    return HasRows::Known(may_have_rows(Some(rows.here()), session));
                }
                // This is the thread of the replicas, where one tenant's reads would delay the commands of others.
                let (kept, session) = (rows.on_reader(session.tenant), session.clone());
                HasRows::Unread(Box::new(move |done| {
                    kept(Box::new(move |read| done(may_have_rows(read, &session))));
                }))
            };
            dict.answer(from, question, has_rows, done);
        };
        self.inner.client.answer_calls(Arc::new(answer));
    }

    /// Searches for connections that ended with their node, if this node leads the sessions.
    pub fn look_for_lost(&self) {
        self.hub().look_for_lost();
    }

    /// Starts the service. Call this after a rollback is reconciled, because wills need
    /// complete routes, and before clients are served. First repairs routes that a crash
    /// left different from the subscriptions, and waits until this is done. Then treats sessions of
    /// earlier incarnations as disconnected now, and starts expiry and wills without waiting for
    /// them.
    pub fn start(&self) {
        self.settle_routes();
        let hub = &self.inner.hub;
        if hub.others.get().is_none() {
            hub.timer.add_now(Task::SCAN);
            hub.timer.add_now(Task::SURVEY);
            hub.timer.add_now(Task::FIND_GROUPS);
        }
        hub.timer.add_now(Task::WatchRoom);
        hub.timer.start();
    }

    /// Repairs the routes of sessions whose subscriptions were being changed when the process
    /// ended.
    fn settle_routes(&self) {
        let mut in_doubt = {
            let mut waiting = self.inner.in_doubt.lock();
            std::mem::take(&mut *waiting)
        };
        while !in_doubt.is_empty() {
            let before = in_doubt.len();
            let (tell, told) = mpsc::channel();
            let route_repair = self.inner.route_repair.clone();
            let repair: Start<RouteEnd, Option<RouteEnd>> = Arc::new(move |end, done| {
                let left = end.clone();
                route_repair.repair(end, Box::new(move |agrees| done((!agrees).then_some(left))));
            });
            let ended = Box::new(move |left: Vec<Option<RouteEnd>>| {
                let _ = tell.send(left); // Received below.
            });
            gather(std::mem::take(&mut in_doubt), repair, ended);
            // If the store has stopped, `recv` fails. Later calls to the store will report this.
            in_doubt = told
                .recv()
                .unwrap_or_default()
                .into_iter()
                .flatten()
                .collect();
            if in_doubt.len() == before {
                break;
            }
        }
        if !in_doubt.is_empty() {
            let sessions = in_doubt.len();
            tracing::warn!(
                sessions,
                "could not repair the routes of some sessions yet; trying again later"
            );
        }
        for end in in_doubt {
            let (session, incarnation) = (end.session(), end.incarnation);
            self.hub().timer.add_now(Task::Route {
                session,
                incarnation,
            });
        }
    }

    /// Stops expiry and wills. The next start continues them.
    pub fn stop(&self) {
        self.inner.hub.timer.stop();
    }

    /// Replaces the limits of the session with this incarnation; [`InboxError::Fenced`] if it has ended. Messages in its
    /// queue stay.
    pub fn set_limits(
        &self,
        session: &SessionKey,
        incarnation: u64,
        limits: SessionLimits,
        done: Then<Result<(), InboxError>>,
    ) {
        let command = Command::SetLimits(SetLimits {
            session: session.clone(),
            incarnation,
            limits,
        });
        let (inbox, member) = (
            self.clone(),
            crate::server::RouteEnd::of(session, incarnation),
        );
        let set = move |result| match result {
            Ok(()) => inbox.enroll_in_groups(member, done),
            Err(error) => done(Err(error)),
        };
        self.expect_done(session, command, Box::new(set));
    }

    /// Raises the session expiry of the session with this incarnation, unless it has a connection;
    /// [`InboxError::Fenced`] if it has ended.
    pub fn extend(
        &self,
        session: &SessionKey,
        incarnation: u64,
        expiry_seconds: u32,
        done: Then<Result<(), InboxError>>,
    ) {
        let command = Command::Extend(Extend {
            session: session.clone(),
            incarnation,
            expiry_seconds,
        });
        self.expect_done(session, command, done);
    }

    /// The deliverer for persistent sessions.
    pub fn deliverer(&self) -> Arc<dyn Deliverer> {
        Arc::new(self.clone())
    }

    fn hub(&self) -> &Hub {
        &self.inner.hub
    }

    fn expect_done(&self, key: &SessionKey, command: Command, done: Then<Result<(), InboxError>>) {
        self.expect_done_within(None, key, command, done);
    }

    /// Like [`Self::expect_done`], for a command that may `wait` for others.
    fn expect_done_within(
        &self,
        wait: Option<Duration>,
        session: &SessionKey,
        command: Command,
        done: Then<Result<(), InboxError>>,
    ) {
        let key = Prefix::new(session);
        let (lane, key) = (session.tenant, key.as_bytes());
        (self.inner.client).execute_within(wait, lane, key, command, expecting_done(done));
    }

    /// Executes a durable command for one session.
    fn execute(
        &self,
        session: &SessionKey,
        command: Command,
        done: Then<Result<Reply, ExecuteError>>,
    ) {
        let key = Prefix::new(session);
        let (lane, key) = (session.tenant, key.as_bytes());
        (self.inner.client).execute(lane, key, command, Ack::Durable, done);
    }
}

/// Whether a client has a stored session or a will. True if the rows cannot be read: the claimant then sends a query.
fn may_have_rows(read: Option<&dyn Read>, session: &SessionKey) -> bool {
    read.is_none_or(|read| crate::store::has_rows(read, session).unwrap_or(true))
}

/// Takes the result of a command whose only good reply is `Done`.
fn expecting_done(done: Then<Result<(), InboxError>>) -> Then<Result<Reply, ExecuteError>> {
    Box::new(move |result| {
        done(match result {
            Ok(Reply::Done) => Ok(()),
            Ok(reply) => Err(refusal(&reply)),
            Err(error) => Err(error.into()),
        });
    })
}

/// The error for a reply that refuses a command.
fn refusal(reply: &Reply) -> InboxError {
    match reply {
        Reply::Fenced | Reply::Late => InboxError::Fenced,
        Reply::OtherUser => InboxError::OtherUser,
        Reply::Refused => InboxError::Refused,
        _ => {
            tracing::error!(
                ?reply,
                "a command for a session got a reply of the wrong type"
            );
            InboxError::Unknown
        }
    }
}

impl Inbox {
    fn has_queue_space(&self, tenant: TenantNumber) -> bool {
        let usage = self.hub().reporting.usage.as_ref();
        usage.is_none_or(|usage| usage.has_queue_space(tenant))
    }

    /// The bounds for a message that no publisher can be told to keep. While the tenant's queues are at their quota,
    /// only sessions that have little queued get it.
    fn bounds_of_unrefusable(&self, tenant: TenantNumber, bounds: Bounds, len: usize) -> Bounds {
        if self.has_queue_space(tenant) {
            return bounds;
        }
        Bounds {
            bytes: match bounds.room {
                Some(_) => bounds.bytes,
                None => bounds.bytes.min(QUEUE_BYTES_AT_QUOTA + len as u64),
            },
            room: (bounds.room.as_ref()).map(|it| it.below(QUEUE_BYTES_AT_QUOTA + 1).into()),
            drops_oldest_qos0: false,
            drops_held: false,
            ..bounds
        }
    }
}

/// When the publisher gets its acknowledgement. On a single node, the memory of a quorum is the
/// node's own memory.
fn acknowledged(durability: Durability) -> Ack {
    match durability {
        Durability::QuorumFsync => Ack::Durable,
        Durability::QuorumMemory | Durability::LeaderMemory => Ack::Applied,
    }
}

#[cfg(test)]
mod tests;
