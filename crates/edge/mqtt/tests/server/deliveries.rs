//! What holds messages and acknowledgements back: Receive Maximum, a stalled disk, a client that reads slowly.

use std::num::NonZeroU16;

use bifrust_model::{EventKind, Settings};
use bifrust_mqtt_codec::{Ack, Connect, Packet, Qos, ReasonCode, Version};

use crate::client::{numbered, publish, staying};
use crate::node::{Client, Node};

#[test]
fn no_more_messages_are_in_flight_than_the_clients_receive_maximum() {
    let transient = Connect::new(Version::V5, "subscriber".to_owned());
    for mut connect in [transient, staying(Version::V5, "subscriber")] {
        let node = Node::start();
        connect.properties.receive_maximum = NonZeroU16::new(2);
        let (mut subscriber, _) = node.connect(connect);
        subscriber.subscribe("t", Qos::ExactlyOnce);
        (node.client("publisher")).send_all(&numbered("t", Qos::ExactlyOnce, 1..=4));
        let first = Ack::success(subscriber.read_publish().packet_id.unwrap());
        assert_eq!(subscriber.read_publish().payload, "2");
        subscriber.expect_silence();
        // MQTT-3.3.4-9: a message counts until its PUBCOMP.
        subscriber.send(&Packet::Pubrec(first.clone()));
        assert_eq!(subscriber.read(), Packet::Pubrel(first.clone()));
        subscriber.expect_silence();
        subscriber.send(&Packet::Pubcomp(first));
        assert_eq!(subscriber.read_publish().payload, "3");
        subscriber.expect_silence();
    }
}

#[test]
fn a_client_that_exceeds_the_brokers_receive_maximum_is_disconnected() {
    let node = Node::start();
    node.set(Settings::default().with(|it| it.receiving_maximum = 3));
    let mut publisher = node.client("publisher");
    for packet in numbered("t", Qos::ExactlyOnce, 1..=3) {
        publisher.send(&packet);
        assert!(matches!(publisher.read(), Packet::Pubrec(_)));
    }
    publisher.publish("t", Qos::ExactlyOnce, 4, "one too many");
    let reason = ReasonCode::RECEIVE_MAXIMUM_EXCEEDED;
    assert_eq!(publisher.read_end(), Some(reason));
}

/// A publisher whose messages to `t` are stored for a persistent session.
fn stored_publisher(node: &Node) -> Client {
    let (mut subscriber, _) = node.connect(staying(Version::V5, "subscriber"));
    subscriber.subscribe("t", Qos::AtLeastOnce);
    subscriber.reset();
    node.connect(staying(Version::V5, "publisher")).0
}

#[test]
fn puback_waits_until_the_message_is_durable() {
    let node = Node::start();
    let mut publisher = stored_publisher(&node);
    node.stall_disk(true);
    publisher.send_all(&numbered("t", Qos::AtLeastOnce, 1..=3));
    publisher.expect_silence();
    node.stall_disk(false);
    publisher.expect_pubacks(1..=3);
}

/// Each kind of publish waits at another step: for the queue of its receiver, its own identifier, or its retained copy.
#[test]
fn a_publisher_is_closed_without_an_acknowledgement_after_the_publish_timeout() {
    for (topic, qos, retain) in [
        ("t", Qos::AtLeastOnce, false),
        ("unread", Qos::ExactlyOnce, false),
        ("unread", Qos::AtLeastOnce, true),
    ] {
        let node = Node::start();
        let mut publisher = stored_publisher(&node);
        node.stall_disk(true);
        let mut message = publish(topic, qos, 1, "stuck");
        message.retain = retain;
        publisher.send(&Packet::Publish(message));
        node.pass(9_999);
        publisher.expect_silence();
        node.pass(1);
        let answer = publisher.read();
        assert!(
            matches!(&answer, Packet::Disconnect(it) if it.reason == ReasonCode::SERVER_BUSY),
            "{answer:?}"
        );
    }
}

/// A subscriber of `t` whose socket takes 64 bytes.
fn narrow_subscriber(node: &Node) -> Client {
    let mut connect = Connect::new(Version::V5, "slow".to_owned());
    connect.keep_alive = 0;
    let mut client = node.open(Version::V5, 64);
    client.send(&Packet::Connect(Box::new(connect)));
    client.read_connack();
    client.subscribe("t", Qos::AtLeastOnce);
    client
}

#[test]
fn a_slow_reader_delays_no_other_client_and_gets_everything_in_order() {
    let node = Node::start();
    let mut slow = narrow_subscriber(&node);
    let mut fast = node.client("fast");
    fast.subscribe("t", Qos::AtLeastOnce);
    let mut publisher = node.client("publisher");
    publisher.send_all(&numbered("t", Qos::AtLeastOnce, 1..=500));
    publisher.expect_pubacks(1..=500);
    fast.expect_numbered("t", 1..=500);
    slow.expect_numbered("t", 1..=500);
    slow.expect_silence();
}

#[test]
fn a_client_that_reads_nothing_for_stall_after_is_reported_once_and_stays() {
    let node = Node::start();
    let mut slow = narrow_subscriber(&node);
    (node.client("publisher")).send_all(&numbered("t", Qos::AtMostOnce, 1..=50));
    node.pass(29_999);
    assert_eq!(node.count(EventKind::SubStalled), 0);
    node.pass(1);
    assert_eq!(node.count(EventKind::SubStalled), 1);
    node.pass(60_000);
    assert_eq!(node.count(EventKind::SubStalled), 1);
    slow.expect_numbered("t", 1..=50);
}

#[test]
fn the_report_of_a_stall_counts_the_stored_queue() {
    let node = Node::start();
    let mut connect = staying(Version::V5, "slow");
    connect.keep_alive = 0;
    connect.properties.receive_maximum = NonZeroU16::new(10);
    let mut slow = node.open(Version::V5, 64);
    slow.send(&Packet::Connect(Box::new(connect)));
    slow.read_connack();
    slow.subscribe("t", Qos::AtLeastOnce);
    (node.client("publisher")).send_all(&numbered("t", Qos::AtLeastOnce, 1..=50));
    node.pass(30_000);
    let details = node.stalls.details();
    let counts = "10 messages are unacknowledged, 40 queued";
    assert!(details[0].ends_with(counts), "{details:?}");
}

#[test]
fn a_client_that_reads_no_answers_is_not_read_until_it_does() {
    const PINGS: usize = 250_000;
    let node = Node::start();
    let mut client = node.open(Version::V311, 1 << 16);
    let connect = Connect::new(Version::V311, "deaf".to_owned());
    client.send(&Packet::Connect(Box::new(connect)));
    client.read_connack();
    client.send_bytes(&b"\xc0\x00".repeat(PINGS));
    assert!(client.stream.socket.unread() > 0);
    for _ in 0..PINGS {
        assert_eq!(client.read(), Packet::Pingresp);
    }
    client.expect_silence();
}
