//! What counts as a sign of life (MQTT-3.1.2-22). `connections.rs` has the deadline of a client that is just silent.

use bifrust_model::EventKind;
use bifrust_mqtt_codec::{Packet, Qos, ReasonCode, Version};

use crate::client::{ack, encoded, publish, unmatched, willing};
use crate::node::{Client, Node, TICK_MS};

/// The size of a payload that exceeds the limit for unread bytes.
const LARGE: usize = 900_000;

/// A client with a will, which may be silent for 1,500 ms.
fn device(node: &Node, version: Version) -> Client {
    let mut connect = willing(version, "device", "will");
    connect.keep_alive = 1;
    node.connect(connect).0
}

/// Checks that the node closes its only client with a keep alive after exactly this time.
#[track_caller]
fn expect_idle_after(node: &Node, ms: u64) {
    node.pass(ms - 1);
    assert_eq!(node.count(EventKind::Idle), 0);
    node.pass(1);
    assert_eq!(node.count(EventKind::Idle), 1);
}

#[test]
fn complete_packets_of_any_kind_keep_the_connection() {
    let message = Packet::Publish(publish("alive", Qos::AtMostOnce, 0, "x"));
    for version in [Version::V311, Version::V5] {
        let node = Node::start();
        let mut client = device(&node, version);
        for packet in [&Packet::Pingreq, &message, &Packet::Puback(ack(1))] {
            node.pass(1_500 - TICK_MS);
            client.send(packet);
        }
        expect_idle_after(&node, 1_500);
        let told = (version == Version::V5).then_some(ReasonCode::KEEP_ALIVE_TIMEOUT);
        assert_eq!(client.read_end(), told);
    }
}

#[test]
fn packets_from_the_broker_do_not_count() {
    let node = Node::start();
    let mut reader = device(&node, Version::V5);
    reader.subscribe("traffic", Qos::AtMostOnce);
    let mut writer = node.client("writer");
    for _ in 0..5 {
        node.pass(TICK_MS);
        writer.publish("traffic", Qos::AtMostOnce, 0, "x");
        reader.expect("traffic", "x");
    }
    expect_idle_after(&node, TICK_MS);
}

#[test]
fn a_packet_that_keeps_arriving_counts_by_the_thousand_bytes() {
    let payload = "x".repeat(8_000);
    let bytes = encoded(&Packet::Publish(publish(
        "slow",
        Qos::AtLeastOnce,
        1,
        &payload,
    )));
    let node = Node::start();
    let mut client = device(&node, Version::V5);
    for part in bytes.chunks(1_000) {
        node.pass(1_500 - TICK_MS);
        client.send_bytes(part);
    }
    assert_eq!(client.read(), Packet::Puback(unmatched(1)));
    for part in bytes[..999].chunks(200) {
        node.pass(TICK_MS);
        client.send_bytes(part);
    }
    expect_idle_after(&node, TICK_MS);
}

/// A subscriber that is sent more than its socket accepts.
fn overfed(node: &Node) -> Client {
    let mut fed = device(node, Version::V5);
    fed.subscribe("t", Qos::AtMostOnce);
    let payload = "x".repeat(LARGE);
    let mut publisher = node.client("p");
    for id in 1..=20 {
        publisher.publish_acked("t", Qos::AtLeastOnce, id, &payload);
    }
    fed
}

#[test]
fn a_client_that_stops_reading_is_closed_after_its_keep_alive() {
    let node = Node::start();
    let mut heir = node.client("heir");
    heir.subscribe("will", Qos::AtLeastOnce);
    let _fed = overfed(&node);
    expect_idle_after(&node, 1_500);
    heir.expect("will", "gone");
}

#[test]
fn a_slow_reader_that_pings_stays_connected() {
    let node = Node::start();
    let mut fed = overfed(&node);
    // So slowly that the socket never reports room within a keep alive.
    for _ in 0..80 {
        assert_eq!(fed.stream.socket.read(4 << 10).len(), 4 << 10);
        fed.send(&Packet::Pingreq);
        node.pass(50);
    }
    assert_eq!(node.count(EventKind::Idle), 0);
}
