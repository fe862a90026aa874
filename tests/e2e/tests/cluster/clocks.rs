//! A wrong system clock on one of three nodes changes nothing for clients. `BIFRUST_SICK_SECONDS` works as in `fitness`.

use std::thread::sleep;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::START_WITHIN;
use bifrust_e2e::chaos::nonstop::under_traffic;
use bifrust_e2e::nodes::{status, wait_for, wait_for_voters};
use bifrust_e2e::{Api, Broker, Client, Connect, Publish};
use bifrust_fault::WallClock;

use crate::fitness::{fault_lasts, limit, node, nodes};

const HOUR: i64 = 3_600;

/// The node with the wrong clock.
const WRONG: usize = 1;

fn start() -> (Broker, WallClock) {
    let mut broker = Broker::builder().nodes(3).prepare();
    let clock = WallClock::new(broker.home().join("wall")).expect("a C compiler");
    for (name, value) in clock.environment() {
        broker.set_env(WRONG, name, &value);
    }
    broker.restart();
    wait_for_voters(&broker);
    (broker, clock)
}

fn restart(broker: &mut Broker, nodes: &[usize], clock: &WallClock, ahead: i64) {
    broker.kill_nodes(nodes);
    clock.set_ahead(ahead).expect("a file");
    broker.restart_nodes(nodes).expect("they start");
}

/// Waits until the first node reports this difference for the wrong one, and none for the others.
fn wait_for_report(broker: &Broker, ahead: i64) {
    let id = status(broker.node(WRONG))["node"].take();
    wait_for(broker, limit(10), "the report", |seen| {
        let reported = node(seen, &id)["clock_ahead_seconds"].as_i64();
        let mut others = nodes(seen).filter(|node| node["id"] != id);
        reported.is_some_and(|seconds| seconds.abs_diff(ahead) <= 1)
            && others.all(|node| node["clock_ahead_seconds"] == 0)
    });
    let metric = || {
        broker
            .node(WRONG)
            .metric("bifrust_cluster_clock_ahead_seconds")
    };
    let deadline = Instant::now() + START_WITHIN;
    while (metric() - ahead as f64).abs() > 1.0 {
        assert!(Instant::now() < deadline, "the metric is {}", metric());
        sleep(Duration::from_millis(200));
    }
}

fn roamer(broker: &Broker, node: usize, name: &str) -> Client {
    Client::connect(
        broker.tcp_of(node),
        &Connect::v5(name).resume().expiry(2 * HOUR as u32),
    )
}

/// Leaves stamps of the node `first` in a session, a removed route and retained messages.
fn leave_stamps(broker: &Broker, first: usize, name: &str) {
    let mut client = roamer(broker, first, name);
    client.subscribe(&format!("{name}/live"), 1);
    client.unsubscribe(&[&format!("{name}/live")]);
    for topic in ["kept", "replaced"] {
        let message = Publish::new(format!("{name}/{topic}"), "old")
            .qos(1)
            .retain();
        assert!(client.publish(&message) < 0x80);
    }
    client.disconnect();
}

/// Changes all that on another node, where it must count as older.
fn change_on(broker: &Broker, second: usize, name: &str) {
    let mut client = roamer(broker, second, name);
    assert!(client.is_present);
    client.subscribe(&format!("{name}/live"), 1);
    let mut publisher = Client::connect(broker.tcp_of(second), &Connect::v5("publisher"));
    assert_eq!(
        publisher.publish(&Publish::new(format!("{name}/live"), "live").qos(1)),
        0
    );
    assert_eq!(client.receive().text(), "live");
    let message = Publish::new(format!("{name}/replaced"), "new")
        .qos(1)
        .retain();
    assert!(publisher.publish(&message) < 0x80);
    let began = Instant::now();
    for (topic, text) in [("kept", "old"), ("replaced", "new")] {
        publisher.subscribe(&format!("{name}/{topic}"), 1);
        assert_eq!(publisher.receive().text(), text);
    }
    assert!(
        began.elapsed() < Duration::from_secs(30),
        "they were withheld"
    );
    client.disconnect();
}

