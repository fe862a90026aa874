//! Test nodes on loopback, with a service whose behaviour depends on the method.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_cluster::{ClusterId, ClusterKey, Incarnation, NodeId, NodeRef};
use bifrust_plugin_api::{Counter, Gauge, Histogram, Meter, Meters};
use bifrust_rpc::hello::{Identity, Versions};
use bifrust_rpc::{
    Body, Config, Event, HeldCredit, Limits, MessageCredit, Node, Observer, Outgoing, Reply,
    Request, Rpc, Service, Setup, Status, Target,
};
use parking_lot::Mutex;
use tokio::net::TcpSocket;

/// Number of the test service.
pub(crate) const SERVICE: u16 = 7;

/// Answers with the body of the request.
pub(crate) const ECHO: u16 = 1;
/// Keeps the request open.
pub(crate) const KEEP: u16 = 2;
/// Drops the request without an answer.
pub(crate) const DROP: u16 = 3;
/// Answers with the error status 300.
pub(crate) const FAIL: u16 = 4;
/// For one-way messages: holds their credit until the test drops it.
pub(crate) const HOLD: u16 = 5;

/// A guard against hanging.
pub(crate) const LONG: Duration = Duration::from_secs(60);

pub(crate) fn node(id: u128, incarnation: u64) -> NodeRef {
    NodeRef {
        id: NodeId(id),
        incarnation: Incarnation(incarnation),
    }
}

pub(crate) fn identity(id: u128) -> Identity {
    Identity {
        node: node(id, 1),
        cluster: ClusterId::new(42),
        versions: Versions::OWN,
        limits: Limits::default(),
        key: ClusterKey::new("the key of all these nodes").expect("it is long"),
    }
}

/// What the service of a node has received.
#[derive(Default)]
pub(crate) struct Seen {
    pub(crate) kept: Mutex<Vec<Reply>>,
    pub(crate) told: Mutex<Vec<Body>>,
    pub(crate) held: Mutex<Vec<HeldCredit>>,
    pub(crate) peers: Mutex<Vec<NodeRef>>,
}

impl Service for Seen {
    fn request(&self, request: Request, reply: Reply) {
        self.peers.lock().push(request.peer);
        match request.target.method {
            ECHO => reply.done(request.body),
            KEEP => self.kept.lock().push(reply),
            FAIL => reply.fail(Status(300), Body::header("no")),
            _ => drop(reply),
        }
    }

    fn one_way(&self, message: Request, credit: &mut MessageCredit<'_>) {
        if message.target.method == HOLD {
            self.held.lock().push(credit.hold());
        }
        self.told.lock().push(message.body);
    }
}

#[derive(Default)]
pub(crate) struct Numbers(
    Mutex<HashMap<String, Counter>>,
    Mutex<HashMap<String, Gauge>>,
);

impl Meters for Numbers {
    fn counter(&self, meter: Meter) -> Counter {
        let name = name_of(&meter);
        self.0.lock().entry(name).or_default().clone()
    }

    fn gauge(&self, meter: Meter) -> Gauge {
        let name = name_of(&meter);
        self.1.lock().entry(name).or_default().clone()
    }

    fn histogram(&self, _meter: Meter) -> Histogram {
        Histogram::default()
    }
}

fn name_of(meter: &Meter) -> String {
    let labels = meter.labels.iter().map(|(_, value)| format!(" {value}"));
    format!("{}{}", meter.name, labels.collect::<String>())
}

impl Numbers {
    pub(crate) fn of(&self, name: &str) -> u64 {
        let counters = self.0.lock();
        counters.get(name).map_or(0, Counter::value)
    }

    pub(crate) fn gauge_of(&self, name: &str) -> i64 {
        self.1.lock().get(name).map_or(0, Gauge::value)
    }
}

#[derive(Default)]
pub(crate) struct Events(pub(crate) Mutex<Vec<Event>>);

impl Observer for Events {
    fn observe(&self, event: &Event) {
        self.0.lock().push(event.clone());
    }
}

/// A node with the test service, listening on loopback.
pub(crate) struct Member {
    pub(crate) rpc: Rpc,
    pub(crate) id: NodeRef,
    pub(crate) address: SocketAddr,
    pub(crate) seen: Arc<Seen>,
    pub(crate) events: Arc<Events>,
    pub(crate) numbers: Arc<Numbers>,
}

impl Member {
    pub(crate) async fn start(identity: Identity, config: Config) -> Self {
        let any = "127.0.0.1:0".parse().unwrap();
        Self::start_at(identity, config, any).await
    }

    pub(crate) async fn start_at(identity: Identity, config: Config, at: SocketAddr) -> Self {
        let (events, numbers) = (Arc::new(Events::default()), Arc::new(Numbers::default()));
        let id = identity.node;
        let setup = Setup {
            config,
            identity,
            meters: numbers.clone(),
            observer: events.clone(),
            runtime: tokio::runtime::Handle::current(),
        };
        let rpc = Rpc::new(setup).expect("the config is fine");
        let seen = Arc::new(Seen::default());
        rpc.register(SERVICE, 0, seen.clone());
        let mut listened = rpc.listen(at).await;
        // Another process may use the port for a moment after it was released.
        for _ in 0..100 {
            if listened.is_ok() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
            listened = rpc.listen(at).await;
        }
        let address = listened.expect("loopback has a port");
        Self {
            rpc,
            id,
            address,
            seen,
            events,
            numbers,
        }
    }

    /// Another member, as a node that this one can call.
    pub(crate) fn to(&self, other: &Self) -> Node {
        self.rpc
            .node(other.id, other.address)
            .expect("there is room")
    }

    pub(crate) fn refusals(&self) -> Vec<bifrust_rpc::hello::Refusal> {
        let events = self.events.0.lock();
        let refusal = |event: &Event| match event {
            Event::Refused { refusal, .. } => Some(refusal.clone()),
            _ => None,
        };
        events.iter().filter_map(refusal).collect()
    }

    /// The reason for the end of each link; `None` for links that were closed.
    pub(crate) fn ends(&self) -> Vec<Option<String>> {
        let events = self.events.0.lock();
        let end = |event: &Event| match event {
            Event::Ended { why, .. } => Some(why.clone()),
            _ => None,
        };
        events.iter().filter_map(end).collect()
    }
}

/// The default configuration with long timeouts, so that a stalled machine breaks no link.
pub(crate) fn patient() -> Config {
    let mut config = Config {
        hello_timeout: LONG,
        ..Config::default()
    };
    config.bounds.silence_ms = LONG.as_millis() as u64;
    config
}

/// Reserves a port, so that the system does not give it to another process before a member listens
/// on it.
pub(crate) fn reserve() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

pub(crate) async fn pair(config: Config) -> (Member, Member) {
    let a = Member::start(identity(1), config.clone()).await;
    let b = Member::start(identity(2), config).await;
    (a, b)
}

pub(crate) fn to(method: u16, payload: impl Into<bytes::Bytes>) -> Outgoing {
    Outgoing {
        target: Target {
            service: SERVICE,
            instance: 0,
            method,
        },
        body: Body::payload(payload),
        ..Outgoing::default()
    }
}

/// Polls until a condition holds.
pub(crate) async fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_so() {
        assert!(began.elapsed() < LONG, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}
