//! Limits per tenant with their defaults and with other values, and the answers when they are
//! reached.

use bifrust_e2e::client::{PATIENCE, SILENCE};
use bifrust_e2e::wire::{self, AckKind, Properties};
use bifrust_e2e::{
    Broker, Connect, Filter, Packet, Property, Publish, Tenant, VERSIONS, Version, Will,
};

#[test]
fn topics_of_the_longest_kind_pass_and_longer_ones_do_not() {
    let tenant = Tenant::create();
    // MaxTopicLength 4096 bytes, MaxTopicLevels 256, MaxTopicLevelLength 4096.
    let long = "t".repeat(4096);
    let deep = vec!["a"; 256].join("/");
    for version in VERSIONS {
        for kind in [
            Connect::new(version, "a"),
            Connect::persistent(version, "b"),
        ] {
            let mut client = tenant.connect(&kind);
            for topic in [&long, &deep] {
                client.publish(&Publish::new(topic, "kept").qos(1).retain());
                client.subscribe(topic, 1);
                let got = client.receive();
                assert!(got.topic == *topic && got.retain);
                client.publish(&Publish::new(topic, "").qos(1).retain());
                let got = client.receive();
                assert!(got.topic == *topic && got.payload.is_empty());
                client.unsubscribe(&[topic]);
            }
            client.disconnect();
        }
        for topic in ["t".repeat(4097), vec!["a"; 257].join("/")] {
            let mut client = tenant.connect(&Connect::new(version, "too-long"));
            let codes = client.subscribe_all(&[Filter::new(&topic, 1), Filter::new("ok", 1)]);
            let refused = if version == Version::V5 { 0x8F } else { 0x80 };
            assert_eq!(codes, [refused, 1]);
            let id = client.send_publish(&Publish::new(&topic, "x").qos(1));
            if version == Version::V5 {
                match client.next_packet() {
                    Packet::Ack(ack) => assert_eq!((ack.id, ack.code), (id, 0x90)),
                    Packet::Disconnect { code, .. } => assert_eq!(code, 0x90),
                    other => panic!("a refusal expected, got {other:?}"),
                }
            } else {
                client.expect_closed();
            }
        }
    }
}

#[test]
fn packets_above_the_limit_are_refused_by_their_announced_length() {
    let tenant = Tenant::create();
    for version in VERSIONS {
        let mut client = tenant.connect(&Connect::new(version, "large"));
        client.subscribe("large", 1);
        let overhead = 2 + "large".len() + 2 + usize::from(version == Version::V5);
        let most = 1024 * 1024 - 1 - 3 - overhead;
        client.publish(&Publish::new("large", vec![1; most]).qos(1));
        assert_eq!(client.receive().payload.len(), most);
        // Sends only the header of a packet that is one byte too long, not its body.
        let mut head = vec![0x32];
        wire::variable(&mut head, 1024 * 1024 - 3);
        client.send(&head);
        client.expect_disconnect(0x95);
    }
    // The maximum remaining length (MQTT 2.1.4).
    for version in VERSIONS {
        let mut client = tenant.connect(&Connect::new(version, "longest"));
        client.send(&[0x30, 0xFF, 0xFF, 0xFF, 0x7F]);
        client.expect_disconnect(0x95);
    }
}

#[test]
fn packet_limit_follows_the_setting() {
    let tenant = Tenant::with_settings(&["MaxUserPayloadBytes=2048", "MaxLastWillBytes=1024"]);
    let mut client = tenant.connect(&Connect::v5("small"));
    assert!(client.connack.has(&Property::MaximumPacketSize(2048)));
    client.publish(&Publish::new("small", vec![0; 2000]).qos(1));
    client.send_publish(&Publish::new("small", vec![0; 2048]).qos(1));
    client.expect_disconnect(0x95);
}

#[test]
fn messages_larger_than_the_client_takes_are_dropped_for_it_alone() {
    let tenant = Tenant::create();
    for kind in [Connect::v5("a"), Connect::persistent(Version::V5, "b")] {
        let narrow = kind.property(Property::MaximumPacketSize(200));
        let mut narrow = tenant.connect(&narrow);
        let mut wide = tenant.connect(&Connect::v5("wide"));
        narrow.subscribe("size", 1);
        wide.subscribe("size", 1);
        wide.publish(&Publish::new("size", vec![0; 500]).qos(1));
        wide.publish(&Publish::new("size", "small").qos(1));
        assert_eq!(wide.receive().payload.len(), 500);
        assert_eq!(wide.receive().text(), "small");
        assert_eq!(narrow.receive().text(), "small"); // MQTT-3.1.2-24, -25
        narrow.expect_silence();
    }
}

