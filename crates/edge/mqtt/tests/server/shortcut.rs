//! A publisher that repeats its topic, with one subscriber in the same shard: its messages take the shortcut, and every
//! rule must still apply to them.

use std::num::{NonZeroU16, NonZeroU32};

use bifrust_model::{EventKind, Settings};
use bifrust_mqtt_codec::{Connect, Packet, Publish, Qos, ReasonCode, SubscriptionOptions, Version};

use crate::client::{ack, numbered, publish, staying, unmatched, unsubscribe};
use crate::node::{Client, Node};

const QOS_1: Qos = Qos::AtLeastOnce;

struct Pair {
    node: Node,
    publisher: Client,
    subscriber: Client,
}

impl Pair {
    fn new() -> Self {
        Self::of(Version::V5, Connect::new(Version::V5, "s"))
    }

    /// The shard knows the way of topic `t` afterwards.
    fn of(publisher: Version, subscriber: Connect) -> Self {
        let node = Node::with_one_shard(Settings::default());
        let (mut subscriber, _) = node.connect(subscriber);
        subscriber.subscribe("t", QOS_1);
        let mut publisher = node.client_of(publisher, "p");
        for qos in [Qos::AtMostOnce, QOS_1].repeat(4) {
            publisher.publish_acked("t", qos, 1, "");
            subscriber.expect("t", "");
        }
        subscriber.expect_nothing();
        Self {
            node,
            publisher,
            subscriber,
        }
    }

    /// Publishes five messages, and returns them as the subscriber got them.
    fn stream(&mut self, qos: Qos) -> Vec<Publish> {
        self.publisher.send_all(&numbered("t", qos, 1..=5));
        if qos == QOS_1 {
            self.publisher.expect_pubacks(1..=5);
        }
        self.subscriber.expect_numbered("t", 1..=5)
    }
}

#[test]
fn each_version_and_qos_gets_its_own_packets() {
    let versions = [Version::V311, Version::V5];
    for (from, to) in versions
        .into_iter()
        .flat_map(|from| versions.map(|to| (from, to)))
    {
        let mut pair = Pair::of(from, Connect::new(to, "s"));
        let ids = pair.stream(QOS_1).into_iter();
        assert!(ids.map(|it| it.packet_id.unwrap().get()).eq(5..=9));
        assert!(
            pair.stream(Qos::AtMostOnce)
                .iter()
                .all(|it| it.qos == Qos::AtMostOnce)
        );
        pair.subscriber.subscribe("t", Qos::AtMostOnce);
        assert!(
            pair.stream(QOS_1)
                .iter()
                .all(|it| it.qos == Qos::AtMostOnce)
        );
        pair.publisher.expect_nothing();
    }
}

#[test]
fn a_full_window_holds_messages_back_and_a_puback_releases_the_next() {
    let mut connect = Connect::new(Version::V5, "s");
    connect.properties.receive_maximum = NonZeroU16::new(2);
    let mut pair = Pair::of(Version::V5, connect);
    let later = numbered("t", Qos::AtMostOnce, 6..=8);
    pair.publisher
        .send_all(&[numbered("t", QOS_1, 1..=5), later].concat());
    pair.publisher.expect_pubacks(1..=5);
    pair.publisher.expect_nothing();
    for _ in 0..2 {
        assert!(matches!(pair.subscriber.read(), Packet::Publish(_)));
    }
    pair.subscriber.expect_nothing();
    pair.subscriber
        .send_all(&[5, 6].map(|id| Packet::Puback(ack(id))));
    pair.subscriber.expect_numbered("t", 3..=8);
}

#[test]
fn a_packet_that_grows_beyond_the_subscribers_maximum_is_dropped() {
    let mut connect = Connect::new(Version::V5, "s");
    connect.properties.maximum_packet_size = NonZeroU32::new(200);
    let mut pair = Pair::of(Version::V311, connect);
    // With a header of 9 bytes in MQTT 5, and 8 as published.
    let (fits, exceeds) = ("x".repeat(191), "x".repeat(192));
    let packets =
        ["a", &exceeds, &fits].map(|payload| Packet::Publish(publish("t", QOS_1, 1, payload)));
    pair.publisher.send_all(&packets);
    pair.subscriber.expect("t", "a");
    pair.subscriber.expect("t", &fits);
    assert_eq!(pair.node.count(EventKind::OversizePacketDropped), 1);
}

