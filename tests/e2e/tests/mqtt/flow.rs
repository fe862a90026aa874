//! Flow control: receive maximum in both directions, windows, order, resending within them.

use std::time::{Duration, Instant};

use bifrust_e2e::wire::{self, AckKind};
use bifrust_e2e::{Ack, Broker, Connect, Packet, Publish, Tenant, VERSIONS, Version};

fn kinds(maximum: u16) -> [Connect; 2] {
    [
        Connect::v5("transient").receive_maximum(maximum),
        Connect::persistent(Version::V5, "persistent").receive_maximum(maximum),
    ]
}

#[test]
fn receive_maximum_of_the_client_is_kept() {
    let tenant = Tenant::create();
    for maximum in [1, 2, 7] {
        for connect in kinds(maximum) {
            for qos in 1..=2 {
                let mut reader = tenant.connect(&connect);
                reader.subscribe("window", qos);
                let mut writer = tenant.connect(&Connect::v5("writer"));
                for index in 0..20 {
                    writer.publish(&Publish::new("window", index.to_string()).qos(qos));
                }
                // MQTT-3.3.4-7, -9; other packets still flow (MQTT 4.9).
                let mut held: Vec<Publish> = (0..maximum).map(|_| reader.next_publish()).collect();
                reader.expect_silence();
                let mut texts = Vec::new();
                while texts.len() < 20 {
                    let publish = held.remove(0);
                    reader.acknowledge(&publish);
                    texts.push(publish.text());
                    if texts.len() + held.len() < 20 {
                        held.push(reader.next_publish());
                    }
                }
                let expected: Vec<String> = (0..20).map(|index| index.to_string()).collect();
                assert_eq!(texts, expected);
                reader.expect_silence();
                reader.unsubscribe(&["window"]);
            }
        }
    }
}

#[test]
fn pubrec_does_not_free_the_window() {
    let tenant = Tenant::create();
    for connect in kinds(1) {
        let mut reader = tenant.connect(&connect);
        reader.subscribe("window", 2);
        let mut writer = tenant.connect(&Connect::v5("writer"));
        writer.publish(&Publish::new("window", "one").qos(2));
        writer.publish(&Publish::new("window", "two").qos(2));
        let one = reader.next_publish();
        reader.send(&wire::ack(AckKind::Pubrec, one.id));
        reader.expect_ack(AckKind::Pubrel, one.id);
        reader.expect_silence(); // MQTT 4.9: freed by PUBCOMP
        reader.send(&wire::ack(AckKind::Pubcomp, one.id));
        assert_eq!(reader.receive().text(), "two");
        // A PUBREC with an error ends its delivery and frees the place (MQTT-4.3.3-3 f.).
        writer.publish(&Publish::new("window", "three").qos(2));
        writer.publish(&Publish::new("window", "four").qos(2));
        let three = reader.next_publish();
        let mut refusal = wire::ack(AckKind::Pubrec, three.id);
        refusal[1] = 3;
        refusal.push(0x97);
        reader.send(&refusal);
        assert_eq!(reader.receive().text(), "four");
        reader.expect_silence();
    }
}

#[test]
fn qos0_does_not_need_the_window() {
    let tenant = Tenant::create();
    for connect in kinds(1) {
        let mut reader = tenant.connect(&connect);
        reader.subscribe("window", 1);
        reader.subscribe("free", 0);
        let mut writer = tenant.connect(&Connect::v5("writer"));
        writer.publish(&Publish::new("window", "held").qos(1));
        let held = reader.next_publish();
        writer.publish(&Publish::new("free", "passes").qos(1));
        assert_eq!(reader.next_publish().text(), "passes"); // MQTT-3.3.4-7 counts QoS above 0
        reader.acknowledge(&held);
    }
}

