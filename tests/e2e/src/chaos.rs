//! Kills a broker, or some nodes of a cluster, in the middle of their work, round by round, and checks the guarantees
//! afterwards.
//!
//! ```text
//! round: publishers, subscribers, a retainer, a toggler and clients with wills work
//!        -> kill -9 at a random moment (-> unsynced writes are discarded)
//!        -> restart -> all clients resume, resend and drain -> checker
//! ```
//!
//! If most nodes of a cluster go on, clients resume on them, and killed nodes start after the check.
//!
//! The checker verifies the guarantees C1 to C6 and C9: no acknowledged effect is lost, no QoS 2
//! message arrives twice, and each publisher's order is kept. Effects without acknowledgement may
//! have happened or not, and must have happened after they were requested again.

mod checker;
mod endings;
mod group;
pub mod nonstop;
mod publisher;
mod retainer;
mod subscriber;
mod toggler;
mod wills;

use std::fmt;
use std::iter;
use std::net::{Shutdown, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use bifrust_fault::{LossyDisk, Mode};
use fastrand::Rng;
use tempfile::TempDir;

use crate::broker::{Broker, Builder, run_cli};
use crate::client::Client;
use crate::network::Network;
use crate::nodes;
use crate::wire::{Connect, Version};

use endings::Minority;
use group::Group;
use publisher::Publisher;
use retainer::Retainer;
use subscriber::{Habit, Subscriber};
use toggler::Toggler;

/// Maximum time for resuming clients to receive everything.
const DRAIN_WITHIN: Duration = Duration::from_secs(30);

/// What each kill destroys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Only the process.
    Process,
    /// The process, and every write that it had not synced.
    Unsynced,
    /// Nothing: the process only stands still.
    Nothing,
    /// Nothing: the node cannot reach the others, but its clients reach it.
    Connection,
    /// Nothing: the node is stopped in order.
    Stopped,
    /// Nothing: the node moves its clients to others before it is stopped.
    Drained,
}

impl Loss {
    /// Whether the node goes on afterwards with what it has received.
    const fn keeps_process(self) -> bool {
        matches!(self, Self::Nothing | Self::Connection)
    }
}

/// What a client does about a subscribe or unsubscribe whose acknowledgement was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InDoubt {
    /// It repeats the request.
    AskedAgain,
    /// It checks which of the two states is true, and relies on it from then on.
    Observed,
}

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Number of nodes. 1 stands for a broker without a cluster.
    pub nodes: usize,
    /// Number of nodes that each round kills.
    pub killed: usize,
    /// Number of kills.
    pub rounds: u32,
    /// The seed of all random choices.
    pub seed: u64,
    /// What each kill destroys.
    pub loss: Loss,
    /// What clients do about unacknowledged subscribes and unsubscribes.
    pub in_doubt: InDoubt,
    /// Additional environment variables of the broker.
    pub env: Vec<(String, String)>,
    /// The network on whose first hosts the nodes run. The thread is on another host.
    pub network: Option<Arc<Network>>,
}

impl Plan {
    /// A plan for three nodes, with `BIFRUST_NODE_KILLS` rounds if that is set. For [`Loss::Connection`] it moves the
    /// thread to a new network.
    pub fn of_cluster(killed: usize, loss: Loss, rounds: u64) -> Self {
        const NODES: usize = 3;
        let number = |name, default: u64| {
            std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
        };
        let network = if loss == Loss::Connection {
            let network = Network::new(NODES + 1);
            network.enter(NODES);
            Some(Arc::new(network))
        } else {
            None
        };
        Self {
            nodes: NODES,
            killed,
            rounds: number("BIFRUST_NODE_KILLS", rounds) as u32,
            seed: number("BIFRUST_CHAOS_SEED", 20_261_222),
            loss,
            in_doubt: InDoubt::AskedAgain,
            env: Vec::new(),
            network,
        }
    }

    fn builder(&self, home: &Path) -> Builder {
        let mut builder = Broker::builder()
            .nodes(self.nodes)
            .setting("SessionInboxSize", 1_000_000)
            .setting("SessionInboxBytes", 1_u64 << 32);
        for (name, value) in &self.env {
            builder = builder.env(name, value);
        }
        match &self.network {
            Some(network) => builder.on(network).strict().config(anonymous(home)),
            None => builder,
        }
    }
}

