//! Retained messages, and their order with live ones.

use std::num::NonZeroU16;

use bifrust_model::{EventKind, Settings};
use bifrust_mqtt_codec::{
    Ack, Connect, Packet, Publish, Qos, ReasonCode, RetainHandling, Subscribe, Subscription,
    SubscriptionOptions, Version,
};

use crate::client::{packet_id, publish, staying};
use crate::node::{Client, LIVE_WAITS_MS, Node};

/// A retained message that found the queue of a persistent session full is offered again within this many milliseconds.
const RETRY_MS: u64 = 500;

fn retain(client: &mut Client, topic: &str, payload: &str) {
    client.send(&Packet::Publish(Publish {
        retain: true,
        ..publish(topic, Qos::AtLeastOnce, 1, payload)
    }));
    assert!(matches!(client.read(), Packet::Puback(ack) if !ack.reason.is_error()));
}

#[test]
fn the_last_message_comes_at_subscribe() {
    let node = Node::start();
    let mut publisher = node.client("p");
    for payload in ["old", "new"] {
        retain(&mut publisher, "r/a", payload);
    }
    retain(&mut publisher, "r/b", "cleared");
    retain(&mut publisher, "r/b", "");
    let mut client = node.client("c");
    client.subscribe("r/#", Qos::AtLeastOnce);
    assert!(client.expect("r/a", "new").retain);
    client.expect_nothing();
    retain(&mut publisher, "r/a", "live");
    assert!(
        !client.expect("r/a", "live").retain,
        "live copies do not keep RETAIN"
    );
}

#[test]
fn many_come_page_by_page() {
    let node = Node::start();
    let mut publisher = node.client("p");
    let count = 1000;
    for i in 0..count {
        retain(&mut publisher, &format!("r/{i:04}"), &i.to_string());
    }
    for connect in [
        staying(Version::V5, "stays"),
        Connect::new(Version::V5, "goes"),
    ] {
        let (mut client, _) = node.connect(connect);
        client.subscribe("r/+", Qos::AtLeastOnce);
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..count {
            let Packet::Publish(publish) = client.read() else {
                panic!("not a message");
            };
            client.send(&Packet::Puback(Ack::success(publish.packet_id.unwrap())));
            assert!(publish.retain);
            assert!(seen.insert(publish.topic.to_string()));
        }
        client.expect_nothing();
    }
}

/// Subscribes to several filters in one packet.
fn subscribe_to(client: &mut Client, filters: &[&str]) {
    let filters: Vec<_> = (filters.iter())
        .map(|filter| (*filter, Qos::AtLeastOnce))
        .collect();
    subscribe_with(client, &filters);
}

/// Subscribes to several filters in one packet, with a QoS for each filter.
fn subscribe_with(client: &mut Client, filters: &[(&str, Qos)]) {
    let subscriptions = filters.iter().map(|(filter, qos)| Subscription {
        filter: (*filter).into(),
        options: SubscriptionOptions::with_qos(*qos),
    });
    client.send(&Packet::Subscribe(Subscribe {
        packet_id: packet_id(9),
        subscriptions: subscriptions.collect(),
        subscription_id: None,
        user_properties: Default::default(),
    }));
    assert!(matches!(client.read(), Packet::Suback(_)));
}

#[test]
fn overlapping_filters_bring_their_messages_as_if_each_were_alone() {
    // MQTT-3.3.1-9, 3.8.4-5.
    let node = Node::start();
    let mut publisher = node.client("p");
    retain(&mut publisher, "r/a", "x");
    for connect in [
        staying(Version::V5, "stays"),
        Connect::new(Version::V5, "goes"),
    ] {
        let (mut client, _) = node.connect(connect);
        subscribe_to(&mut client, &["r/a", "r/+", "r/#"]);
        for _ in 0..3 {
            assert!(client.expect("r/a", "x").retain);
        }
        client.expect_nothing();
    }
}

