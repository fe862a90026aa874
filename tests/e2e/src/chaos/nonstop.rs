//! Nodes fail and return while clients never stop: each connects to another node by itself, and repeats what had no
//! answer. Measures how long they wait, and checks all messages at the end.

mod roaming;
mod roles;
mod transient;

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use tempfile::TempDir;

use super::group::Group;
use super::publisher::Publisher;
use super::subscriber::{Habit, Subscriber};
use super::{Kill, Loss, Plan, checker};
use crate::broker::Broker;
use crate::nodes::{check_replicas, wait_for_voters};
use crate::wire::Version;

pub use roaming::Nodes;
use roaming::{Seen, roam};
use roles::{Changer, Role};
use transient::{Transient, count_group};

/// Time from one fault to the next, unless the nodes need longer to have three copies again.
const FAULT_EVERY: Duration = Duration::from_secs(15);

/// The longest wait of each client in each round.
#[derive(Debug, Default)]
pub struct Waits(Vec<Duration>);

impl Waits {
    /// The time that this percentage of the waits does not exceed.
    pub fn percentile(&self, percent: usize) -> Duration {
        let mut waits = self.0.clone();
        waits.sort_unstable();
        waits[(waits.len() * percent).div_ceil(100) - 1]
    }
}

impl fmt::Display for Waits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [median, most, all] = [50, 99, 100].map(|percent| self.percentile(percent));
        write!(f, "median {median:.2?}, 99 % {most:.2?}, longest {all:.2?}")
    }
}

/// The results of a run. Waits include reconnects, but not the time on a node that stands still or is cut off: how
/// long a client stays there depends on its keep alive.
#[derive(Debug, Default)]
pub struct Report {
    /// Number of acknowledged publishes.
    pub acknowledged: u64,
    /// From a PUBLISH to its PUBACK or PUBCOMP.
    pub publishes: Waits,
    /// From a SUBSCRIBE or UNSUBSCRIBE to its acknowledgement.
    pub subscribes: Waits,
    /// Between two packets for a subscriber.
    pub deliveries: Waits,
    /// MQTT 5 connections that the broker ended with the address of another node.
    pub redirected: u64,
    /// MQTT 5 connections that it ended otherwise.
    pub closed: u64,
    /// The node of each transient session that ended, and when.
    pub ended_sessions: Vec<(usize, Instant)>,
    /// Messages that no member of a group with transient members has got. Those on a node that fails are lost with it.
    pub group_lost: usize,
    /// QoS 2 messages that two of its members have got, because the node of one has failed.
    pub group_doubled: usize,
    /// Broken guarantees.
    pub violations: Vec<String>,
}

impl Report {
    /// Prints the figures, and fails if a guarantee was broken or no message was acknowledged.
    pub fn assert_no_loss(&self) {
        println!(
            "{} messages, {} clients redirected, {} closed\n  publishes: {}\n  subscribes: {}\n  deliveries: {}",
            self.acknowledged,
            self.redirected,
            self.closed,
            self.publishes,
            self.subscribes,
            self.deliveries
        );
        println!(
            "  {} transient sessions ended; their group lost {} messages, and got {} twice",
            self.ended_sessions.len(),
            self.group_lost,
            self.group_doubled
        );
        assert_eq!(self.violations[..self.violations.len().min(20)], [""; 0]);
        assert!(self.acknowledged > 0);
    }

    /// The same for a run in which no process was killed: then groups with transient members lose and double nothing either.
    pub fn assert_exact(&self) {
        self.assert_no_loss();
        assert_eq!((self.group_lost, self.group_doubled), (0, 0));
    }

    /// Fails if a client has waited for longer.
    pub fn assert_waits(&self, longest: Duration) {
        for waits in [&self.publishes, &self.subscribes, &self.deliveries] {
            assert!(waits.percentile(100) <= longest, "{waits}");
        }
    }
}

/// Runs a plan. Nodes that are drained have their turns in order, and their replicas are compared at the end; otherwise
/// chance decides.
pub fn run(plan: &Plan) -> Report {
    run_with(plan, |broker, nodes| fail(plan, broker, nodes))
}

/// The same with other faults than those of the plan.
pub fn run_with(plan: &Plan, faults: impl FnOnce(&mut Broker, &Nodes) + Send) -> Report {
    let home = TempDir::with_prefix("bifrust-chaos-").expect("a folder");
    // The faults have fixed lengths, which nodes must bear without closing their clients.
    let mut broker = plan.builder(home.path()).real_waits().start();
    wait_for_voters(&broker);
    let mut report = under_traffic(&mut broker, plan.seed, faults);
    if plan.loss == Loss::Drained {
        let checked = check_replicas(&broker);
        println!("{}", checked.stdout.trim_end());
        (report.violations).extend((checked.code != 0).then(|| format!("{checked:?}")));
    }
    report
}

