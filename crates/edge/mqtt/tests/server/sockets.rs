//! What only real sockets and threads can show. The server listens on loopback, and has the stores of a node
//! without a cluster.

mod closing;
mod fairness;
mod retained;
mod websocket;

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_dist::Dist;
use bifrust_inbox::Inbox;
use bifrust_kv::{Clock, Node};
use bifrust_model::EventKind;
use bifrust_mqtt::{
    Config, Diagnosis, Drain, Exports, Listener, ListenerKind, Mailboxes, MemoryPressure, Server,
    Services,
};
use bifrust_mqtt_codec::{Connect, Packet, Version};
use bifrust_plugin_api::{DefaultSettings, Events, NoMeters, NoRedirect, Unlimited};
use bifrust_registry::{AlwaysHeld, Registry};
use bifrust_retain::Retain;
use bifrust_session_dict::Dict;
use bifrust_storage::Store;
use bifrust_usage::Usage;

use crate::node::auth::Provider;
use crate::node::{THIS, ranges};

/// Ends a test that hangs. The server's own timeouts are longer, so that a slow machine cannot trigger them.
const PATIENCE: Duration = Duration::from_secs(60);

type Client = crate::client::Client<TcpStream>;

impl Client {
    fn new(stream: TcpStream, version: Version) -> Self {
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.set_write_timeout(Some(PATIENCE)).unwrap();
        stream.set_nodelay(true).unwrap();
        Self::over(stream, version)
    }
}

struct Broker {
    server: Option<Server>,
    node: Node,
    inbox: Inbox,
    events: Events,
    tcp: SocketAddr,
    ws: SocketAddr,
}

impl Broker {
    fn start() -> Self {
        Self::with(Config::default(), 2)
    }

    fn with(config: Config, shards: usize) -> Self {
        let store = Store::memory(&ranges::keyspaces());
        let node = Node::open(store, bifrust_kv::Config::default(), Clock::new()).unwrap();
        let events = Events::new(Vec::new());
        let services = open_services(&node, &events);
        let (inbox, mailboxes) = (services.inbox.clone(), Mailboxes::new(shards));
        services.dict.bind(mailboxes.clone());
        services.dist.bind(mailboxes.clone(), inbox.deliverer());
        let wills = bifrust_mqtt::will_sender(services.clone(), 2 * PATIENCE);
        inbox.bind(mailboxes.clone(), wills);
        inbox.start();
        let listener = |kind| Listener::new(kind, (Ipv4Addr::LOCALHOST, 0).into());
        let config = Config {
            listeners: vec![listener(ListenerKind::Tcp), listener(ListenerKind::Ws)],
            connect_timeout: 2 * PATIENCE,
            publish_timeout: 2 * PATIENCE,
            ..config
        };
        let server = bifrust_mqtt::start(config, services, mailboxes).unwrap();
        let (tcp, ws) = (server.addresses()[0].address, server.addresses()[1].address);
        Self {
            server: Some(server),
            node,
            inbox,
            events,
            tcp,
            ws,
        }
    }

    /// A client with a transient session and without keep alive.
    fn client(&self, version: Version, id: &str) -> Client {
        self.connect(Connect {
            keep_alive: 0,
            ..Connect::new(version, id.to_owned())
        })
    }

    fn connect(&self, connect: Connect) -> Client {
        let mut client = Client::new(TcpStream::connect(self.tcp).unwrap(), connect.version);
        client.send(&Packet::Connect(Box::new(connect)));
        assert!(matches!(client.read(), Packet::Connack(it) if !it.reason.is_error()));
        client
    }

    /// Stops the server and returns the number of connections that it left open.
    fn stop(&mut self) -> usize {
        let server = self.server.take();
        server.map_or(0, |server| server.stop(PATIENCE))
    }

    /// Waits until the event has happened at least this many times.
    fn await_event(&self, kind: EventKind, count: u64) {
        let deadline = Instant::now() + PATIENCE;
        while self.events.count(kind) < count {
            assert!(Instant::now() < deadline, "{kind} did not happen");
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

fn open_services(node: &Node, events: &Events) -> Services {
    let registry = Registry::open(node, Arc::new(DefaultSettings::default())).unwrap();
    let dist = Dist::open(node, THIS, &NoMeters).unwrap();
    let usage = Usage::new(registry.clone(), &NoMeters);
    let retain = Retain::open(
        node,
        registry.clone(),
        usage.clone(),
        Arc::new(Unlimited),
        &NoMeters,
    )
    .unwrap();
    let inbox = Inbox::open(
        node,
        dist.clone(),
        registry.clone(),
        usage.clone(),
        events.clone(),
        &NoMeters,
        bifrust_inbox::Config::default(),
    );
    Services {
        auth: Arc::<Provider>::default(),
        acls: None,
        bans: None,
        join_rules: Default::default(),
        user_connections: Default::default(),
        balancer: Arc::new(NoRedirect),
        quotas: Arc::new(Unlimited),
        usage,
        diagnosis: Diagnosis::new(registry.clone(), node.clock().clone()),
        registry,
        dict: Dict::new(),
        dist,
        inbox: inbox.unwrap(),
        retain,
        clock: node.clock().clone(),
        events: events.clone(),
        meters: Arc::new(NoMeters),
        node: THIS,
        exports: Exports::default(),
        others: None,
        lease: Arc::new(AlwaysHeld),
        drain: Drain::default(),
        memory: MemoryPressure::new(&NoMeters),
        sys_tenant: None,
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.stop();
        self.inbox.stop();
        self.node.stop();
    }
}
