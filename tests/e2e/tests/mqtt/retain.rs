//! Retained messages.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::client::{PATIENCE, SILENCE};
use bifrust_e2e::wire::{self, AckKind, Properties};
use bifrust_e2e::{
    Broker, Client, Connect, Filter, Packet, Property, Publish, Received, Tenant, VERSIONS, Version,
};

#[test]
fn retained_message_meets_new_subscribers() {
    let broker = Broker::start();
    for version in VERSIONS {
        let mut writer = broker.connect(&Connect::new(version, "writer"));
        for qos in 0..=2 {
            let topic = format!("r/{version:?}/{qos}");
            let mut live = broker.connect(&Connect::v5("live"));
            live.subscribe_all(&[Filter::new(&topic, 2).retain_handling(2)]);
            writer.publish(&Publish::new(&topic, "old").qos(qos).retain());
            writer.publish(&Publish::new(&topic, "new").qos(qos).retain());
            assert_eq!(live.receive_texts(2), ["old", "new"]);
            if qos == 0 {
                // QoS 0 does not guarantee when a message is retained, so the test waits for it.
                wait_for_retained(&broker, &topic, Some("new"));
            }
            for granted in 0..=2 {
                let mut reader = broker.connect(&Connect::new(version, "reader"));
                reader.subscribe(&topic, granted);
                let got = reader.receive(); // MQTT-3.3.1-6, -8 (3.1.1), MQTT-3.8.4-4
                assert_eq!((got.text().as_str(), got.retain), ("new", true), "{topic}");
                assert_eq!(got.qos, qos.min(granted));
                reader.expect_silence();
            }
        }
    }
}

/// Subscribes repeatedly until the retained message has this value; `None` means that there is
/// none.
fn wait_for_retained(broker: &Broker, topic: &str, value: Option<&str>) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let mut client = broker.connect(&Connect::v5("waiting"));
        client.subscribe(topic, 1);
        let found = match client.poll(Instant::now() + SILENCE) {
            Received::Packet(Packet::Publish(publish)) => Some(publish.text()),
            _ => None,
        };
        if found.as_deref() == value {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "{topic} is {found:?}, never {value:?}"
        );
    }
}

#[test]
fn standing_subscribers_see_it_without_the_flag() {
    let tenant = Tenant::create();
    for version in VERSIONS {
        let mut client = tenant.connect(&Connect::new(version, "client"));
        client.subscribe("standing", 1);
        client.publish(&Publish::new("standing", "x").qos(1).retain());
        assert!(!client.receive().retain); // MQTT-3.3.1-9 of 3.1.1
        client.publish(&Publish::new("standing", "").qos(1).retain());
        let got = client.receive();
        assert!(got.payload.is_empty() && !got.retain); // MQTT-3.3.1-7: delivered as usual
    }
    let mut client = tenant.connect(&Connect::v5("client"));
    client.subscribe_all(&[Filter::new("standing", 1).retain_as_published()]);
    client.publish(&Publish::new("standing", "x").qos(1).retain());
    assert!(client.receive().retain); // MQTT-3.3.1-13
    client.publish(&Publish::new("standing", "x").qos(1));
    assert!(!client.receive().retain);
}

#[test]
fn a_message_published_after_suback_comes_once_and_live() {
    let broker = Broker::start();
    let mut writer = broker.connect(&Connect::v5("writer"));
    for version in VERSIONS {
        for connect in [
            Connect::new(version, "goes"),
            Connect::persistent(version, "stays"),
        ] {
            for qos in 0..=2 {
                publish_after_suback(&broker, &mut writer, &connect, qos);
            }
        }
    }
}

