//! A process on a node: the shards and services of the product, and what connects them with the simulation.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bifrust_channel::debts::Debts;
use bifrust_dist::{Deliverer, Dist};
use bifrust_inbox::sim::Service;
use bifrust_inbox::{Inbox, LeaderChange, QueueStandard, SessionRanges, WillSender};
use bifrust_kv::fitness::{self, Observed};
use bifrust_kv::testing::host::Host;
use bifrust_kv::{Clock, Clocks, OpenError, StoredServices};
use bifrust_model::{Hlc, Incarnation, NodeId, NodeRef};
use bifrust_mqtt::memory::{LateAnswers, Server};
use bifrust_mqtt::{
    Config, Diagnosis, Drain, Exports, Listener, ListenerKind, LiveSessions, Mailboxes,
    MemoryPressure, Services,
};
use bifrust_plugin_api::{Auth, Events, Meters, NoMeters, NoRedirect, Unlimited};
use bifrust_registry::Registry;
use bifrust_retain::Retain;
use bifrust_session_dict::{Claims, Dict};
use bifrust_sim_kv::Running;
use bifrust_storage::Store;
use bifrust_usage::Usage;
use parking_lot::{Mutex, MutexGuard};

use crate::auth::Provider;
use crate::brokers::Outbox;
use crate::debts::Publishers;
use crate::fitness::{Watch, wall_ahead_ms};
use crate::life::{Environment, TINY_QUEUE, has_full_queues};
use crate::links::Message;
use crate::live::Channels;
use crate::neighbours::Neighbours;
use crate::requests::Requests;
use crate::tenants::of_clients;

mod ends;
mod observers;

use ends::Ends;
use observers::{Observer, Reports};

/// Number of shards in a process.
const SHARDS: usize = 2;

/// Wall time at the beginning, in milliseconds since 1970.
const EPOCH_MS: u64 = 1_700_000_000_000;

/// Maximum difference of a clock from true time at the beginning, in milliseconds.
const SKEW_MS: u64 = 400;

/// Everything that a process has in memory.
pub(crate) struct Program {
    pub(crate) running: Running,
    pub(crate) node: NodeRef,
    pub(crate) host: Host,
    pub(crate) clock: Clock,
    pub(crate) registry: Registry,
    pub(crate) dist: Dist,
    pub(crate) service: Service,
    pub(crate) retain: Retain,
    pub(crate) usage: Usage,
    pub(crate) join_rules: bifrust_mqtt::JoinRules,
    pub(crate) server: Server,
    /// The sum of the jumps of time since the start of this process.
    pub(crate) skipped: Duration,
    /// Whether a turn of the shards is scheduled.
    pub(crate) has_turn: bool,
    /// Whether a call about a rollback is under way.
    pub(crate) is_reconciling: bool,
    pub(crate) drain: Drain,
    pub(crate) outbox: Outbox,
    pub(crate) requests: Requests,
    pub(crate) neighbours: Arc<Mutex<Neighbours>>,
    pub(crate) channels: Channels,
    pub(crate) debts: Debts<Publishers>,
    pub(crate) watch: Watch,
    pub(crate) dict: Dict,
    ends: Arc<Ends>,
    observers: Observers,
    /// Whether the registry is being asked for the tenant of the clients.
    is_finding: Arc<AtomicBool>,
}

/// Those of live sessions, of persistent sessions, and of wills.
type Observers = (
    [Arc<Observer<dyn Deliverer>>; 2],
    Arc<Observer<dyn WillSender>>,
);