/// The results of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// Number of rounds.
    pub rounds: u32,
    /// Number of acknowledged publishes.
    pub acknowledged: u64,
    /// Number of messages that subscribers received.
    pub delivered: u64,
    /// Number of repeated QoS 1 messages, which are allowed.
    pub repeated: u64,
    /// Number of subscribes and unsubscribes without acknowledgement.
    pub in_doubt: u64,
    /// Number of unsynced changes that were removed.
    pub discarded: u64,
    /// The longest time from start to ready. Other tests lengthen it, because they share the cores and the disk.
    pub slowest_restart: Duration,
    /// The most processor time that a node needed from start to ready.
    pub costliest_restart: Duration,
    /// Broken guarantees.
    pub violations: Vec<String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} rounds: {} publishes acknowledged, {} deliveries, {} repeated at QoS 1, {} \
             subscriptions in doubt, {} unsynced changes discarded, slowest restart {:?}, \
             costliest restart {:?} of processor time, {} violations",
            self.rounds,
            self.acknowledged,
            self.delivered,
            self.repeated,
            self.in_doubt,
            self.discarded,
            self.slowest_restart,
            self.costliest_restart,
            self.violations.len()
        )?;
        for violation in self.violations.iter().take(40) {
            write!(f, "\n  {violation}")?;
        }
        Ok(())
    }
}

/// A kill.
struct Kill {
    nodes: Vec<usize>,
    loss: Loss,
    /// How long the clients of other nodes go on.
    longer: Duration,
    /// Whether the other nodes can serve all clients.
    leaves_majority: bool,
    network: Option<Arc<Network>>,
}

impl Kill {
    fn new(plan: &Plan, random: &mut Rng) -> Self {
        let first = random.usize(..plan.nodes);
        let nodes = (first..first + plan.killed).map(|node| node % plan.nodes);
        Self {
            nodes: nodes.collect(),
            loss: plan.loss,
            longer: Duration::from_millis(random.u64(..8_000)),
            leaves_majority: 2 * plan.killed < plan.nodes,
            network: plan.network.clone(),
        }
    }

    fn begin(&self, broker: &mut Broker) {
        match self.loss {
            Loss::Nothing => broker.pause_nodes(&self.nodes),
            Loss::Connection => {
                let all = 0..=broker.others().len();
                let others: Vec<_> = all.filter(|node| !self.nodes.contains(node)).collect();
                let network = self.network.as_ref().expect("a network");
                let groups: Vec<_> = self.nodes.chunks(1).chain([&others[..]]).collect();
                network.split(&groups);
                broker.avoid_nodes(&self.nodes);
            }
            Loss::Stopped => broker.stop_nodes(&self.nodes, false),
            Loss::Drained => broker.stop_nodes(&self.nodes, true),
            Loss::Process | Loss::Unsynced => broker.kill_nodes(&self.nodes),
        }
    }

    /// Starts the nodes again; returns the most processor time that one of them needed.
    fn end(&self, broker: &mut Broker) -> Result<Duration, String> {
        if self.loss.keeps_process() {
            if let Some(network) = &self.network {
                network.heal();
            }
            broker.continue_nodes(&self.nodes);
            return Ok(Duration::ZERO);
        }
        broker.restart_nodes(&self.nodes)?;
        let all = iter::once(&*broker).chain(broker.others()).enumerate();
        let restarted = all.filter(|(number, _)| self.nodes.contains(number));
        let times = restarted.map(|(_, node)| node.processor_time());
        Ok(times.max().unwrap_or_default())
    }
}

/// All clients of the broker, with everything they know.
struct Cast {
    publishers: Vec<Publisher>,
    subscribers: Vec<Subscriber>,
    group: Group,
    retainer: Retainer,
    toggler: Toggler,
}

impl Cast {
    fn new(seed: u64) -> Self {
        let publisher = |number| {
            let version = if number % 2 == 0 {
                Version::V5
            } else {
                Version::V3
            };
            Publisher::new(number, version, seed)
        };
        let subscriber =
            |(name, version, granted, habit)| Subscriber::new(name, version, granted, habit, seed);
        Self {
            publishers: (0..4).map(publisher).collect(),
            subscribers: [
                ("online v5", Version::V5, 2, Habit::Online),
                ("online v3", Version::V3, 2, Habit::Online),
                ("online low", Version::V5, 1, Habit::Online),
                ("offline v5", Version::V5, 2, Habit::Offline),
                ("offline v3", Version::V3, 2, Habit::Offline),
                ("flapping", Version::V5, 2, Habit::Flapping),
            ]
            .map(subscriber)
            .into(),
            group: Group::new(seed),
            retainer: Retainer::new(seed),
            toggler: Toggler::new(seed),
        }
    }

