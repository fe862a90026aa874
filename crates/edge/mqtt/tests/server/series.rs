//! Messages to many receivers in one shard, which wait as a series. No receiver may notice that.

use std::num::{NonZeroU16, NonZeroU32};

use bifrust_model::Settings;
use bifrust_mqtt_codec::{Connect, Packet, Qos, SubscriptionOptions, Version};

use crate::client::{ack, numbered, publish, unsubscribe};
use crate::node::{Client, Node};

const QOS_1: Qos = Qos::AtLeastOnce;

/// Milliseconds within which a shard writes the series that wait for their pass.
const PASS_MS: u64 = 20;

/// A node with enough subscribers of `all` to make its messages broadcasts, in both versions and each QoS.
fn crowd() -> (Node, Vec<(Client, Qos)>) {
    let node = Node::with_one_shard(Settings::default());
    let subscriber = |n: usize| {
        let version = [Version::V311, Version::V5][n % 2];
        let qos = [Qos::AtMostOnce, QOS_1, Qos::ExactlyOnce][n % 3];
        let mut connect = Connect::new(version, format!("s{n}"));
        // The first window of the other clients is too small for the longest series.
        connect.properties.receive_maximum =
            NonZeroU16::new(128).filter(|_| version == Version::V5);
        let (mut client, _) = node.connect(connect);
        client.subscribe("all", qos);
        (client, qos)
    };
    let crowd = (0..36).map(subscriber).collect();
    (node, crowd)
}

#[test]
fn each_receiver_gets_its_version_qos_and_identifiers() {
    let (node, mut crowd) = crowd();
    let mut publisher = node.client("p");
    let parts = [
        (QOS_1, 1..=70),
        (Qos::AtMostOnce, 71..=75),
        (Qos::ExactlyOnce, 76..=80),
    ];
    let packets = parts
        .clone()
        .map(|(qos, numbers)| numbered("all", qos, numbers));
    publisher.send_all(&packets.concat());
    for (client, granted) in &mut crowd {
        let mut ids = Vec::new();
        for (qos, numbers) in parts.clone() {
            for message in client.expect_numbered("all", numbers) {
                assert_eq!(message.qos, qos.min(*granted));
                ids.extend(message.packet_id.map(|id| id.get()));
            }
        }
        assert!(ids.iter().copied().eq((1..).take(ids.len())), "{ids:?}");
    }
}

#[test]
fn the_limits_and_options_of_single_receivers_apply() {
    let (node, _crowd) = crowd();
    let options = SubscriptionOptions::with_qos(QOS_1);
    let mut connect = Connect::new(Version::V5, "narrow");
    connect.properties.receive_maximum = NonZeroU16::new(3);
    let (mut narrow, _) = node.connect(connect);
    let mut connect = Connect::new(Version::V5, "small");
    connect.properties.maximum_packet_size = NonZeroU32::new(200);
    let (mut small, _) = node.connect(connect);
    let [mut labelled, mut publisher] = ["labelled", "p"].map(|id| node.client(id));
    narrow.subscribe("all", QOS_1);
    small.subscribe("all", QOS_1);
    labelled.subscribe_with("all", options, Some(7));
    let no_local = true;
    publisher.subscribe_with(
        "all",
        SubscriptionOptions {
            no_local,
            ..options
        },
        None,
    );
    let large = "x".repeat(200);
    let mut packets = numbered("all", QOS_1, 1..=9);
    packets[4] = Packet::Publish(publish("all", QOS_1, 5, &large));
    publisher.send_all(&packets);

    publisher.expect_pubacks(1..=9);
    publisher.expect_nothing();
    small.expect_numbered("all", 1..=4);
    small.expect_numbered("all", 6..=9);
    for message in labelled.expect_numbered("all", 1..=4) {
        assert_eq!(message.properties.subscription_ids[..], [7]);
    }
    for _ in 0..3 {
        assert!(matches!(narrow.read(), Packet::Publish(_)));
    }
    narrow.expect_nothing();
    narrow.send(&Packet::Puback(ack(1)));
    narrow.expect_numbered("all", 4..=4);
    narrow.expect("all", &large);
    narrow.expect_numbered("all", 6..=9);
}

#[test]
fn no_other_message_overtakes_a_series() {
    let (node, mut crowd) = crowd();
    let mut publisher = node.client("p");
    let (reader, _) = &mut crowd[1];
    reader.subscribe("one", Qos::AtMostOnce);
    reader.subscribe("$share/g/shared", Qos::AtMostOnce);
    // Later rounds find the receivers in memory.
    for other in ["one", "shared"].repeat(3) {
        let topics = ["all", other, "all", other];
        let packets = topics.map(|topic| numbered(topic, Qos::AtMostOnce, 1..=3));
        publisher.send_all(&packets.concat());
        for topic in topics {
            reader.expect_numbered(topic, 1..=3);
        }
    }
}

#[test]
fn a_message_on_the_shortcut_does_not_overtake_an_acknowledged_broadcast() {
    let (node, mut crowd) = crowd();
    let [mut to_all, mut to_one] = ["p1", "p2"].map(|id| node.client(id));
    let (reader, _) = &mut crowd[0];
    reader.subscribe("one", Qos::AtMostOnce);
    // 200 rounds outlast the burst, so that series wait for their pass.
    for id in 1..=200 {
        to_all.publish_acked("all", QOS_1, id, "");
        to_one.publish_acked("one", QOS_1, id, "");
    }
    node.pass(PASS_MS);
    for topic in ["all", "one"].repeat(200) {
        reader.expect(topic, "");
    }
}

#[test]
fn a_series_arrives_before_an_answer_and_before_the_end() {
    let (node, _crowd) = crowd();
    // A server never gets a PINGRESP, so it ends the connection.
    for last in [Packet::Pingreq, unsubscribe("all"), Packet::Pingresp] {
        let mut client = node.client("both");
        client.subscribe("all", Qos::AtMostOnce);
        for _ in 0..3 {
            client.publish("all", Qos::AtMostOnce, 0, "first");
            client.expect("all", "first");
        }
        client.send_all(&[numbered("all", Qos::AtMostOnce, 1..=3), vec![last]].concat());
        client.expect_numbered("all", 1..=3);
        assert!(!matches!(client.read(), Packet::Publish(_)));
    }
}
