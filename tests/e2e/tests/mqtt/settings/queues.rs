//! Settings of windows and queues.

use super::*;

/// How long the test waits for one of several clients.
const TURN: Duration = Duration::from_millis(5);

pub(super) fn receive_maximum(tenant: &Tenant<'_>) {
    let mut client = tenant.client(Version::V5);
    assert!(client.connack.has(&Property::ReceiveMaximum(3)));
    for id in 1..=3 {
        client.send_publish(&Publish::new("t", "x").qos(2).id(id));
        client.expect_ack(AckKind::Pubrec, id);
    }
    client.send_publish(&Publish::new("t", "x").qos(1).id(4));
    client.expect_disconnect(0x93);
    // Version 3 has no such code: the broker reads no more until it has answered, as tests of the
    // edge show, and no message is lost.
    let mut client = tenant.client(Version::V3);
    for id in 1..=9 {
        client.send_publish(&Publish::new("t", "x").qos(2).id(id));
    }
    for id in 1..=9 {
        client.expect_ack(AckKind::Pubrec, id);
    }
}

pub(super) fn inflight(tenant: &Tenant<'_>) {
    for kind in [
        Connect::v3("a"),
        Connect::persistent(Version::V3, "b"),
        Connect::v5("c"),
    ] {
        let mut reader = tenant.connect(kind);
        reader.subscribe("t", 1);
        let mut writer = tenant.connect(Connect::v5("writer"));
        for index in 0..5 {
            writer.publish(&Publish::new("t", index.to_string()).qos(1));
        }
        let held: Vec<Publish> = (0..3).map(|_| reader.next_publish()).collect();
        reader.expect_silence();
        reader.acknowledge(&held[0]);
        assert_eq!(reader.next_publish().text(), "3");
        reader.expect_silence();
    }
    // A v5 client sets its own maximum, which may be higher or lower.
    let mut reader = tenant.connect(Connect::v5("five").receive_maximum(5));
    reader.subscribe("t", 1);
    let mut writer = tenant.connect(Connect::v5("writer"));
    for index in 0..5 {
        writer.publish(&Publish::new("t", index.to_string()).qos(1));
    }
    for _ in 0..5 {
        reader.next_publish();
    }
}

/// Checks that an offline session receives exactly this number of messages.
fn kept(tenant: &Tenant<'_>, version: Version, publishes: &[Publish], count: usize) -> Vec<String> {
    let connect = || Connect::persistent(version, "absent");
    let mut reader = tenant.connect(connect());
    reader.subscribe("t", 2);
    reader.disconnect();
    let mut writer = tenant.connect(Connect::new(version, "writer"));
    for publish in publishes {
        writer.publish(publish);
    }
    writer.subscribe("end", 1);
    writer.publish(&Publish::new("end", "").qos(1));
    writer.receive();
    let mut reader = tenant.connect(connect());
    let texts = reader.receive_texts(count);
    reader.expect_silence();
    tenant.connect(Connect::new(version, "absent")).disconnect();
    texts
}

pub(super) fn numbered(count: usize, qos: u8) -> Vec<Publish> {
    let publishes = (0..count).map(|index| Publish::new("t", index.to_string()).qos(qos));
    publishes.collect()
}

pub(super) fn inbox_size(tenant: &Tenant<'_>) {
    for version in VERSIONS {
        assert_eq!(kept(tenant, version, &numbered(2, 1), 2), ["0", "1"]);
        assert_eq!(kept(tenant, version, &numbered(3, 2), 3), ["0", "1", "2"]);
        assert_eq!(kept(tenant, version, &numbered(4, 1), 3), ["0", "1", "2"]);
    }
}

pub(super) fn inbox_bytes(tenant: &Tenant<'_>) {
    // Topic and payload count, and some more bytes for each stored message.
    let large = |text: &str, bytes: usize| {
        let payload = format!("{text}{}", " ".repeat(bytes - text.len()));
        Publish::new("t", payload).qos(1)
    };
    for version in VERSIONS {
        let fine = [large("0", 30_000), large("1", 30_000)];
        kept(tenant, version, &fine, 2);
        let above = [large("0", 30_000), large("1", 30_000), large("2", 30_000)];
        let texts = kept(tenant, version, &above, 2);
        assert!(texts[0].starts_with('0') && texts[1].starts_with('1'));
    }
    // For a transient session, only topic and payload count.
    for (length, fits) in [(65_535, true), (65_536, true), (65_537, false)] {
        let connect = Connect::v5("reader").property(Property::ReceiveMaximum(1));
        let mut reader = tenant.connect(connect);
        reader.subscribe("t", 1);
        let mut writer = tenant.connect(Connect::v5("writer"));
        writer.publish(&Publish::new("t", "out").qos(1));
        let first = reader.next_publish();
        writer.publish(&large("waits", length - 1));
        if fits {
            reader.ping();
            reader.acknowledge(&first);
            assert_eq!(reader.receive().payload.len(), length - 1);
        } else {
            reader.expect_disconnect(0x97);
        }
    }
}

pub(super) fn offline_qos0(tenant: &Tenant<'_>) {
    for version in VERSIONS {
        let elsewhere = Tenant {
            name: "another",
            ..*tenant
        };
        assert_eq!(kept(tenant, version, &numbered(2, 0), 2), ["0", "1"]);
        kept(&elsewhere, version, &numbered(2, 0), 0);
    }
}

pub(super) fn drop_newest(tenant: &Tenant<'_>) {
    for version in VERSIONS {
        assert_eq!(kept(tenant, version, &numbered(3, 0), 3), ["0", "1", "2"]);
        assert_eq!(kept(tenant, version, &numbered(5, 0), 3), ["0", "1", "2"]);
    }
}

pub(super) fn persistent_fanout(tenant: &Tenant<'_>) {
    reaches_two(tenant, "PERSISTENT_FANOUT_THROTTLED");
}

/// A message counts two bytes in each session: one for its topic, one for its payload.
pub(super) fn persistent_fanout_bytes(tenant: &Tenant<'_>) {
    reaches_two(tenant, "PERSISTENT_FANOUT_BYTES_THROTTLED");
}

fn reaches_two(tenant: &Tenant<'_>, event: &str) {
    let throttled = || tenant.broker.numbers().event(event);
    let before = throttled();
    let reader = |id: &str| {
        let mut client = tenant.connect(Connect::persistent(Version::V5, id));
        client.subscribe("t", 1);
        client
    };
    let mut readers = Vec::new();
    let mut writer = tenant.connect(Connect::v5("writer"));
    for (id, served) in [("a", 1), ("b", 2), ("c", 2)] {
        readers.push(reader(id));
        writer.publish(&Publish::new("t", id).qos(1));
        let mut waiting: Vec<&mut Client> = readers.iter_mut().collect();
        let passed_over = waiting.len() - served;
        let deadline = Instant::now() + PATIENCE;
        while waiting.len() > passed_over {
            assert!(Instant::now() < deadline, "{}: {id}", tenant.setting);
            waiting.retain_mut(|client| match client.poll(Instant::now() + TURN) {
                Received::Packet(Packet::Publish(publish)) => {
                    assert_eq!(publish.text(), id);
                    client.acknowledge(&publish);
                    false
                }
                _ => true,
            });
        }
        readers.iter_mut().for_each(Client::expect_silence);
        assert_eq!(throttled() > before, id == "c");
    }
}
