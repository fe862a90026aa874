//! Nodes of a cluster are killed: what was acknowledged is kept, and each will of a killed node's clients is sent once.
//!
//! `BIFRUST_NODE_KILLS` sets the number of rounds, and `BIFRUST_CHAOS_SEED` repeats a run's choices.

use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::chaos::{Loss, Plan, run};
use bifrust_e2e::nodes::wait_for_voters;
use bifrust_e2e::{Broker, Client, Connect, Packet, Received, Version, Will};

const NODES: usize = 3;

/// Kills this number of nodes in each round, or pauses them if nothing is lost. Clients resume on the others, or
/// afterwards if too few are left.
fn fail(killed: usize, loss: Loss) {
    let plan = Plan::of_cluster(killed, loss, 2);
    let report = run(&plan);
    println!(
        "{loss:?}, {killed} of {NODES} nodes, seed {}: {report}",
        plan.seed
    );
    assert!(report.violations.is_empty(), "seed {}: {report}", plan.seed);
    assert!(report.acknowledged > 0 && report.delivered > report.acknowledged);
}

#[test]
fn one_killed_node_loses_nothing_acknowledged() {
    fail(1, Loss::Process);
}

#[test]
fn three_killed_nodes_lose_nothing_acknowledged() {
    fail(3, Loss::Process);
}

/// Clients with a will, on the killed node.
#[derive(Clone, Copy, Debug)]
struct Kind {
    is_persistent: bool,
    /// Will delay in seconds.
    delay: u32,
    /// When they connect to another node, in seconds after their node was killed.
    returns: Option<u64>,
    /// How often each will has to be sent.
    wills: usize,
}

/// When the clients return that come late. Their node does not count as lost yet.
const LATE: u64 = 11;

const KINDS: [Kind; 8] = [
    kind(false, 0, None, 1),
    kind(false, 0, Some(0), 1),
    kind(true, 0, None, 1),
    kind(true, 0, Some(0), 1),
    kind(true, 5, None, 1),
    kind(true, 5, Some(0), 0),
    kind(true, 12, Some(0), 0),
    kind(true, 5, Some(LATE), 1),
];

const fn kind(is_persistent: bool, delay: u32, returns: Option<u64>, wills: usize) -> Kind {
    Kind {
        is_persistent,
        delay,
        returns,
        wills,
    }
}

/// Connects clients to these nodes, several at a time. Returns when each was accepted.
fn connect(broker: &Broker, nodes: &[usize], clients: &[usize]) -> Vec<(usize, Instant, Client)> {
    const WORKERS: usize = 20;
    let connect = |client: &usize| {
        let kind = KINDS[client % KINDS.len()];
        let name = format!("client {client}");
        let connect = if kind.is_persistent {
            Connect::persistent(Version::V5, name).resume()
        } else {
            Connect::v5(name)
        };
        let will = Will::new(format!("will/{client}"), "will").qos(2);
        let address = broker.tcp_of(nodes[client % nodes.len()]);
        let connection = Client::connect(address, &connect.will(will.delay(kind.delay)));
        (*client, Instant::now(), connection)
    };
    thread::scope(|scope| {
        let parts = clients.chunks(clients.len().div_ceil(WORKERS));
        let workers: Vec<_> = parts
            .map(|part| scope.spawn(|| part.iter().map(connect).collect::<Vec<_>>()))
            .collect();
        let clients = workers.into_iter().map(|one| one.join().expect("a worker"));
        clients.flatten().collect()
    })
}

mod timed {
    use super::*;

    #[test]
    fn each_will_of_a_killed_node_is_sent_once() {
        const CLIENTS: usize = 1_000;
        let mut broker = Broker::builder().nodes(NODES).real_waits().start();
        wait_for_voters(&broker);
        let watcher = Connect::persistent(Version::V5, "watcher");
        let mut watcher = Client::connect(broker.tcp_of(0), &watcher);
        watcher.subscribe("will/#", 2);
        let kind = |client: &usize| KINDS[client % KINDS.len()];
        let all: Vec<_> = (0..CLIENTS).collect();
        let _lost = connect(&broker, &[1], &all);
        broker.kill_nodes(&[1]);
        let killed = Instant::now();
        let return_after = |seconds| {
            let mut returning = all.clone();
            returning.retain(|client| kind(client).returns == Some(seconds));
            connect(&broker, &[0, 2], &returning)
        };
        let returned = return_after(0);
        let took = killed.elapsed();
        thread::sleep(Duration::from_secs(LATE).saturating_sub(took));
        let _late = return_after(LATE);
        let expected: Vec<_> = all.iter().map(|client| kind(client).wills).collect();
        // On a busy machine, some may have missed a delay of 5 s. Their wills may be sent.
        let slow = returned
            .iter()
            .filter(|(client, at, _)| kind(client).delay == 5 && (*at - killed).as_secs() >= 5);
        let slow: Vec<_> = slow.map(|(client, ..)| *client).collect();
        println!(
            "clients returned within {took:?}, {} of them too late",
            slow.len()
        );
        let mut wills = vec![0; CLIENTS];
        loop {
            // Nothing may follow for some time after the last will.
            let is_complete = wills.iter().zip(&expected).all(|(sent, due)| sent >= due);
            let patience = Duration::from_secs(if is_complete { 5 } else { 40 });
            match watcher.poll(Instant::now() + patience) {
                Received::Packet(Packet::Publish(will)) => {
                    watcher.acknowledge(&will);
                    let client = will.topic.trim_start_matches("will/");
                    wills[client.parse::<usize>().expect("a number")] += 1;
                }
                Received::TimedOut => break,
                other => panic!("{other:?}"),
            }
        }
        let wrong = all
            .iter()
            .filter(|client| wills[**client] != expected[**client])
            .filter(|client| wills[**client] > 1 || !slow.contains(client));
        let wrong: Vec<_> = wrong.map(|client| (kind(client), wills[*client])).collect();
        assert!(
            wrong.is_empty(),
            "clients returned within {took:?}; {} wrong: {:?}",
            wrong.len(),
            &wrong[..wrong.len().min(9)]
        );
    }
}

mod full {
    use super::*;

    #[test]
    fn two_killed_nodes_lose_nothing_acknowledged() {
        fail(2, Loss::Process);
    }

    #[test]
    fn a_paused_node_loses_nothing_acknowledged() {
        fail(1, Loss::Nothing);
    }

    #[test]
    fn a_node_that_is_cut_off_loses_nothing_acknowledged() {
        fail(1, Loss::Connection);
    }

    #[test]
    fn a_stopped_node_loses_nothing_acknowledged() {
        fail(1, Loss::Stopped);
    }

    #[test]
    fn a_restart_after_a_drain_loses_nothing_acknowledged() {
        fail(1, Loss::Drained);
    }
}
