//! Users and rules that change while clients are connected or away.

use bifrust_model::EventKind;
use bifrust_mqtt_codec::{Connect, Packet, Qos, ReasonCode, Version};

use crate::client::{staying, unmatched, unsubscribe};
use crate::node::{Client, Node, TICK_MS};

#[test]
fn a_banned_client_gets_a_reason_code_and_is_closed() {
    let node = Node::start();
    let mut other = node.client("other");
    for (version, told) in [
        (Version::V5, Some(ReasonCode::NOT_AUTHORIZED)),
        (Version::V311, None),
    ] {
        let id = format!("{version:?}");
        let mut client = node.client_of(version, &id);
        node.provider.ban(&id);
        node.pass(TICK_MS);
        assert_eq!(client.read_end(), told);
    }
    other.expect_nothing();
}

fn expect_unmatched(publisher: &mut Client, topic: &str) {
    publisher.publish(topic, Qos::AtLeastOnce, 1, "x");
    assert_eq!(publisher.read(), Packet::Puback(unmatched(1)));
}

#[test]
fn a_forbidden_subscription_is_removed_from_connected_clients() {
    let node = Node::without_dormancy();
    let mut publisher = node.client("p");
    for (connect, filter) in [
        (staying(Version::V5, "stays"), "a"),
        (Connect::new(Version::V5, "goes"), "b"),
        (Connect::new(Version::V5, "shares"), "$share/g/c"),
    ] {
        let topic = filter.trim_start_matches("$share/g/");
        let (mut client, _) = node.connect(connect);
        client.subscribe(filter, Qos::AtLeastOnce);
        client.subscribe("left", Qos::AtMostOnce);
        node.provider.forbid(topic);
        node.pass(TICK_MS);
        expect_unmatched(&mut publisher, topic);
        publisher.publish_acked("left", Qos::AtLeastOnce, 2, "y");
        client.expect("left", "y");
        client.expect_nothing();
    }
    assert_eq!(node.count(EventKind::SubActionDisallow), 3);
}

#[test]
fn subscriptions_are_judged_again_when_a_session_is_resumed() {
    let node = Node::without_dormancy();
    let (mut client, _) = node.connect(staying(Version::V5, "c"));
    client.subscribe("a", Qos::AtLeastOnce);
    client.subscribe("b", Qos::AtLeastOnce);
    client.close();
    node.provider.forbid("a");
    let (mut client, connack) = node.connect(staying(Version::V5, "c"));
    assert!(connack.session_present);
    assert_eq!(node.count(EventKind::SubActionDisallow), 1);
    let mut publisher = node.client("p");
    expect_unmatched(&mut publisher, "a");
    publisher.publish_acked("b", Qos::AtLeastOnce, 2, "y");
    client.expect("b", "y");
}

#[test]
fn a_late_message_for_a_subscription_that_has_ended_needs_the_right() {
    for (is_forbidden, reconnects) in [(false, true), (true, false), (true, true)] {
        let node = Node::start();
        let (mut client, _) = node.connect(staying(Version::V5, "c"));
        client.subscribe("a", Qos::AtLeastOnce);
        let mut publisher = node.client("p");
        node.hold_command_of(|| publisher.publish("a", Qos::AtLeastOnce, 1, "late"));
        client.send(&unsubscribe("a"));
        assert!(matches!(client.read(), Packet::Unsuback(_)));
        if is_forbidden {
            node.provider.forbid("a");
        }
        if reconnects {
            client.close();
            client = node.connect(staying(Version::V5, "c")).0;
        }
        node.pass(1_000);
        node.release_command();
        if !is_forbidden {
            client.expect("a", "late");
        }
        client.expect_nothing();
    }
}
