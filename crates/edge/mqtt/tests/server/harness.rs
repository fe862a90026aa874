//! A complete server for tests, which can delay its services.

pub(crate) mod answers;

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use bifrust_dist::{Dist, PublishError};
use bifrust_inbox::Inbox;
use bifrust_kv::{Clock, Node};
use bifrust_model::{EventKind, Incarnation, NodeId, NodeRef, Settings};
use bifrust_mqtt::{Config, Drain, Listener, ListenerKind, Mailboxes, Server, Services};
use bifrust_mqtt_codec::{Connack, Connect, Packet, Version};
use bifrust_plugin_api::{
    Balancer, Counter, EventSink, Events, Gauge, Histogram, Meter, Meters, NoMeters, NoRedirect,
    Unlimited,
};
use bifrust_registry::{AlwaysHeld, Registry};
use bifrust_retain::Retain;
use bifrust_session_dict::Dict;
use bifrust_storage::Store;
use tokio::sync::Semaphore;

use self::answers::{AllClients, Changing, Held, Refusing, Rules};
use crate::client::{Client, PATIENCE};

/// The options of a test server.
struct Parts {
    settings: Settings,
    shards: usize,
    balancer: Arc<dyn Balancer>,
    connect_timeout: Duration,
    publish_timeout: Duration,
    max_queue_bytes: usize,
    ranges: bifrust_kv::Config,
    address: IpAddr,
    sinks: Vec<Box<dyn EventSink>>,
}

impl Default for Parts {
    fn default() -> Self {
        Self {
            settings: Settings::default(),
            shards: 2,
            balancer: Arc::new(NoRedirect),
            connect_timeout: PATIENCE,
            publish_timeout: Duration::from_secs(10),
            max_queue_bytes: Config::default().max_queue_bytes,
            ranges: bifrust_kv::Config::default(),
            address: Ipv4Addr::LOCALHOST.into(),
            sinks: Vec::new(),
        }
    }
}

/// Keeps the counter of stalled subscribers.
struct Stalls(Counter);

impl Meters for Stalls {
    fn counter(&self, meter: Meter) -> Counter {
        if meter.name == "bifrust_subscribers_stalled" {
            self.0.clone()
        } else {
            Counter::default()
        }
    }

    fn gauge(&self, _meter: Meter) -> Gauge {
        Gauge::default()
    }

    fn histogram(&self, _meter: Meter) -> Histogram {
        Histogram::default()
    }
}

pub(crate) struct Broker {
    server: Option<Server>,
    node: Node,
    inbox: Inbox,
    /// While a test holds the permit, permission answers for clients called `slow` are delayed.
    pub(crate) gate: Arc<Semaphore>,
    asked: Arc<AtomicUsize>,
    rules: Arc<Rules>,
    /// While set, persistent sessions accept no messages.
    pub(crate) is_full: Arc<AtomicBool>,
    held: Held,
    pub(crate) events: Events,
    /// The counter `bifrust_subscribers_stalled`.
    pub(crate) stalls: Counter,
    settings: Arc<ArcSwap<Settings>>,
    registry: Registry,
    pub(crate) tcp: SocketAddr,
    pub(crate) ws: SocketAddr,
}

impl Broker {
    pub(crate) fn start() -> Self {
        Self::with(Settings::default(), 2)
    }

    pub(crate) fn with(settings: Settings, shards: usize) -> Self {
        Self::balanced(settings, shards, Arc::new(NoRedirect))
    }

    /// A broker whose balancer is asked about connected clients all the time.
    pub(crate) fn balanced(settings: Settings, shards: usize, balancer: Arc<dyn Balancer>) -> Self {
        Self::assemble(Parts {
            settings,
            shards,
            balancer,
            ..Parts::default()
        })
    }

    /// A broker with this connect timeout.
    pub(crate) fn hanging_up_after(connect_timeout: Duration) -> Self {
        Self::assemble(Parts {
            connect_timeout,
            ..Parts::default()
        })
    }

    /// A broker that closes publishers after this time without an acknowledgement.
    pub(crate) fn giving_up_after(publish_timeout: Duration) -> Self {
        Self::giving_up_with(Settings::default(), publish_timeout)
    }

