//! A message for transient sessions arrives or is refused, or its drop is made known.

use std::time::{Duration, Instant};

use bifrust_e2e::broker::START_WITHIN;
use bifrust_e2e::{AckKind, Broker, Client, Connect, Packet, Publish, Received, Version};

use super::start;

const QUOTA_EXCEEDED: u8 = 0x97;

const GROUP: &str = "$share/g/jobs";

on_one_node_and_three!(
    a_group_without_room_disconnects_one_member,
    a_qos_2_message_whose_member_has_died_with_its_node_is_reported,
    a_message_above_16_mib_arrives_or_is_refused,
);

fn dropped(reason: &str) -> String {
    format!("bifrust_messages_dropped_total{{reason=\"{reason}\"}}")
}

/// Waits until the broker disconnects one of the members, and returns its index with the reason code.
fn first_disconnect(members: &mut [Client]) -> (usize, u8) {
    let deadline = Instant::now() + START_WITHIN;
    loop {
        for (at, member) in members.iter_mut().enumerate() {
            let soon = Instant::now() + Duration::from_millis(20);
            if let Received::Packet(Packet::Disconnect { code, .. }) = member.poll(soon) {
                return (at, code);
            }
        }
        assert!(Instant::now() < deadline, "no member learns of the drop");
    }
}

fn a_group_without_room_disconnects_one_member(nodes: usize) {
    let (broker, _) = start(Broker::builder().setting("SessionInboxSize", 3), nodes);
    let mut members = vec![];
    for number in 1..=2 {
        let connect = Connect::v5(format!("member-{number}")).receive_maximum(1);
        let mut member = Client::connect(broker.tcp_of(number % nodes), &connect);
        member.subscribe(GROUP, 1);
        members.push(member);
    }
    // Each member has room for one message in flight, and three in its queue. The members are chosen for such a publisher
    // under a key, which must not make the last offer look like a repetition.
    let connect = Connect::persistent(Version::V5, "publisher");
    let mut publisher = Client::connect(broker.tcp_of(0), &connect);
    for number in 0..9 {
        let job = Publish::new("jobs", number.to_string()).qos(2);
        assert_eq!(publisher.publish(&job), 0);
    }
    let (told, reason) = first_disconnect(&mut members);
    assert_eq!(reason, QUOTA_EXCEEDED);
    // The four messages that it leaves behind find no room either, and cost the other member nothing.
    broker.wait_metric(&dropped("full"), 5.0);
    members[1 - told].ping();
}

fn a_qos_2_message_whose_member_has_died_with_its_node_is_reported(nodes: usize) {
    let (mut broker, _) = start(Broker::builder(), nodes);
    let connect = Connect::persistent(Version::V5, "publisher");
    let job = Publish::new("jobs", "lost").qos(2).id(1);
    let mut member = Client::connect(broker.tcp_of(0), &Connect::v5("member"));
    member.subscribe(GROUP, 2);
    let mut publisher = Client::connect(broker.tcp_of(0), &connect);
    publisher.send_publish(&job);
    // The member does not answer, and the publisher acts as if the PUBREC had died with the node.
    member.next_publish();
    broker.kill_and_restart(0, |_| ());

    let mut publisher = Client::connect(broker.tcp_of(0), &connect);
    publisher.send_publish(&job.dup());
    publisher.expect_ack(AckKind::Pubrec, 1);
    broker.wait_metric(&dropped("unfinished"), 1.0);
}

fn a_message_above_16_mib_arrives_or_is_refused(nodes: usize) {
    let builder = Broker::builder().setting("MaxUserPayloadBytes", 20 << 20);
    let (broker, _) = start(builder, nodes);
    let mut subscriber = Client::connect(broker.tcp_of(nodes - 1), &Connect::v5("subscriber"));
    subscriber.subscribe("large", 1);
    let mut publisher = Client::connect(broker.tcp_of(0), &Connect::v5("publisher"));
    let large = Publish::new("large", vec![b'x'; 17 << 20]).qos(1);
    if nodes == 1 {
        assert_eq!(publisher.publish(&large), 0);
        assert_eq!(subscriber.receive().payload.len(), 17 << 20);
    } else {
        assert_eq!(publisher.publish(&large), QUOTA_EXCEEDED);
    }
    assert_eq!(publisher.publish(&Publish::new("large", "next").qos(1)), 0);
    assert_eq!(subscriber.receive().text(), "next");
}