/// Runs `faults` while clients on all nodes publish and subscribe. All nodes have to run again at its end.
pub fn under_traffic(
    broker: &mut Broker,
    seed: u64,
    faults: impl FnOnce(&mut Broker, &Nodes) + Send,
) -> Report {
    let count = 1 + broker.others().len();
    let version = |number: usize| [Version::V5, Version::V3][number % 2];
    let publisher = |number| Publisher::new(number as u32, version(number), seed);
    let mut publishers: Vec<_> = (0..2 * count).map(publisher).collect();
    let subscriber = |number| {
        let name = format!("subscriber {number}");
        let subscriber = Subscriber::new(&name, version(number), 2, Habit::Online, seed);
        subscriber.set_up(broker, &["chaos/q1/+", "chaos/q2/+"]);
        subscriber
    };
    let mut subscribers: Vec<_> = (0..count).map(subscriber).collect();
    let mut changers: Vec<_> = (0..count).map(Changer::new).collect();
    let mut group = Group::new(seed);
    group.set_up(broker);

    let nodes = Nodes::new(count);
    nodes.serve(broker);
    let [mut transients, mut members] = [false, true].map(|is_member| {
        Vec::from_iter((0..count).map(|node| Transient::start(&nodes, node, is_member)))
    });
    let is_published = AtomicBool::new(false);
    let mut report = Report::default();
    let mut seeds = Rng::with_seed(seed);
    let faulty = &mut *broker;
    [report.publishes, report.subscribes, report.deliveries, _] = thread::scope(|scope| {
        for transient in transients.iter_mut().chain(&mut members) {
            scope.spawn(|| transient.listen(&nodes, &is_published));
        }
        let clients = [
            spawn(scope, &nodes, &mut publishers, &mut seeds),
            spawn(scope, &nodes, &mut changers, &mut seeds),
            spawn(scope, &nodes, &mut subscribers, &mut seeds),
            spawn(scope, &nodes, &mut group.members, &mut seeds),
        ];
        let (started, nodes) = (clients.iter().map(Vec::len).sum(), &nodes);
        let faults = scope.spawn(move || {
            nodes.wait_for_clients(started);
            faults(faulty, nodes);
        });
        let faults = faults.join();
        nodes.is_over.store(true, Ordering::Relaxed);
        let clients =
            clients.map(|clients| Vec::from_iter(clients.into_iter().map(|one| one.join())));
        is_published.store(true, Ordering::Relaxed);
        faults.expect("all nodes come back");
        clients.map(|clients| {
            let seen = clients.into_iter().map(|one| one.expect("a client"));
            let waits = seen.flat_map(|seen| {
                report.redirected += seen.redirected;
                report.closed += seen.closed;
                seen.waits.into_values()
            });
            Waits(waits.collect())
        })
    });

    let expected: Vec<_> = publishers.iter().map(Publisher::expected).collect();
    report.acknowledged = publishers.iter_mut().map(Publisher::settle).sum();
    for mut subscriber in subscribers {
        subscriber.finish(broker, &expected);
        let log = subscriber.take();
        let outcome = checker::check(&subscriber.name, 2, log, &expected, false);
        report.violations.extend(outcome.violations);
        report.violations.extend(subscriber.violations);
    }
    report.violations.extend(group.finish(broker, &expected));
    for transient in transients {
        (report.ended_sessions).extend(transient.ends.iter().map(|at| (transient.node, *at)));
        report.violations.extend(transient.check(&expected));
    }
    (report.group_lost, report.group_doubled) = count_group(members, &expected);
    report
}

/// Starts a thread for each client, with its own seed for random choices.
fn spawn<'scope>(
    scope: &'scope thread::Scope<'scope, '_>,
    nodes: &'scope Nodes,
    clients: &'scope mut [impl Role + Send],
    seeds: &mut Rng,
) -> Vec<thread::ScopedJoinHandle<'scope, Seen>> {
    let clients = clients.iter_mut().enumerate();
    let spawn = |(number, role)| {
        let seed = seeds.u64(..);
        scope.spawn(move || {
            fastrand::seed(seed);
            roam(nodes, number, role)
        })
    };
    clients.map(spawn).collect()
}

fn fail(plan: &Plan, broker: &mut Broker, nodes: &Nodes) {
    let mut random = Rng::with_seed(plan.seed);
    let mut due = Instant::now();
    for round in 0..plan.rounds {
        // Clients need a moment to return to their nodes.
        let pause = due.saturating_duration_since(Instant::now());
        thread::sleep(pause.max(Duration::from_secs(1)));
        due = Instant::now() + FAULT_EVERY;
        let mut kill = Kill::new(plan, &mut random);
        if plan.loss == Loss::Drained {
            kill.nodes = vec![round as usize % plan.nodes];
        }
        nodes.begin_fault(round, &kill);
        kill.begin(broker);
        thread::sleep(Duration::from_secs(3) + kill.longer);
        nodes.end_fault();
        kill.end(broker).expect("the nodes start");
        nodes.serve(broker);
        wait_for_voters(broker);
    }
    thread::sleep(Duration::from_secs(1));
}
