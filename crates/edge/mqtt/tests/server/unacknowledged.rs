//! A message that its client never acknowledges.

use std::num::NonZeroU16;

use bifrust_model::Settings;
use bifrust_mqtt_codec::{Connect, Packet, Qos, ReasonCode, Version};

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

/// Returns the sizes of the batches of messages that use the remaining identifiers.
fn roll_back(node: &Node, rollbacks: u16) -> Vec<u16> {
    let inbox = &node.services.inbox;
    for rollback in 1..=rollbacks {
        inbox.reconcile(
            &node.services.dist,
            inbox.reconciliation(rollback.into()),
            Box::new(drop),
        );
        node.pass(100);
    }
    let left = 65_534 - rollbacks * 20_000;
    Vec::from_iter((0..left).step_by(500).map(|done| (left - done).min(500)))
}

fn publish_batch(publisher: &mut Client, count: u16) {
    publisher.send_all(&numbered("t", Qos::AtLeastOnce, 1..=count));
    publisher.expect_pubacks(1..=count);
}

fn acknowledge_batch(client: &mut Client, count: u16) {
    let ids = (0..count).map(|_| client.read_publish().packet_id.unwrap().get());
    let acks: Vec<_> = ids.map(|id| Packet::Puback(ack(id))).collect();
    client.send_all(&acks);
}

fn use_other_identifiers(node: &Node, client: &mut Client, rollbacks: u16) {
    let mut publisher = node.client("p");
    for count in roll_back(node, rollbacks) {
        publish_batch(&mut publisher, count);
        acknowledge_batch(client, count);
    }
}

/// A long queue leaves out no identifiers, so its last message gets the identifier of the first one.
fn use_identifiers_in_long_queue(node: &Node, client: &mut Client, qos: Qos, last: &str) {
    node.set(Settings::default().with(|it| it.session_inbox_size = Some(100_000)));
    let (mut publisher, batches) = (node.client("p"), roll_back(node, 1));
    for count in &batches {
        publish_batch(&mut publisher, *count);
    }
    publisher.publish_acked("t", qos, 1, last);
    for count in batches {
        acknowledge_batch(client, count);
    }
}

#[test]
fn a_persistent_session_leaves_out_its_packet_identifier() {
    let node = Node::start();
    let mut client = resume(&node, 1_000);
    use_all_identifiers(&node, &mut client, 3);
    assert_eq!(client.expect("t", "next").packet_id.unwrap().get(), 2);
}

#[test]
fn a_transient_session_leaves_out_its_packet_identifier() {
    let node = Node::start();
    let mut connect = Connect::new(Version::V5, "c");
    connect.properties.receive_maximum = NonZeroU16::new(1_000);
    let (mut client, _) = node.connect(connect);
    use_all_identifiers(&node, &mut client, 0);
    assert_eq!(client.expect("t", "next").packet_id.unwrap().get(), 2);
}

/// The client leaves its first message unacknowledged, and acknowledges a long queue up to "next", which has this QoS and
/// the same packet identifier.
fn pass_over_one(node: &Node, qos: Qos) -> Client {
    let mut client = resume(node, 1_000);
    client.subscribe("t", qos);
    node.client("p")
        .publish_acked("t", Qos::AtLeastOnce, 1, "ignored");
    client.read_publish();
    use_identifiers_in_long_queue(node, &mut client, qos, "next");
    client
}

#[test]
fn a_queued_message_of_qos_1_takes_a_spare_packet_identifier() {
    let node = Node::start();
    let mut client = pass_over_one(&node, Qos::AtLeastOnce);
    let spare = client.read_publish().packet_id;
    assert_ne!(spare.unwrap().get(), 1);
    client.reset();
    // This connection cannot tell a client that passes a message over from a slow one, so it waits first.
    let mut client = resume(&node, 9);
    assert_eq!(client.read_publish().payload, "ignored");
    client.expect_nothing();
    node.pass(61_000);
    assert_eq!(client.expect("t", "next").packet_id, spare);
    node.pass(61_000);
    client.expect_nothing();
    client.reset();
    let mut client = resume(&node, 9);
    client.expect("t", "ignored");
    client.expect_nothing();
}

#[test]
fn a_queued_message_of_qos_2_that_needs_its_packet_identifier_ends_the_connection() {
    let node = Node::start();
    let mut client = pass_over_one(&node, Qos::ExactlyOnce);
    node.pass(61_000);
    assert_eq!(client.read_end(), Some(ReasonCode::QUOTA_EXCEEDED));
    let mut client = resume(&node, 1);
    assert!(client.expect("t", "ignored").dup);
    client.expect("t", "next");
}