    /// Connects all clients for the first time: every round builds on these sessions and
    /// subscriptions.
    fn set_up(&mut self, broker: &Broker) {
        for subscriber in &mut self.subscribers {
            subscriber.set_up(broker, &["chaos/q1/+", "chaos/q2/+"]);
        }
        self.group.set_up(broker);
        self.toggler.set_up(broker);
        wills::set_up(broker);
    }

    /// Works until nodes are killed, which happens after `target` acknowledgements.
    fn work(&mut self, broker: &mut Broker, kill: &Kill, target: u64, round: u32) -> Vec<String> {
        let progress = AtomicU64::new(0);
        let killed = broker.tcp_of(kill.nodes[0]);
        let nodes = 1 + broker.others().len();
        let minority = match kill.loss {
            _ if !kill.leaves_majority && kill.nodes.len() < nodes => Minority::All,
            Loss::Connection => Minority::Node(killed),
            _ => Minority::None,
        };
        // Each client sends its socket once it is connected, and the kill waits until no sender is left.
        let (connected, sockets) = mpsc::channel();
        thread::scope(|scope| {
            let progress = &progress;
            let wills = scope.spawn(move || wills::dying_clients(killed, round));
            for subscriber in self.subscribers.iter_mut().chain(&mut self.group.members) {
                let (address, connected) = (broker.tcp(), connected.clone());
                scope.spawn(move || subscriber.work(address, killed, minority, connected));
            }
            for publisher in &mut self.publishers {
                let (address, connected) = (broker.tcp(), connected.clone());
                scope.spawn(move || publisher.work(address, minority, connected, progress));
            }
            scope.spawn({
                let (retainer, connected) = (&mut self.retainer, connected.clone());
                let address = broker.tcp();
                move || retainer.work(address, minority, connected, progress)
            });
            let (toggler, address) = (&mut self.toggler, broker.tcp());
            scope.spawn(move || toggler.work(address, minority, connected, progress));
            let (clients, topics) = wills.join().expect("a thread of this test");
            let sockets: Vec<TcpStream> = sockets.iter().collect();
            let deadline = Instant::now() + DRAIN_WITHIN;
            while progress.load(Ordering::Relaxed) < target && Instant::now() < deadline {
                thread::sleep(Duration::from_micros(200)); // leaves the processor to the broker
            }
            kill.begin(broker);
            if kill.nodes.len() < nodes {
                thread::sleep(kill.longer);
                for socket in sockets {
                    let _ = socket.shutdown(Shutdown::Both); // a killed node has closed it already
                }
            }
            drop(clients);
            topics
        })
    }

    /// Resumes all sessions and compares their messages with the guarantees.
    fn check(&mut self, broker: &Broker, plan: &Plan, topics: &[String], report: &mut Report) {
        report.in_doubt += self.toggler.in_doubt();
        let found = &mut report.violations;
        // Checked first after the start, so that later changes without a request are noticed.
        self.toggler.check(broker, plan.in_doubt, found);
        if found.is_empty() {
            self.retainer.check(broker, found);
        }
        // Each further check would wait a minute for messages that are lost.
        if !found.is_empty() {
            return;
        }
        wills::check(broker, topics, found);
        for publisher in &mut self.publishers {
            publisher.finish(broker, found);
        }
        self.retainer.finish(broker, found);
        let expected: Vec<_> = self.publishers.iter().map(Publisher::expected).collect();
        thread::scope(|scope| {
            for subscriber in &mut self.subscribers {
                let expected = &expected;
                scope.spawn(move || subscriber.finish(broker, expected));
            }
        });
        for subscriber in &mut self.subscribers {
            let log = subscriber.take();
            let outcome = checker::check(
                &subscriber.name,
                subscriber.granted,
                log,
                &expected,
                plan.loss.keeps_process(),
            );
            report.delivered += outcome.delivered;
            report.repeated += outcome.repeated;
            found.extend(outcome.violations);
            found.append(&mut subscriber.violations);
        }
        found.extend(self.group.finish(broker, &expected));
        for publisher in &mut self.publishers {
            report.acknowledged += publisher.settle();
        }
        self.toggler.check_again(broker, found);
    }
}