#[test]
fn wills_above_the_limit_are_refused() {
    let broker = Broker::start();
    // MaxLastWillBytes is 64 KiB, but a field holds at most 65,535 bytes, so a lower limit is
    // tested, too.
    let will = Will::new("w", vec![0; 65_535]);
    broker.connect(&Connect::v5("full").will(will)).ping();
    let broker = Broker::builder().setting("MaxLastWillBytes", 100).start();
    broker
        .connect(&Connect::v5("fits").will(Will::new("w", vec![0; 90])))
        .ping();
    let above = Will::new("w", vec![0; 200]);
    let code = broker.refuse(&Connect::v5("above").will(above.clone()));
    assert!(matches!(code, 0x95 | 0x97), "{code:#04x}");
    let code = broker.refuse(&Connect::v3("above").will(above));
    assert!((1..=5).contains(&code), "{code:#04x}");
}

#[test]
fn filters_above_the_quota_are_refused_one_by_one() {
    let tenant = Tenant::with_settings(&["MaxTopicFiltersPerSub=5", "MaxTopicFiltersPerInbox=8"]);
    for version in VERSIONS {
        for connect in [
            Connect::new(version, "a"),
            Connect::persistent(version, format!("b {version:?}")),
        ] {
            let mut client = tenant.connect(&connect);
            let full = if version == Version::V5 { 0x97 } else { 0x80 };
            let filters = |range: std::ops::Range<u32>| -> Vec<Filter> {
                range
                    .map(|index| Filter::new(format!("f/{index}"), 1))
                    .collect()
            };
            let codes = client.subscribe_all(&filters(0..7));
            assert_eq!(codes, [1, 1, 1, 1, 1, full, full], "per SUBSCRIBE");
            let codes = client.subscribe_all(&filters(5..10));
            assert_eq!(codes, [1, 1, 1, full, full], "per session");
            // Replacing a subscription needs no further place.
            assert_eq!(client.subscribe_all(&filters(0..2)), [1, 1]);
            client.unsubscribe(&["f/0"]);
            assert_eq!(client.subscribe_all(&filters(9..10)), [1]);
            client.disconnect();
        }
    }
}

#[test]
fn default_of_filters_in_one_packet() {
    let tenant = Tenant::create();
    let mut client = tenant.connect(&Connect::v5("thousand"));
    let filters: Vec<Filter> = (0..1001)
        .map(|n| Filter::new(format!("f/{n}"), 0))
        .collect();
    let codes = client.subscribe_all(&filters);
    assert!(codes[..1000].iter().all(|code| *code == 0));
    assert_eq!(codes[1000..], [0x97]);
}

#[test]
fn receive_maximum_binds_the_client() {
    let tenant = Tenant::with_settings(&["ReceivingMaximum=5"]);
    let mut client = tenant.connect(&Connect::v5("eager"));
    assert!(client.connack.has(&Property::ReceiveMaximum(5)));
    // A QoS 2 message counts until PUBCOMP (MQTT 4.9); one message more is too many (MQTT-3.3.4-8).
    for id in 1..=5 {
        client.send_publish(&Publish::new("x", "x").qos(2).id(id));
        client.expect_ack(AckKind::Pubrec, id);
    }
    client.send(&wire::ack(AckKind::Pubrel, 1));
    client.expect_ack(AckKind::Pubcomp, 1);
    client.send_publish(&Publish::new("x", "x").qos(2).id(6));
    client.expect_ack(AckKind::Pubrec, 6);
    client.send_publish(&Publish::new("x", "x").qos(2).id(7));
    client.expect_disconnect(0x93);
    // Version 3 has no such limit: a message that has its PUBREC no longer counts.
    let mut client = tenant.connect(&Connect::v3("eager"));
    for id in 1..=20 {
        client.send_publish(&Publish::new("x", "x").qos(2).id(id));
        client.expect_ack(AckKind::Pubrec, id);
    }
    for id in 1..=20 {
        client.send(&wire::ack(AckKind::Pubrel, id));
        client.expect_ack(AckKind::Pubcomp, id);
    }
}

#[test]
fn queue_of_an_absent_session_is_bounded() {
    let tenant = Tenant::with_settings(&["SessionInboxSize=10"]);
    for version in VERSIONS {
        let connect = Connect::persistent(version, format!("{version:?}"));
        let mut reader = tenant.connect(&connect);
        reader.subscribe("full", 1);
        reader.disconnect();
        let mut writer = tenant.connect(&Connect::new(version, "writer"));
        for index in 0..25 {
            // The publisher gets no error: one full receiver never blocks it (C1).
            writer.publish(&Publish::new("full", index.to_string()).qos(1));
        }
        let mut reader = tenant.connect(&connect);
        let expected: Vec<String> = (0..10).map(|index| index.to_string()).collect();
        assert_eq!(reader.receive_texts(10), expected, "the newest are dropped");
        reader.expect_silence();
        writer.publish(&Publish::new("full", "again").qos(1));
        assert_eq!(reader.receive().text(), "again");
        reader.unsubscribe(&["full"]);
    }
}

