//! Stored messages for clients that read slowly or not at all stay within the shard's memory, and hold up no fast client.

mod fleet;

use std::sync::Arc;

use bifrust_model::EventKind;
use bifrust_mqtt_codec::{Packet, Qos, SubscriptionOptions};

use crate::client::{goodbye, subscribe};
use crate::declared::{DECLARATION, declare};
use crate::meters::OneCounter;
use crate::node::{Node, Setup, TICK_MS};
use fleet::{FAST, Fleet, SLOW, STEP_MS, STOPPED, connect, retain, send};

const POOL: usize = 512 << 10;

/// The pools for small and for large messages, and the estimates for the connections.
const HELD_MAX: usize = 3 * POOL / 2;

const DEVICES: usize = 40;

/// A slow device needs 1.5 s for such a message.
const LARGE: usize = 60_000;
const SMALL: usize = 4_000;

const GROUP: &str = "$share/g/jobs";

fn fleet() -> Fleet {
    Fleet::on(Node::cramped(POOL))
}

fn subscription(filter: &str, qos: Qos) -> [Packet; 1] {
    [subscribe(filter, SubscriptionOptions::with_qos(qos), None)]
}

/// Creates a persistent session that subscribes to the filter and leaves.
fn leave_session(node: &Node, id: &str, filter: &str, qos: Qos) {
    let (mut client, _) = node.connect(connect(id, true));
    client.subscribe(filter, qos);
    client.send(&goodbye());
    client.close();
}

/// Gives an absent session a backlog. An id such as "x of y" belongs to the tenant y.
fn queue(node: &Node, id: &str, qos: Qos, count: usize, bytes: usize) {
    leave_session(node, id, id, qos);
    let mut publisher = node.client(&format!("publisher for {id}"));
    (0..count).for_each(|number| send(&mut publisher, id, qos, number, bytes));
    publisher.close();
}

/// A fleet whose devices have just returned to their backlogs.
fn returned(qos: Qos, count: usize, bytes: usize, speed: usize) -> Fleet {
    let (mut fleet, ids) = (fleet(), (0..DEVICES).map(|n| format!("d{n}")));
    ids.clone()
        .for_each(|id| queue(&fleet.node, &id, qos, count, bytes));
    for id in ids {
        fleet.add(connect(&id, true), &[], speed);
    }
    fleet
}

/// Milliseconds until a fast client that returns now has its whole backlog.
fn drain(fleet: &mut Fleet, id: &str, count: usize, bytes: usize) -> u64 {
    queue(&fleet.node, id, Qos::AtLeastOnce, count, bytes);
    let fast = fleet.add(connect(id, true), &[], FAST);
    fleet.run_until(30_000, |all| all[fast].got.len() == count)
}

#[track_caller]
fn expect_bounded(mut fleet: Fleet, count: usize) {
    fleet.expect_each(count);
    assert!(fleet.peak < HELD_MAX, "{} bytes", fleet.peak);
}

#[test]
fn slow_devices_get_a_backlog_of_large_messages_in_turn() {
    expect_bounded(returned(Qos::AtLeastOnce, 2, LARGE, SLOW), 2);
}

#[test]
fn slow_devices_get_a_backlog_of_small_messages_in_turn() {
    expect_bounded(returned(Qos::AtLeastOnce, 25, SMALL, SLOW), 25);
}

#[test]
fn slow_devices_get_a_backlog_of_qos_2_in_turn() {
    expect_bounded(returned(Qos::ExactlyOnce, 2, LARGE, SLOW), 2);
}

#[test]
fn messages_for_connected_slow_devices_wait_on_disk() {
    for (count, bytes) in [(2, LARGE), (25, SMALL)] {
        let mut fleet = fleet();
        for id in (0..DEVICES).map(|n| format!("d{n}")) {
            let wanted = subscription(&id, Qos::AtLeastOnce);
            fleet.add(connect(&id, true), &wanted, SLOW);
        }
        fleet.run(500);
        let mut publisher = fleet.node.client("publisher");
        for (number, n) in (0..count).flat_map(|it| (0..DEVICES).map(move |n| (it, n))) {
            let topic = format!("d{n}");
            send(&mut publisher, &topic, Qos::AtLeastOnce, number, bytes);
        }
        expect_bounded(fleet, count);
    }
}