#[test]
fn subscription_identifiers_aliases_and_no_local_apply() {
    let options = SubscriptionOptions::with_qos(QOS_1);
    let mut pair = Pair::new();
    pair.subscriber.subscribe_with("t", options, Some(7));
    assert!(
        pair.stream(QOS_1)
            .iter()
            .all(|it| it.properties.subscription_ids[..] == [7])
    );

    let mut connect = Connect::new(Version::V5, "aliased");
    connect.properties.topic_alias_maximum = 4;
    let (mut aliased, _) = pair.node.connect(connect);
    aliased.subscribe("a/long/topic", QOS_1);
    for _ in 0..3 {
        pair.publisher.publish_acked("a/long/topic", QOS_1, 1, "");
    }
    pair.publisher
        .send_all(&numbered("a/long/topic", Qos::AtMostOnce, 1..=6));
    let last = (0..9).map(|_| aliased.read()).last();
    assert!(
        matches!(&last, Some(Packet::Publish(it)) if it.topic.is_empty()),
        "{last:?}"
    );

    let no_local = true;
    pair.publisher.subscribe_with(
        "own",
        SubscriptionOptions {
            no_local,
            ..options
        },
        None,
    );
    for id in 1..=9 {
        pair.publisher.publish_acked("own", QOS_1, id, "");
    }
    pair.publisher.expect_nothing();
}

#[test]
fn a_new_subscriber_gets_the_next_message_and_a_former_one_does_not() {
    let others = [
        (Connect::new(Version::V5, "live"), "t"),
        (Connect::new(Version::V5, "wildcard"), "+"),
        (Connect::new(Version::V5, "member"), "$share/g/t"),
        (staying(Version::V5, "persistent"), "t"),
    ];
    for (connect, filter) in others {
        let mut pair = Pair::new();
        let (mut other, _) = pair.node.connect(connect);
        other.subscribe(filter, QOS_1);
        for _ in 0..2 {
            pair.stream(QOS_1);
            other.expect_numbered("t", 1..=5);
        }
    }
    let mut pair = Pair::new();
    pair.subscriber.send(&unsubscribe("t"));
    pair.subscriber.read();
    pair.publisher.publish("t", QOS_1, 1, "late");
    assert!(
        [ack(1), unmatched(1)]
            .map(Packet::Puback)
            .contains(&pair.publisher.read())
    );
    pair.subscriber.expect_nothing();
}

#[test]
fn neither_a_message_nor_its_puback_overtakes_one_that_waits_for_the_store() {
    let mut pair = Pair::new();
    let mut packets = numbered("t", QOS_1, 1..=5);
    packets.extend(numbered("t", Qos::AtMostOnce, 6..=8));
    let retain = true;
    packets[2] = Packet::Publish(Publish {
        retain,
        ..publish("t", QOS_1, 3, "3")
    });
    pair.publisher.send_all(&packets);
    pair.publisher.expect_pubacks(1..=5);
    pair.subscriber.expect_numbered("t", 1..=8);

    // This one has left the pipeline, but its PUBACK waits for a persistent session.
    let (mut stored, _) = pair.node.connect(staying(Version::V5, "stored"));
    stored.subscribe("stored", QOS_1);
    for id in 1..=4 {
        pair.publisher.publish_acked("stored", QOS_1, id, "");
    }
    pair.publisher.send_all(
        &[
            numbered("stored", QOS_1, 1..=1),
            numbered("t", QOS_1, 2..=9),
        ]
        .concat(),
    );
    pair.publisher.expect_pubacks(1..=9);
}

#[test]
fn the_pubacks_of_a_persistent_session_reach_its_store() {
    let mut pair = Pair::of(Version::V5, staying(Version::V5, "s"));
    pair.stream(QOS_1);
    pair.subscriber.expect_nothing();
    let (mut again, _) = pair.node.connect(staying(Version::V5, "s"));
    pair.publisher.publish_acked("t", QOS_1, 1, "new");
    again.expect("t", "new");
}

#[test]
fn a_lowered_maximum_qos_applies_to_the_next_message() {
    let mut pair = Pair::new();
    pair.node
        .set(Settings::default().with(|it| it.maximum_qos = 0));
    pair.publisher.publish("t", QOS_1, 1, "");
    assert!(
        matches!(pair.publisher.read(), Packet::Disconnect(it) if it.reason == ReasonCode::QOS_NOT_SUPPORTED)
    );
    pair.subscriber.expect_nothing();
}

#[test]
fn every_message_counts_against_the_publishers_rate() {
    let settings = Settings::default().with(|it| it.msg_pub_per_sec = 100);
    let node = Node::with_one_shard(settings);
    let [mut publisher, mut subscriber] = ["p", "s"].map(|id| node.client(id));
    subscriber.subscribe("t", QOS_1);
    for _ in 0..4 {
        publisher.publish_acked("t", QOS_1, 1, "");
    }
    publisher.send_all(&numbered("t", QOS_1, 1..=150));
    assert_eq!(node.count(EventKind::ExceedPubRate), 1);
}

#[test]
fn a_withdrawn_permission_applies_to_the_next_message() {
    let mut pair = Pair::new();
    pair.node.provider.forbid_publishing("t");
    pair.publisher.publish("t", QOS_1, 1, "");
    assert!(
        matches!(pair.publisher.read(), Packet::Puback(it) if it.reason == ReasonCode::NOT_AUTHORIZED)
    );
    pair.subscriber.expect_nothing();
}