impl Program {
    pub(crate) fn open(
        running: Running,
        seed: u64,
        (time, zero): (Arc<AtomicU64>, Instant),
        store: Store,
        stored: BTreeMap<NodeId, StoredServices>,
        life: Option<&Arc<Environment>>,
    ) -> Result<Self, OpenError> {
        let node = node_ref(running);
        let mut rng = fastrand::Rng::with_seed(seed ^ running.node as u64);
        let clocks = NodeClocks {
            time: time.clone(),
            life: life.cloned(),
            skew_ms: rng.u64(0..2 * SKEW_MS),
            per_mille: rng.u64(995..=1_005),
            wall_ahead_ms: wall_ahead_ms(seed, running, time.load(Ordering::Relaxed) == 0),
        };
        let clock = Clock::over(clocks);
        let watch = Watch {
            observer: fitness::Observer::new(node.id, clock.clone(), true),
            observed: Observed::default(),
        };
        let now = time.clone();
        let host = Host::new(node.id, clock.clone(), store, move || {
            zero + Duration::from_nanos(now.load(Ordering::Relaxed))
        });
        let ends = Arc::new(Ends {
            running,
            outbox: Outbox::default(),
            neighbours: Arc::new(Mutex::new(Neighbours::new(node, stored, (time, zero)))),
            claims: Claims::default(),
            kicks: Mutex::default(),
            mailboxes: Mailboxes::new(SHARDS),
        });
        let version = crate::upgrade::first_version(seed);
        let is_tiny = has_full_queues(seed);
        let seed = rng.u64(..) ^ running.start;
        let (services, service) = open_services(&host, &ends, seed, version, is_tiny, life)?;
        let late = LateAnswers::default();
        let observers = connect(&services, &ends, &late);
        let (mailboxes, now) = (ends.mailboxes.clone(), ends.neighbours().now());
        Ok(Self {
            server: Server::start(config(), services.clone(), mailboxes, late, seed, now),
            skipped: Duration::ZERO,
            has_turn: false,
            is_reconciling: false,
            running,
            node,
            host,
            clock,
            registry: services.registry,
            dist: services.dist,
            retain: services.retain,
            usage: services.usage,
            join_rules: services.join_rules,
            dict: services.dict,
            drain: services.drain,
            service,
            outbox: ends.outbox.clone(),
            requests: Requests::new(seed, running),
            neighbours: ends.neighbours.clone(),
            channels: Channels::default(),
            debts: Debts::new(node),
            watch,
            ends,
            observers,
            is_finding: Arc::default(),
        })
    }

    /// Asks for the tenant of the clients until it is known. On a real node, a thread reads all tenants.
    pub(crate) fn find_tenant(&self) {
        if self.is_finding.swap(true, Ordering::Relaxed) {
            return;
        }
        let is_finding = self.is_finding.clone();
        let found = move |found: Result<_, _>| is_finding.store(found.is_ok(), Ordering::Relaxed);
        self.registry.tenant(&of_clients(), Box::new(found));
    }

    pub(crate) fn mailboxes(&self) -> &Mailboxes {
        &self.ends.mailboxes
    }

    pub(crate) fn neighbours(&self) -> MutexGuard<'_, Neighbours> {
        self.ends.neighbours()
    }

    pub(crate) fn inbox(&self) -> &Inbox {
        &self.service.inbox
    }

    /// The other nodes that this one can reach.
    pub(crate) fn others(&self) -> Vec<NodeRef> {
        self.ends.neighbours().up()
    }

    /// Whether messages for a node are sent, or wait for its return.
    pub(crate) fn is_live(&self, node: NodeRef) -> bool {
        !self.ends.neighbours().is_gone(node)
    }

    /// Makes all further stamps later than one of another node.
    pub(crate) fn observe(&self, stamp: Hlc) {
        // Clocks differ by less than what is allowed.
        let _ = self.clock.observe(stamp);
    }

    /// Handles a message from another node, or from this one.
    pub(crate) fn handle(&mut self, from: NodeRef, message: Message) {
        match message {
            Message::Debts(_, bytes) => {
                let decoded = self.debts.handle_message(from, &bytes);
                decoded.expect("another node has encoded it");
            }
            Message::Routes(bytes) => self.dist.handle_message(from, bytes),
            Message::Members(bytes) => self.dist.handle_online_members(from, bytes),
            Message::MembersWanted => {
                let ends = &self.ends;
                (self.dist)
                    .tell_online_members(|members| ends.tell(from, Message::Members(members)));
            }
            Message::Pushes(bytes) => self.inbox().handle_pushes(bytes),
            Message::Missed => self.inbox().read_queues_again(&SessionRanges::all()),
            Message::Leads(sessions) => {
                let send = |owned| self.ends.tell(from, Message::Owned(owned));
                self.leader_change().handle_leader(sessions, send);
            }
            Message::Owned(bytes) => self.leader_change().handle_owned(bytes),
            Message::Check(bytes) => {
                let decoded = self.ends.claims.handle_check(bytes);
                decoded.expect("another node has encoded it");
            }
            Message::Kick(bytes) => {
                let decoded = self.ends.claims.handle_kick(bytes);
                decoded.expect("another node has encoded it");
            }
        }
    }

    fn leader_change(&self) -> LeaderChange<'_> {
        LeaderChange {
            inbox: self.inbox(),
            dict: &self.dict,
            claims: &self.ends.claims,
        }
    }

    /// This node decides about these sessions from now on.
    fn lead_sessions(&self, sessions: &SessionRanges) {
        self.leader_change().lead(sessions);
        self.ends.tell_all(&Message::Leads(sessions.encode()));
    }

    /// Nodes have come or gone.
    pub(crate) fn handle_topology(&self) {
        let up = self.others();
        let is_lost = |node: &NodeRef| *node != self.node && !up.contains(node);
        self.dict.release_lost(|owner| is_lost(&owner.node));
        self.dist.forget_members(is_lost);
        self.inbox().look_for_lost();
    }
}

