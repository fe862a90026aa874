//! A session that loses a message for lack of room tells its client.

use std::num::NonZeroU16;

use bifrust_inbox::QueueStandard;
use bifrust_mqtt_codec::session::MARKED;
use bifrust_mqtt_codec::{Packet, Publish, Qos, ReasonCode, Version};

use crate::client::{ack, publish, staying};
use crate::dormant::{allow, forbid};
use crate::node::{Client, Node, Setup, TICK_MS};

/// A node whose queues are full at four messages, and take messages again when one is left.
fn crowded() -> Node {
    let mut setup = Setup::default();
    setup.sessions.standard_queue = QueueStandard {
        messages: 4,
        ..QueueStandard::DEFAULT
    };
    let node = Node::of(setup);
    (node.services.registry).set_cluster_version(bifrust_versions::LOSS_MARKS);
    node.crowd_disk();
    node
}

/// Also returns the Session Present flag.
fn connect_as(node: &Node, version: Version) -> (Client, bool) {
    let mut connect = staying(version, "c");
    connect.keep_alive = 0;
    connect.properties.receive_maximum = NonZeroU16::new(1).filter(|_| version == Version::V5);
    let (client, connack) = node.connect(connect);
    (client, connack.session_present)
}

#[track_caller]
fn connect(node: &Node, is_present: bool) -> Client {
    let (client, found) = connect_as(node, Version::V5);
    assert_eq!(found, is_present);
    client
}

fn subscribed(node: &Node, filter: &str) -> Client {
    let mut client = connect(node, false);
    client.subscribe(filter, Qos::ExactlyOnce);
    client
}

/// Publishes each word to the topic that is its first letter.
fn send(node: &Node, qos: Qos, words: &str) {
    let mut publisher = node.client("p");
    for word in words.split(' ') {
        publisher.publish_acked(&word[..1], qos, 1, word);
    }
    node.pass(TICK_MS);
}

#[track_caller]
fn expect(client: &mut Client, words: &str) {
    for word in words.split(' ') {
        client.expect(&word[..1], word);
    }
}

#[test]
fn the_mark_outlasts_a_lost_connack_and_the_session_carries_over() {
    for filter in ["a", "$share/g/a"] {
        let node = crowded();
        subscribed(&node, filter).close();
        send(&node, Qos::AtLeastOnce, "a1 a2 a3 a4");
        connect(&node, true).close();
        send(&node, Qos::AtLeastOnce, "a5");
        node.begin(staying(Version::V5, "c")).close();
        let (mut client, connack) = node.connect(staying(Version::V5, "c"));
        assert!(!connack.session_present, "{filter}");
        let properties = connack.properties.unwrap().user_properties;
        assert_eq!(Vec::from_iter(properties.iter()), [MARKED]);
        expect(&mut client, "a1 a2 a3 a4");
        send(&node, Qos::AtLeastOnce, "a6");
        expect(&mut client, "a6");
        client.expect_nothing();
        client.close();
        connect(&node, true);
    }
}

#[test]
fn losses_while_the_queue_drains_end_the_connection_once_more() {
    for filter in ["a", "$share/g/a"] {
        let node = crowded();
        let mut client = subscribed(&node, filter);
        send(&node, Qos::AtLeastOnce, "a1 a2 a3 a4 a5");
        assert_eq!(client.read_end(), Some(ReasonCode::QUOTA_EXCEEDED));
        let mut client = connect(&node, false);
        expect(&mut client, "a1 a2");
        send(&node, Qos::AtLeastOnce, "a6 a7");
        node.pass(10_000);
        expect(&mut client, "a3");
        send(&node, Qos::AtLeastOnce, "a8");
        assert_eq!(client.read_end(), Some(ReasonCode::QUOTA_EXCEEDED));
        let mut client = connect(&node, false);
        expect(&mut client, "a4 a8");
        node.pass(10_000);
        client.expect_nothing();
        client.close();
        connect(&node, true);
    }
}

#[test]
fn a_loss_after_the_connack_outlasts_the_record_that_the_client_has_got_it() {
    let node = crowded();
    subscribed(&node, "a").close();
    send(&node, Qos::AtLeastOnce, "a1 a2 a3 a4 a5");
    let mut client = connect(&node, false);
    send(&node, Qos::AtLeastOnce, "a6");
    expect(&mut client, "a1");
    client.close();
    connect(&node, false);
}

