//! Where MQTT allows two behaviours, the one on which real clients rely.

use std::num::NonZeroU32;

use bifrust_model::{EventKind, Settings};
use bifrust_mqtt::{Audience, Step};
use bifrust_mqtt_codec::{
    Connect, ForwardProperty, Packet, Publish, Qos, ReasonCode, SubscriptionOptions, Version,
};
use bytes::BytesMut;

use crate::client::{ack, publish, staying, subscribe, unsubscribe, willing};
use crate::node::{Client, Node, Setup, TICK_MS};

const QOS_0: Qos = Qos::AtMostOnce;
const QOS_1: Qos = Qos::AtLeastOnce;

fn has_hint(node: &Node) -> bool {
    let diagnosis = &node.services.diagnosis;
    let causes = diagnosis.causes(&node.tenant.name, Audience::Operator, 1);
    (causes.iter()).any(|it| it.examples[0].last.step == Step::Hint)
}

/// A client with a transient or a persistent session.
fn session(node: &Node, id: &str, is_persistent: bool) -> Client {
    match is_persistent {
        true => node.connect(staying(Version::V5, id)).0,
        false => node.client(id),
    }
}

/// Reads and acknowledges this many messages.
fn take(client: &mut Client, count: usize) -> Vec<Publish> {
    let mut take_one = |_| {
        let message = client.read_publish();
        if let Some(id) = message.packet_id {
            client.send(&Packet::Puback(ack(id.get())));
        }
        message
    };
    (0..count).map(&mut take_one).collect()
}

#[test]
fn a_refusal_that_passes_gets_no_connack() {
    let node = Node::start();
    let answer = |connect| match node.begin(connect).try_read() {
        Some(Packet::Connack(connack)) => Some(connack.reason),
        _ => None,
    };
    node.drain.set_announcing(true);
    node.drain.begin(NonZeroU32::MAX);
    let mut connected = node.client("connected");
    node.pass(2 * TICK_MS);
    connected.expect_nothing();

    node.drain.set_announcing(false);
    node.pass(2 * TICK_MS);
    assert!(connected.read_end().is_some(), "it gets its DISCONNECT");
    assert_eq!(answer(Connect::new(Version::V5, "drained")), None);
    assert_eq!(node.count(EventKind::ServerRedirected), 2);
    let too_long = Connect::new(Version::V5, "c".repeat(2_000));
    assert_eq!(
        answer(too_long),
        Some(ReasonCode::CLIENT_IDENTIFIER_NOT_VALID)
    );

    node.drain.end();
    node.cut_off();
    assert_eq!(answer(Connect::new(Version::V5, "cut off")), None);
}

fn with_property(property: ForwardProperty<'_>) -> Publish {
    let (mut message, mut forward) = (publish("t", QOS_1, 1, "x"), BytesMut::new());
    property.encode(&mut forward).unwrap();
    message.properties.forward = forward.freeze();
    message
}

#[test]
fn control_characters_are_refused_at_the_publisher_unless_the_tenant_opts_out() {
    let node = Node::start().with_switch("RefuseControlCharacters", false);
    let (mut subscriber, mut publisher) = (node.client("subscriber"), node.client("publisher"));
    subscriber.subscribe("#", QOS_0);
    let in_property = ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR;
    let messages = [
        (
            publish("t\r", QOS_1, 1, "x"),
            ReasonCode::TOPIC_NAME_INVALID,
        ),
        (
            publish("t\r", QOS_1, 1, "again"),
            ReasonCode::TOPIC_NAME_INVALID,
        ),
        (
            with_property(ForwardProperty::ContentType("a\u{85}")),
            in_property,
        ),
        (
            with_property(ForwardProperty::ResponseTopic("a\u{FFFF}")),
            in_property,
        ),
        (
            with_property(ForwardProperty::UserProperty("a\t", "b")),
            in_property,
        ),
        (
            with_property(ForwardProperty::UserProperty("a", "b\n")),
            in_property,
        ),
    ];
    let mut answer = |message: &Publish| {
        publisher.send(&Packet::Publish(message.clone()));
        match publisher.read() {
            Packet::Puback(ack) => ack.reason,
            other => panic!("{other:?}"),
        }
    };
    for (message, _) in messages.iter().rev() {
        assert_eq!(answer(message), ReasonCode::SUCCESS);
        take(&mut subscriber, 1);
    }
    assert!(has_hint(&node));

    let node = node.with_settings(&[]);
    for (message, reason) in &messages {
        assert_eq!(answer(message), *reason, "{message:?}");
    }
    subscriber.expect_nothing();
    assert!(!answer(&with_property(ForwardProperty::CorrelationData(b"\r\0"))).is_error());
    for (connect, reason) in [
        (
            willing(Version::V5, "c", "will\r"),
            ReasonCode::TOPIC_NAME_INVALID,
        ),
        (
            Connect::new(Version::V5, "c\r"),
            ReasonCode::CLIENT_IDENTIFIER_NOT_VALID,
        ),
    ] {
        assert_eq!(node.connect(connect).1.reason, reason);
    }
}

