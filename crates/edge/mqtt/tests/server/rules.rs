//! Messages that were queued under earlier rules are checked before they are delivered. On these nodes, a forbidden
//! subscription ends at once; `dormant.rs` tests the default.

use std::num::NonZeroU16;
use std::sync::atomic::Ordering;

use bifrust_model::EventKind;
use bifrust_mqtt_codec::{Connect, Packet, Qos, ReasonCode, Version};

use crate::client::{ack, staying, unsubscribe};
use crate::node::{Client, Node};

/// Subscribes to `secret`, to `gone` and to a filter for `open/1`.
fn subscriber(node: &Node, mut connect: Connect) -> Client {
    connect.keep_alive = 0;
    connect.properties.receive_maximum = NonZeroU16::new(1);
    let (mut client, _) = node.connect(connect);
    for filter in ["secret", "open/+", "gone"] {
        client.subscribe(filter, Qos::AtLeastOnce);
    }
    client
}

fn publish_all(node: &Node, topics: &[&str]) {
    let mut publisher = node.client("publisher");
    for topic in topics {
        publisher.publish_acked(topic, Qos::AtLeastOnce, 1, "x");
    }
}

#[test]
fn a_resumed_session_gets_only_what_the_present_rules_allow() {
    for is_provider_late in [false, true] {
        let node = Node::without_dormancy();
        let mut client = subscriber(&node, staying(Version::V5, "c"));
        publish_all(&node, &["open/1", "secret", "gone", "secret", "open/1"]);
        client.read_publish();
        client.send(&unsubscribe("gone"));
        client.reset();
        node.provider.forbid("secret");
        // A provider may know only the filters that clients ask for.
        node.provider.forbid("open/1");
        if is_provider_late {
            node.provider.delay();
        }
        let mut client = node.begin(staying(Version::V5, "c"));
        while node.provider.is_asked() {
            node.provider.answer_oldest(true);
            node.pass(0);
        }
        assert!(client.read_connack().session_present);
        for topic in ["open/1", "gone", "open/1"] {
            client.expect(topic, "x");
        }
        client.expect_nothing();
        assert_eq!(node.count(EventKind::Qos1Dropped), 2);
    }
}

#[test]
fn a_slow_client_gets_only_what_the_present_rules_allow() {
    for connect in [staying(Version::V5, "c"), Connect::new(Version::V5, "c")] {
        let node = Node::without_dormancy();
        let mut client = subscriber(&node, connect);
        publish_all(&node, &["open/1", "secret", "open/2", "secret"]);
        let first = client.read_publish().packet_id.unwrap().get();
        node.provider.forbid("secret");
        node.pass(1_000);
        client.send(&Packet::Puback(ack(first)));
        client.expect("open/2", "x");
        client.expect_nothing();
        assert_eq!(node.count(EventKind::Qos1Dropped), 2);
    }
}

#[test]
fn a_check_that_fails_leaves_the_message_for_the_next_connection() {
    let node = Node::without_dormancy();
    let mut client = subscriber(&node, staying(Version::V5, "c"));
    publish_all(&node, &["gone"]);
    client.send(&unsubscribe("gone"));
    client.reset();
    node.provider.is_failing.store(true, Ordering::Relaxed);
    let (mut client, _) = node.connect(staying(Version::V5, "c"));
    node.pass(1_000);
    assert_eq!(client.read_end(), Some(ReasonCode::SERVER_BUSY));
    node.provider.is_failing.store(false, Ordering::Relaxed);
    node.connect(staying(Version::V5, "c"))
        .0
        .expect("gone", "x");
}

#[test]
fn a_forbidden_message_of_qos_2_that_may_have_been_sent_is_released() {
    let node = Node::without_dormancy();
    let (mut client, _) = node.connect(staying(Version::V5, "c"));
    client.subscribe("secret", Qos::ExactlyOnce);
    node.client("publisher")
        .publish_acked("secret", Qos::ExactlyOnce, 1, "x");
    let id = client.read_publish().packet_id.unwrap().get();
    client.reset();
    node.provider.forbid("secret");
    let (mut client, _) = node.connect(staying(Version::V5, "c"));
    assert_eq!(client.read(), Packet::Pubrel(ack(id)));
}

#[test]
fn a_stalled_persistent_session_keeps_the_qos_0_messages_of_its_other_subscriptions() {
    let node = Node::without_dormancy();
    let mut client = node.open(Version::V5, 1 << 10);
    client.send(&Packet::Connect(Box::new(staying(Version::V5, "c"))));
    client.read_connack();
    client.subscribe("secret", Qos::AtMostOnce);
    client.subscribe("open", Qos::AtMostOnce);
    let (mut publisher, large) = (node.client("publisher"), "x".repeat(500_000));
    for (topic, payload) in [("open", &*large), ("secret", "x"), ("open", "x")] {
        publisher.publish(topic, Qos::AtMostOnce, 0, payload);
    }
    node.provider.forbid("secret");
    node.pass(1_000);
    client.expect("open", &large);
    client.expect("open", "x");
}

#[test]
fn the_name_of_a_group_is_no_longer_than_a_topic() {
    let node = Node::without_dormancy();
    let mut client = node.client("c");
    let codes = [4_096, 4_097]
        .map(|len| client.subscribe(&format!("$share/{}/t", "g".repeat(len)), Qos::AtMostOnce));
    assert_eq!(
        codes,
        [ReasonCode::SUCCESS, ReasonCode::TOPIC_FILTER_INVALID]
    );
}
