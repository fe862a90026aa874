//! A node with the product's shards and services, all driven by the test's thread. Time stands still until the test
//! lets it pass, and after each call the node has done all that it can do.

pub(crate) mod auth;
mod durable;
mod link;
mod others;
mod parts;
pub(crate) mod ranges;
mod requests;
mod stalls;

use std::cell::RefCell;
use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bifrust_dist::{Dist, PublishError};
use bifrust_inbox::sim::Service;
use bifrust_kv::testing::SetClocks;
use bifrust_kv::{Clock, ExecuteError};
use bifrust_model::{EventKind, Incarnation, NodeId, NodeRef, Settings, Tenant};
use bifrust_mqtt::memory::{LateAnswers, Server, Socket, will_sender};
use bifrust_mqtt::{
    Config, Diagnosis, Drain, Exports, Listener, ListenerKind, Mailboxes, MemoryPressure, Services,
};
use bifrust_mqtt_codec::{Connack, Connect, Packet, Version};
use bifrust_plugin_api::{Balancer, Events, Meters, NoMeters, NoRedirect, Unlimited};
use bifrust_registry::Registry;
use bifrust_session_dict::Dict;
use bifrust_usage::Usage;

use self::auth::Provider;
use self::durable::{Held, Refusing};
use self::link::Link;
use self::others::Others;
use self::parts::{Cluster, Parts};
use self::ranges::Ranges;
use self::stalls::Stalls;

/// The shards' timers fire at multiples of this many milliseconds.
pub(crate) const TICK_MS: u64 = 250;

/// After this time, live messages no longer wait behind retained ones that make no progress.
pub(crate) const LIVE_WAITS_MS: u64 = 1_000 + 2 * TICK_MS;

pub(crate) const THIS: NodeRef = NodeRef {
    id: NodeId(1),
    incarnation: Incarnation(1),
};

pub(crate) type Client = crate::client::Client<Link>;

pub(crate) struct Node {
    parts: Rc<RefCell<Parts>>,
    pub(crate) provider: Arc<Provider>,
    pub(crate) drain: Drain,
    pub(crate) services: Services,
    pub(crate) mailboxes: Arc<Mailboxes>,
    pub(crate) tenant: Arc<Tenant>,
    events: Events,
    pub(crate) stalls: Stalls,
    is_full: Arc<AtomicBool>,
    held: Held,
    cluster: Arc<Cluster>,
    pub(crate) others: Arc<Others>,
}

/// What a test chooses before its node starts.
pub(crate) struct Setup {
    pub(crate) config: Config,
    pub(crate) caches: bifrust_dist::Config,
    pub(crate) ranges: bifrust_kv::Config,
    pub(crate) sessions: bifrust_inbox::Config,
    pub(crate) shards: usize,
    pub(crate) balancer: Arc<dyn Balancer>,
    pub(crate) meters: Arc<dyn Meters>,
    pub(crate) exports: Exports,
    pub(crate) seed: u64,
    /// Whether the node takes the steps of a cluster with further nodes, which store nothing and have no clients.
    pub(crate) has_others: bool,
    /// Whether the service of sessions reports what tenants use, which takes a thread at the start.
    pub(crate) counts_stored: bool,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            config: Config::default(),
            caches: bifrust_dist::Config::default(),
            ranges: bifrust_kv::Config::default(),
            sessions: bifrust_inbox::Config::default(),
            shards: 2,
            balancer: Arc::new(NoRedirect),
            meters: Arc::new(NoMeters),
            exports: Exports::default(),
            seed: 0,
            has_others: false,
            counts_stored: false,
        }
    }
}

impl Node {
    /// A node with two shards and the default config.
    pub(crate) fn start() -> Self {
        Self::of(Setup::default())
    }

    /// A node whose clients all share one shard, and whose tenant has these settings.
    pub(crate) fn with_one_shard(settings: Settings) -> Self {
        let node = Self::of(Setup {
            shards: 1,
            ..Setup::default()
        });
        node.set(settings);
        node
    }

    /// A node with one shard and this limit for all of the shard's queues.
    pub(crate) fn cramped(max_queue_bytes: usize) -> Self {
        let config = Config {
            max_queue_bytes,
            ..Config::default()
        };
        Self::of(Setup {
            config,
            shards: 1,
            ..Setup::default()
        })
    }

    pub(crate) fn with(config: Config, seed: u64) -> Self {
        Self::of(Setup {
            config,
            seed,
            ..Setup::default()
        })
    }