#[test]
fn each_subscription_identifier_gets_a_copy_with_its_own_qos() {
    for is_persistent in [false, true] {
        let node = Node::start();
        let mut subscriber = session(&node, "subscriber", is_persistent);
        for (filter, qos, id) in [
            ("home/lamp", QOS_1, Some(1)),
            ("#", QOS_0, Some(2)),
            ("+/+", QOS_0, Some(2)),
            ("home/+", QOS_0, None),
            ("+/lamp", QOS_1, None),
        ] {
            subscriber.send(&subscribe(filter, SubscriptionOptions::with_qos(qos), id));
            assert!(matches!(subscriber.read(), Packet::Suback(_)));
        }
        node.client("publisher")
            .publish_acked("home/lamp", QOS_1, 1, "on");
        let expected = [(vec![], QOS_1), (vec![1], QOS_1), (vec![2], QOS_0)];
        let copy = |it: Publish| {
            let mut ids = it.properties.subscription_ids.to_vec();
            ids.sort_unstable();
            (ids, it.qos)
        };
        let mut copies =
            Vec::from_iter(take(&mut subscriber, expected.len()).into_iter().map(copy));
        copies.sort();
        assert_eq!(copies, expected);
        subscriber.expect_nothing();
    }
}

#[test]
fn a_message_of_qos_0_does_not_overtake_a_stored_one_of_its_topic() {
    for (delay_ms, granted) in [(0, QOS_1), (20, QOS_1), (20, QOS_0)] {
        let node = Node::start();
        let (mut watcher, mut device) = (session(&node, "watcher", true), node.client("device"));
        watcher.subscribe("+", granted);
        node.delay_sessions(delay_ms);
        let qos = [QOS_1, QOS_0, QOS_0, QOS_1, QOS_0, QOS_1, QOS_1, QOS_0];
        let numbered = (1..).zip(qos);
        let packets =
            numbered.map(|(id, qos)| Packet::Publish(publish("t", qos, id, &id.to_string())));
        device.send_all(&Vec::from_iter(packets));
        node.pass(2 * TICK_MS);
        let payloads = take(&mut watcher, qos.len())
            .into_iter()
            .map(|it| it.payload[0]);
        assert_eq!(Vec::from_iter(payloads), b"12345678");
    }
}

#[test]
fn a_will_of_qos_1_precedes_the_next_connections_message_of_qos_0() {
    let node = Node::start();
    let mut watcher = session(&node, "watcher", true);
    watcher.subscribe("LWT", QOS_1);
    let mut connect = willing(Version::V5, "plug", "LWT");
    connect.will.as_mut().unwrap().qos = QOS_1;
    let (_old, _) = node.connect(connect.clone());
    let new = node.open(Version::V5, 1 << 16);
    let online = publish("LWT", QOS_0, 0, "Online");
    new.send_ahead(&[Packet::Connect(Box::new(connect)), Packet::Publish(online)]);
    node.pass(TICK_MS);
    assert_eq!(take(&mut watcher, 2)[1].payload, "Online");
}

#[test]
fn qos_0_alone_causes_no_command() {
    let node = Node::start();
    let (mut watcher, mut device) = (session(&node, "watcher", true), node.client("device"));
    watcher.subscribe("t", QOS_1);
    device.publish_acked("t", QOS_1, 1, "stored");
    take(&mut watcher, 1);
    let requests = node.requests_of(|| (0..3).for_each(|_| device.publish("t", QOS_0, 0, "x")));
    assert_eq!(requests.commands, 0);
    take(&mut watcher, 3);
}