#[test]
fn a_repeated_subscribe_brings_all_again_while_the_first_is_served() {
    let node = Node::start();
    let mut publisher = node.client("p");
    let count = 500;
    for i in 0..count {
        retain(&mut publisher, &format!("r/{i}"), "x");
    }
    for connect in [
        staying(Version::V5, "stays"),
        Connect::new(Version::V5, "goes"),
    ] {
        let (mut client, _) = node.connect(connect);
        let options = SubscriptionOptions::with_qos(Qos::AtMostOnce);
        for id in [1, 2] {
            client.send_ahead(&[Packet::Subscribe(Subscribe {
                packet_id: packet_id(id),
                subscriptions: vec![Subscription {
                    filter: "r/#".into(),
                    options,
                }],
                subscription_id: Some(id.into()),
                user_properties: Default::default(),
            })]);
        }
        let mut seen = std::collections::BTreeSet::new();
        while seen.len() < count {
            if let Packet::Publish(publish) = client.read()
                && publish.properties.subscription_ids.as_slice() == [2]
            {
                seen.insert(publish.topic.to_string());
            }
        }
    }
}

#[test]
fn a_session_that_comes_back_gets_the_retained_messages_it_was_promised() {
    let room = 50;
    let node =
        Node::with_one_shard(Settings::default().with(|it| it.session_inbox_size = Some(room)));
    let mut publisher = node.client("p");
    let count = 4 * room as usize;
    for i in 0..count {
        retain(&mut publisher, &format!("r/{i}"), "x");
    }
    let (mut client, _) = node.connect(staying(Version::V5, "c"));
    client.subscribe("r/#", Qos::AtLeastOnce);
    // Fewer than half of them fit into the queue before the client acknowledges some.
    client.close();
    let (mut client, connack) = node.connect(staying(Version::V5, "c"));
    assert!(connack.session_present);
    let mut seen = std::collections::BTreeSet::new();
    while seen.len() < count {
        let Packet::Publish(publish) = client.read_within(RETRY_MS) else {
            panic!("not a message");
        };
        client.send(&Packet::Puback(Ack::success(publish.packet_id.unwrap())));
        seen.insert(publish.topic.to_string());
    }
}

#[test]
fn retain_handling_is_obeyed() {
    let node = Node::start();
    let mut publisher = node.client("p");
    retain(&mut publisher, "r", "x");
    let mut client = node.client("c");
    let mut subscribe = |handling, comes: bool| {
        let options = SubscriptionOptions {
            retain_handling: handling,
            ..SubscriptionOptions::with_qos(Qos::AtMostOnce)
        };
        client.subscribe_with("r", options, Some(3));
        if comes {
            let got = client.expect("r", "x");
            assert_eq!(got.properties.subscription_ids.as_slice(), [3]);
        }
        client.expect_nothing();
    };
    subscribe(RetainHandling::DoNotSend, false);
    subscribe(RetainHandling::SendIfNew, false);
    subscribe(RetainHandling::SendAtSubscribe, true);
}

/// A broker with a persistent session that refuses messages of one topic.
fn refusing(node: &Node) -> Client {
    let (mut kept, _) = node.connect(staying(Version::V5, "kept"));
    kept.subscribe("refused", Qos::ExactlyOnce);
    node.client("c")
}

#[test]
fn what_is_stored_cannot_be_refused_any_more() {
    for qos in [Qos::AtLeastOnce, Qos::ExactlyOnce] {
        let node = Node::start();
        let mut client = refusing(&node);
        client.publish("refused", qos, 1, "plain");
        let (Packet::Puback(ack) | Packet::Pubrec(ack)) = client.read() else {
            panic!("no answer");
        };
        assert_eq!(ack.reason, ReasonCode::QUOTA_EXCEEDED);
        // New subscribers see the retained copy, so the publish cannot count as refused (guarantee
        // C3).
        let node = Node::start();
        let mut client = refusing(&node);
        client.send(&Packet::Publish(Publish {
            retain: true,
            ..publish("refused", qos, 1, "retained")
        }));
        client.expect_silence();
        node.pass(10_000); // The publish timeout.
        let answer = client.try_read();
        assert!(matches!(answer, None | Some(Packet::Disconnect(_))));
        let mut later = node.client("later");
        later.subscribe("refused", Qos::AtMostOnce);
        later.expect("refused", "retained");
    }
}