/// Runs a plan to its end, or to the first round that breaks a guarantee: later rounds would only
/// report the same losses again.
pub fn run(plan: &Plan) -> Report {
    let mut random = Rng::with_seed(plan.seed);
    let mut report = Report::default();
    let home = TempDir::with_prefix("bifrust-chaos-").expect("a folder");
    let mut builder = plan.builder(home.path());
    let disk = (plan.loss == Loss::Unsynced).then(|| {
        let disk = LossyDisk::new(home.path().join("data"), home.path().join("undo"));
        Arc::new(disk.expect("the preloaded library builds"))
    });
    if let Some(disk) = &disk {
        builder = builder.disk(Arc::clone(disk));
    }
    let mut broker = builder.start();
    let mut cast = Cast::new(plan.seed);
    cast.set_up(&broker);
    for round in 0..plan.rounds {
        let kill = Kill::new(plan, &mut random);
        if kill.leaves_majority {
            nodes::wait_for_voters(&broker);
        }
        let topics = cast.work(&mut broker, &kill, random.u64(50..4000), round);
        if let Some(disk) = &disk {
            let mode = [Mode::All, Mode::Prefix, Mode::Pages][round as usize % 3];
            let lost = disk
                .discard(random.u64(..), mode)
                .expect("the journal is readable");
            report.discarded += (lost.changes + lost.names) as u64;
        }
        report.rounds += 1;
        if kill.leaves_majority {
            cast.check(&broker, plan, &topics, &mut report);
        }
        let start = Instant::now();
        match kill.end(&mut broker) {
            Ok(cost) => {
                report.slowest_restart = report.slowest_restart.max(start.elapsed());
                report.costliest_restart = report.costliest_restart.max(cost);
            }
            Err(why) => {
                report.violations.push(format!(
                    "round {round}: the broker did not come back: {why}"
                ));
                return report;
            }
        }
        if !kill.leaves_majority {
            cast.check(&broker, plan, &topics, &mut report);
        }
        for violation in &mut report.violations {
            *violation = format!("round {round}: {violation}");
        }
        if !report.violations.is_empty() {
            return report;
        }
    }
    report
}

/// A config that accepts clients without a password, also on other addresses than loopback ones.
pub fn anonymous(home: &Path) -> String {
    let users = home.join("users.toml").display().to_string();
    let args = ["user", "add", "--file", &users, "--tenant", "default"];
    let user = ["--user", "anonymous", "--all-topics"];
    let added = run_cli(&[&args[..], &user].concat(), "unused\n");
    assert_eq!(added.code, 0, "{added:?}");
    format!("[auth]\nfile = {users:?}\n\n[listen]\nauth = [\"anonymous\"]\n")
}

/// Tells the round that a client is connected, and how to end its connection.
fn report(client: &Client, connected: mpsc::Sender<TcpStream>) {
    let socket = client.socket().try_clone().expect("a second handle");
    connected.send(socket).expect("the round waits for it");
}

/// Connects a client. Nodes of a cluster refuse it while none of them leads its session, and it tries again as real
/// clients do. A single node has to accept it.
pub(crate) fn connect(broker: &Broker, connect: &Connect) -> Client {
    let deadline = Instant::now() + DRAIN_WITHIN;
    let busy = if connect.version == Version::V5 {
        0x89
    } else {
        3
    };
    loop {
        let mut client = Client::dial(broker.tcp(), connect.version);
        let code = client.greet(connect);
        if code == 0 {
            return client;
        }
        let is_busy = code == busy && !broker.others().is_empty() && Instant::now() < deadline;
        assert!(is_busy, "{}: {:?}", connect.client_id, client.connack);
    }
}

/// Connects a client with a persistent session, which must exist from the second connection on.
fn resume(broker: &Broker, connecting: &Connect, found: &mut Vec<String>) -> Client {
    let client = connect(broker, connecting);
    if !client.is_present {
        found.push(format!("lost: the session of {:?}", connecting.client_id));
    }
    client
}
