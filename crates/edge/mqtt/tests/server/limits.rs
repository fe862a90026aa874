//! Limits that a connected client reaches, and the answers that it gets.

use std::num::NonZeroU16;
use std::sync::Arc;

use bifrust_model::{EventKind, Settings};
use bifrust_mqtt_codec::{
    Connect, Packet, Qos, ReasonCode, Subscribe, Subscription, SubscriptionOptions, Unsubscribe,
    Version,
};

use crate::client::{ack, numbered, packet_id, publish, staying, unmatched};
use crate::meters::OneCounter;
use crate::node::{Client, Node, Setup, TICK_MS};

/// Maximum size of topic and payload in durable stores.
const DURABLE_MAX: usize = 16 << 20;

#[test]
fn v5_clients_are_told_that_no_subscriber_matches() {
    let node = Node::start();
    let mut client = node.client("c");
    client.publish("t", Qos::AtLeastOnce, 1, "x");
    assert_eq!(client.read(), Packet::Puback(unmatched(1)));
    client.publish("t", Qos::ExactlyOnce, 2, "x");
    assert_eq!(client.read(), Packet::Pubrec(unmatched(2)));
    client.send(&Packet::Pubrel(ack(2)));
    assert_eq!(client.read(), Packet::Pubcomp(ack(2)));
    // The message was retained, but there were no matching subscribers.
    let mut retained = publish("t", Qos::AtLeastOnce, 3, "kept");
    retained.retain = true;
    client.send(&Packet::Publish(retained));
    assert_eq!(client.read(), Packet::Puback(unmatched(3)));
    let mut older = node.client_of(Version::V311, "older");
    older.publish("t", Qos::AtLeastOnce, 1, "x");
    assert_eq!(older.read(), Packet::Puback(ack(1)));
    let mut subscriber = node.client("s");
    subscriber.subscribe("t", Qos::AtMostOnce);
    subscriber.expect("t", "kept");
    client.publish("t", Qos::AtLeastOnce, 4, "x");
    assert_eq!(client.read(), Packet::Puback(ack(4)));
}

#[test]
fn a_receive_maximum_holds_as_it_was_told() {
    let of =
        |receiving_maximum| Settings::default().with(|it| it.receiving_maximum = receiving_maximum);
    let node = Node::with_one_shard(of(3));
    let mut client = node.client("c");
    node.set(of(1));
    for id in 1..=3 {
        client.publish("t", Qos::ExactlyOnce, id, "");
        assert_eq!(client.read(), Packet::Pubrec(unmatched(id)));
    }
    client.publish("t", Qos::AtLeastOnce, 4, "");
    let reason = ReasonCode::RECEIVE_MAXIMUM_EXCEEDED;
    assert_eq!(client.read_end(), Some(reason));
    let (_, connack) = node.connect(Connect::new(Version::V5, "c"));
    let told = connack.properties.unwrap().receive_maximum;
    assert_eq!(told.map(NonZeroU16::get), Some(1));
}

#[test]
fn an_older_client_is_read_no_further_than_the_receive_maximum() {
    let settings = Settings::default().with(|it| it.receiving_maximum = 3);
    let node = Node::with_one_shard(settings);
    let (mut keeper, _) = node.connect(staying(Version::V311, "keeper"));
    keeper.subscribe("held", Qos::AtLeastOnce);
    let mut client = node.client_of(Version::V311, "c");
    client.send_all(&numbered("held", Qos::AtLeastOnce, 1..=6));
    for id in 1..=6 {
        let in_flight = 3.min(7 - usize::from(id));
        assert_eq!(node.held(), in_flight, "{id}");
        node.finish_held(Ok(()));
        assert_eq!(client.read(), Packet::Puback(ack(id)));
    }
}