/// Publishes directly after SUBACK, while the broker still looks for retained messages. It looks
/// for the topic's own message later if the packet has more filters before it.
fn publish_after_suback(broker: &Broker, writer: &mut Client, connect: &Connect, qos: u8) {
    let readers = (0..32).map(|round| {
        let topic = format!("{}/{:?}/{qos}/{round}", connect.client_id, connect.version);
        writer.publish(&Publish::new(&topic, "old").qos(1).retain());
        let mut connect = connect.clone();
        connect.client_id.clone_from(&topic);
        let mut reader = broker.connect(&connect);
        let others = (0..round % 8).map(|other| Filter::new(format!("other/{other}"), 1));
        let filters: Vec<_> = others.chain([Filter::new(&topic, 2)]).collect();
        reader.subscribe_all(&filters);
        writer.publish(&Publish::new(&topic, "new").qos(qos).retain());
        reader
    });
    let readers: Vec<_> = readers.collect();
    thread::sleep(SILENCE); // time for a second copy, which must not arrive
    for mut reader in readers {
        reader.ping();
        let mut got = Vec::new();
        while let Received::Packet(packet) = reader.poll(Instant::now()) {
            let Packet::Publish(publish) = packet else {
                panic!("a message expected: {packet:?}");
            };
            got.push((publish.text(), publish.retain));
        }
        let new = ("new".to_owned(), false); // MQTT-3.3.1-9 of 3.1.1, MQTT-3.3.1-12
        let old = ("old".to_owned(), true);
        // The old value may have been replaced before the broker looked for it.
        let is_right = got == [new.clone()] || got == [old, new];
        assert!(is_right, "{:?}, QoS {qos}: {got:?}", connect.client_id);
    }
}

/// In a cluster, a retained message of QoS 0 waits for its copy too. A node in memory cannot show that.
#[test]
fn subscribe_and_unsubscribe_overtake_no_earlier_publish() {
    let (tenant, version) = (Tenant::create(), Version::V5);
    for connect in [Connect::v5("goes"), Connect::persistent(version, "stays")] {
        let mut client = tenant.connect(&connect);
        for round in 0..20 {
            let topic = format!("{}/{round}", connect.client_id);
            let publish = |text| Publish::new(&topic, text).retain().encode(version);
            let filters = [Filter::new(&topic, 0).retain_handling(2)];
            let packets = [
                publish("before"),
                wire::subscribe(version, 1, &filters, &Properties::default()),
                publish("between"),
                wire::unsubscribe(version, 2, &[&topic]),
                publish("after"),
            ];
            client.send(&packets.concat());
            let packets = [(); 3].map(|()| client.next_packet());
            let texts = packets.iter().filter_map(|packet| match packet {
                Packet::Publish(publish) => Some(publish.text()),
                _ => None,
            });
            assert_eq!(Vec::from_iter(texts), ["between"], "{packets:?}");
        }
        client.expect_silence();
    }
}

#[test]
fn empty_payload_clears() {
    let broker = Broker::start();
    for version in VERSIONS {
        let mut client = broker.connect(&Connect::new(version, "client"));
        for qos in 0..=2 {
            client.publish(&Publish::new("clear", "x").qos(1).retain());
            client.publish(&Publish::new("clear", "").qos(qos).retain()); // MQTT-3.3.1-10 (3.1.1)
            if qos == 0 {
                wait_for_retained(&broker, "clear", None);
            }
            client.publish(&Publish::new("clear", "not kept").qos(1)); // MQTT-3.3.1-8
            client.subscribe("clear", 1);
            client.expect_silence();
            client.unsubscribe(&["clear"]);
        }
    }
}

#[test]
fn retain_handling_chooses() {
    let tenant = Tenant::create();
    let mut client = tenant.connect(&Connect::v5("client"));
    client.publish(&Publish::new("h", "x").qos(1).retain());
    client.subscribe_all(&[Filter::new("h", 1).retain_handling(2)]);
    client.expect_silence(); // MQTT-3.3.1-11
    client.subscribe_all(&[Filter::new("h", 1).retain_handling(1)]);
    client.expect_silence(); // MQTT-3.3.1-10: the subscription existed
    client.subscribe_all(&[Filter::new("h", 1).retain_handling(0)]);
    assert!(client.receive().retain); // MQTT-3.3.1-9, MQTT-3.8.4-4
    client.unsubscribe(&["h"]);
    client.subscribe_all(&[Filter::new("h", 1).retain_handling(1)]);
    assert!(client.receive().retain);
    client.expect_silence();
    // v3 repeats them at every SUBSCRIBE (MQTT-3.8.4-3 of 3.1.1).
    let mut old = tenant.connect(&Connect::v3("old"));
    for _ in 0..2 {
        old.subscribe("h", 1);
        assert!(old.receive().retain);
    }
}