#[test]
fn a_limit_that_somebody_has_chosen_and_qos_0_mark_nothing() {
    let node = crowded().with_settings(&[("SessionInboxSize", 2)]);
    subscribed(&node, "a").close();
    send(&node, Qos::AtLeastOnce, "a1 a2 a3");
    expect(&mut connect(&node, true), "a1 a2");

    let node = crowded().with_switch("QoS0OfflineQueue", true);
    subscribed(&node, "a").close();
    send(&node, Qos::AtLeastOnce, "a1 a2 a3 a4");
    send(&node, Qos::AtMostOnce, "a5");
    expect(&mut connect(&node, true), "a1 a2 a3 a4");
}

#[test]
fn the_end_waits_for_open_qos_2_exchanges_but_not_for_ever() {
    for answers in [true, false] {
        let node = crowded();
        let mut client = subscribed(&node, "a");
        send(&node, Qos::ExactlyOnce, "a1 a2 a3 a4 a5");
        let id = client.read_publish().packet_id.unwrap().get();
        node.pass(2_000);
        client.expect_silence();
        if answers {
            client.send(&Packet::Pubrec(ack(id)));
            assert_eq!(client.read(), Packet::Pubrel(ack(id)));
            client.send(&Packet::Pubcomp(ack(id)));
        }
        let end = client.read_within(if answers { 2 * TICK_MS } else { 4_000 });
        assert!(matches!(end, Packet::Disconnect(it) if it.reason == ReasonCode::QUOTA_EXCEEDED));
        expect(
            &mut connect(&node, false),
            if answers { "a2" } else { "a1" },
        );
    }
}

#[test]
fn only_a_client_of_mqtt_3_gets_the_pubrel_of_an_earlier_connection() {
    for filter in ["a", "$share/g/a"] {
        for version in [Version::V5, Version::V311, Version::V31] {
            let node = crowded();
            let (mut client, _) = connect_as(&node, version);
            client.subscribe(filter, Qos::ExactlyOnce);
            send(&node, Qos::ExactlyOnce, "a0");
            let id = client.expect("a", "a0").packet_id.unwrap().get();
            assert_eq!(client.read(), Packet::Pubrel(ack(id)));
            client.close();
            send(&node, Qos::AtLeastOnce, "a1 a2 a3 a4 a5");
            let (mut client, is_present) = connect_as(&node, version);
            assert!(!is_present);
            if version == Version::V5 {
                assert_eq!(&*client.read_publish().payload, b"a1", "{filter}");
            } else {
                assert_eq!(client.read(), Packet::Pubrel(ack(id)), "{filter}");
            }
        }
    }
}

#[test]
fn an_unreleased_identifier_of_the_client_serves_a_new_message_and_a_repeated_one() {
    let node = crowded();
    let (mut client, mut other) = (
        subscribed(&node, "a"),
        node.connect(staying(Version::V5, "o")).0,
    );
    other.subscribe("b", Qos::ExactlyOnce);
    for (id, payload) in [(1, "b1"), (2, "b2")] {
        client.publish("b", Qos::ExactlyOnce, id, payload);
        assert_eq!(client.read(), Packet::Pubrec(ack(id)));
    }
    expect(&mut other, "b1 b2");
    client.close();
    send(&node, Qos::AtLeastOnce, "a1 a2 a3 a4 a5");
    let mut client = connect(&node, false);
    client.read_publish();
    client.send(&Packet::Publish(Publish {
        dup: true,
        ..publish("b", Qos::ExactlyOnce, 2, "b2")
    }));
    assert_eq!(client.read(), Packet::Pubrec(ack(2)));
    client.publish_acked("b", Qos::ExactlyOnce, 1, "b3");
    expect(&mut other, "b3");
    other.expect_nothing();
}

#[test]
fn a_dropped_held_message_ends_the_connection_only_when_its_subscription_wakes() {
    let node = crowded();
    let mut client = subscribed(&node, "a");
    client.subscribe("b", Qos::AtLeastOnce);
    forbid(&node);
    send(&node, Qos::AtLeastOnce, "a1 a2 a3 a4 a5 b1");
    expect(&mut client, "b1");
    client.expect_nothing();
    allow(&node);
    assert_eq!(client.read_end(), Some(ReasonCode::QUOTA_EXCEEDED));
    expect(&mut connect(&node, false), "a2 a3 a4");
}

#[test]
fn a_subscription_that_a_rule_ends_marks_its_session() {
    let node = crowded().with_settings(&[("DormantSubscriptionSeconds", 0)]);
    let mut client = subscribed(&node, "a");
    forbid(&node);
    client.expect_nothing();
    client.close();
    let mut client = connect(&node, false);
    client.expect_nothing();
    client.close();
    connect(&node, true);
}