#[test]
fn slow_subscribers_get_retained_messages_in_turn() {
    for (is_persistent, count, bytes) in [(false, 2, LARGE), (true, 2, LARGE), (false, 40, SMALL)] {
        let mut fleet = fleet();
        let mut publisher = fleet.node.client("publisher");
        for (n, number) in (0..DEVICES).flat_map(|n| (0..count).map(move |it| (n, it))) {
            retain(&mut publisher, &format!("d{n}/{number:02}"), number, bytes);
        }
        for n in 0..DEVICES {
            let wanted = subscription(&format!("d{n}/#"), Qos::AtLeastOnce);
            fleet.add(connect(&format!("d{n}"), is_persistent), &wanted, SLOW);
        }
        expect_bounded(fleet, count);
    }
}

#[test]
fn the_copies_of_a_large_retained_message_go_to_the_queues_in_turn() {
    let config = bifrust_mqtt::Config {
        max_store_bytes: POOL,
        ..Default::default()
    };
    let mut fleet = Fleet::on(Node::of(Setup {
        config,
        shards: 1,
        ..Setup::default()
    }));
    retain(&mut fleet.node.client("publisher"), "image", 0, LARGE);
    fleet.node.delay_sessions(STEP_MS);
    for n in 0..DEVICES {
        let wanted = subscription("image", Qos::AtLeastOnce);
        fleet.add(connect(&format!("d{n}"), true), &wanted, FAST);
    }
    fleet.expect_each(1);
    let bytes = fleet.node.most_delayed_bytes();
    assert!((LARGE..POOL / 2).contains(&bytes), "{bytes}");
}

/// Members of a group whose queue has a backlog.
fn members(count: usize, bytes: usize, speed: usize) -> Fleet {
    let mut fleet = fleet();
    declare(&fleet.node, GROUP, DECLARATION);
    let mut publisher = fleet.node.client("publisher");
    (0..count).for_each(|number| send(&mut publisher, "jobs", Qos::AtLeastOnce, number, bytes));
    for n in 0..DEVICES {
        let wanted = subscription(GROUP, Qos::AtLeastOnce);
        fleet.add(connect(&format!("d{n}"), true), &wanted, speed);
    }
    fleet
}

#[track_caller]
fn expect_all_jobs(fleet: &mut Fleet, count: usize) {
    let got = |all: &[fleet::Device]| Vec::from_iter(all.iter().flat_map(|it| it.got.clone()));
    fleet.run_until(120_000, |all| got(all).len() >= count);
    let mut jobs = got(&fleet.devices);
    jobs.sort_unstable();
    assert_eq!(jobs, Vec::from_iter(0..count));
}

#[test]
fn slow_members_of_a_group_get_large_loans_in_turn() {
    let mut fleet = members(2 * DEVICES, LARGE, SLOW);
    expect_all_jobs(&mut fleet, 2 * DEVICES);
    assert!(fleet.peak < HELD_MAX, "{} bytes", fleet.peak);
}

#[test]
fn slow_members_that_return_get_their_unfinished_loans_in_turn() {
    let mut fleet = members(DEVICES, LARGE, FAST);
    (fleet.devices.iter_mut()).for_each(|it| it.acknowledges = false);
    expect_all_jobs(&mut fleet, DEVICES);
    let earlier = std::mem::take(&mut fleet.devices);
    for n in 0..DEVICES {
        fleet.add(connect(&format!("d{n}"), true), &[], SLOW);
    }
    drop(earlier);
    fleet.peak = 0;
    expect_all_jobs(&mut fleet, DEVICES);
    assert!(fleet.peak < HELD_MAX, "{} bytes", fleet.peak);
}