#[test]
fn clients_notice_no_wrong_clock_and_no_correction() {
    let (mut broker, clock) = start();
    let mut absent = roamer(&broker, 0, "absent");
    absent.subscribe("queued", 1);
    absent.disconnect();
    (broker.connect(&Connect::v5("publisher"))).publish(&Publish::new("queued", "kept").qos(1));
    let report = under_traffic(&mut broker, 1, |broker, clients| {
        for ahead in [5, 40, 3 * HOUR, -HOUR, 0] {
            clients.avoid(&[WRONG]);
            restart(broker, &[WRONG], &clock, ahead);
            clients.serve(broker);
            wait_for_report(broker, ahead);
            for (first, second) in [(WRONG, 0), (2, WRONG)] {
                let name = format!("{ahead} from {first}");
                leave_stamps(broker, first, &name);
                change_on(broker, second, &name);
            }
            wait_for_voters(broker);
            sleep(fault_lasts().filter(|_| ahead > 0).unwrap_or_default());
        }
    });
    report.assert_no_loss();
    assert!(report.ended_sessions.iter().all(|(node, _)| *node == WRONG));
    report.assert_waits(limit(8));

    // The node with the wrong clock is the first of a cluster that was off.
    restart(&mut broker, &[WRONG, 0, 2], &clock, 3 * HOUR);
    wait_for_report(&broker, 3 * HOUR);
    let shown = Api::of(&broker).cli(&["cluster", "status"], "").stdout;
    assert!(
        shown.contains("(system clock 3h") || shown.contains("(system clock 2h 59m"),
        "{shown}"
    );
    let mut absent = roamer(&broker, WRONG, "absent");
    assert!(absent.is_present);
    assert_eq!(absent.receive().text(), "kept");
}

/// Its time is the earlier one of the two that decide, so the cluster goes on from what that node has stored.
#[test]
fn sessions_resume_at_once_if_one_of_the_first_two_nodes_has_a_clock_that_is_behind() {
    let (mut broker, clock) = start();
    // Longer than a restart takes, in which the time would catch up.
    sleep(Duration::from_secs(12));
    leave_stamps(&broker, 0, "early");
    broker.kill_nodes(&[2]);
    restart(&mut broker, &[WRONG, 0], &clock, -5 * HOUR);
    change_on(&broker, 0, "early");
}

/// The node has the first wrong time from its start on.
#[test]
fn groups_lose_and_double_nothing_while_the_clock_of_a_running_node_jumps() {
    let (mut broker, clock) = start();
    restart(&mut broker, &[WRONG], &clock, 5);
    wait_for_voters(&broker);
    let report = under_traffic(&mut broker, 1, |broker, _| {
        for ahead in [5, 40, 3 * HOUR, 0] {
            clock.set_ahead(ahead).expect("a file");
            wait_for_report(broker, ahead);
            sleep(fault_lasts().unwrap_or_default());
        }
    });
    report.assert_exact();
    report.assert_waits(limit(8));
}

/// Two nodes with data decide about the time of a cluster that was off, and take the earlier one. So the cluster's time can
/// go back to that of a node that has missed a wrong start of the others. Their stamps are then far ahead, like those that
/// a node of release a8edb4e has written with a wrong clock.
#[test]
fn data_with_stamps_that_are_far_ahead_heals() {
    let (mut broker, clock) = start();
    broker.kill_nodes(&[0, 1, 2]);
    for (name, value) in clock.environment() {
        broker.set_env(2, name, &value);
    }
    clock.set_ahead(3 * HOUR).expect("a file");
    broker.restart_nodes(&[1, 2]).expect("they start");
    leave_stamps(&broker, WRONG, "early");
    broker.kill_nodes(&[1, 2]);
    broker.restart_nodes(&[0, 1]).expect("they start");
    change_on(&broker, 0, "early");
}
