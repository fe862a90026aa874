//! Disks that are slow, hang or are nearly full, while clients on all nodes keep publishing and subscribing.
//!
//! `BIFRUST_SICK_SECONDS` sets how long each fault lasts. Only with it do the limits for waits apply, because other tests
//! share the processor otherwise.

use std::thread::sleep;
use std::time::{Duration, Instant};

use bifrust_e2e::api::Api;
use bifrust_e2e::broker::START_WITHIN;
use bifrust_e2e::chaos::nonstop::under_traffic;
use bifrust_e2e::nodes::{assert_stores, status, wait_for, wait_for_voters};
use bifrust_e2e::{Broker, Client, Connect, Version};
use bifrust_fault::{Condition, SickDisk};
use serde_json::Value;

pub(crate) fn fault_lasts() -> Option<Duration> {
    let seconds = std::env::var("BIFRUST_SICK_SECONDS").ok()?;
    Some(Duration::from_secs(seconds.parse().expect("a number")))
}

pub(crate) fn limit(seconds: u64) -> Duration {
    fault_lasts().map_or(START_WITHIN, |_| Duration::from_secs(seconds))
}

pub(crate) fn nodes(seen: &Value) -> impl Iterator<Item = &Value> {
    seen["nodes"].as_array().expect("a list").iter()
}

pub(crate) fn node<'a>(seen: &'a Value, id: &Value) -> &'a Value {
    (nodes(seen).find(|node| node["id"] == *id)).expect("a known node")
}

/// Three nodes that have spread the leads of their four ranges.
fn start() -> (Broker, [SickDisk; 3]) {
    let mut broker = Broker::builder().nodes(3).prepare();
    let disks = std::array::from_fn(|node| {
        let disk = SickDisk::new(broker.home().join(format!("disk{node}"))).expect("a C compiler");
        for (name, value) in disk.environment() {
            broker.set_env(node, name, value);
        }
        broker.set_env(node, "BIFRUST_TEST_SPLIT_BYTES", "1000000000");
        disk
    });
    broker.restart();
    wait_for_voters(&broker);
    wait_for(&broker, START_WITHIN, "a lead on each node", |seen| {
        nodes(seen).all(|node| node["leads"] != 0)
    });
    (broker, disks)
}

/// The number and the id of the node that leads the persistent sessions.
fn leader_of_sessions(broker: &Broker) -> (usize, Value) {
    let ids =
        [0, 1, 2].map(|node| Api::at(broker.api_of(node)).get("/v1/cluster").ok()["node"].take());
    for _ in 0..300 {
        let ranges = Api::of(broker).list("/v1/ranges");
        let leads = |id: &Value| {
            (ranges.iter()).any(|one| one["service"] == "inbox" && one["leader"] == *id)
        };
        if let Some(number) = ids.iter().position(leads) {
            return (number, ids[number].clone());
        }
        sleep(Duration::from_millis(200));
    }
    panic!("the sessions have no leader");
}

/// Makes the leader of the sessions sick until it has given way and `meanwhile` has run.
fn sicken(
    broker: &Broker,
    disks: &[SickDisk],
    condition: Condition,
    reason: &str,
    meanwhile: impl FnOnce(usize),
) {
    let (sick, id) = leader_of_sessions(broker);
    disks[sick].set(condition).expect("a file");
    let began = Instant::now();
    wait_for(broker, limit(10), "the hand-over", |seen| {
        node(seen, &id)["unfit"] == reason && node(seen, &id)["leads"] == 0 && seen["may_fail"] == 0
    });
    println!(
        "{condition:?}: reported and handed over after {:.1?}",
        began.elapsed()
    );
    // Connections go to the nodes in turn, so each node has a publisher and a subscriber.
    (0..3).for_each(|round| assert_stores(broker, &format!("round {round}")));
    let ready = broker
        .run_cli(&["health", "--api", &broker.api_of(sick).to_string()])
        .stdout;
    assert!(
        ready.starts_with("ready\nthis node is unfit: its disk"),
        "{ready}"
    );
    broker.wait_metric(
        &format!("bifrust_cluster_unfit{{reason=\"{reason}\"}}"),
        1.0,
    );
    meanwhile(sick);
    sleep(
        fault_lasts()
            .unwrap_or_default()
            .saturating_sub(began.elapsed()),
    );
    assert_eq!(node(&status(broker), &id)["leads"], 0);

    disks[sick].set(Condition::Healthy).expect("a file");
    let healed = Instant::now();
    wait_for(broker, limit(30), "the recovery", |seen| {
        node(seen, &id)["unfit"].is_null() && node(seen, &id)["leads"] != 0 && seen["may_fail"] == 1
    });
    println!("it leads again after {:.1?}", healed.elapsed());
}