/// In turn, the devices would need 10 s.
#[test]
fn one_large_payload_goes_to_all_devices_at_once() {
    for way in ["live", "queued", "retained"] {
        let mut fleet = fleet();
        let mut publisher = fleet.node.client("publisher");
        let (ids, qos) = ((0..DEVICES).map(|n| format!("d{n}")), Qos::AtLeastOnce);
        if way == "queued" {
            (ids.clone()).for_each(|id| leave_session(&fleet.node, &id, "image", qos));
        }
        if way != "live" {
            retain(&mut publisher, "image", 0, LARGE);
        }
        let wanted = &subscription("image", qos)[..usize::from(way != "queued")];
        for id in ids {
            fleet.add(connect(&id, way != "retained"), wanted, SLOW);
        }
        if way == "live" {
            fleet.run(500);
            send(&mut publisher, "image", qos, 0, LARGE);
        }
        fleet.run_until(2_500, |all| all.iter().all(|it| it.got == [0]));
    }
}

/// Counted once for each session, the first message alone would fill the memory for queues four times.
#[test]
fn a_payload_that_waits_for_many_persistent_sessions_counts_once() {
    let mut fleet = fleet();
    for n in 0..DEVICES {
        let wanted = subscription("image", Qos::AtMostOnce);
        fleet.add(connect(&format!("d{n}"), true), &wanted, SLOW);
    }
    let wanted = subscription("image", Qos::AtLeastOnce);
    fleet.add(connect("transient", false), &wanted, SLOW);
    fleet.run(500);
    let mut publisher = fleet.node.client("publisher");
    (0..3).for_each(|number| send(&mut publisher, "image", Qos::AtLeastOnce, number, LARGE));
    fleet.expect_each(3);
}

#[test]
fn messages_that_are_larger_than_the_pool_go_out_one_by_one() {
    let (mut fleet, ids) = (fleet(), ["a", "b", "c", "d"]);
    for id in ids {
        queue(&fleet.node, id, Qos::AtLeastOnce, 1, POOL + POOL / 8);
    }
    for id in ids {
        fleet.add(connect(id, true), &[], 2 * SLOW);
    }
    expect_bounded(fleet, 1);
}

#[test]
fn a_fast_client_does_not_wait_for_the_slow_devices_of_its_tenant() {
    for (count, bytes) in [(4, LARGE), (60, SMALL)] {
        let mut fleet = returned(Qos::AtLeastOnce, count, bytes, SLOW);
        fleet.run(2_500);
        // Its first read may wait for a tick.
        let ms = drain(&mut fleet, "small", 100, SMALL);
        assert!(ms <= TICK_MS + STEP_MS, "{ms} ms");
        // Its first large message waits until a device or two are done. The crowd needs 40 s.
        let ms = drain(&mut fleet, "large", 20, LARGE);
        assert!(ms <= 3_200, "{ms} ms");
    }
}

#[test]
fn another_tenant_does_not_wait_for_slow_or_stopped_devices() {
    for (bytes, speed) in [(LARGE, SLOW), (LARGE, STOPPED), (4 * SMALL, STOPPED)] {
        let mut fleet = returned(Qos::AtLeastOnce, 3, bytes, speed);
        fleet.run(250);
        for (id, count, bytes) in [("small of b", 100, SMALL), ("large of b", 10, LARGE)] {
            assert_eq!(drain(&mut fleet, id, count, bytes), STEP_MS);
        }
    }
}

#[test]
fn devices_that_have_stopped_hold_up_others_only_for_a_while_and_lose_nothing() {
    for (count, bytes, ms_max) in [(2, LARGE, 12_000), (25, SMALL, 3_000)] {
        let mut fleet = returned(Qos::AtLeastOnce, count, bytes, STOPPED);
        fleet.run(250);
        let ms = drain(&mut fleet, "fast", count, bytes);
        assert!(ms <= ms_max, "{ms} ms");
        (fleet.devices.iter_mut()).for_each(|it| it.speed = it.speed.max(2 * SLOW));
        fleet.expect_each(count);
    }
}

#[test]
fn devices_that_do_not_acknowledge_give_back_their_unsent_messages() {
    let mut fleet = returned(Qos::AtLeastOnce, 60, SMALL, FAST);
    (fleet.devices.iter_mut()).for_each(|it| it.acknowledges = false);
    fleet.run_until(10_000, |all| all.iter().all(|it| it.got.len() == 20));
    assert!(drain(&mut fleet, "fast", 60, SMALL) <= 2_000);
    for device in &mut fleet.devices[..DEVICES] {
        let acks = (1..=20).map(|id| Packet::Puback(crate::client::ack(id)));
        device.client.send_ahead(&Vec::from_iter(acks));
        device.acknowledges = true;
    }
    expect_bounded(fleet, 60);
}