#[test]
fn resending_stays_within_the_new_receive_maximum() {
    let tenant = Tenant::create();
    let persistent = || Connect::persistent(Version::V5, "shrinking");
    let mut reader = tenant.connect(&persistent().receive_maximum(10));
    reader.subscribe("window", 1);
    let mut writer = tenant.connect(&Connect::v5("writer"));
    for index in 0..15 {
        writer.publish(&Publish::new("window", index.to_string()).qos(1));
    }
    let first: Vec<Publish> = (0..10).map(|_| reader.next_publish()).collect();
    reader.expect_silence();
    reader.cut();
    let mut reader = tenant.connect(&persistent().receive_maximum(3));
    let mut held: Vec<Publish> = (0..3).map(|_| reader.next_publish()).collect();
    reader.expect_silence();
    for index in 0..15_usize {
        let publish = held.remove(0);
        assert_eq!(publish.text(), index.to_string());
        match first.get(index) {
            Some(sent) => assert_eq!((publish.id, publish.dup), (sent.id, true)),
            None => assert!(!publish.dup, "never written before: {publish:?}"),
        }
        reader.acknowledge(&publish);
        if index < 12 {
            held.push(reader.next_publish());
        }
    }
    reader.expect_silence();
}

#[test]
fn acknowledgements_may_come_in_any_order() {
    let tenant = Tenant::create();
    for connect in [
        Connect::v3("a"),
        Connect::v5("b"),
        Connect::persistent(Version::V3, "c"),
        Connect::persistent(Version::V5, "d"),
    ] {
        let mut reader = tenant.connect(&connect);
        reader.subscribe("any", 1);
        let mut writer = tenant.connect(&Connect::v5("writer"));
        for _ in 0..3 {
            for index in 0..20 {
                writer.publish(&Publish::new("any", index.to_string()).qos(1));
            }
            let mut held: Vec<Publish> = (0..20).map(|_| reader.next_publish()).collect();
            let ids: std::collections::HashSet<u16> = held.iter().map(|p| p.id).collect();
            assert_eq!(
                ids.len(),
                20,
                "MQTT-2.2.1-4: identifiers in use are not used again"
            );
            held.reverse();
            for publish in &held {
                reader.acknowledge(publish);
            }
        }
        reader.expect_silence();
    }
}

#[test]
fn identifiers_wrap_past_65535() {
    let tenant = Tenant::create();
    for connect in [
        Connect::v5("transient"),
        Connect::persistent(Version::V5, "persistent"),
    ] {
        let mut reader = tenant.connect(&connect.receive_maximum(1000));
        reader.subscribe("wrap", 1);
        let mut writer = tenant.connect(&Connect::v5("writer"));
        let mut last = 0;
        let mut wraps = 0;
        for batch in 0..132_u32 {
            let mut bytes = Vec::new();
            for index in 0..500_u16 {
                let text = (batch * 500 + u32::from(index)).to_string();
                bytes.extend(
                    Publish::new("wrap", text)
                        .qos(1)
                        .id(index + 1)
                        .encode(Version::V5),
                );
            }
            writer.send(&bytes);
            let mut acks = Vec::new();
            for index in 0..500_u32 {
                let publish = reader.next_publish();
                assert_eq!(publish.text(), (batch * 500 + index).to_string());
                acks.extend(wire::ack(AckKind::Puback, publish.id));
                wraps += u32::from(publish.id < last);
                last = publish.id;
            }
            reader.send(&acks);
            for index in 0..500 {
                writer.expect_ack(AckKind::Puback, index + 1);
            }
        }
        assert_eq!(wraps, 1);
    }
}