    pub(crate) fn of(setup: Setup) -> Self {
        let clocks = SetClocks::at(1_700_000_000_000);
        let clock = Clock::over(clocks.clone());
        let mut ranges = Ranges::new(THIS, &clock, setup.ranges);
        let node = ranges.host.node();
        let (registry, tenant) = open_registry(&mut ranges);
        let dist = Dist::open_with(&node, THIS, &setup.caches, &NoMeters).unwrap();
        let stalls = Stalls::default();
        let events = Events::new(vec![Box::new(stalls.clone())]);
        let (started, time) = (Instant::now(), clock.clone());
        let now = move || started + Duration::from_millis(time.boot_ms());
        let usage = Usage::over(registry.clone(), &NoMeters, now);
        let sessions = Service::open_counted(
            &node,
            dist.clone(),
            registry.clone(),
            events.clone(),
            setup.sessions,
            setup.counts_stored.then(|| usage.clone()),
            &NoMeters,
        )
        .unwrap();
        let (provider, cluster) = (Arc::<Provider>::default(), Arc::<Cluster>::default());
        let others = Others::new(sessions.inbox.clone());
        let services = Services {
            auth: provider.clone(),
            acls: Some(provider.clone()),
            bans: None,
            join_rules: Default::default(),
            user_connections: Default::default(),
            balancer: setup.balancer,
            quotas: Arc::new(Unlimited),
            usage,
            diagnosis: Diagnosis::new(registry.clone(), clock.clone()),
            registry: registry.clone(),
            dict: Dict::new(),
            dist: dist.clone(),
            inbox: sessions.inbox.clone(),
            retain: bifrust_retain::sim::open(&node, registry).unwrap(),
            clock,
            events: events.clone(),
            exports: setup.exports,
            meters: setup.meters.clone(),
            node: THIS,
            others: setup.has_others.then(|| others.clone() as _),
            lease: cluster.clone(),
            drain: Drain::default(),
            memory: MemoryPressure::new(&*setup.meters),
            sys_tenant: None,
        };
        let (mailboxes, late) = (Mailboxes::new(setup.shards), LateAnswers::default());
        services.dict.bind(mailboxes.clone());
        dist.share(cluster.clone());
        others.share_claims(&services);
        let (is_full, held) = (Arc::<AtomicBool>::default(), Held::default());
        let durable = Refusing {
            held: held.clone(),
            inbox: services.inbox.deliverer(),
            is_full: is_full.clone(),
        };
        dist.bind(mailboxes.clone(), Arc::new(durable));
        let mut config = setup.config;
        let wills = will_sender(services.clone(), config.auth_timeout, &late);
        services.inbox.bind(mailboxes.clone(), wills);
        ranges.serve();
        services.inbox.start();
        let address = (Ipv4Addr::LOCALHOST, 1883).into();
        config.listeners = vec![Listener::new(ListenerKind::Tcp, address)];
        let drain = services.drain.clone();
        let mut parts = Parts {
            server: Server::start(
                config,
                services.clone(),
                mailboxes.clone(),
                late,
                setup.seed,
                Duration::ZERO,
            ),
            ranges,
            dist,
            sessions,
            cluster: cluster.clone(),
            clocks,
            now_ms: 0,
            loses_lease_messages: false,
            received: Vec::new(),
            most_steps: 0,
        };
        // The node gets its lease on the routes. Tests begin at a tick.
        parts.pass(4 * TICK_MS);
        Self {
            parts: Rc::new(RefCell::new(parts)),
            provider,
            drain,
            services,
            mailboxes,
            tenant,
            events,
            stalls,
            is_full,
            held,
            cluster,
            others,
        }
    }

    /// Lets this many milliseconds pass.
    pub(crate) fn pass(&self, ms: u64) {
        self.parts.borrow_mut().pass(ms);
    }

    /// Gives the shards one turn, whatever work is left after it.
    pub(crate) fn turn_once(&self) {
        let parts = &mut *self.parts.borrow_mut();
        parts.server.turn(Duration::from_millis(parts.now_ms));
    }

    /// Lets the disk and the ranges catch up, without a turn of the shards.
    pub(crate) fn turn_ranges(&self) {
        let ranges = &mut self.parts.borrow_mut().ranges;
        ranges.is_disk_stalled = false;
        while ranges.turn() {}
    }