#[test]
fn durable_receivers_take_messages_up_to_their_bound() {
    let settings = Settings::default().with(|it| it.max_user_payload_bytes = 32 << 20);
    let node = Node::with_one_shard(settings);
    let (mut kept, _) = node.connect(staying(Version::V5, "kept"));
    kept.subscribe("t", Qos::AtLeastOnce);
    kept.send_bytes(&[0xE0, 0x00]);
    kept.read_end();
    let mut live = node.client("live");
    live.subscribe("t", Qos::AtLeastOnce);
    let mut client = node.client("c");
    let body = |over: isize| "x".repeat((DURABLE_MAX - 1).strict_add_signed(over));
    for (id, over) in [(1, -1), (2, 0)] {
        let body = body(over);
        client.publish_acked("t", Qos::AtLeastOnce, id, &body);
        live.expect("t", &body);
    }
    for retain in [false, true] {
        let topic = if retain { "kept" } else { "t" };
        let mut over = publish(topic, Qos::AtLeastOnce, 3, &body(1));
        over.payload = "x".repeat(DURABLE_MAX + 1 - topic.len()).into();
        over.retain = retain;
        client.send(&Packet::Publish(over));
        match client.read() {
            Packet::Puback(ack) => assert_eq!(ack.reason, ReasonCode::QUOTA_EXCEEDED),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(node.count(EventKind::ResourceThrottled), 2);
    live.expect_nothing();
    // QoS 0 has no acknowledgement, so the connected subscribers get the message.
    client.publish("t", Qos::AtMostOnce, 0, &body(1));
    live.expect("t", &body(1));
    // A v3 client cannot be told.
    let mut older = node.client_of(Version::V311, "older");
    older.publish("t", Qos::AtLeastOnce, 1, &body(1));
    assert_eq!(older.read_end(), None);
    let (mut kept, _) = node.connect(staying(Version::V5, "kept"));
    kept.expect("t", &body(-1));
    kept.expect("t", &body(0));
    kept.expect_nothing();
}

#[test]
fn changed_limits_reach_clients_that_are_there() {
    let limited = Settings::default().with(|it| it.msg_pub_per_sec = 1);
    let node = Node::with_one_shard(Settings::default());
    let mut client = node.client("c");
    client.publish_acked("t", Qos::AtLeastOnce, 1, "");
    node.set(limited);
    node.pass(TICK_MS);
    // At one message per second, these would take a quarter of an hour.
    client.send_all(&numbered("t", Qos::AtLeastOnce, 1..=900));
    assert_ne!(node.count(EventKind::ExceedPubRate), 0);
    node.set(Settings::default());
    node.pass(TICK_MS);
    for id in 1..=900 {
        assert_eq!(client.read(), Packet::Puback(unmatched(id)));
    }
}

#[test]
fn a_subscriber_that_does_not_read_is_told_of_and_stays() {
    let stalls = Arc::new(OneCounter::named("bifrust_subscribers_stalled"));
    let node = Node::of(Setup {
        meters: stalls.clone(),
        ..Setup::default()
    });
    let mut stuck = node.client("stuck");
    stuck.subscribe("t", Qos::AtMostOnce);
    let mut client = node.client("c");
    let payload = "x".repeat(100_000);
    for id in 1..=400 {
        client.publish_acked("t", Qos::AtLeastOnce, id, &payload);
    }
    node.pass(30_000 + TICK_MS);
    assert_eq!(node.count(EventKind::SubStalled), 1);
    assert_eq!(stalls.value(), 1);
    // The subscriber reads again and is served normally.
    stuck.expect("t", &payload);
    stuck.expect("t", &payload);
}

#[test]
fn a_client_whose_packet_limit_excludes_the_connack_takes_no_session_over() {
    let node = Node::start();
    let mut first = node.client("c");
    let narrow = |id: &str, max: u32| {
        let mut connect = bifrust_mqtt_codec::Connect::new(Version::V5, id.to_owned());
        connect.properties.maximum_packet_size = std::num::NonZeroU32::new(max);
        let mut client = node.open(Version::V5, 1 << 20);
        client.send(&Packet::Connect(Box::new(connect)));
        let connack = match client.try_read() {
            None => return None,
            Some(Packet::Connack(connack)) => connack,
            Some(other) => panic!("{other:?}"),
        };
        if connack.reason.is_error() {
            assert_eq!(client.try_read(), None);
        }
        Some(connack.reason)
    };
    let least = (5..100).find(|max| narrow("any", *max) == Some(ReasonCode::SUCCESS));
    let least = least.expect("one is enough");
    // The refusal itself takes five bytes.
    for (max, told) in [
        (1, None),
        (4, None),
        (5, Some(ReasonCode::PACKET_TOO_LARGE)),
        (least - 1, Some(ReasonCode::PACKET_TOO_LARGE)),
    ] {
        let before = node.count(EventKind::OversizePacketDropped);
        assert_eq!(narrow("c", max), told, "{max}");
        let after = node.count(EventKind::OversizePacketDropped);
        assert_eq!(after - before, 1, "{max}");
    }
    first.expect_nothing();
}

#[test]
fn a_client_whose_packet_limit_excludes_the_suback_is_closed() {
    let node = Node::start();
    let mut connect = bifrust_mqtt_codec::Connect::new(Version::V5, "c".to_owned());
    connect.properties.maximum_packet_size = std::num::NonZeroU32::new(100);
    let (mut client, _) = node.connect(connect);
    let filters = (0..200).map(|i| Subscription {
        filter: format!("f/{i}").into(),
        options: SubscriptionOptions::with_qos(Qos::AtMostOnce),
    });
    client.send(&Packet::Subscribe(Subscribe {
        packet_id: packet_id(1),
        subscriptions: filters.collect(),
        subscription_id: None,
        user_properties: Default::default(),
    }));
    assert_eq!(client.read_end(), Some(ReasonCode::PACKET_TOO_LARGE));
    assert_eq!(node.count(EventKind::OversizePacketDropped), 1);
}

#[test]
fn an_alias_of_a_topic_over_a_limit_is_known() {
    let settings = Settings::default().with(|it| {
        it.max_topic_length = 10;
        it.max_topic_level_length = 10;
    });
    let node = Node::with_one_shard(settings);
    let mut client = node.client("c");
    let mut aliased = |topic: &str, id: u16| {
        let mut packet = publish(topic, Qos::AtLeastOnce, id, "x");
        packet.properties.topic_alias = Some(1);
        client.send(&Packet::Publish(packet));
        match client.read() {
            Packet::Puback(ack) => ack.reason,
            other => panic!("{other:?}"),
        }
    };
    let long = "0123456789x";
    assert_eq!(aliased("short", 1), ReasonCode::NO_MATCHING_SUBSCRIBERS);
    assert_eq!(aliased(long, 2), ReasonCode::TOPIC_NAME_INVALID);
    // The alias now stands for that topic (3.3.2.3.4), which is still too long.
    assert_eq!(aliased("", 3), ReasonCode::TOPIC_NAME_INVALID);
    assert_eq!(aliased("", 4), ReasonCode::TOPIC_NAME_INVALID);
    assert_eq!(aliased("again", 5), ReasonCode::NO_MATCHING_SUBSCRIBERS);
    assert_eq!(aliased("", 6), ReasonCode::NO_MATCHING_SUBSCRIBERS);
    assert_eq!(node.count(EventKind::InvalidTopic), 3);
}

#[test]
fn strangers_share_the_room_for_large_connects() {
    // A quarter of the memory is available to them, so two of the four fit.
    let node = Node::cramped(4 << 20);
    let header = [0x10, 0x90, 0xA1, 0x1E]; // a CONNECT of 495,760 bytes
    let mut strangers: Vec<_> = (0..4).map(|_| node.open(Version::V5, 1 << 20)).collect();
    for stranger in &mut strangers {
        stranger.send_bytes(&header);
        stranger.send_bytes(&[0; 400_000]);
    }
    assert_eq!(node.count(EventKind::ResourceThrottled), 2);
    let mut small = node.client("small");
    small.expect_nothing();
    strangers.into_iter().for_each(Client::close);
    // Their memory is free again.
    let mut connect = bifrust_mqtt_codec::Connect::new(Version::V5, "large");
    connect.user_name = Some("u".repeat(64).into());
    connect.password = Some(vec![b'p'; 60_000].into());
    for _ in 0..20 {
        let (_, connack) = node.connect(connect.clone());
        assert_eq!(connack.reason, ReasonCode::SUCCESS);
    }
    assert_eq!(node.count(EventKind::ResourceThrottled), 2);
}

#[test]
fn an_older_client_leaves_all_filters_that_it_names() {
    let settings = Settings::default().with(|it| it.max_topic_filters_per_sub = 2);
    let node = Node::with_one_shard(settings);
    let mut publisher = node.client("p");
    for (version, leaves_all) in [(Version::V311, true), (Version::V5, false)] {
        let mut client = node.client_of(version, "c");
        let filters = ["a", "b", "c"];
        for filter in filters {
            client.subscribe(filter, Qos::AtMostOnce);
        }
        client.send(&Packet::Unsubscribe(Unsubscribe {
            packet_id: packet_id(1),
            filters: filters.map(Into::into).into(),
            user_properties: Default::default(),
        }));
        assert!(matches!(client.read(), Packet::Unsuback(_)));
        publisher.publish_acked("c", Qos::AtLeastOnce, 1, "x");
        if !leaves_all {
            client.expect("c", "x"); // as its UNSUBACK has said
        }
        client.expect_nothing();
    }
}

#[test]
fn an_older_client_is_not_told_that_it_left_what_it_did_not() {
    let node = Node::start();
    for version in [Version::V311, Version::V5] {
        let (mut client, _) = node.connect(staying(version, &format!("{version:?}")));
        client.subscribe("t", Qos::AtMostOnce);
    }
    let mut clients = [Version::V311, Version::V5]
        .map(|version| node.connect(staying(version, &format!("{version:?}"))).0);
    node.lose_store();
    for client in &mut clients {
        client.send(&Packet::Unsubscribe(Unsubscribe {
            packet_id: packet_id(1),
            filters: vec!["t".into()],
            user_properties: Default::default(),
        }));
    }
    node.pass(10_000); // The publish timeout.
    let [mut older, mut newer] = clients;
    assert_eq!(older.try_read(), None);
    let Packet::Unsuback(unsuback) = newer.read() else {
        panic!("no UNSUBACK");
    };
    assert_eq!(
        unsuback.reasons,
        [ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR]
    );
}

#[test]
fn what_could_not_be_looked_up_is_refused() {
    let node = Node::start();
    let mut client = node.client("c");
    node.lose_store();
    client.publish("t", Qos::AtLeastOnce, 1, "x");
    let Packet::Puback(puback) = client.read() else {
        panic!("no PUBACK");
    };
    assert_eq!(puback.reason, ReasonCode::QUOTA_EXCEEDED);
}