/// Topic and payload of all messages up to one with the topic `end`.
fn read_to_the_end(client: &mut Client) -> Vec<(String, String, bool)> {
    let mut read = Vec::new();
    loop {
        let Packet::Publish(publish) = client.read_within(RETRY_MS) else {
            panic!("not a message");
        };
        if let Some(id) = publish.packet_id {
            client.send(&Packet::Puback(Ack::success(id)));
        }
        if &*publish.topic == "end" {
            return read;
        }
        let payload = String::from_utf8_lossy(&publish.payload).into_owned();
        read.push((publish.topic.to_string(), payload, publish.retain));
    }
}

/// A persistent session whose queue is full of retained messages, so that the broker does not read
/// those of `filter` until the client reads.
fn subscribed_with_a_full_queue(
    node: &Node,
    publisher: &mut Client,
    filter: (&str, Qos),
) -> Client {
    for topic in ["first/a", "first/b", "first/c", "first/d", "end"] {
        retain(publisher, topic, "x");
    }
    let (mut client, _) = node.connect(staying(Version::V5, "c"));
    let [first, end] = ["first/+", "end"].map(|filter| (filter, Qos::AtLeastOnce));
    subscribe_with(&mut client, &[first, filter, end]);
    client
}

fn small_queue() -> Settings {
    Settings::default().with(|it| it.session_inbox_size = Some(2))
}

#[test]
fn a_message_that_came_live_before_its_retained_copy_was_found_comes_once() {
    let node = Node::with_one_shard(small_queue());
    let mut publisher = node.client("p");
    let state = ("state", Qos::AtMostOnce);
    let mut client = subscribed_with_a_full_queue(&node, &mut publisher, state);
    retain(&mut publisher, "state", "new");
    let read = read_to_the_end(&mut client);
    let copies = read.iter().filter(|(topic, ..)| topic == "state");
    assert_eq!(
        copies.collect::<Vec<_>>(),
        [&("state".to_owned(), "new".to_owned(), false)]
    );
}

#[test]
fn a_message_whose_live_copy_was_refused_comes_as_retained() {
    let node = Node::with_one_shard(small_queue());
    let mut publisher = node.client("p");
    let refused = ("refused", Qos::AtLeastOnce);
    let mut client = subscribed_with_a_full_queue(&node, &mut publisher, refused);
    let stored = node.count(EventKind::MsgRetained);
    publisher.send(&Packet::Publish(Publish {
        retain: true,
        ..publish("refused", Qos::AtLeastOnce, 1, "new")
    }));
    assert_eq!(node.count(EventKind::MsgRetained), stored + 1);
    for topic in ["first/a", "first/b", "first/c", "first/d", "end"] {
        client.expect(topic, "x");
        node.pass(RETRY_MS);
    }
    // The scan waits for the live copy until its publisher has run out of time.
    node.pass(10_000);
    assert!(client.expect("refused", "new").retain);
}