#[test]
fn excess_of_the_brokers_receive_maximum_ends_the_connection() {
    // More publishes at once than may be unanswered: the broker answers in time or closes with
    // 0x93 (MQTT-3.3.4-8), and it never answers out of order or twice.
    let tenant = Tenant::with_settings(&["ReceivingMaximum=2"]);
    let mut keep = tenant.connect(&Connect::persistent(Version::V5, "keep"));
    keep.subscribe("excess", 1);
    let mut client = tenant.connect(&Connect::v5("eager"));
    let mut bytes = Vec::new();
    for id in 1..=500 {
        bytes.extend(
            Publish::new("excess", "x")
                .qos(1)
                .id(id)
                .encode(Version::V5),
        );
    }
    let _ = client.try_send(&bytes); // the broker may close before it has read them all
    let mut next = 1;
    loop {
        match client.next_answer() {
            Packet::Ack(Ack {
                id, code: 0 | 0x10, ..
            }) if id == next => next += 1,
            Packet::Disconnect { code: 0x93, .. } => break,
            other => panic!("{other:?}"),
        }
        if next > 500 {
            return;
        }
    }
    client.expect_closed();
}

#[test]
fn v3_may_send_more_than_the_broker_answers_at_once() {
    let tenant = Tenant::with_settings(&["ReceivingMaximum=2"]);
    let mut keep = tenant.connect(&Connect::persistent(Version::V3, "keep"));
    keep.subscribe("excess", 2);
    let mut client = tenant.connect(&Connect::v3("eager"));
    let mut bytes = Vec::new();
    for id in 1..=500 {
        bytes.extend(
            Publish::new("excess", id.to_string())
                .qos(1)
                .id(id)
                .encode(Version::V3),
        );
    }
    client.send(&bytes);
    for id in 1..=500 {
        client.expect_ack(AckKind::Puback, id);
    }
    let expected: Vec<String> = (1..=500).map(|id: u32| id.to_string()).collect();
    assert_eq!(keep.receive_texts(500), expected);
}

#[test]
fn mixed_qualities_on_one_topic_keep_order_per_quality() {
    let tenant = Tenant::create();
    for version in VERSIONS {
        // Each version has its own session, because a resumed session may have queued messages.
        for connect in [
            Connect::new(version, "transient"),
            Connect::persistent(version, format!("persistent-{version:?}")),
        ] {
            let mut reader = tenant.connect(&connect);
            reader.subscribe("mixed", 2);
            let mut writer = tenant.connect(&Connect::new(version, "writer"));
            let mut bytes = Vec::new();
            for index in 0..300_u16 {
                let qos = (index % 3) as u8;
                let publish = Publish::new("mixed", index.to_string())
                    .qos(qos)
                    .id(index + 1);
                bytes.extend(publish.encode(version));
            }
            writer.send(&bytes);
            let mut seen: [Vec<u16>; 3] = Default::default();
            for _ in 0..300 {
                let publish = reader.receive();
                let value = publish.text().parse().expect("a number");
                seen[usize::from(publish.qos)].push(value);
            }
            for (qos, values) in (0..).zip(seen) {
                let sent: Vec<u16> = (0..300).filter(|index| index % 3 == qos).collect();
                assert_eq!(values, sent, "C6: QoS {qos}, {version:?}");
            }
        }
    }
}

#[test]
fn shards_move_to_more_threads_under_load_and_back_and_keep_the_order() {
    const WORKERS: &str = "bifrust_workers_active";
    const BURST: usize = 5_000;
    // One node, because each node has its own threads.
    let broker = Broker::builder()
        .nodes(1)
        .config("[limits]\nshards = 4\n")
        .start();
    let mut writer = broker.connect(&Connect::v5("writer"));
    let mut readers = ["a", "b", "c", "d"].map(|id| broker.connect(&Connect::v5(id)));
    readers.iter_mut().for_each(|it| it.subscribe("t", 0));
    // Publishes without a receiver keep the broker busy while these clients need little time.
    let noise = Publish::new("noise", "").encode(Version::V5).repeat(50);
    let numbers: Vec<String> = (0..BURST).map(|number| number.to_string()).collect();
    let with_noise = |text| [Publish::new("t", text).encode(Version::V5), noise.clone()].concat();
    let burst: Vec<u8> = numbers.iter().flat_map(with_noise).collect();
    for _ in 0..2 {
        broker.wait_metric(WORKERS, 1.0);
        let deadline = Instant::now() + Duration::from_secs(60);
        let has_spread = (0..).take_while(|_| Instant::now() < deadline).any(|_| {
            std::thread::scope(|scope| {
                let clients = scope.spawn(|| {
                    writer.send(&burst);
                    for reader in &mut readers {
                        assert_eq!(reader.receive_texts(BURST), numbers);
                    }
                });
                // On a machine without a spare core, the shards return within a tenth of a second.
                let mut has_spread = false;
                while !has_spread && !clients.is_finished() {
                    has_spread = broker.metric(WORKERS) > 1.0;
                    std::thread::sleep(Duration::from_millis(10));
                }
                has_spread
            })
        });
        assert!(has_spread, "one thread did all the work");
    }
}

