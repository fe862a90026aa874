//! Races in a cluster: a command reaches its range late, or a node does not learn that a route has changed.

use std::sync::mpsc::channel;

use bifrust_model::Settings;
use bifrust_mqtt_codec::{Packet, Qos, SubscriptionOptions, Version};

use crate::client::{staying, subscribe, unsubscribe};
use crate::node::{Client, Node};

fn persistent_subscriber(node: &Node) -> Client {
    let (mut client, _) = node.connect(staying(Version::V5, "c"));
    client.subscribe("t", Qos::AtLeastOnce);
    client
}

/// A QoS 0 message passes through the range of a session that is connecting, and the next message goes directly.
#[test]
fn a_qos_0_message_from_before_the_connection_arrives_unless_a_newer_one_has_overtaken_it() {
    for is_overtaken in [false, true] {
        // With this setting, a single node sends the message to the range, as nodes of a cluster always do.
        let node =
            Node::with_one_shard(Settings::default().with(|it| it.qos0_offline_queue = true));
        persistent_subscriber(&node).close();
        let mut publisher = node.client("p");
        node.hold_command_of(|| publisher.publish("t", Qos::AtMostOnce, 0, "older"));
        let (mut client, _) = node.connect(staying(Version::V5, "c"));
        if is_overtaken {
            publisher.publish("t", Qos::AtMostOnce, 0, "newer");
            client.expect("t", "newer");
        }
        node.release_command();
        if !is_overtaken {
            client.expect("t", "older");
        }
        client.expect_nothing();
    }
}

/// Reconciles the node's only session, as after a rollback. The repair of its routes may finish later.
fn reconcile(node: &Node, rollback: u64) -> impl FnOnce() + use<> {
    let (inbox, (sender, outcome)) = (&node.services.inbox, channel());
    let done = Box::new(move |result| sender.send(result).unwrap());
    inbox.reconcile(&node.services.dist, inbox.reconciliation(rollback), done);
    node.pass(10);
    move || assert_eq!(outcome.try_recv().unwrap().unwrap().sessions, 1)
}

#[test]
fn changes_of_subscriptions_that_a_reconciliation_overtakes_take_effect() {
    let node = Node::start();
    let (mut client, _) = node.connect(staying(Version::V5, "c"));
    let mut publisher = node.client("p");

    let options = SubscriptionOptions::with_qos(Qos::AtLeastOnce);
    node.hold_command_of(|| client.send(&subscribe("t", options, None)));
    let assert_reconciled = reconcile(&node, 1);
    node.release_command();
    assert!(matches!(client.read(), Packet::Suback(_)));
    assert_reconciled();
    publisher.publish_acked("t", Qos::AtLeastOnce, 1, "subscribed");
    client.expect("t", "subscribed");
    node.pass(1_000);

    node.hold_command_of(|| client.send(&unsubscribe("t")));
    let assert_reconciled = reconcile(&node, 2);
    node.release_command();
    assert!(matches!(client.read(), Packet::Unsuback(_)));
    assert_reconciled();
    publisher.publish_acked("t", Qos::AtLeastOnce, 2, "unsubscribed");
    client.expect_nothing();
}

#[test]
fn a_node_whose_lease_has_expired_routes_no_qos_0_message_to_a_session_that_has_unsubscribed() {
    let node = Node::start();
    let mut client = persistent_subscriber(&node);
    let mut publisher = node.client("p");
    // The node and the publisher's connection keep the receivers of a topic that is used repeatedly.
    for _ in 0..3 {
        publisher.publish("t", Qos::AtMostOnce, 0, "before");
        client.expect("t", "before");
    }
    let outdated =
        (node.services.dist).matched(node.tenant.number, "t", bifrust_model::Qos::AtMostOnce);
    let outdated = outdated.unwrap();
    node.lose_lease_messages();
    client.send(&unsubscribe("t"));
    assert!(matches!(client.read_within(9_000), Packet::Unsuback(_)));
    assert!(!outdated.is_empty() && !outdated.is_stale());
    publisher.publish("t", Qos::AtMostOnce, 0, "after");
    node.pass(1_000);
    client.expect_nothing();
}