#[test]
fn a_retained_message_that_waits_is_left_out_when_a_newer_one_overtakes_it() {
    let node = Node::start();
    let mut publisher = node.client("p");
    for (id, is_resumed) in [("stays", false), ("returns", true)] {
        let topic = |name: &str| format!("{id}/{name}");
        retain(&mut publisher, &topic("a"), "in flight");
        retain(&mut publisher, &topic("b"), "old");
        let mut connect = staying(Version::V5, id);
        connect.properties.receive_maximum = NonZeroU16::new(1);
        let (mut client, _) = node.connect(connect.clone());
        client.subscribe("end", Qos::AtLeastOnce);
        client.subscribe(&topic("+"), Qos::AtLeastOnce);
        // Both are in the queue now, and the second one waits for the PUBACK of the first.
        let mut first = client.read();
        if is_resumed {
            client.expect_nothing();
            client.close();
            client = node.connect(connect).0;
            first = client.read();
        }
        let Packet::Publish(first) = first else {
            panic!("not a message");
        };
        publisher.send(&Packet::Publish(Publish {
            retain: true,
            ..publish(&topic("b"), Qos::AtMostOnce, 0, "new")
        }));
        node.pass(LIVE_WAITS_MS);
        client.expect(&topic("b"), "new");
        publisher.publish("end", Qos::AtLeastOnce, 1, "");
        client.send(&Packet::Puback(Ack::success(first.packet_id.unwrap())));
        let read = read_to_the_end(&mut client);
        let is_old = |(_, payload, _): &(String, String, bool)| payload == "old";
        assert!(!read.iter().any(is_old), "{id}: {read:?}");
        assert!(matches!(publisher.read(), Packet::Puback(_)));
    }
}

#[test]
fn what_came_through_a_group_comes_as_retained_all_the_same() {
    let node = Node::with_one_shard(Settings::default());
    let mut publisher = node.client("p");
    let group = "$share/g/r/last";
    let mut leaving = node.client("leaving");
    leaving.subscribe(group, Qos::AtLeastOnce);
    for i in 0..400 {
        retain(&mut publisher, &format!("r/{i:03}"), "x");
    }
    retain(&mut publisher, "r/last", "x");
    assert!(matches!(leaving.read(), Packet::Publish(_))); // never acknowledged
    let mut connect = Connect::new(Version::V5, "c");
    connect.properties.receive_maximum = NonZeroU16::new(1);
    let (mut client, _) = node.connect(connect);
    client.subscribe(group, Qos::AtLeastOnce);
    // This member reads too slowly to have read them all when the other one leaves.
    client.subscribe("r/+", Qos::AtLeastOnce);
    leaving.send_bytes(&[0xE0, 0x00]);
    leaving.read_end();
    assert_eq!(node.count(EventKind::ByClient), 1);
    node.pass(LIVE_WAITS_MS);
    let mut copies = Vec::new();
    for _ in 0..402 {
        let Packet::Publish(publish) = client.read() else {
            panic!("not a message");
        };
        client.send(&Packet::Puback(Ack::success(publish.packet_id.unwrap())));
        if &*publish.topic == "r/last" {
            copies.push(publish.retain);
        }
    }
    assert_eq!(copies, [false, true]);
}

#[test]
fn a_small_queue_takes_live_messages_between_retained_ones() {
    let settings = Settings::default().with(|it| it.session_inbox_size = Some(10));
    let node = Node::with_one_shard(settings);
    let mut publisher = node.client("p");
    for i in 0..500 {
        retain(&mut publisher, &format!("r/{i:03}"), "x");
    }
    let mut client = node.client("c");
    client.subscribe("live", Qos::AtLeastOnce);
    client.send(&Packet::Subscribe(Subscribe {
        packet_id: packet_id(2),
        subscriptions: vec![Subscription {
            filter: "r/+".into(),
            options: SubscriptionOptions::with_qos(Qos::AtLeastOnce),
        }],
        subscription_id: None,
        user_properties: Default::default(),
    }));
    let (mut live, mut retained) = (0, 0);
    while retained < 500 || live < 800 {
        if live % 8 == 0 && live < 800 {
            for id in 1..=8 {
                publisher.publish("live", Qos::AtLeastOnce, id, "x");
            }
            for _ in 1..=8 {
                assert!(matches!(publisher.read(), Packet::Puback(_)));
            }
        }
        let before = live;
        while live == before || live % 8 != 0 {
            match client.read() {
                Packet::Publish(publish) => {
                    client.send(&Packet::Puback(Ack::success(publish.packet_id.unwrap())));
                    if publish.retain {
                        retained += 1
                    } else {
                        live += 1
                    }
                }
                Packet::Suback(_) => {}
                other => panic!("{other:?}"),
            }
            if live == 800 {
                break;
            }
        }
    }
}