/// The client still holds the identifier of "first", and would take "second" for a repetition.
#[test]
fn a_message_waits_for_the_packet_identifier_of_a_dormant_one_until_the_cluster_is_upgraded() {
    let node = Node::start();
    let mut client = resume(&node, 1_000);
    client.subscribe("a", Qos::ExactlyOnce);
    client.subscribe("t", Qos::ExactlyOnce);
    node.client("p")
        .publish_acked("a", Qos::ExactlyOnce, 1, "first");
    let id = client.read_publish().packet_id;
    use_identifiers_in_long_queue(&node, &mut client, Qos::ExactlyOnce, "second");
    client.reset();
    forbid(&node);
    let mut client = resume(&node, 9);
    client.expect_nothing();
    node.pass(61_000);
    client.expect_nothing();
    allow(&node);
    assert_eq!(client.expect("a", "first").packet_id, id);
    assert_eq!(client.expect("t", "second").packet_id, id);
}

/// Reads a message, and does not answer it. Returns its packet identifier.
fn read_unanswered(client: &mut Client, payload: &str) -> u16 {
    let publish = client.read_publish();
    assert_eq!(publish.payload, payload);
    publish.packet_id.unwrap().get()
}

/// The dormant subscription has "open", whose identifier the client holds, and the unsent "held" and "last". The messages "one",
/// "two" and "three" have the same three identifiers. The connection ends in each step of their exchanges.
#[test]
fn messages_of_qos_2_overtake_dormant_ones_with_their_packet_identifiers_exactly_once() {
    let node = Node::start();
    node.set(Settings::default().with(|it| it.session_inbox_size = Some(100_000)));
    let mut client = resume(&node, 1_000);
    client.subscribe("a", Qos::ExactlyOnce);
    client.subscribe("t", Qos::ExactlyOnce);
    let mut publisher = node.client("p");
    publisher.publish_acked("a", Qos::ExactlyOnce, 1, "open");
    assert_eq!(read_unanswered(&mut client, "open"), 1);
    client.reset();
    forbid(&node);
    let mut client = resume(&node, 1_000);
    for payload in ["held", "last"] {
        publisher.publish_acked("a", Qos::ExactlyOnce, 1, payload);
    }
    let mut batches = roll_back(&node, 1);
    batches[0] -= 2;
    for count in &batches {
        publish_batch(&mut publisher, *count);
    }
    for payload in ["one", "two", "three"] {
        publisher.publish_acked("t", Qos::ExactlyOnce, 1, payload);
    }
    (node.services.registry).set_cluster_version(bifrust_versions::LOSS_MARKS);
    for count in batches {
        acknowledge_batch(&mut client, count);
    }
    let reconnect = |client: Client| {
        client.reset();
        resume(&node, 9)
    };

    let spare = read_unanswered(&mut client, "one");
    assert_ne!(spare, 1);
    let mut client = reconnect(client);
    assert_eq!(client.expect("t", "one").packet_id.unwrap().get(), spare);
    assert_eq!(client.read(), Packet::Pubrel(ack(spare)));
    let mut client = reconnect(client);
    assert_eq!(client.read(), Packet::Pubrel(ack(spare)));
    client.send(&Packet::Pubcomp(ack(spare)));
    assert_eq!(client.expect("t", "two").packet_id.unwrap().get(), 2);
    assert_eq!(client.read(), Packet::Pubrel(ack(2)));
    client.send(&Packet::Pubcomp(ack(2)));
    assert_eq!(read_unanswered(&mut client, "three"), 3);

    // The client holds the identifier of "last" for "three", whose own subscription is dormant for a while.
    client.reset();
    node.provider.forbid("t");
    allow(&node);
    let mut client = resume(&node, 9);
    client.expect("a", "open");
    client.expect("a", "held");
    node.pass(61_000);
    client.expect_nothing();
    client.expect_nothing();
    node.provider.allow("t");
    node.pass(1_000);
    let three = client.expect("t", "three");
    assert_eq!((three.dup, three.packet_id.unwrap().get()), (true, 3));
    client.expect("a", "last");
    client.expect_nothing();
    client.expect_nothing();
    reconnect(client).expect_nothing();
}

#[test]
fn the_packet_identifier_of_an_expired_dormant_message_is_free() {
    let node = Node::start().with_settings(&[("DefaultQueuedExpirySeconds", 5)]);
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