#[test]
fn wildcards_find_all_that_match() {
    let tenant = Tenant::create();
    for version in VERSIONS {
        let root = format!("wild{version:?}");
        let mut client = tenant.connect(&Connect::new(version, "client"));
        for topic in ["a", "a/b", "a/b/c", "x/b", "/", "b//c", ""] {
            let topic = format!("{root}/{topic}");
            client.publish(&Publish::new(&topic, &topic).qos(1).retain());
        }
        client.publish(&Publish::new(&root, &root).qos(1).retain());
        client.publish(&Publish::new(format!("$hidden/{root}"), "x").qos(1).retain());
        let cases: [(&str, &[&str]); 6] = [
            (
                "/#",
                &["", "/", "/a", "/a/b", "/a/b/c", "/b//c", "/x/b", "//"],
            ),
            ("/+", &["/", "/a"]),
            ("/+/b", &["/a/b", "/x/b"]),
            ("/a/#", &["/a", "/a/b", "/a/b/c"]),
            ("/+/+", &["//", "/a/b", "/x/b"]),
            ("/b/+/c", &["/b//c"]),
        ];
        for (filter, expected) in cases {
            let filter = format!("{root}{filter}");
            client.subscribe(&filter, 1);
            let mut expected: Vec<String> = expected
                .iter()
                .map(|rest| format!("{root}{rest}"))
                .collect();
            let mut got: Vec<String> = (0..expected.len())
                .map(|_| client.receive().topic)
                .collect();
            expected.sort();
            got.sort();
            assert_eq!(got, expected, "{filter}");
            client.expect_silence();
            client.unsubscribe(&[&filter]);
        }
        client.subscribe(&format!("+/{root}"), 1); // MQTT-4.7.2-1
        client.expect_silence();
        client.subscribe(&format!("$hidden/{root}"), 1);
        assert!(client.receive().retain);
    }
}

#[test]
fn all_properties_are_kept() {
    let broker = Broker::start();
    let mut client = broker.connect(&Connect::v5("client"));
    let sent = Publish::new("kept", "x")
        .qos(2)
        .retain()
        .property(Property::PayloadFormat(1))
        .property(Property::ContentType("text/plain".into()))
        .property(Property::ResponseTopic("answer".into()))
        .property(Property::CorrelationData(vec![1, 2]))
        .property(Property::User("b".into(), "1".into()))
        .property(Property::User("a".into(), "2".into()));
    client.publish(&sent);
    let id = Properties(vec![Property::SubscriptionId(7)]);
    client.subscribe_with(&[Filter::new("kept", 2)], &id);
    let got = client.receive();
    assert_eq!((got.qos, got.retain), (2, true));
    for property in &sent.properties.0 {
        assert!(got.properties.has(property), "{property:?} in {got:?}");
    }
    assert_eq!(got.properties.subscription_ids(), [7]);
    let expected = [("b", "1"), ("a", "2")].map(|(k, v)| (k.to_owned(), v.to_owned()));
    assert_eq!(got.properties.user(), expected);
}

#[test]
fn retained_messages_expire() {
    let tenant = Tenant::create();
    let mut client = tenant.connect(&Connect::v5("client"));
    let publish = |topic: &str, seconds| {
        Publish::new(topic, "x")
            .qos(1)
            .retain()
            .property(Property::MessageExpiry(seconds))
    };
    client.publish(&publish("expiry/short", 1));
    client.publish(&publish("expiry/long", 1000));
    // The passing of time is what is tested. The clocks of several nodes differ by up to 0.8 s.
    thread::sleep(Duration::from_secs(3));
    client.subscribe("expiry/#", 1);
    let got = client.receive();
    assert_eq!(got.topic, "expiry/long", "MQTT-3.3.2-5");
    let left = got.properties.find(|p| match p {
        Property::MessageExpiry(seconds) => Some(*seconds),
        _ => None,
    });
    assert!(
        (900..=998).contains(&left.expect("MQTT-3.3.2-6")),
        "{left:?}"
    );
    client.expect_silence();
}

