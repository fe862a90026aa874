//! QoS 2 in both directions, with repeated packets and across connections (guarantee C5).

use bifrust_kv::ExecuteError;
use bifrust_mqtt_codec::{Ack, Packet, Qos, ReasonCode, Version};

use crate::client::{ack, publish, staying};
use crate::node::{Client, Node};

fn repeated(id: u16, payload: &str) -> Packet {
    let mut publish = publish("t", Qos::ExactlyOnce, id, payload);
    publish.dup = true;
    Packet::Publish(publish)
}

fn stay(node: &Node, id: &str) -> Client {
    node.connect(staying(Version::V5, id)).0
}

#[test]
fn a_repeated_publish_is_delivered_once_and_its_identifier_is_free_after_pubrel() {
    let node = Node::start();
    let mut subscriber = node.client("subscriber");
    subscriber.subscribe("t", Qos::AtMostOnce);
    for mut publisher in [node.client("transient"), stay(&node, "persistent")] {
        publisher.publish("t", Qos::ExactlyOnce, 7, "first");
        assert_eq!(publisher.read(), Packet::Pubrec(ack(7)));
        publisher.send(&repeated(7, "first"));
        assert_eq!(publisher.read(), Packet::Pubrec(ack(7)));
        publisher.send(&Packet::Pubrel(ack(7)));
        assert_eq!(publisher.read(), Packet::Pubcomp(ack(7)));
        publisher.publish_acked("t", Qos::ExactlyOnce, 7, "second");
        subscriber.expect("t", "first");
        subscriber.expect("t", "second");
        subscriber.expect_silence();
    }
}

#[test]
fn a_publish_that_is_repeated_on_the_next_connection_is_delivered_once() {
    for has_pubrec in [true, false] {
        let node = Node::start();
        let mut subscriber = stay(&node, "subscriber");
        subscriber.subscribe("t", Qos::ExactlyOnce);
        let mut publisher = stay(&node, "publisher");
        node.stall_disk(!has_pubrec);
        publisher.publish("t", Qos::ExactlyOnce, 7, "once");
        assert_eq!(publisher.read_arrived().is_ok(), has_pubrec);
        publisher.reset();
        node.stall_disk(false);
        let mut publisher = stay(&node, "publisher");
        publisher.send(&repeated(7, "once"));
        assert_eq!(publisher.read(), Packet::Pubrec(ack(7)));
        publisher.send(&Packet::Pubrel(ack(7)));
        assert_eq!(publisher.read(), Packet::Pubcomp(ack(7)));
        subscriber.expect("t", "once");
        subscriber.expect_nothing();
    }
}

#[test]
fn pubrel_of_an_unknown_identifier_is_answered() {
    let node = Node::start();
    let mut client = stay(&node, "publisher");
    client.send(&Packet::Pubrel(ack(7)));
    let unknown = Ack::with_reason(ack(7).packet_id, ReasonCode::PACKET_IDENTIFIER_NOT_FOUND);
    assert_eq!(client.read(), Packet::Pubcomp(unknown));
}

#[test]
fn each_connection_resumes_a_delivery_at_its_last_step() {
    let node = Node::start();
    let mut subscriber = stay(&node, "subscriber");
    subscriber.subscribe("t", Qos::ExactlyOnce);
    (node.client("publisher")).publish_acked("t", Qos::ExactlyOnce, 1, "once");
    let first = subscriber.read_publish();
    let answer = Ack::success(first.packet_id.unwrap());
    assert!(!first.dup);
    subscriber.reset();

    let mut subscriber = stay(&node, "subscriber");
    let again = subscriber.read_publish();
    assert_eq!((again.dup, again.packet_id), (true, first.packet_id));
    subscriber.send(&Packet::Pubrec(answer.clone()));
    assert_eq!(subscriber.read(), Packet::Pubrel(answer.clone()));
    subscriber.reset();

    let mut subscriber = stay(&node, "subscriber");
    assert_eq!(subscriber.read(), Packet::Pubrel(answer.clone()));
    subscriber.send(&Packet::Pubcomp(answer));
    subscriber.expect_silence();
    subscriber.reset();

    stay(&node, "subscriber").expect_silence();
}

#[test]
fn pubrel_waits_until_the_pubrec_is_durable() {
    let node = Node::start();
    let mut subscriber = stay(&node, "subscriber");
    subscriber.subscribe("t", Qos::ExactlyOnce);
    (node.client("publisher")).publish_acked("t", Qos::ExactlyOnce, 1, "once");
    node.stall_disk(true);
    let id = subscriber.expect("t", "once").packet_id.unwrap();
    subscriber.expect_silence();
    node.stall_disk(false);
    assert_eq!(subscriber.read(), Packet::Pubrel(Ack::success(id)));
}