fn config() -> Config {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    Config {
        listeners: vec![Listener::new(ListenerKind::Tcp, address)],
        ..Config::default()
    }
}

fn inbox_config(seed: u64, has_tiny_disk: bool) -> bifrust_inbox::Config {
    // The payloads of clients are short. On most nodes they are shared nevertheless, if two sessions get them.
    bifrust_inbox::Config {
        shared_payload_min: if seed.is_multiple_of(4) { 4 << 10 } else { 1 },
        long_queue_min: [1, 2, 4, 9, 4_096][(seed % 5) as usize],
        // On some nodes, a message for two or three sessions is a broadcast.
        broadcast_window: [1, 2, 16_384, 16_384][(seed / 20 % 4) as usize]
            .try_into()
            .expect("above 0"),
        // A seed is shorter than the real time.
        shortage_before_eviction: std::time::Duration::ZERO,
        standard_queue: match has_tiny_disk {
            true => TINY_QUEUE,
            false => QueueStandard::DEFAULT,
        },
        ..bifrust_inbox::Config::default()
    }
}

/// In two of three seeds, nodes have room for only a few routes, which their connections give them, and pages are short.
fn dist_config(seed: u64) -> bifrust_dist::Config {
    let bounds = match seed % 3 {
        0 => bifrust_dist::Config::default(),
        1 => bifrust_dist::Config::within(0, 64 << 20),
        _ => bifrust_dist::Config::within(1 << 10, 2 << 10),
    };
    bifrust_dist::Config {
        hash_seed: Some(seed),
        page_rows_max: [usize::MAX, 3, 2][(seed % 3) as usize],
        // Nodes are without clients only for moments.
        keep_unused_leases: Duration::from_millis([60_000, 200][(seed / 3 % 2) as usize]),
        ..bounds
    }
}

/// Opens the services of a process, without their threads.
fn open_services(
    host: &Host,
    ends: &Arc<Ends>,
    seed: u64,
    version: u16,
    has_tiny_disk: bool,
    life: Option<&Arc<Environment>>,
) -> Result<(Services, Service), OpenError> {
    let (ranges, running, node) = (host.node(), ends.running, node_ref(ends.running));
    let damaged = |error: &dyn std::fmt::Display| OpenError::Damaged(error.to_string());
    let events = Events::new(vec![Box::new(Reports(running, ends.outbox.clone()))]);
    let registry = bifrust_registry::sim::open(&ranges).map_err(|error| damaged(&error))?;
    registry.set_cluster_version(version);
    // Other tenants make the windows to ranges and nodes small.
    registry.weights().set_contended(seed % 7 == 6);
    let config = dist_config(seed);
    let dist =
        Dist::open_with(&ranges, node, &config, &NoMeters).map_err(|error| damaged(&error))?;
    let provider = Provider::new(running, ends.outbox.clone(), seed);
    let (auth, meters): (Arc<dyn Auth>, Arc<dyn Meters>) = match life {
        Some(life) => (life.auth(provider), life.clone()),
        None => (Arc::new(provider), Arc::new(NoMeters)),
    };
    let time = ends.neighbours().time();
    let usage = Usage::over(registry.clone(), &NoMeters, time);
    // Nodes exchange no counts here, so a tenant seldom seems to crowd a disk. To a node without counts, it always does.
    let has_counts = life.is_some() && !(has_tiny_disk && (seed / 80).is_multiple_of(2));
    let counted = has_counts.then(|| usage.clone());
    let service = Service::open_counted(
        &ranges,
        dist.clone(),
        registry.clone(),
        events.clone(),
        inbox_config(seed, has_tiny_disk),
        counted.clone(),
        &*meters,
    );
    let service = service.map_err(|error| damaged(&error))?;
    let services = Services {
        auth,
        acls: None,
        bans: None,
        join_rules: Default::default(),
        user_connections: Default::default(),
        balancer: Arc::new(NoRedirect),
        quotas: Arc::new(Unlimited),
        usage,
        diagnosis: Diagnosis::new(registry.clone(), ranges.clock().clone()),
        registry: registry.clone(),
        dict: Dict::new(),
        dist,
        inbox: service.inbox.clone(),
        retain: bifrust_retain::sim::open_counted(&ranges, registry, counted)
            .map_err(|error| damaged(&error))?,
        clock: ranges.clock().clone(),
        events,
        exports: Exports::default(),
        meters,
        node,
        others: Some(ends.clone()),
        lease: ends.clone(),
        drain: Drain::default(),
        memory: MemoryPressure::new(&NoMeters),
        sys_tenant: None,
    };
    if let Some(life) = life {
        life.observe_drops(&services);
    }
    Ok((services, service))
}