    /// The same with other settings.
    pub(crate) fn giving_up_with(settings: Settings, publish_timeout: Duration) -> Self {
        Self::assemble(Parts {
            settings,
            publish_timeout,
            ..Parts::default()
        })
    }

    /// A broker with one shard and this limit for its queues.
    pub(crate) fn cramped(max_queue_bytes: usize) -> Self {
        Self::assemble(Parts {
            shards: 1,
            max_queue_bytes,
            ..Parts::default()
        })
    }

    /// A broker whose ranges have this limit for waiting commands.
    pub(crate) fn narrow(queue_commands_max: usize) -> Self {
        Self::assemble(Parts {
            ranges: bifrust_kv::Config {
                queue_commands_max,
                ..bifrust_kv::Config::default()
            },
            ..Parts::default()
        })
    }

    /// A broker with this listener, which sends its events to the sink.
    pub(crate) fn listening_at(address: IpAddr, sink: Box<dyn EventSink>) -> Self {
        Self::assemble(Parts {
            address,
            sinks: vec![sink],
            ..Parts::default()
        })
    }

    fn assemble(parts: Parts) -> Self {
        let Parts {
            settings,
            shards,
            balancer,
            connect_timeout,
            publish_timeout,
            max_queue_bytes,
            ranges,
            address,
            sinks,
        } = parts;
        let mut keyspaces = Vec::new();
        for of_one in [
            bifrust_kv::keyspaces(),
            bifrust_registry::keyspaces(),
            bifrust_dist::keyspaces(),
            bifrust_retain::keyspaces(),
            bifrust_inbox::keyspaces(),
        ] {
            keyspaces.extend_from_slice(of_one);
        }
        let clock = Clock::new();
        let store = Store::memory(&keyspaces);
        let node = Node::open(store, ranges, clock.clone()).unwrap();
        let this = NodeRef {
            id: NodeId(1),
            incarnation: Incarnation(1),
        };
        let events = Events::new(sinks);
        let settings = Arc::new(ArcSwap::from_pointee(settings));
        let source = Arc::new(Changing(settings.clone()));
        let registry = Registry::open(&node, source).unwrap();
        let stalls = Counter::default();
        let dist = Dist::open(&node, this, &NoMeters).unwrap();
        let usage = bifrust_usage::Usage::new(registry.clone(), &NoMeters);
        let retain = Retain::open(&node, usage.clone(), Arc::new(Unlimited), &NoMeters).unwrap();
        let inbox = Inbox::open(
            &node,
            dist.clone(),
            registry.clone(),
            usage.clone(),
            events.clone(),
            &NoMeters,
            bifrust_inbox::Config::default(),
        )
        .unwrap();
        let dict = Dict::new();
        let gate = Arc::new(Semaphore::new(1));
        let asked = Arc::new(AtomicUsize::new(0));
        let rules = Arc::new(Rules::default());
        let mailboxes = Mailboxes::new(shards);
        let services = Services {
            acls: None,
            bans: None,
            auth: Arc::new(AllClients {
                gate: gate.clone(),
                asked: asked.clone(),
                rules: rules.clone(),
            }),
            balancer,
            quotas: Arc::new(Unlimited),
            usage,
            diagnosis: bifrust_mqtt::Diagnosis::new(registry.clone(), clock.clone()),
            registry: registry.clone(),
            dict: dict.clone(),
            dist: dist.clone(),
            inbox: inbox.clone(),
            retain,
            clock,
            events: events.clone(),
            meters: Arc::new(Stalls(stalls.clone())),
            node: this,
            exports: bifrust_mqtt::Exports::default(),
            others: None,
            lease: Arc::new(AlwaysHeld),
            drain: Drain::default(),
        };
        dict.bind(mailboxes.clone());
        let is_full = Arc::new(AtomicBool::new(false));
        let held = Held::default();
        let durable = Refusing {
            held: held.clone(),
            inbox: inbox.deliverer(),
            is_full: is_full.clone(),
        };
        dist.bind(mailboxes.clone(), Arc::new(durable));
        inbox.bind(
            mailboxes.clone(),
            bifrust_mqtt::will_sender(services.clone(), Config::default().auth_timeout),
        );
        inbox.start();
        let listener = |kind| Listener::new(kind, (address, 0).into());
        let config = Config {
            listeners: vec![listener(ListenerKind::Tcp), listener(ListenerKind::Ws)],
            connect_timeout,
            publish_timeout,
            max_queue_bytes,
            stall_after: Duration::from_millis(500),
            redirect_check: Duration::from_millis(1),
            ..Config::default()
        };
        let server = bifrust_mqtt::start(config, services, mailboxes).unwrap();
        let (tcp, ws) = (server.addresses()[0].address, server.addresses()[1].address);
        Self {
            server: Some(server),
            node,
            inbox,
            gate,
            asked,
            rules,
            is_full,
            held,
            events,
            stalls,
            settings,
            registry,
            tcp,
            ws,
        }
    }