#[test]
fn retained_messages_outlive_restarts() {
    let mut broker = Broker::start();
    for is_killed in [false, true] {
        let mut client = broker.connect(&Connect::v5("client"));
        for index in 0..20 {
            let topic = format!("durable/{index}");
            let text = format!("{index} {is_killed}");
            client.publish(&Publish::new(topic, text).qos(1 + index % 2).retain());
        }
        client.publish(&Publish::new("durable/0", "").qos(1).retain());
        if is_killed {
            broker.kill();
        } else {
            assert!(broker.terminate().success());
        }
        broker.restart();
        let mut client = broker.connect(&Connect::v3("client"));
        client.subscribe("durable/#", 2);
        let mut got = client.receive_texts(19);
        let mut expected: Vec<String> = (1..20)
            .map(|index| format!("{index} {is_killed}"))
            .collect();
        got.sort();
        expected.sort();
        assert_eq!(got, expected);
        client.expect_silence();
    }
}

#[test]
fn many_retained_messages_are_streamed() {
    let tenant = Tenant::create();
    let mut writer = tenant.connect(&Connect::v5("writer"));
    let payload = vec![b'x'; 2000];
    for index in 0..3000_u16 {
        writer.send_publish(
            &Publish::new(format!("many/{index}"), &payload)
                .qos(1)
                .retain()
                .id(index + 1),
        );
        if index % 500 == 499 {
            for id in index - 499..=index {
                writer.expect_ack(bifrust_e2e::AckKind::Puback, id + 1);
            }
        }
    }
    for connect in [
        Connect::v3("v3"),
        Connect::v5("v5"),
        Connect::v5("narrow").receive_maximum(3),
        Connect::persistent(Version::V3, "kept"),
        Connect::persistent(Version::V5, "kept5").receive_maximum(10),
    ] {
        for qos in [0, 1] {
            let mut reader = tenant.connect(&connect);
            reader.subscribe("many/+", qos);
            let mut topics: Vec<String> = (0..3000).map(|_| reader.receive().topic).collect();
            topics.sort();
            topics.dedup();
            assert_eq!(topics.len(), 3000, "{} at QoS {qos}", connect.client_id);
            reader.expect_silence();
            reader.unsubscribe(&["many/+"]);
        }
    }
}

/// Sets the flag when it is dropped.
struct Ending<'a>(&'a AtomicBool);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn live_and_retained_never_leave_a_gap() {
    never_goes_back(0);
}

#[test]
fn publishes_that_wait_are_not_overtaken_by_retained_ones() {
    never_goes_back(60);
}

/// C3: each subscriber sees every acknowledged value or a newer one, and never an older one again.
/// Values published after its SUBACK arrive without a gap; before that, some may arrive through the
/// route of a connection that has just ended. A flood of messages for other clients keeps the
/// broker's shards busy.
fn never_goes_back(others: usize) {
    let broker = Broker::start();
    let stop = AtomicBool::new(false);
    let newest = AtomicU32::new(0);
    let subscribe = |index| {
        let mut client = broker.connect(&Connect::v5(format!("other{index}")));
        client.subscribe("flood", 0);
        client
    };
    let _unread: Vec<_> = (0..others).map(subscribe).collect();
    thread::scope(|scope| {
        let broker = &broker;
        let (stop, newest) = (&stop, &newest);
        if others > 0 {
            scope.spawn(move || {
                let mut client = broker.connect(&Connect::v5("flooder"));
                let burst = Publish::new("flood", "x").encode(Version::V5).repeat(100);
                while !stop.load(Ordering::Relaxed) {
                    client.send(&burst);
                    client.ping();
                }
            });
        }
        let writer = scope.spawn(move || {
            let mut writer = broker.connect(&Connect::v5("writer"));
            let mut value = 0_u32;
            while !stop.load(Ordering::Relaxed) {
                value += 1;
                newest.store(value, Ordering::SeqCst);
                writer.publish(&Publish::new("gap", value.to_string()).qos(1).retain());
            }
            value
        });
        // Stops the writer even if a check fails; otherwise it would run for ever.
        let ending = Ending(stop);
        let value = |publish: &Publish| publish.text().parse::<u32>().expect("a number");
        for round in 0..40 {
            let mut reader = broker.connect(&Connect::v5(format!("reader{}", round % 4)));
            reader.subscribe("gap", 1);
            let before = newest.load(Ordering::SeqCst);
            let mut last = value(&reader.receive());
            assert!(last <= before + 1, "{last} comes first, after {before}");
            for _ in 0..10 {
                let got = reader.receive();
                let next = value(&got);
                let is_whole = next <= last.max(before) + 1;
                assert!(next >= last && is_whole, "{last}, {before} then {got:?}");
                last = next;
            }
        }
        drop(ending);
        let last = writer.join().expect("the writer ran");
        let mut reader = broker.connect(&Connect::v5("reader"));
        reader.subscribe("gap", 1);
        // Live messages for the route of the previous reader may still be on their way. A retained one must be the last.
        let (mut seen, mut got) = (0, reader.receive());
        while !got.retain && value(&got) < last {
            assert!(value(&got) > seen, "{seen} then {got:?}");
            (seen, got) = (value(&got), reader.receive());
        }
        assert_eq!(value(&got), last, "{got:?}");
    });
}

