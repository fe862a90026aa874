//! A message that its client never acknowledges.

use bifrust_mqtt_codec::{Packet, Qos, ReasonCode};

use crate::client::{ack, numbered};
use crate::dormant::{allow, forbid, resume};
use crate::node::{Client, Node};

/// The client leaves its first message unacknowledged, and acknowledges those with all other packet identifiers. Then one
/// more message is published. Each rollback saves a persistent session 20,000 of these messages.
fn use_all_identifiers(node: &Node, client: &mut Client, rollbacks: u16) {
    client.subscribe("t", Qos::AtLeastOnce);
    node.client("p")
        .publish_acked("t", Qos::AtLeastOnce, 1, "ignored");
    client.read_publish();
    use_other_identifiers(node, client, rollbacks);
    node.client("p")
        .publish_acked("t", Qos::AtLeastOnce, 1, "next");
}

fn use_other_identifiers(node: &Node, client: &mut Client, rollbacks: u16) {
    let (mut publisher, inbox) = (node.client("p"), &node.services.inbox);
    for rollback in 1..=rollbacks {
        inbox.reconcile(
            &node.services.dist,
            inbox.reconciliation(rollback.into()),
            Box::new(drop),
        );
        node.pass(100);
    }
    let mut left = 65_534 - rollbacks * 20_000;
    while left > 0 {
        let count = left.min(500);
        publisher.send_all(&numbered("t", Qos::AtLeastOnce, 1..=count));
        publisher.expect_pubacks(1..=count);
        let ids = (0..count).map(|_| client.read_publish().packet_id.unwrap().get());
        let acks: Vec<_> = ids.map(|id| Packet::Puback(ack(id))).collect();
        client.send_all(&acks);
        left -= count;
    }
}

#[test]
fn a_persistent_session_leaves_out_its_packet_identifier() {
    let node = Node::start().upgraded(&[]);
    let mut client = resume(&node, 1_000);
    use_all_identifiers(&node, &mut client, 3);
    assert_eq!(client.expect("t", "next").packet_id.unwrap().get(), 2);
}

#[test]
fn a_transient_session_leaves_out_its_packet_identifier() {
    let node = Node::start();
    let mut client = node.client("c");
    use_all_identifiers(&node, &mut client, 0);
    assert_eq!(client.expect("t", "next").packet_id.unwrap().get(), 2);
}

/// Under an earlier cluster version, a queue leaves out no identifiers, just like a long queue.
#[test]
fn a_queued_message_that_needs_its_packet_identifier_ends_the_connection() {
    let node = Node::start();
    let mut client = resume(&node, 1_000);
    use_all_identifiers(&node, &mut client, 3);
    node.pass(61_000);
    assert_eq!(client.read_end(), Some(ReasonCode::QUOTA_EXCEEDED));
    let mut client = resume(&node, 1);
    assert!(client.expect("t", "ignored").dup);
    client.expect("t", "next");
}

/// The client still holds the identifier of "first", and would take "second" for a repetition.
#[test]
fn a_message_waits_for_the_packet_identifier_of_a_dormant_one() {
    let node = Node::start();
    let mut client = resume(&node, 1_000);
    client.subscribe("a", Qos::ExactlyOnce);
    client.subscribe("t", Qos::ExactlyOnce);
    node.client("p")
        .publish_acked("a", Qos::ExactlyOnce, 1, "first");
    let id = client.read_publish().packet_id;
    use_other_identifiers(&node, &mut client, 3);
    node.client("p")
        .publish_acked("t", Qos::ExactlyOnce, 1, "second");
    client.reset();
    let node = node.upgraded(&[]);
    forbid(&node);
    let mut client = resume(&node, 9);
    client.expect_nothing();
    node.pass(61_000);
    client.expect_nothing();
    allow(&node);
    assert_eq!(client.expect("a", "first").packet_id, id);
    assert_eq!(client.expect("t", "second").packet_id, id);
}

#[test]
fn the_packet_identifier_of_an_expired_dormant_message_is_free() {
    let node = Node::start().upgraded(&[("DefaultQueuedExpirySeconds", 5)]);
    let mut client = resume(&node, 1_000);
    client.subscribe("a", Qos::ExactlyOnce);
    client.subscribe("t", Qos::ExactlyOnce);
    forbid(&node);
    node.client("p")
        .publish_acked("a", Qos::ExactlyOnce, 1, "held");
    node.pass(40_000);
    use_other_identifiers(&node, &mut client, 3);
    node.client("p")
        .publish_acked("t", Qos::ExactlyOnce, 1, "next");
    assert_eq!(client.expect("t", "next").packet_id.unwrap().get(), 1);
}