    /// Keeps the first command that `action` causes from its range, until [`Self::release_command`].
    pub(crate) fn hold_command_of(&self, action: impl FnOnce()) {
        self.pass(TICK_MS);
        self.parts.borrow_mut().ranges.holds_next_command = true;
        action();
        self.pass(10);
        let is_held = self.parts.borrow().ranges.held_command.is_some();
        assert!(is_held, "the action has caused no command");
    }

    pub(crate) fn release_command(&self) {
        self.parts.borrow_mut().ranges.release_command();
        self.pass(TICK_MS);
    }

    /// From now on, each command and query for persistent sessions takes this many milliseconds.
    pub(crate) fn delay_sessions(&self, ms: u64) {
        self.parts.borrow_mut().ranges.delay_ms = ms;
    }

    /// From now on, each read of routes takes this many milliseconds.
    pub(crate) fn delay_route_reads(&self, ms: u64) {
        self.parts.borrow_mut().ranges.route_delay_ms = ms;
    }

    /// Number of queries that were delayed.
    pub(crate) fn delayed_queries(&self) -> usize {
        self.parts.borrow().ranges.delayed_queries
    }

    pub(crate) fn most_delayed_bytes(&self) -> usize {
        self.parts.borrow().ranges.most_delayed_bytes
    }

    /// From now on, the node neither renews its lease on the routes nor learns of their changes.
    pub(crate) fn lose_lease_messages(&self) {
        self.parts.borrow_mut().loses_lease_messages = true;
    }

    pub(crate) fn bring_lease_messages(&self) {
        self.parts.borrow_mut().loses_lease_messages = false;
    }

    /// Tells the node that several tenants use it, as the metering of a running node does.
    pub(crate) fn contend(&self) {
        self.services.registry.weights().set_contended(true);
        self.pass(TICK_MS);
    }

    /// The most allocations and steps of searches in one turn of the shards so far.
    pub(crate) fn most_steps(&self) -> u64 {
        self.parts.borrow().most_steps
    }

    /// Number of stored rows.
    pub(crate) fn rows(&self, keyspace: bifrust_storage::Keyspace) -> usize {
        self.parts.borrow().ranges.rows(keyspace)
    }

    /// Frees the memory that stands for the disk. The node must not run afterwards.
    #[allow(dead_code, reason = "tests/hostile uses it")]
    pub(crate) fn erase_disk(&self) {
        self.parts.borrow().ranges.erase_disk();
    }

    /// A connection whose client does not make the node run.
    #[allow(dead_code, reason = "tests/hostile uses it")]
    pub(crate) fn socket(&self, room: usize) -> Socket {
        let peer = (Ipv4Addr::LOCALHOST, 50_000).into();
        self.parts.borrow().server.connect(0, peer, room)
    }

    /// Lets this many milliseconds pass while the process does not run.
    pub(crate) fn stand_still(&self, ms: u64) {
        self.parts.borrow_mut().advance(ms);
    }

    /// A connection without CONNECT, on which the node can write `room` bytes that the client has not read.
    pub(crate) fn open(&self, version: Version, room: usize) -> Client {
        self.open_from(Ipv4Addr::LOCALHOST.into(), version, room)
    }

    /// Like [`Self::open`], from this address.
    pub(crate) fn open_from(&self, address: IpAddr, version: Version, room: usize) -> Client {
        let peer = (address, 50_000).into();
        let socket = self.parts.borrow().server.connect(0, peer, room);
        self.pass(0);
        let parts = self.parts.clone();
        Client::over(Link { socket, parts }, version)
    }

    /// Sends CONNECT, and does not wait for the answer.
    pub(crate) fn begin(&self, connect: Connect) -> Client {
        let mut client = self.open(connect.version, 1 << 20);
        client.send(&Packet::Connect(Box::new(connect)));
        client
    }

    pub(crate) fn connect(&self, connect: Connect) -> (Client, Connack) {
        let mut client = self.begin(connect);
        let connack = client.read_connack();
        (client, connack)
    }

    /// An MQTT 5 client with a transient session and without keep alive.
    pub(crate) fn client(&self, id: &str) -> Client {
        let mut connect = Connect::new(Version::V5, id.to_owned());
        connect.keep_alive = 0;
        self.connect(connect).0
    }

    /// A client of this version with a transient session and a keep alive of a minute.
    pub(crate) fn client_of(&self, version: Version, id: &str) -> Client {
        self.connect(Connect::new(version, id.to_owned())).0
    }

