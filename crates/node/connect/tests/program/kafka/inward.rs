//! The cases of the direction from Kafka.

use std::time::{Duration, SystemTime};

use bifrust_e2e::{Client, Connect, Property, Publish};
use krafka::Record;
use krafka::admin::NewTopic;

use super::System;
use crate::connector::Connector;
use crate::gate::Gate;
use crate::{dead_letters, until, user_property};

fn subscriber(system: &System, filter: &str) -> Client {
    let mut client = system
        .broker
        .connect(&Connect::v5("receiver").keep_alive(0));
    client.subscribe(filter, 1);
    client
}

fn record(topic: &str, key: &str, value: &str) -> Record {
    Record::new(topic, value.to_owned()).key(key.to_owned())
}

/// Skips repeated messages, which a slow machine causes by making the connector miss its heartbeats.
fn expect(device: &mut Client, seen: &mut Vec<Vec<u8>>, payload: &str) -> Publish {
    loop {
        let publish = device.receive();
        if !seen.contains(&publish.payload) {
            assert_eq!(String::from_utf8_lossy(&publish.payload), payload);
            seen.push(publish.payload.clone());
            return publish;
        }
    }
}

pub(super) fn records_become_messages_or_dead_letters(system: &System) {
    let topics = "{ filter = \"+/set\", direction = \"in\", source_prefix = \"devices/\" }";
    let route = system.route("orders", topics, "orders", "group = \"orders\"");
    let connector = Connector::start(
        &format!(
            "[source]\nurl = \"mqtt://{}\"\n{route}",
            system.broker.tcp()
        ),
        "1",
    );
    connector.wait_trouble("Kafka has no topic orders");
    drop(connector);

    let (mut device, mut undertaker) = (
        subscriber(system, "devices/#"),
        dead_letters(&system.broker),
    );
    system.client.create("orders", 1, 1);
    system
        .client
        .produce(&[record("orders", "1/set", "before the group")]);
    let connector = Connector::ready(system.broker.tcp(), &route);
    system.client.produce(&[
        record("orders", "1/set", "first").header("mqtt-response-topic", "answers"),
        record("orders", "1/get", "other key"),
        Record::new("orders", "no key"),
        record("orders", "2/set", "second"),
    ]);
    let mut seen = Vec::new();
    let first = expect(&mut device, &mut seen, "first");
    assert_eq!((&*first.topic, first.qos), ("devices/1/set", 1));
    assert!(
        first
            .properties
            .has(&Property::ResponseTopic("answers".to_owned()))
    );
    assert!(
        user_property(&first, "bifrust-first-id")
            .expect("the property")
            .starts_with("orders:0:1:")
    );
    assert_eq!(
        expect(&mut device, &mut seen, "second").topic,
        "devices/2/set"
    );
    // A letter may be repeated.
    for (payload, why) in [("other key", "matches no filter"), ("no key", "has no key")] {
        let letter = std::iter::repeat_with(|| undertaker.receive())
            .find(|it| it.payload == payload.as_bytes());
        assert!(
            user_property(&letter.expect("the search has no end"), "bifrust-reason")
                .expect("the property")
                .contains(why)
        );
    }
    until("both are counted", || {
        connector.metric("direction=\"in\",result=\"delivered\"") >= 2.0
    });

    system.client.grow("orders", 2);
    system
        .client
        .produce(&[record("orders", "3/set", "new partition").partition(1)]);
    expect(&mut device, &mut seen, "new partition");
}

pub(super) fn an_offset_is_committed_only_after_puback(system: &System) {
    let (gate, mut device, mut seen) = (
        Gate::to(system.broker.tcp()),
        subscriber(system, "alarm"),
        Vec::new(),
    );
    let topics = "{ filter = \"alarm\", direction = \"in\" }";
    let route = system.route(
        "alarms",
        topics,
        "alarms",
        "group = \"alarms\"\nignore_keys = true\nstart_from = \"earliest\"",
    );
    let produce = |value: &str| {
        system
            .client
            .produce(&[Record::new("alarms", value.to_owned())])
    };
    system.client.create("alarms", 1, 1);
    produce("before the group");
    let mut connector = Connector::ready(gate.address, &route);
    expect(&mut device, &mut seen, "before the group");
    until("the record is acknowledged", || {
        connector.metric("result=\"delivered\"") >= 1.0
            && connector.metric("backlog_seconds") == 0.0
    });

    gate.cut();
    produce("without PUBACK");
    until("the connector has the record", || {
        connector.metric("backlog_seconds") > 0.0
    });
    assert!(connector.process.terminate().success());
    gate.mend();
    connector.process.revive();
    expect(&mut device, &mut seen, "without PUBACK");

    assert!(connector.process.terminate().success());
    produce("deleted");
    system.client.empty("alarms");
    produce("after the gap");
    connector.process.revive();
    expect(&mut device, &mut seen, "after the gap");
    // Only a group with a committed offset can notice that.
    assert!(connector.metric("sessions_lost_total") >= 1.0);
}

