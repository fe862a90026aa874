//! Durability: the broker is killed in the middle of its work, with and without its unsynced
//! writes. `BIFRUST_CHAOS_ROUNDS` sets the number of kills of each kind, `BIFRUST_CHAOS_SEED`
//! repeats a run's choices.

use std::env;
use std::time::{Duration, Instant};

use bifrust_e2e::chaos::{InDoubt, Loss, Plan, Report, run};
use bifrust_e2e::wire::{self, AckKind};
use bifrust_e2e::{Broker, Connect, Publish, Version};
use bifrust_pauses::unless_paused;

/// Longest restart, in processor time. A start reads the journals, which grow to 64 MB here; that takes 2 to 5 s of
/// one core, depending on the machine.
const RESTART_MAX: Duration = Duration::from_secs(10);

fn number(name: &str, default: u64) -> u64 {
    env::var(name)
        .ok()
        .map_or(default, |text| text.parse().expect("a number"))
}

fn plan(loss: Loss) -> Plan {
    Plan {
        nodes: 1,
        killed: 1,
        rounds: number("BIFRUST_CHAOS_ROUNDS", 3) as u32,
        seed: number("BIFRUST_CHAOS_SEED", 20_260_801),
        loss,
        in_doubt: InDoubt::AskedAgain,
        env: Vec::new(),
        network: None,
    }
}

fn check(plan: &Plan, report: &Report) {
    println!("{:?}, seed {}: {report}", plan.loss, plan.seed);
    assert!(report.violations.is_empty(), "seed {}: {report}", plan.seed);
    assert!(report.costliest_restart < RESTART_MAX, "{report}");
    assert_eq!(report.rounds, plan.rounds);
    assert!(report.acknowledged > 0 && report.delivered > report.acknowledged);
}

#[test]
fn nothing_acknowledged_is_lost_by_kill_9() {
    let plan = plan(Loss::Process);
    check(&plan, &run(&plan));
}

#[test]
fn nothing_acknowledged_is_lost_with_the_unsynced_writes() {
    let plan = plan(Loss::Unsynced);
    let report = run(&plan);
    check(&plan, &report);
    assert!(
        report.discarded > 0,
        "nothing was unsynced: the test proves nothing: {report}"
    );
}

/// The rows of messages for a connected client are in memory only, so the next start has to apply the log.
#[test]
fn a_killed_node_has_the_unacknowledged_messages_of_a_connected_client_alone_and_in_a_cluster() {
    for nodes in [1, 3] {
        let folder = tempfile::tempdir().expect("a folder");
        let mut broker = Broker::builder().data(folder.path()).start();
        let keeper = Connect::persistent(Version::V5, "keeper");
        let mut subscriber = broker.connect(&keeper);
        subscriber.subscribe("t", 1);
        let mut publisher = broker.connect(&Connect::v5("publisher"));
        let texts: Vec<_> = (0..20).map(|number| number.to_string()).collect();
        for text in &texts {
            publisher.publish(&Publish::new("t", text.as_str()).qos(1));
        }
        broker.kill();
        let broker = Broker::builder().data(folder.path()).nodes(nodes).start();
        assert_eq!(
            broker.connect(&keeper).receive_texts(20),
            texts,
            "{nodes} nodes"
        );
    }
}

fn observe_subscriptions_in_doubt(loss: Loss) {
    let plan = Plan {
        in_doubt: InDoubt::Observed,
        ..plan(loss)
    };
    let report = run(&plan);
    check(&plan, &report);
    assert!(
        report.in_doubt > 0,
        "nothing was in doubt: the test proves nothing"
    );
}

#[test]
fn what_a_kill_left_in_doubt_of_subscriptions_stays_as_it_is_found() {
    observe_subscriptions_in_doubt(Loss::Process);
}

#[test]
fn what_a_power_cut_left_in_doubt_of_subscriptions_stays_as_it_is_found() {
    observe_subscriptions_in_doubt(Loss::Unsynced);
}

#[test]
fn without_fsync_the_loss_is_found() {
    let mut plan = plan(Loss::Unsynced);
    plan.rounds = 20;
    plan.env
        .push(("BIFRUST_TEST_NO_FSYNC".to_owned(), "1".to_owned()));
    let report = run(&plan);
    println!("without fsync: {report}");
    assert!(
        !report.violations.is_empty(),
        "this test would not notice lost writes: {report}"
    );
}

fn start_with_full_queues() {
    const SESSIONS: usize = 10;
    const MESSAGES: u16 = 10_000;
    let mut broker = Broker::start();
    let session = |index| Connect::persistent(Version::V5, format!("queue {index}"));
    for index in 0..SESSIONS {
        let mut client = broker.connect(&session(index));
        client.subscribe("queue/#", 1);
        client.disconnect();
    }
    let mut writer = broker.connect(&Connect::v5("writer"));
    for batch in 0..MESSAGES / 500 {
        let mut bytes = Vec::new();
        for index in 0..500 {
            let text = format!("{:064}", batch * 500 + index);
            let publish = Publish::new("queue/x", text).qos(1).id(index + 1);
            bytes.extend(publish.encode(Version::V5));
        }
        writer.send(&bytes);
        for index in 0..500 {
            writer.expect_ack(AckKind::Puback, index + 1);
        }
    }
    broker.kill();
    let start = Instant::now();
    broker.restart();
    let mut writer = broker.connect(&Connect::v5("writer"));
    writer.publish(&Publish::new("queue/last", "last").qos(1));
    let waited = start.elapsed();
    println!("serving {waited:?} after kill -9 with 100,000 messages queued");
    assert!(waited < Duration::from_secs(5), "{waited:?}");
    for index in 0..SESSIONS {
        let mut client = broker.connect(&session(index).receive_maximum(500));
        assert!(client.is_present);
        for number in 0..MESSAGES {
            let publish = client.next_publish();
            assert_eq!(publish.text(), format!("{number:064}"));
            client.send(&wire::ack(AckKind::Puback, publish.id));
        }
    }
}

mod timed {
    use super::*;

    #[test]
    fn a_hundred_thousand_queued_messages_do_not_delay_the_start() {
        unless_paused(Duration::from_secs(2), start_with_full_queues);
    }
}