#[test]
fn devices_that_leave_while_they_wait_leave_no_memory_behind() {
    let mut fleet = returned(Qos::AtLeastOnce, 2, LARGE, STOPPED);
    fleet.run(250);
    (fleet.devices.drain(..)).for_each(|it| it.client.reset());
    fleet.run(TICK_MS);
    assert_eq!(drain(&mut fleet, "fast", 2, LARGE), STEP_MS);
}

#[test]
fn a_node_with_spare_memory_serves_all_slow_devices_at_once() {
    let mut fleet = returned(Qos::AtLeastOnce, 2, LARGE, SLOW);
    fleet.node.services.memory.set_spare(Some(1 << 30));
    fleet.run_until(4_000, |all| all.iter().all(|it| it.got == [0, 1]));
}

/// Sends each of some slow transient subscribers a large message of its own, while the node has this much spare memory.
fn live_burst(devices: usize, qos: Qos, spare: i64) -> Fleet {
    let mut fleet = fleet();
    fleet.node.services.memory.set_spare(Some(spare));
    for id in (0..devices).map(|n| format!("d{n}")) {
        fleet.add(connect(&id, false), &subscription(&id, qos), SLOW);
    }
    fleet.run(500);
    let mut publisher = fleet.node.client("publisher");
    (0..devices).for_each(|n| send(&mut publisher, &format!("d{n}"), qos, 0, LARGE));
    fleet
}

#[test]
fn large_live_messages_take_turns_only_if_the_node_is_short_of_memory() {
    let mut ample = live_burst(DEVICES, Qos::AtMostOnce, 1 << 30);
    ample.run_until(2_000, |all| all.iter().all(|it| it.got == [0]));
    live_burst(12, Qos::AtLeastOnce, 0).expect_each(1);

    let mut short = live_burst(DEVICES, Qos::AtMostOnce, 0);
    short.run(5_000);
    assert!(short.peak < 2 * POOL, "{} bytes", short.peak);
    let arrived = short.devices.iter().filter(|it| it.got == [0]).count();
    let dropped = short.node.count(EventKind::Qos0Dropped) as usize;
    assert!(arrived >= 12 && arrived + dropped == DEVICES, "{arrived}");
}

#[test]
fn few_pages_are_under_way_from_a_distant_node_and_late_reads_do_not_pile_up() {
    let (mut fleet, ids) = (fleet(), (0..DEVICES).map(|n| format!("d{n}")));
    (ids.clone()).for_each(|id| queue(&fleet.node, &id, Qos::AtLeastOnce, 1, SMALL));
    fleet.node.delay_sessions(3_000);
    for id in ids {
        fleet.add(connect(&id, true), &[], FAST);
    }
    // The sessions are attached after 3 s, and the first page arrives 3 s later.
    fleet.run(3_500);
    let queries = fleet.node.delayed_queries();
    assert!(queries <= 4, "{queries} queries");
    fleet.run(2_000);
    assert_eq!(fleet.node.delayed_queries(), queries + 1);
    fleet.node.delay_sessions(0);
    fleet.expect_each(1);
}

#[test]
fn waits_for_memory_are_counted() {
    let waits = Arc::new(OneCounter::named("bifrust_delivery_waits"));
    let mut setup = Setup {
        meters: waits.clone(),
        shards: 1,
        ..Setup::default()
    };
    setup.config.max_queue_bytes = POOL;
    let mut fleet = Fleet::on(Node::of(setup));
    for id in (0..10).map(|n| format!("d{n}")) {
        queue(&fleet.node, &id, Qos::AtLeastOnce, 1, LARGE);
        fleet.add(connect(&id, true), &[], SLOW);
    }
    fleet.expect_each(1);
    // Seven messages fit at once.
    assert_eq!(waits.value(), 3);
}