#[test]
fn a_message_that_moves_to_a_persistent_member_is_not_taken_for_a_repetition() {
    let node = Node::start();
    let mut away = stay(&node, "persistent");
    away.subscribe("t", Qos::AtLeastOnce);
    away.subscribe("$share/g/t", Qos::AtLeastOnce);
    away.reset();
    let mut member = node.client("transient");
    member.subscribe("$share/g/t", Qos::AtLeastOnce);
    stay(&node, "publisher").publish_acked("t", Qos::ExactlyOnce, 1, "moves");
    member.read_publish();
    member.reset();
    // One copy for the plain subscription, and one for the group.
    let mut back = stay(&node, "persistent");
    back.expect("t", "moves");
    back.expect("t", "moves");
    back.expect_silence();
}

/// A transient member of a group, and a publisher whose choice of that member has got no reply.
fn with_unanswered_choice(node: &Node, is_stored: bool) -> (Client, Client) {
    let mut member = node.client("member");
    member.subscribe("$share/g/t", Qos::AtLeastOnce);
    let mut publisher = stay(node, "publisher");
    // The first command stores the packet identifier, the second one the choice.
    node.lose_reply(1, is_stored);
    publisher.publish("t", Qos::ExactlyOnce, 7, "once");
    member.expect_silence();
    (member, publisher)
}

fn repeat_and_release(node: &Node) {
    let mut publisher = stay(node, "publisher");
    publisher.send(&repeated(7, "once"));
    assert_eq!(publisher.read(), Packet::Pubrec(ack(7)));
    publisher.send(&Packet::Pubrel(ack(7)));
    assert_eq!(publisher.read(), Packet::Pubcomp(ack(7)));
}

/// Whether the choice is stored, and what its connection learns.
const FAILED_CHOICES: [(bool, ExecuteError); 2] = [
    (true, ExecuteError::Unknown),
    (false, ExecuteError::NotLeader),
];

#[test]
fn a_transient_member_gets_a_message_once_if_storing_the_choice_fails() {
    for (is_stored, error) in FAILED_CHOICES {
        let node = Node::start();
        let (mut member, mut publisher) = with_unanswered_choice(&node, is_stored);
        node.fail_unanswered(error);
        publisher.expect_silence();
        publisher.reset();
        repeat_and_release(&node);
        member.expect("t", "once");
        member.expect_silence();
    }
}

#[test]
fn a_transient_member_gets_a_message_once_if_storing_the_choice_ends_after_a_takeover() {
    // This command is sent again, and refused because the session has a newer connection.
    let applied = (true, ExecuteError::AppliedBefore);
    for (is_stored, error) in FAILED_CHOICES.into_iter().chain([applied]) {
        let node = Node::start();
        let (mut member, publisher) = with_unanswered_choice(&node, is_stored);
        publisher.reset();
        // Longer than a closed connection waits for its publishes.
        node.pass(60_000);
        repeat_and_release(&node);
        node.fail_unanswered(error);
        member.expect("t", "once");
        member.expect_silence();
    }
}

/// A transient member of a group, and a persistent subscriber for which there is no room.
fn member_beside_a_full_queue(node: &Node) -> (Client, Client) {
    let mut member = node.client("member");
    member.subscribe("$share/g/t", Qos::AtLeastOnce);
    let mut subscriber = stay(node, "subscriber");
    subscriber.subscribe("t", Qos::AtLeastOnce);
    node.fill_disk(true);
    (member, subscriber)
}

#[test]
fn a_transient_member_gets_no_message_whose_publisher_hears_the_refusal() {
    let node = Node::start();
    let (mut member, _subscriber) = member_beside_a_full_queue(&node);
    let mut publisher = stay(&node, "publisher");
    publisher.publish("t", Qos::ExactlyOnce, 7, "refused");
    let answer = publisher.read();
    assert!(
        matches!(&answer, Packet::Pubrec(ack) if ack.reason == ReasonCode::QUOTA_EXCEEDED),
        "{answer:?}"
    );
    member.expect_silence();
}

#[test]
fn a_transient_member_gets_a_message_once_if_its_publisher_does_not_hear_the_refusal() {
    for version in [Version::V5, Version::V311] {
        let node = Node::start();
        let (mut member, mut subscriber) = member_beside_a_full_queue(&node);
        let (mut publisher, _) = node.connect(staying(version, "publisher"));
        if version == Version::V5 {
            // The third command removes the packet identifier and the choice.
            node.lose_reply(2, false);
        }
        publisher.publish("t", Qos::ExactlyOnce, 7, "once");
        if version == Version::V5 {
            node.fail_unanswered(ExecuteError::NotLeader);
        }
        publisher.expect_silence();
        publisher.reset();
        node.fill_disk(false);
        repeat_and_release(&node);
        for receiver in [&mut member, &mut subscriber] {
            receiver.expect("t", "once");
            receiver.expect_silence();
        }
    }
}