pub(super) fn a_message_survives_the_way_through_kafka_and_does_not_circle(system: &System) {
    system.client.create("shared", 1, 1);
    let site = |name: &str| {
        let topics =
            format!("{{ filter = \"#\", direction = \"both\", source_prefix = \"{name}/\" }}");
        system.route(name, &topics, "shared", &format!("group = \"{name}\""))
    };
    let connector = Connector::ready(system.broker.tcp(), &(site("east") + &site("west")));
    let mut device = subscriber(system, "west/#");
    let properties = [
        Property::PayloadFormat(1),
        Property::ContentType("text/plain".to_owned()),
        Property::CorrelationData(vec![0, 255]),
        Property::User("unit".to_owned(), "K".to_owned()),
    ];
    let sent = properties
        .iter()
        .cloned()
        .fold(Publish::new("east/a", "19").qos(1), Publish::property);
    system.broker.connect(&Connect::v5("sensor")).publish(&sent);
    let got = device.receive();
    assert_eq!((&*got.topic, &got.payload), ("west/a", &sent.payload));
    assert!(
        properties.iter().all(|it| got.properties.has(it)),
        "{got:?}"
    );
    assert_eq!(
        user_property(&got, "bifrust-first-client-id").as_deref(),
        Some("sensor")
    );
    for (route, direction) in [("east", "in"), ("west", "out")] {
        let own = format!("route=\"{route}\",direction=\"{direction}\",result=\"own\"");
        until(&own, || connector.metric(&own) >= 1.0);
    }
}

/// A route whose name is also its MQTT topic, its Kafka topic and its group.
fn plain_route(system: &System, name: &str) -> String {
    let topics = format!("{{ filter = \"{name}\", direction = \"in\" }}");
    system.route(
        name,
        &topics,
        name,
        &format!("group = \"{name}\"\nignore_keys = true"),
    )
}

pub(super) fn a_topic_that_is_created_again_is_read_from_its_beginning(system: &System) {
    let (mut device, mut seen) = (subscriber(system, "again"), Vec::new());
    let gate = Gate::to(system.broker.tcp());
    system.client.create("again", 1, 1);
    let connector = Connector::ready(gate.address, &plain_route(system, "again"));
    // The route acknowledges this record late, and so commits its offset for the new topic.
    gate.cut();
    system.client.produce(&[Record::new("again", "old")]);
    until("the connector has the record", || {
        connector.metric("backlog_seconds") > 0.0
    });
    system.client.delete("again");
    until("the offsets are deleted", || {
        system.client.committed("again").is_none()
    });
    system.client.create("again", 1, 1);
    system
        .client
        .produce(&["first", "second"].map(|it| Record::new("again", it)));
    gate.mend();
    for payload in ["old", "first", "second"] {
        expect(&mut device, &mut seen, payload);
    }
    assert!(connector.metric("sessions_lost_total") >= 1.0);
}

pub(super) fn only_a_new_route_skips_the_waiting_records(system: &System) {
    let mut device = subscriber(system, "lost");
    let produce = |value: &'static str| system.client.produce(&[Record::new("lost", value)]);
    system.client.create("lost", 1, 1);
    produce("old");
    let mut connector = Connector::ready(system.broker.tcp(), &plain_route(system, "lost"));
    produce("first");
    assert_eq!(device.receive().payload, b"first");

    assert!(connector.process.terminate().success());
    system.client.forget("lost");
    produce("waiting");
    connector.process.revive();
    connector.wait_ready();
    produce("last");
    let payloads = std::iter::repeat_with(|| device.receive().payload);
    let mut before_last = payloads.take_while(|it| it != b"last");
    assert!(
        before_last.any(|it| it == b"waiting"),
        "the route has skipped the waiting record"
    );
}

pub(super) fn a_group_has_no_lag_after_transactions(system: &System) {
    system.client.create("atomic", 1, 1);
    let connector = Connector::ready(system.broker.tcp(), &plain_route(system, "atomic"));
    system
        .client
        .transact(&[true, false].map(|commits| (Record::new("atomic", "a"), commits)));
    until("the group is behind both records and their markers", || {
        system.client.committed("atomic") >= Some(4)
    });
    assert!(connector.metric("result=\"delivered\"") >= 1.0);
}

pub(super) fn the_age_counts_from_the_log_append_time(system: &System) {
    system.client.create_as("stamped", || {
        let topic = NewTopic::new("stamped", 1, 1).expect("a valid topic");
        topic.with_config("message.timestamp.type", "LogAppendTime")
    });
    let route =
        plain_route(system, "stamped").replacen("topics", "max_age_seconds = 600\ntopics", 1);
    let _connector = Connector::ready(system.broker.tcp(), &route);
    let (mut device, before) = (subscriber(system, "stamped"), SystemTime::now());
    system
        .client
        .produce(&[Record::new("stamped", "a").timestamp(1_000_000)]);
    let produced = before - Duration::from_secs(1)..=SystemTime::now();
    let time = user_property(&device.receive(), "bifrust-first-time").expect("the property");
    assert!(
        produced.contains(&bifrust_text::time::parse(&time).expect("a time")),
        "{time}"
    );
}