#[test]
fn queue_is_bounded_in_bytes() {
    let tenant = Tenant::with_settings(&["SessionInboxBytes=65536"]);
    let connect = Connect::persistent(Version::V5, "bytes");
    let mut reader = tenant.connect(&connect);
    reader.subscribe("full", 1);
    reader.disconnect();
    let mut writer = tenant.connect(&Connect::v5("writer"));
    for _ in 0..20 {
        writer.publish(&Publish::new("full", vec![0; 10_000]).qos(1));
    }
    let mut reader = tenant.connect(&connect);
    let mut count = 0;
    loop {
        writer.ping();
        // At least this many must arrive; any further ones arrive soon.
        let patience = if count < 4 { PATIENCE } else { SILENCE };
        match reader.poll(std::time::Instant::now() + patience) {
            bifrust_e2e::Received::Packet(Packet::Publish(publish)) => {
                reader.acknowledge(&publish);
                count += 1;
            }
            bifrust_e2e::Received::TimedOut => break,
            other => panic!("{other:?}"),
        }
    }
    assert!(
        (4..=6).contains(&count),
        "{count} messages of 10,000 bytes within 65,536"
    );
}

#[test]
fn offline_qos0_is_kept_where_asked_for() {
    let tenant = Tenant::with_settings(&["QoS0OfflineQueue=true"]);
    let connect = Connect::persistent(Version::V5, "zero");
    let mut reader = tenant.connect(&connect);
    reader.subscribe("zero", 0);
    reader.disconnect();
    let mut writer = tenant.connect(&Connect::v5("writer"));
    writer.publish(&Publish::new("zero", "0"));
    writer.publish(&Publish::new("zero", "1").qos(1));
    let mut reader = tenant.connect(&connect);
    assert_eq!(reader.receive_texts(2), ["0", "1"]);
}

#[test]
fn expiry_and_keep_alive_are_clamped_and_told() {
    let tenant = Tenant::with_settings(&[
        "MaxSessionExpirySeconds=100",
        "MinSessionExpirySeconds=10",
        "MinKeepAliveSeconds=30",
        "MaxKeepAliveSeconds=120",
    ]);
    let expiry = |properties: &Properties| {
        properties.find(|p| match p {
            Property::SessionExpiry(seconds) => Some(*seconds),
            _ => None,
        })
    };
    let keep_alive = |properties: &Properties| {
        properties.find(|p| match p {
            Property::ServerKeepAlive(seconds) => Some(*seconds),
            _ => None,
        })
    };
    let said = |connect: Connect| {
        let client = tenant.connect(&connect);
        (expiry(&client.connack), keep_alive(&client.connack))
    };
    assert_eq!(
        said(Connect::v5("a").expiry(1000).keep_alive(60)),
        (Some(100), None)
    );
    assert_eq!(
        said(Connect::v5("b").expiry(5).keep_alive(5)),
        (Some(10), Some(30))
    );
    assert_eq!(
        said(Connect::v5("c").expiry(50).keep_alive(600)).1,
        Some(120)
    );
    assert_eq!(
        said(Connect::v5("d").keep_alive(0)).1,
        Some(120),
        "0 is above every cap"
    );
    // A transient session stays transient.
    assert!(matches!(said(Connect::v5("e")).0, None | Some(0)));
}

#[test]
fn client_ids_follow_the_setting() {
    let tenant = Tenant::with_settings(&["MaxClientIdLength=23"]);
    tenant.connect(&Connect::v3("x".repeat(23))).ping();
    assert_eq!(tenant.refuse(&Connect::v3("x".repeat(24))), 0x02);
    assert_eq!(tenant.refuse(&Connect::v5("x".repeat(24))), 0x85);
}

#[test]
fn outbound_window_of_v3_follows_the_setting() {
    let tenant = Tenant::with_settings(&["MaxInflight=3"]);
    for connect in [Connect::v3("a"), Connect::persistent(Version::V3, "b")] {
        let mut reader = tenant.connect(&connect);
        reader.subscribe("window", 1);
        let mut writer = tenant.connect(&Connect::v5("writer"));
        for index in 0..10 {
            writer.publish(&Publish::new("window", index.to_string()).qos(1));
        }
        let held: Vec<Publish> = (0..3).map(|_| reader.next_publish()).collect();
        reader.expect_silence();
        for publish in &held {
            reader.acknowledge(publish);
        }
        let expected: Vec<String> = (3..10).map(|index| index.to_string()).collect();
        assert_eq!(reader.receive_texts(7), expected);
    }
}