/// Connects the services with each other, with the shards and with the other nodes, as a node does at its start.
fn connect(services: &Services, ends: &Arc<Ends>, late: &LateAnswers) -> Observers {
    let Services {
        dist, inbox, dict, ..
    } = services;
    let live: Arc<dyn Deliverer> = Arc::new(LiveSessions {
        node: services.node,
        mailboxes: ends.mailboxes.clone(),
        others: ends.clone(),
    });
    let [live, durable] =
        [live, inbox.deliverer()].map(|target| Observer::of(target, ends.running, &ends.outbox));
    let wills = Observer::of(
        bifrust_mqtt::memory::will_sender(services.clone(), Config::default().auth_timeout, late),
        ends.running,
        &ends.outbox,
    );
    dist.share(ends.clone());
    dist.bind(live.clone(), durable.clone());
    inbox.share(services.node, ends.clone());
    inbox.bind(ends.mailboxes.clone(), wills.clone());
    inbox.answer_claims(dict.clone(), &services.registry);
    let surroundings = Arc::downgrade(ends);
    ends.claims.connect(surroundings);
    dict.share(Arc::new(ends.claims.clone()));
    dict.bind(ends.clone());
    inbox.start();
    ([live, durable], wills)
}

impl Drop for Program {
    fn drop(&mut self) {
        // Services refer to each other.
        let (deliverers, wills) = &self.observers;
        deliverers.iter().for_each(|observer| observer.cut());
        wills.cut();
        self.host.close();
        drop(self.outbox.take());
    }
}

/// The node and the incarnation of a process.
pub(crate) fn node_ref(running: Running) -> NodeRef {
    NodeRef {
        id: NodeId(running.node as u128 + 100),
        incarnation: Incarnation(running.start),
    }
}

/// The number of a node.
pub(crate) fn place(node: NodeRef) -> usize {
    (node.id.0 - node_ref(Running { node: 0, start: 0 }).id.0) as usize
}

/// The clocks of a node. They are ahead or behind, and run at another rate.
struct NodeClocks {
    time: Arc<AtomicU64>,
    life: Option<Arc<Environment>>,
    skew_ms: u64,
    per_mille: u64,
    wall_ahead_ms: i64,
}

impl Clocks for NodeClocks {
    fn wall_ms(&self) -> u64 {
        let skipped = self.life.as_ref().map_or(Duration::ZERO, |it| it.skipped());
        (EPOCH_MS + skipped.as_millis() as u64 + self.boot_ms())
            .saturating_add_signed(self.wall_ahead_ms)
    }

    fn boot_ms(&self) -> u64 {
        let true_ms = self.time.load(Ordering::Relaxed) / 1_000_000;
        self.skew_ms + true_ms * self.per_mille / 1_000
    }

    fn is_synchronised(&self) -> bool {
        true
    }
}