fn sicken_under_traffic(condition: Condition, meanwhile: fn(&Broker, usize)) {
    let (mut broker, disks) = start();
    let reason = match condition {
        Condition::NearlyFull => "full_disk",
        _ => "slow_disk",
    };
    let report = under_traffic(&mut broker, 1, |broker, _| {
        sicken(broker, &disks, condition, reason, |sick| {
            meanwhile(broker, sick)
        });
    });
    report.assert_exact();
    assert!(report.closed == 0 || fault_lasts().is_none());
    report.assert_waits(limit(8));
}

#[test]
fn a_leader_whose_disk_hangs_hands_over_and_no_other_node_may_stop() {
    sicken_under_traffic(Condition::Hanging, |broker, sick| {
        let healthy = Api::at(broker.api_of((sick + 1) % 3));
        let refusal = healthy.send("POST", "/v1/cluster/leave", &[]).problem(409);
        assert!(refusal.contains("is behind"), "{refusal}");
    });
}

#[test]
fn a_leader_whose_disk_is_nearly_full_hands_over_and_its_clients_can_publish() {
    sicken_under_traffic(Condition::NearlyFull, |_, _| {});
}

#[test]
fn a_single_slow_sync_moves_no_client_and_no_lead() {
    let (mut broker, disks) = start();
    let report = under_traffic(&mut broker, 1, |broker, _| {
        let (leader, _) = leader_of_sessions(broker);
        disks[leader].set(Condition::Hanging).expect("a file");
        sleep(Duration::from_secs(1));
        disks[leader].set(Condition::Healthy).expect("a file");
        sleep(Duration::from_secs(5));
    });
    report.assert_no_loss();
    if fault_lasts().is_some() {
        assert_eq!((report.closed, report.ended_sessions), (0, Vec::new()));
        assert!(!broker.log().contains("unfit"), "{}", broker.log());
    }
}

mod full {
    use super::*;

    #[test]
    fn a_leader_that_cannot_even_write_loses_its_lead() {
        sicken_under_traffic(Condition::Frozen, |_, _| {});
    }

    #[test]
    fn a_leader_whose_disk_is_slow_hands_over() {
        sicken_under_traffic(Condition::Slow(1_500), |_, _| {});
    }

    #[test]
    fn a_nearly_full_disk_does_not_keep_a_leader_whose_disk_hangs_from_handing_over() {
        let (broker, disks) = start();
        let (leader, _) = leader_of_sessions(&broker);
        disks[(leader + 1) % 3]
            .set(Condition::NearlyFull)
            .expect("a file");
        disks[leader].set(Condition::Hanging).expect("a file");
        // The hanging node needs a write to notice.
        Client::dial(broker.tcp(), Version::V5).greet(&Connect::persistent(Version::V5, "first"));
        wait_for(&broker, START_WITHIN, "all leads on the fit node", |seen| {
            nodes(seen).any(|node| node["leads"] == 4 && node["unfit"].is_null())
        });
        (0..3).for_each(|round| assert_stores(&broker, &format!("round {round}")));
        disks[leader].set(Condition::Healthy).expect("a file");
    }

    #[test]
    fn no_node_hands_over_if_all_disks_are_slow() {
        let (mut broker, disks) = start();
        let set_all =
            |condition| (disks.iter()).for_each(|disk| disk.set(condition).expect("a file"));
        let report = under_traffic(&mut broker, 1, |broker, _| {
            let terms = || {
                Vec::from_iter(
                    (Api::of(broker).list("/v1/ranges").iter()).map(|range| range["term"].as_u64()),
                )
            };
            sleep(fault_lasts().map_or(Duration::ZERO, |_| Duration::from_secs(10)));
            let before = terms();
            set_all(Condition::Slow(1_500));
            wait_for(broker, limit(10), "three unfit nodes", |seen| {
                nodes(seen).all(|node| node["unfit"] == "slow_disk")
            });
            sleep(fault_lasts().unwrap_or_default());
            if fault_lasts().is_some() {
                let ranges = Api::of(broker).list("/v1/ranges");
                let has_leader = |range: &Value| range["leader"].is_string();
                assert!(ranges.iter().all(has_leader), "{ranges:?}");
                assert_eq!(terms(), before, "there were elections");
            }
            set_all(Condition::Healthy);
        });
        report.assert_no_loss();
        assert!(!broker.log().contains("other nodes take over"));
    }
}