    /// Number of publishes to the topic `held` that wait for [`Self::finish_held`].
    pub(crate) fn held(&self) -> usize {
        self.held.lock().len()
    }

    /// Gives the oldest waiting publish this outcome.
    pub(crate) fn finish_held(&self, outcome: Result<(), PublishError>) {
        let done = self.held.lock().pop_front();
        done.expect("a publish waits")(outcome);
        self.pass(0);
    }

    /// Stops the ranges, so that all further commands and queries fail.
    pub(crate) fn lose_store(&self) {
        self.parts.borrow_mut().ranges.is_stopped = true;
    }

    /// While the disk is full, persistent sessions refuse messages.
    pub(crate) fn fill_disk(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::SeqCst);
    }

    /// Makes the disk so tight that each queue beyond the standard size is full.
    pub(crate) fn crowd_disk(&self) {
        let headroom = bifrust_storage::Headroom {
            free: 20,
            total: 100,
            stored: 80,
            reserve: 0,
        };
        let node = self.parts.borrow().ranges.host.node();
        node.fullest_disk().set(Some(headroom));
    }

    /// Replaces the settings of the tenant.
    pub(crate) fn set(&self, settings: Settings) {
        // Makes the shards look at the settings again. It also restores the defaults, so it comes first.
        self.services.registry.refresh_settings();
        self.tenant.settings.store(Arc::new(settings));
    }

    /// Gives the tenant these settings of the registry.
    pub(crate) fn with_settings(self, settings: &[(&str, u32)]) -> Self {
        let (registry, mut state) = (
            &self.services.registry,
            bifrust_registry::TenantState::default(),
        );
        for (name, value) in settings {
            state.settings.set(name, &(*value).into()).unwrap();
        }
        bifrust_registry::sim::set_state(registry, &self.tenant, state);
        self
    }

    /// Turns a setting of the tenant on or off.
    pub(crate) fn with_switch(self, name: &str, is_on: bool) -> Self {
        let mut state = bifrust_registry::TenantState::default();
        state.settings.set(name, &is_on.into()).unwrap();
        bifrust_registry::sim::set_state(&self.services.registry, &self.tenant, state);
        self
    }

    /// A node on which a forbidden subscription ends at once.
    pub(crate) fn without_dormancy() -> Self {
        Self::start().with_settings(&[("DormantSubscriptionSeconds", 0)])
    }

    /// While the disk stalls, no write becomes durable.
    pub(crate) fn stall_disk(&self, is_stalled: bool) {
        self.parts.borrow_mut().ranges.is_disk_stalled = is_stalled;
        self.pass(0);
    }

    /// The command behind the next `skipped` ones gets no reply, until [`Self::fail_unanswered`].
    pub(crate) fn lose_reply(&self, skipped: u64, is_applied: bool) {
        let ranges = &mut self.parts.borrow_mut().ranges;
        ranges.lose_reply(skipped, is_applied);
    }

    /// Ends the command that has got no reply.
    pub(crate) fn fail_unanswered(&self, error: ExecuteError) {
        let done = self.parts.borrow_mut().ranges.unanswered.take();
        done.expect("a command has got no reply")(Err(error));
        self.pass(0);
    }

    /// Takes away the node's lease.
    pub(crate) fn cut_off(&self) {
        self.cluster.is_cut_off.store(true, Ordering::Relaxed);
    }

    pub(crate) fn stop(&self, within: Duration) {
        self.parts.borrow().server.stop(within);
        self.pass(0);
    }

    pub(crate) fn turn_off_fast_paths(&self) {
        self.parts.borrow_mut().server.turn_off_fast_paths();
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.parts.borrow().server.has_stopped()
    }

    pub(crate) fn connections(&self) -> usize {
        self.parts.borrow().server.connections()
    }

    pub(crate) fn count(&self, kind: EventKind) -> u64 {
        self.events.count(kind)
    }

    /// All bytes that clients have read.
    pub(crate) fn received(&self) -> Vec<u8> {
        self.parts.borrow().received.clone()
    }
}

fn open_registry(ranges: &mut Ranges) -> (Registry, Arc<Tenant>) {
    let registry = bifrust_registry::sim::open(&ranges.host.node()).unwrap();
    ranges.serve();
    registry.tenant(&auth::tenant(), Box::new(drop));
    while ranges.turn() {}
    let tenant = registry.known(&auth::tenant()).unwrap();
    (registry, tenant)
}