#[test]
fn what_a_killed_broker_still_owed_comes_when_the_session_is_resumed() {
    let mut broker = Broker::builder().setting("SessionInboxSize", 20).start();
    let mut writer = broker.connect(&Connect::v5("writer"));
    let topics: BTreeSet<String> = (0..100).map(|number| format!("owed/{number}")).collect();
    for topic in &topics {
        writer.publish(&Publish::new(topic, "x").qos(1).retain());
    }
    let connect = Connect::persistent(Version::V5, "reader");
    let mut reader = broker.connect(&connect);
    reader.subscribe("owed/#", 1); // SUBACK guarantees the retained messages
    broker.kill();
    broker.restart();
    let mut reader = broker.connect(&connect);
    assert!(reader.is_present);
    let mut seen = BTreeSet::new();
    while seen != topics {
        seen.insert(reader.receive().topic);
    }
}

#[test]
fn a_small_queue_takes_many_retained_messages_bit_by_bit() {
    let tenant = Tenant::with_settings(&["SessionInboxSize=10"]);
    let mut writer = tenant.connect(&Connect::v5("writer"));
    let topics: BTreeSet<String> = (0..500).map(|number| format!("many/{number}")).collect();
    for topic in &topics {
        writer.publish(&Publish::new(topic, "x").qos(1).retain());
    }
    for version in VERSIONS {
        for qos in 0..=2 {
            let mut reader = tenant.connect(&Connect::new(version, "reader"));
            reader.subscribe("many/#", qos);
            let seen = topics.iter().map(|_| reader.receive().topic);
            assert_eq!(
                seen.collect::<BTreeSet<_>>(),
                topics,
                "{version:?}, QoS {qos}"
            );
        }
    }
}

#[test]
fn a_publish_repeated_after_a_kill_does_not_replace_a_newer_one() {
    let mut broker = Broker::start();
    let connect = Connect::persistent(Version::V5, "older");
    let older = Publish::new("state", "older").qos(2).id(1).retain();
    let mut client = broker.connect(&connect);
    client.send_publish(&older);
    client.expect_ack(AckKind::Pubrec, 1); // the client ignores this PUBREC
    broker.kill();
    broker.restart();
    let mut newer = broker.connect(&Connect::v5("newer"));
    newer.publish(&Publish::new("state", "newer").qos(1).retain());
    let mut client = broker.connect(&connect);
    client.send_publish(&older.dup());
    client.expect_ack(AckKind::Pubrec, 1);
    let mut reader = broker.connect(&Connect::v5("reader"));
    reader.subscribe("state", 1);
    assert_eq!(reader.receive().text(), "newer");
    // A client that has lost its state uses the identifier for a new message.
    broker.kill();
    broker.restart();
    let mut client = broker.connect(&connect);
    client.send_publish(&Publish::new("state", "newest").qos(2).id(1).retain());
    client.expect_ack(AckKind::Pubrec, 1);
    let mut reader = broker.connect(&Connect::v5("reader"));
    reader.subscribe("state", 1);
    assert_eq!(reader.receive().text(), "newest");
}
