//! Members of a `$share` group that do not keep up, or whose group is beyond `MaxGroupFanout`.

use std::num::NonZeroU16;
use std::ops::RangeInclusive;

use bifrust_model::Settings;
use bifrust_mqtt_codec::{Connect, Packet, Qos, ReasonCode, Version};

use crate::client::{ack, goodbye, numbered, staying};
use crate::node::{Client, Node};

const GROUP: &str = "$share/g/t";

struct Member {
    client: Client,
    /// The numbers of the messages that it got.
    got: Vec<u16>,
}

impl Member {
    fn join(node: &Node, (id, is_persistent): (&str, bool), window: u16, filter: &str) -> Self {
        let mut connect = match is_persistent {
            true => staying(Version::V5, id),
            false => Connect::new(Version::V5, id.to_owned()),
        };
        connect.properties.receive_maximum = NonZeroU16::new(window);
        let (mut client, _) = node.connect(connect);
        client.subscribe(filter, Qos::AtLeastOnce);
        let got = Vec::new();
        Self { client, got }
    }

    /// Takes and acknowledges up to this many of the messages that have arrived.
    fn work(&mut self, most: usize) {
        for _ in 0..most {
            let Ok(Some(Packet::Publish(publish))) = self.client.read_arrived() else {
                return;
            };
            assert!(!publish.dup);
            let number = str::from_utf8(&publish.payload).unwrap().parse();
            self.got.push(number.unwrap());
            let id = publish.packet_id.unwrap().get();
            self.client.send(&Packet::Puback(ack(id)));
        }
    }

    /// Works for this many tenths of a second.
    fn work_for(&mut self, node: &Node, tenths: usize) {
        for _ in 0..tenths {
            node.pass(100);
            self.work(usize::MAX);
        }
    }
}

fn with_queues_of(messages: u32) -> Node {
    Node::with_one_shard(Settings::default().with(|it| it.session_inbox_size = Some(messages)))
}

fn publish(publisher: &mut Client, numbers: RangeInclusive<u16>) {
    publisher.send_all(&numbered("t", Qos::AtLeastOnce, numbers.clone()));
    publisher.expect_pubacks(numbers);
}

/// Checks that each message has reached exactly one of the members.
#[track_caller]
fn assert_shared(members: &[&Member], messages: u16) {
    let mut all = Vec::from_iter(members.iter().flat_map(|it| it.got.iter().copied()));
    all.sort_unstable();
    assert_eq!(all, Vec::from_iter(1..=messages));
}

#[test]
fn a_stuck_member_keeps_only_the_messages_that_it_was_sent() {
    for is_persistent in [true, false] {
        let node = with_queues_of(200);
        let mut stuck = Member::join(&node, ("stuck", is_persistent), 1, GROUP);
        let mut idle = Member::join(&node, ("idle", is_persistent), 20, GROUP);
        let mut publisher = node.client("p");
        for first in (1..1_000).step_by(100) {
            publish(&mut publisher, first..=first + 99);
            idle.work(usize::MAX);
        }
        idle.work_for(&node, 20);
        assert_eq!(idle.got.len(), 999);
        stuck.work_for(&node, 1);
        assert_shared(&[&stuck, &idle], 1_000);
    }
}

#[test]
fn a_burst_beyond_the_queues_of_working_members_is_not_lost() {
    let node = with_queues_of(50);
    let mut members = ["a", "b"].map(|id| Member::join(&node, (id, true), 1, GROUP));
    let mut publisher = node.client("p");
    for first in (1..400).step_by(100) {
        publish(&mut publisher, first..=first + 99);
    }
    members.iter_mut().for_each(|it| it.work_for(&node, 1));
    assert_shared(&members.each_ref(), 400);
}

#[test]
fn a_new_member_takes_its_share_of_a_backlog() {
    let node = with_queues_of(1_000);
    let mut old = Member::join(&node, ("old", true), 5, GROUP);
    let mut publisher = node.client("p");
    for first in (1..1_000).step_by(100) {
        publish(&mut publisher, first..=first + 99);
    }
    let mut new = Member::join(&node, ("new", true), 5, GROUP);
    for _ in 0..130 {
        node.pass(100);
        old.work(5);
        new.work(5);
    }
    assert_shared(&[&old, &new], 1_000);
    assert!((400..=600).contains(&new.got.len()), "{}", new.got.len());
}

#[test]
fn a_group_beyond_the_fanout_loses_a_member_and_readers_with_qos_0_push_out_no_other_group() {
    let node = Node::with_one_shard(Settings::default().with(|it| it.max_group_fanout = 1));
    let mut reader = node.client("reader");
    reader.subscribe("$share/a/t", Qos::AtMostOnce);
    let mut served = Member::join(&node, ("served", false), 5, GROUP);
    let mut left_out = Member::join(&node, ("left-out", false), 5, "$share/z/t");
    publish(&mut node.client("p"), 1..=3);
    served.work_for(&node, 1);
    assert_shared(&[&served], 3);
    assert_eq!(left_out.client.read_end(), Some(ReasonCode::QUOTA_EXCEEDED));
    reader.expect_nothing();
}

/// A node with two groups of one absent member each. Messages leave out that of the client "left-out".
fn with_queue_beyond_fanout() -> Node {
    let node = Node::with_one_shard(Settings::default().with(|it| it.max_group_fanout = 1));
    (node.services.registry).set_cluster_version(bifrust_versions::LOSS_MARKS);
    for (id, filter) in [("served", GROUP), ("left-out", "$share/z/t")] {
        Member::join(&node, (id, true), 5, filter)
            .client
            .send(&goodbye());
    }
    node
}

/// Connects a member, and lets it confirm its CONNACK.
fn is_present(node: &Node, id: &str) -> bool {
    let (mut client, connack) = node.connect(staying(Version::V5, id));
    client.send(&Packet::Pingreq);
    node.pass(10);
    client.send(&goodbye());
    connack.session_present
}

#[test]
fn a_queue_beyond_the_fanout_marks_its_member_also_for_losses_that_need_no_command() {
    let node = with_queue_beyond_fanout();
    let mut publisher = node.client("p");
    publish(&mut publisher, 1..=3);
    node.pass(500);
    let are_present = || ["served", "left-out", "left-out"].map(|id| is_present(&node, id));
    assert_eq!(are_present(), [true, false, true]);
    publish(&mut publisher, 4..=4);
    node.pass(10_000);
    assert_eq!(are_present(), [true, false, true]);
    node.pass(10_000);
    assert!(is_present(&node, "left-out"), "the marks go on");
}

#[test]
fn a_publisher_waits_for_the_first_loss_of_a_queue_beyond_the_fanout_only() {
    let node = with_queue_beyond_fanout();
    let mut publisher = node.client("p");
    // The loss is the first command of the message.
    node.hold_command_of(|| publisher.publish("t", Qos::AtLeastOnce, 1, "1"));
    publisher.expect_nothing();
    node.release_command();
    publisher.expect_pubacks(1..=1);
    // Only the served queue gets a command now, so the message has no second one that could be lost.
    node.lose_reply(1, false);
    publisher.publish("t", Qos::AtLeastOnce, 2, "2");
    publisher.expect_pubacks(2..=2);
}