#[test]
fn a_full_socket_is_written_again_when_its_client_reads() {
    const MESSAGES: usize = 4_000;
    let config = "[settings]\nSessionInboxSize = 10000\nSessionInboxBytes = 67108864\n";
    let broker = Broker::builder().config(config).start();
    let mut writer = broker.connect(&Connect::v5("writer"));
    let mut reader = broker.connect(&Connect::v5("reader"));
    reader.subscribe("t", 0);
    // 16 MB are more than the kernel buffers for a socket. At QoS 0, the reader sends nothing that could cause a write.
    let message = Publish::new("t", "x".repeat(4_000));
    writer.send(&message.encode(Version::V5).repeat(MESSAGES));
    writer.send(&Publish::new("t", "last").qos(1).id(1).encode(Version::V5));
    writer.expect_ack(AckKind::Puback, 1);
    assert_eq!(reader.receive_texts(MESSAGES + 1)[MESSAGES], "last");
}

mod timed {
    use super::*;

    #[test]
    fn a_stream_of_broadcasts_is_written_in_passes_and_keeps_the_order() {
        const ROUNDS: u16 = 100;
        // The gap grows with the readers of one shard, so they have to be on one node.
        let one_shard = Broker::builder().nodes(1).config("[limits]\nshards = 1\n");
        let broker = one_shard.start();
        let mut writer = broker.connect(&Connect::v5("writer"));
        // Most readers acknowledge only at the end, so their windows must hold all rounds.
        let reader = |number| Connect::v5(format!("reader-{number}")).receive_maximum(u16::MAX);
        let connect = |number| broker.connect(&reader(number));
        let mut readers: Vec<_> = (0..250).map(connect).collect();
        readers.iter_mut().for_each(|it| it.subscribe("all", 1));
        readers[1].subscribe("one", 0);
        let (mut all, mut both, mut times) = (Vec::new(), Vec::new(), Vec::new());
        for round in 1..=ROUNDS {
            let (start, text) = (Instant::now(), round.to_string());
            let broadcast = Publish::new("all", text.clone()).qos(1).id(round);
            writer.send(&broadcast.encode(Version::V5));
            writer.send(&Publish::new("one", "direct").encode(Version::V5));
            assert_eq!(readers[0].receive().text(), text);
            times.push(start.elapsed());
            both.extend([text.clone(), "direct".to_owned()]);
            all.push(text);
        }
        // 250 connections at QoS 1 give gaps of 10 ms, except in the first 50 ms. They double without acknowledgements.
        let total: Duration = times.iter().sum();
        assert!(
            total > Duration::from_millis(1_400),
            "short gaps: {times:?}"
        );
        // Without a timer of its own, the pass after each burst would wait for the shard's next tick, 250 ms later.
        let slow = times.iter().filter(|time| time.as_millis() > 150).count();
        assert!(slow <= 4, "{times:?}");
        assert_eq!(readers[1].receive_texts(both.len()), both);
        for reader in &mut readers[2..] {
            assert_eq!(reader.receive_texts(all.len()), all);
        }
    }
}
