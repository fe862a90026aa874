//! Answers to requests that are invalid, forbidden or too early.

use std::time::Duration;

use bifrust_model::Settings;
use bifrust_mqtt::Config;
use bifrust_mqtt_codec::{
    Connect, Packet, Publish, PublishProperties, Qos, ReasonCode, Subscribe, Subscription,
    SubscriptionOptions, Version,
};

use crate::client::{numbered, packet_id, publish, unmatched, willing};
use crate::node::{Node, TICK_MS};

#[test]
fn connack_says_what_is_not_served() {
    let node = Node::start();
    let (_, connack) = node.connect(Connect::new(Version::V5, ""));
    let properties = connack.properties.unwrap();
    assert!(properties.shared_subscription_available);
    assert_eq!(properties.topic_alias_maximum, 32);
    assert_eq!(properties.receive_maximum.unwrap().get(), 1000);
    assert!(properties.assigned_client_id.unwrap().starts_with("auto-"));
    assert_eq!(properties.session_expiry, None);
}

#[test]
fn unfit_connects_get_their_code() {
    let node = Node::start();
    let mut method = Connect::new(Version::V5, "c");
    method.properties.authentication_method = Some("SCRAM".into());
    let mut no_id = Connect::new(Version::V311, "");
    no_id.clean_start = false;
    let level3 = Connect::new(Version::V31, "");
    for (connect, reason) in [
        (method, ReasonCode::BAD_AUTHENTICATION_METHOD),
        (no_id, ReasonCode::CLIENT_IDENTIFIER_NOT_VALID),
        (level3, ReasonCode::CLIENT_IDENTIFIER_NOT_VALID),
        (
            Connect::new(Version::V5, "x".repeat(1025)),
            ReasonCode::CLIENT_IDENTIFIER_NOT_VALID,
        ),
    ] {
        let (mut client, connack) = node.connect(connect);
        assert_eq!(connack.reason, reason);
        assert_eq!(client.read_end(), None);
    }
}

#[test]
fn violations_end_the_connection_with_their_code() {
    let node = Node::start();
    let alias = Packet::Publish(Publish {
        properties: PublishProperties {
            topic_alias: Some(33),
            ..Default::default()
        },
        ..publish("t", Qos::AtMostOnce, 0, "")
    });
    let second = Packet::Connect(Box::new(Connect::new(Version::V5, "c")));
    let wildcard = Packet::Publish(publish("t/#", Qos::AtMostOnce, 0, ""));
    for (packet, reason) in [
        (alias, ReasonCode::TOPIC_ALIAS_INVALID),
        (second, ReasonCode::PROTOCOL_ERROR),
        (wildcard, ReasonCode::TOPIC_NAME_INVALID),
    ] {
        let mut client = node.client("c");
        client.send(&packet);
        assert_eq!(client.read_end(), Some(reason), "{packet:?}");
    }
    let mut client = node.client("c");
    client.send_bytes(&[0xf7, 0x00]);
    assert_eq!(client.read_end(), Some(ReasonCode::MALFORMED_PACKET));
    let mut client = node.open(Version::V5, 1 << 20);
    client.send_bytes(&[0xc0, 0x00]);
    assert!(client.try_read().is_none(), "CONNECT comes first");
}

#[test]
fn too_much_in_flight_ends_v5() {
    let settings = Settings::default().with(|it| it.receiving_maximum = 2);
    let node = Node::with_one_shard(settings);
    let mut client = node.client("c");
    for id in 1..=3 {
        client.publish("t", Qos::ExactlyOnce, id, "");
    }
    assert_eq!(
        client.read_end(),
        Some(ReasonCode::RECEIVE_MAXIMUM_EXCEEDED)
    );
}

#[test]
fn an_oversize_packet_is_refused_by_its_announced_length() {
    let node = Node::start();
    let mut client = node.client("c");
    client.send_bytes(&[0x30, 0xff, 0xff, 0xff, 0x7f]);
    // The server goes on reading, so a client that looks for an answer only after its write finds one.
    client.send_bytes(&vec![0; 32 << 20]);
    assert_eq!(client.stream.socket.unread(), 0);
    assert_eq!(client.read_end(), Some(ReasonCode::PACKET_TOO_LARGE));
}