    pub(crate) fn client(&self, version: Version, id: &str) -> Client {
        self.connect(Connect::new(version, id.to_owned())).0
    }

    pub(crate) fn connect(&self, connect: Connect) -> (Client, Connack) {
        let mut client = self.raw(connect.version);
        client.send(&Packet::Connect(Box::new(connect)));
        match client.read() {
            Packet::Connack(connack) => (client, connack),
            other => panic!("{other:?} instead of CONNACK"),
        }
    }

    /// Opens a socket without sending CONNECT.
    pub(crate) fn raw(&self, version: Version) -> Client {
        Client::new(TcpStream::connect(self.tcp).unwrap(), version)
    }

    /// Stops the server and returns the number of connections that it left open.
    pub(crate) fn stop(&mut self) -> usize {
        let server = self.server.take();
        server.map_or(0, |server| server.stop(PATIENCE))
    }

    /// Stops the stores, so that nothing becomes durable any more.
    pub(crate) fn lose_store(&self) {
        self.node.stop();
    }

    /// Replaces the settings of all tenants.
    pub(crate) fn change(&self, settings: Settings) {
        self.settings.store(Arc::new(settings));
        self.registry.refresh_settings();
    }

    /// Forbids subscriptions to this filter.
    pub(crate) fn forbid(&self, filter: &str) {
        self.rules
            .no_filter
            .store(Some(Arc::new(filter.to_owned())));
        self.rules.version.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn forbid_publishing(&self, topic: &str) {
        (self.rules.no_topic).store(Some(Arc::new(topic.to_owned())));
        self.rules.version.fetch_add(1, Ordering::SeqCst);
    }

    /// Revokes the access of this client.
    pub(crate) fn ban(&self, client: &str) {
        self.rules
            .no_client
            .store(Some(Arc::new(client.to_owned())));
        self.rules.version.fetch_add(1, Ordering::SeqCst);
    }

    /// Waits until the event has happened at least this many times.
    pub(crate) fn await_event(&self, kind: EventKind, count: u64) {
        let deadline = Instant::now() + PATIENCE;
        while self.events.count(kind) < count {
            assert!(Instant::now() < deadline, "{kind} did not happen");
            std::thread::yield_now();
        }
    }

    /// Waits for this number of permission requests from clients called `slow`.
    pub(crate) fn await_asked(&self, count: usize) {
        let deadline = Instant::now() + PATIENCE;
        while self.asked.load(Ordering::SeqCst) < count {
            assert!(Instant::now() < deadline, "missing permission requests");
            std::thread::yield_now();
        }
    }

    /// Number of publishes that wait for [`Broker::finish_held`].
    pub(crate) fn held(&self) -> usize {
        self.held.lock().unwrap().len()
    }

    /// Waits until at least this number of publishes wait.
    pub(crate) fn await_held(&self, count: usize) {
        let deadline = Instant::now() + PATIENCE;
        while self.held() < count {
            assert!(Instant::now() < deadline, "{} wait", self.held());
            std::thread::yield_now();
        }
    }

    /// Gives the oldest waiting publish this outcome.
    pub(crate) fn finish_held(&self, outcome: Result<(), PublishError>) {
        let done = self.held.lock().unwrap().pop_front();
        done.unwrap()(outcome);
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.stop();
        self.inbox.stop();
        self.node.stop();
    }
}
