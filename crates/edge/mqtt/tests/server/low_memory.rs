//! A node that is low on memory refuses new work, closes no client, and lets acknowledgements pass.

use std::num::NonZeroU16;
use std::sync::Arc;

use bifrust_model::{EventKind, Settings};
use bifrust_mqtt::{PausedPublishers, Restrictions};
use bifrust_mqtt_codec::{Connect, Packet, Qos, ReasonCode, Version};

use crate::client::{ack, goodbye, numbered, publish, staying, willing};
use crate::meters::OneCounter;
use crate::node::{Client, Node, Setup, TICK_MS};

fn watched() -> (Node, Client) {
    let node = Node::with_one_shard(Settings::default());
    let mut watcher = node.client("watcher");
    watcher.subscribe("t", Qos::AtMostOnce);
    (node, watcher)
}

fn pause(node: &Node, paused: Option<PausedPublishers>) {
    node.services.memory.set(Restrictions {
        is_low: true,
        paused,
        ..Restrictions::default()
    });
    node.pass(TICK_MS);
}

fn large(count: usize) -> Vec<Packet> {
    vec![Packet::Publish(publish("t", Qos::AtMostOnce, 0, &"x".repeat(40_000))); count]
}

fn count_arrived(client: &mut Client) -> usize {
    std::iter::from_fn(|| client.read_arrived().ok()?).count()
}

#[test]
fn only_new_connections_and_new_subscriptions_in_memory_are_refused() {
    let (node, mut watcher) = watched();
    let (mut persistent, _) = node.connect(staying(Version::V5, "persistent"));
    node.services.memory.set(Restrictions {
        connections_max: Some(2),
        subscriptions_max: Some(0),
        ..Restrictions::default()
    });
    node.pass(TICK_MS);
    let _refused = node.open(Version::V5, 1 << 20);
    assert_eq!(
        (node.connections(), node.count(EventKind::ServerBusy)),
        (2, 1)
    );
    assert_eq!(
        watcher.subscribe("new", Qos::AtMostOnce),
        ReasonCode::QUOTA_EXCEEDED
    );
    assert_eq!(node.count(EventKind::ResourceThrottled), 1);
    for client in [&mut watcher, &mut persistent] {
        assert_eq!(
            client.subscribe("t", Qos::AtMostOnce),
            ReasonCode::GRANTED_QOS_0
        );
    }
    watcher.close();
    node.pass(TICK_MS);
    node.client("successor");
}

#[test]
fn a_paused_publisher_keeps_its_connection_and_its_messages() {
    let (node, mut watcher) = watched();
    let mut connect = Connect::new(Version::V5, "publisher");
    connect.keep_alive = 1;
    let (mut publisher, _) = node.connect(connect);
    pause(&node, Some(PausedPublishers::All));
    publisher.send_all(&numbered("t", Qos::AtLeastOnce, 1..=5));
    node.pass(4_000);
    watcher.expect_nothing();
    pause(&node, None);
    watcher.expect_numbered("t", 1..=5);
    publisher.expect_pubacks(1..=5);
}

#[test]
fn the_pause_of_a_publisher_is_counted() {
    let pauses = Arc::new(OneCounter::named("bifrust_memory_pauses"));
    let node = Node::of(Setup {
        meters: pauses.clone(),
        ..Setup::default()
    });
    let mut publisher = node.client("publisher");
    pause(&node, Some(PausedPublishers::All));
    assert_eq!(pauses.value(), 0);
    publisher.publish("t", Qos::AtLeastOnce, 1, "waits");
    publisher.expect_silence();
    assert!(pauses.value() > 0);
}

#[test]
fn a_quiet_tenant_publishes_while_a_busy_one_waits() {
    let (node, mut watcher) = watched();
    let (mut quiet, mut busy) = (node.client("quiet"), node.client("1 of noisy"));
    pause(&node, Some(PausedPublishers::BusyTenants));
    busy.send_all(&large(8));
    busy.publish("t", Qos::AtLeastOnce, 1, "waits");
    node.pass(4 * TICK_MS);
    busy.expect_silence();
    quiet.publish_acked("t", Qos::AtLeastOnce, 1, "passes");
    watcher.expect("t", "passes");
}

#[test]
fn acknowledgements_pass_behind_the_publishes_of_a_paused_client() {
    let (node, mut watcher) = watched();
    let mut connect = Connect::new(Version::V5, "worker");
    connect.properties.receive_maximum = NonZeroU16::new(1);
    let (mut worker, _) = node.connect(connect);
    worker.subscribe("jobs", Qos::AtLeastOnce);
    let mut source = node.client("source");
    source.send_all(&numbered("jobs", Qos::AtLeastOnce, 1..=4));
    pause(&node, Some(PausedPublishers::All));
    for _ in 0..3 {
        let job = worker.read_publish();
        worker.send_all(&large(2));
        worker.send(&Packet::Puback(ack(job.packet_id.unwrap().get())));
        assert_eq!(count_arrived(&mut watcher), 2);
    }
    // Withholding the last acknowledgement does not lift the pause.
    worker.send_all(&large(6));
    assert_eq!(count_arrived(&mut watcher), 2);
    node.pass(TICK_MS);
    assert_eq!(count_arrived(&mut watcher), 2);
}

#[test]
fn a_paused_client_that_leaves_and_returns_loses_no_message_and_sends_no_will() {
    let (node, mut watcher) = watched();
    let (mut client, _) = node.connect(willing(Version::V5, "c", "t"));
    pause(&node, Some(PausedPublishers::All));
    client.send_all(&numbered("t", Qos::AtMostOnce, 1..=5));
    client.send(&goodbye());
    watcher.expect_nothing();
    node.client("c");
    watcher.expect_numbered("t", 1..=5);
    watcher.expect_nothing();
}