/// A client whose SUBSCRIBE waits for this many retained messages, and a publisher.
fn dumping(node: &Node, count: usize, (is_persistent, qos): (bool, Qos)) -> (Client, Client) {
    node.retain((0..count).map(|it| format!("plant/{it}")), "kept");
    node.hold_retain();
    let mut dump = session(node, "dump", is_persistent);
    dump.subscribe("plant/#", qos);
    (dump, node.client("sensor"))
}

#[test]
fn live_messages_wait_behind_the_retained_ones_of_an_earlier_subscribe() {
    for kind in [(false, QOS_0), (false, QOS_1), (true, QOS_0), (true, QOS_1)] {
        let node = Node::start();
        let (mut dump, mut sensor) = dumping(&node, 300, kind);
        (0..3).for_each(|it| sensor.publish("plant/live", QOS_0, 0, &it.to_string()));
        node.release_retain();
        let all = take(&mut dump, 303);
        assert!(all[..300].iter().all(|it| it.retain), "{kind:?}");
        assert_eq!(
            Vec::from_iter(all[300..].iter().map(|it| it.payload[0])),
            b"012"
        );
        sensor.publish("plant/live", QOS_0, 0, "at once");
        dump.expect("plant/live", "at once");
    }
}

#[test]
fn a_stored_message_does_not_overtake_a_live_one_that_waits_behind_retained_ones() {
    let node = Node::start();
    let (mut watcher, mut device) = dumping(&node, 3, (true, QOS_1));
    device.publish("plant/LWT", QOS_0, 0, "Online");
    device.publish_acked("plant/LWT", QOS_1, 1, "Offline");
    node.release_retain();
    let live = take(&mut watcher, 5).into_iter().filter(|it| !it.retain);
    assert_eq!(
        Vec::from_iter(live.map(|it| it.payload)),
        ["Online", "Offline"]
    );
}

#[test]
fn an_unsubscribe_waits_for_the_retained_messages_of_its_filter_while_they_are_available() {
    for (is_persistent, is_available) in [(false, true), (true, true), (false, false)] {
        let node = Node::start();
        let (mut fetching, _) = dumping(&node, 300, (is_persistent, QOS_0));
        fetching.send(&unsubscribe("plant/#"));
        node.pass(TICK_MS);
        if is_available {
            node.release_retain();
            take(&mut fetching, 300);
        }
        let answer = fetching.read_within(1_000 + 2 * TICK_MS);
        assert!(matches!(answer, Packet::Unsuback(_)), "{answer:?}");
    }
}

#[test]
fn live_messages_go_ahead_while_retained_ones_are_unavailable() {
    let node = Node::start();
    let (mut dump, mut sensor) = dumping(&node, 2, (false, QOS_0));
    sensor.publish("plant/live", QOS_0, 0, "late");
    node.pass(900);
    dump.expect_nothing();
    node.pass(100 + 2 * TICK_MS);
    dump.expect("plant/live", "late");
    node.release_retain();
    assert!(take(&mut dump, 2).iter().all(|it| it.retain));
}

#[test]
fn more_live_messages_than_may_wait_end_no_session() {
    let node = Node::of(Setup::default());
    node.set(Settings::default().with(|it| it.session_inbox_size = Some(8)));
    let (mut dump, mut sensor) = dumping(&node, 2, (false, QOS_1));
    (1..=40).for_each(|id| sensor.publish_acked("plant/live", QOS_1, id, &id.to_string()));
    let payloads = take(&mut dump, 40).into_iter().map(|it| it.payload);
    assert!(payloads.eq((1..=40).map(|it| it.to_string())));
    assert_eq!(node.count(EventKind::Overflowed), 0);
}

#[test]
fn a_remaining_length_with_spare_bytes_is_accepted_except_in_mqtt_5() {
    for version in [Version::V31, Version::V311, Version::V5] {
        let node = Node::start();
        let mut client = node.client_of(version, "c");
        client.send_bytes(&[0xC0, 0x80, 0x00]);
        match version {
            Version::V5 => assert_eq!(client.read_end(), Some(ReasonCode::MALFORMED_PACKET)),
            _ => assert!(matches!(client.read(), Packet::Pingresp)),
        }

        let mut padded = node.open(version, 1 << 16);
        let connect = padded.encode(&[Packet::Connect(Box::new(Connect::new(version, "d")))]);
        padded.send_bytes(&[&[connect[0], connect[1] | 0x80, 0x80, 0], &connect[2..]].concat());
        assert_eq!(
            padded.read_connack().reason.is_error(),
            version == Version::V5
        );
    }
}