#[test]
fn forbidden_topics_are_answered() {
    let node = Node::start();
    for is_deferred in [false, true] {
        node.provider.defer(is_deferred);
        let mut client = node.client("c");
        let reason = client.subscribe("forbidden/x", Qos::AtMostOnce);
        assert_eq!(reason, ReasonCode::NOT_AUTHORIZED);
        let forbidden = publish("forbidden/x", Qos::AtLeastOnce, 1, "");
        client.send_ahead(&[Packet::Publish(forbidden)]);
        client.publish("fine", Qos::AtLeastOnce, 2, "");
        match client.read() {
            Packet::Puback(ack) => assert_eq!(ack.reason, ReasonCode::NOT_AUTHORIZED),
            other => panic!("{other:?}"),
        }
        assert_eq!(client.read(), Packet::Puback(unmatched(2)));
    }
}

#[test]
fn a_will_cannot_go_where_a_publish_cannot() {
    let node = Node::start();
    for (version, reason) in [
        (Version::V5, ReasonCode::TOPIC_NAME_INVALID),
        (Version::V311, ReasonCode::NOT_AUTHORIZED),
    ] {
        for topic in ["$SYS/x", "$share/g/x", "$oshare/g/x", "$events/x"] {
            let (mut client, connack) = node.connect(willing(version, "c", topic));
            assert_eq!(connack.reason, reason, "{topic}");
            assert!(client.try_read().is_none());
        }
        let (_, connack) = node.connect(willing(version, "c", "$other/x"));
        assert_eq!(connack.reason, ReasonCode::SUCCESS);
    }
}

#[test]
fn each_filter_has_its_answer() {
    let settings = Settings::default().with(|it| {
        it.max_topic_filters_per_sub = 4;
        it.shared_subscription_enabled = false;
    });
    let node = Node::with_one_shard(settings);
    let filters = ["a", "b#", "$share/g/t", "forbidden", "one/too/many"];
    for version in [Version::V5, Version::V311] {
        let mut client = node.client_of(version, "c");
        let subscription = |filter: &&str| Subscription {
            filter: (*filter).to_owned().into(),
            options: SubscriptionOptions::with_qos(Qos::AtLeastOnce),
        };
        client.send(&Packet::Subscribe(Subscribe {
            packet_id: packet_id(5),
            subscriptions: filters.iter().map(subscription).collect(),
            subscription_id: None,
            user_properties: Default::default(),
        }));
        let Packet::Suback(suback) = client.read() else {
            panic!("no SUBACK");
        };
        let codes: Vec<u8> = suback.reasons.iter().map(|reason| reason.0).collect();
        match version {
            Version::V5 => assert_eq!(codes, [0x01, 0x8f, 0x9e, 0x87, 0x97]),
            _ => assert_eq!(codes, [0x01, 0x80, 0x80, 0x80, 0x80]),
        }
    }
}

#[test]
fn packets_behind_connect_are_held_and_served() {
    let node = Node::start();
    node.provider.delay();
    let mut client = node.begin(Connect::new(Version::V5, "c"));
    for id in 1..=3 {
        client.publish("t", Qos::AtLeastOnce, id, "");
    }
    client.expect_silence();
    assert_eq!(node.provider.answer(true), 1);
    assert!(matches!(client.read(), Packet::Connack(_)));
    for id in 1..=3 {
        assert_eq!(client.read(), Packet::Puback(unmatched(id)));
    }
}

#[test]
fn a_fast_publisher_is_slowed_and_loses_nothing() {
    let settings = Settings::default().with(|it| it.msg_pub_per_sec = 20);
    let node = Node::with_one_shard(settings);
    let mut client = node.client("c");
    client.send_all(&numbered("t", Qos::AtLeastOnce, 1..=50));
    let mut waited_ms = 0;
    for id in 1..=50 {
        let answer = loop {
            match client.read_arrived() {
                Ok(answer) => break answer,
                Err(_) => node.pass(TICK_MS),
            }
            waited_ms += TICK_MS;
            assert!(waited_ms <= 3_000, "no PUBACK {id}");
        };
        assert_eq!(answer, Some(Packet::Puback(unmatched(id))));
    }
    assert!(waited_ms >= 1_800, "{waited_ms} ms");
}

#[test]
fn a_connect_that_cannot_be_answered_in_time_is_refused() {
    let config = Config {
        auth_timeout: Duration::from_secs(2),
        ..Config::default()
    };
    let node = Node::with(config, 0);
    node.provider.delay();
    for version in [Version::V311, Version::V5] {
        let mut client = node.begin(Connect::new(version, "undecided"));
        node.pass(1_999);
        client.expect_silence();
        node.pass(1);
        client.expect_passing_refusal();
    }
}
