//! The memory that all queues of a shard share, and how sessions behave when it is full.

use bifrust_model::Settings;
use bifrust_mqtt_codec::{
    Ack, Connect, Packet, Publish, Qos, ReasonCode, SubscriptionOptions, Version,
};

use crate::client::publish;
use crate::node::{Client, Node};

/// The limit for all queues together, and a message that exceeds it.
const ROOM: usize = 64 << 10;

fn large() -> String {
    "x".repeat(2 * ROOM)
}

#[test]
fn a_client_that_keeps_up_uses_no_buffer_space() {
    let node = Node::cramped(ROOM);
    let mut publisher = node.client("p");
    for (id, subscription_id) in [(1, None), (2, Some(7))] {
        let mut client = node.client(&format!("c{id}"));
        let options = SubscriptionOptions::with_qos(Qos::AtLeastOnce);
        client.subscribe_with("t", options, subscription_id);
        publisher.publish_acked("t", Qos::AtLeastOnce, id, &large());
        let publish = client.expect("t", &large());
        let ids = publish.properties.subscription_ids;
        assert!(ids.iter().copied().eq(subscription_id));
    }
}

#[test]
fn retained_messages_need_none_either() {
    let settings = Settings::default().with(|it| it.session_inbox_bytes = Some(ROOM as u64));
    for node in [Node::cramped(ROOM), Node::with_one_shard(settings)] {
        let mut publisher = node.client("p");
        for (id, topic) in ["t/1", "t/2", "t/3"].into_iter().enumerate() {
            let id = id as u16 + 1;
            publisher.send(&Packet::Publish(Publish {
                retain: true,
                ..publish(topic, Qos::AtLeastOnce, id, &large())
            }));
            assert!(matches!(publisher.read(), Packet::Puback(ack) if !ack.reason.is_error()));
        }
        for qos in [Qos::AtMostOnce, Qos::AtLeastOnce] {
            let mut client = node.client("c");
            client.subscribe("t/+", qos);
            for topic in ["t/1", "t/2", "t/3"] {
                client.expect(topic, &large());
            }
        }
    }
}

/// The unacknowledged message of a group member that accepts one message at a time.
fn unanswered(member: &mut Client) -> Option<Publish> {
    member.send(&Packet::Pingreq);
    let Packet::Publish(publish) = member.read() else {
        return None;
    };
    assert_eq!(member.read(), Packet::Pingresp);
    Some(publish)
}

#[test]
fn what_finds_no_room_with_one_member_goes_to_another() {
    let node = Node::cramped(ROOM);
    let mut members = ["a", "b"].map(|id| {
        let mut connect = Connect::new(Version::V5, id);
        connect.properties.receive_maximum = std::num::NonZeroU16::new(1);
        let (mut member, _) = node.connect(connect);
        member.subscribe("$oshare/g/t", Qos::AtLeastOnce);
        member
    });
    let mut publisher = node.client("p");
    publisher.publish_acked("t", Qos::AtLeastOnce, 1, "small");
    publisher.publish_acked("t", Qos::AtLeastOnce, 2, &large());
    let got = members.each_mut().map(unanswered);
    let mut sizes = got
        .each_ref()
        .map(|got| got.as_ref().unwrap().payload.len());
    sizes.sort_unstable();
    assert_eq!(sizes, [5, 2 * ROOM]);
    // Both members are busy, so the next message is dropped, and one of them learns of that.
    publisher.publish_acked("t", Qos::AtLeastOnce, 3, &large());
    let reasons = members.each_mut().map(|it| match it.read_arrived() {
        Ok(Some(Packet::Disconnect(disconnect))) => Some(disconnect.reason),
        _ => None,
    });
    let reasons = Vec::from_iter(reasons.into_iter().flatten());
    assert_eq!(reasons, [ReasonCode::QUOTA_EXCEEDED]);
}

#[test]
fn pages_of_retained_messages_wait_for_each_other() {
    let settings = Settings::default().with(|it| it.session_inbox_bytes = Some(256 << 10));
    let node = Node::with_one_shard(settings);
    let mut publisher = node.client("p");
    let payload = "x".repeat(100_000);
    for id in 1..=100 {
        publisher.send(&Packet::Publish(Publish {
            retain: true,
            ..publish(&format!("t/{id}"), Qos::AtLeastOnce, id, &payload)
        }));
        assert!(matches!(publisher.read(), Packet::Puback(_)));
    }
    let mut readers: Vec<_> = (0..8)
        .map(|reader| {
            let mut reader = node.client(&format!("r{reader}"));
            reader.subscribe("t/+", Qos::AtLeastOnce);
            reader
        })
        .collect();
    // The subscribers read nothing until their sockets are full.
    for id in 1..=500 {
        publisher.publish_acked("other", Qos::AtLeastOnce, id, &payload);
    }
    for reader in &mut readers {
        for _ in 1..=100 {
            let Packet::Publish(publish) = reader.read() else {
                panic!("not a message");
            };
            reader.send(&Packet::Puback(Ack::success(publish.packet_id.unwrap())));
        }
    }
}
