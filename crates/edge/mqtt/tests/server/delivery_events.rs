//! The events for messages that are pushed to subscribers and confirmed by them, on each path of delivery.

use std::collections::HashSet;
use std::sync::Arc;

use bifrust_model::{Event, TenantName};
use bifrust_mqtt::{Activity, ActivitySink, DeliveryTenants, Exports};
use bifrust_mqtt_codec::{Ack, Packet, Publish, Qos, ReasonCode, Version};
use parking_lot::Mutex;

use crate::client::{ack, numbered, packet_id, publish, staying};
use crate::node::{Node, Setup, TICK_MS};

const QOS_1: Qos = Qos::AtLeastOnce;

/// A line for each event: the subscriber, the type, the packet identifier, the topic and the flags.
#[derive(Default)]
struct Lines(Mutex<Vec<String>>);

impl ActivitySink for Lines {
    fn accept(&self, activity: Activity<'_>, _: Option<u64>, event: &Event) {
        let Activity::Delivery(delivery) = activity else {
            return;
        };
        let message = delivery.message;
        let words = [
            event
                .client
                .as_ref()
                .map(|it| it.client.as_str().to_owned()),
            Some(delivery.step.name().to_owned()),
            delivery.packet_id.map(|id| id.to_string()),
            message.map(|it| it.topic.to_string()),
            message.filter(|it| it.retain).map(|_| "retain".to_owned()),
            message.filter(|it| it.dup).map(|_| "dup".to_owned()),
            event
                .reason
                .filter(|code| *code > 0)
                .map(|code| format!("{code:#x}")),
        ];
        let line = Vec::from_iter(words.into_iter().flatten()).join(" ");
        self.0.lock().push(line);
    }
}

impl Lines {
    fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock())
    }
}

fn start(deliveries: DeliveryTenants) -> (Node, Arc<Lines>) {
    let lines = Arc::<Lines>::default();
    let node = Node::of(Setup {
        shards: 1,
        exports: Exports {
            activities: Some(lines.clone()),
            deliveries,
            spans: None,
        },
        ..Setup::default()
    });
    (node, lines)
}

#[test]
fn each_kind_of_subscriber_causes_the_events_of_each_qos() {
    for (is_persistent, filter) in [
        (false, "t"),
        (true, "t"),
        (false, "$share/g/t"),
        (true, "$share/g/t"),
    ] {
        let (node, lines) = start(DeliveryTenants::All);
        let mut subscriber = if is_persistent {
            node.connect(staying(Version::V5, "s")).0
        } else {
            node.client("s")
        };
        subscriber.subscribe(filter, Qos::ExactlyOnce);
        let mut publisher = node.client("p");
        let [_, one, two] = [Qos::AtMostOnce, QOS_1, Qos::ExactlyOnce].map(|qos| {
            publisher.publish_acked("t", qos, 1, "x");
            subscriber
                .expect("t", "x")
                .packet_id
                .map_or(0, |id| id.get())
        });
        node.pass(TICK_MS);
        subscriber.expect_nothing();
        let expected = [
            "s QOS0_PUSHED t".to_owned(),
            format!("s QOS1_PUSHED {one} t"),
            format!("s QOS1_CONFIRMED {one} t"),
            format!("s QOS2_PUSHED {two} t"),
            format!("s QOS2_RECEIVED {two} t"),
            format!("s QOS2_CONFIRMED {two} t"),
        ];
        assert_eq!(lines.take(), expected, "{is_persistent} {filter}");
    }
}

#[test]
fn repeated_topics_and_broadcasts_cause_an_event_for_each_copy() {
    // One subscriber makes the messages fit for the shortcut, and 36 make them a series of broadcasts.
    for subscribers in [1, 36] {
        let (node, lines) = start(DeliveryTenants::All);
        let mut clients = Vec::from_iter((0..subscribers).map(|n| node.client(&format!("s{n}"))));
        for client in &mut clients {
            client.subscribe("t", QOS_1);
        }
        node.client("p").send_all(&numbered("t", QOS_1, 1..=20));
        node.pass(TICK_MS);
        for client in &mut clients {
            client.expect_numbered("t", 1..=20);
        }
        let lines = lines.take();
        assert_eq!(lines.len(), subscribers * 40);
        assert_eq!(HashSet::<String>::from_iter(lines).len(), subscribers * 40);
    }
}

#[test]
fn retained_and_repeated_messages_have_their_flags_and_only_real_acknowledgements_count() {
    let (node, lines) = start(DeliveryTenants::All);
    let mut publisher = node.client("p");
    publisher.send(&Packet::Publish(Publish {
        retain: true,
        ..publish("kept", QOS_1, 1, "x")
    }));
    let mut transient = node.client("transient");
    transient.subscribe("kept", QOS_1);
    transient.expect("kept", "x");
    transient.send_all(&[Packet::Puback(ack(1)), Packet::Puback(ack(7))]);
    let expected = [
        "transient QOS1_PUSHED 1 kept retain",
        "transient QOS1_CONFIRMED 1 kept retain",
    ];
    assert_eq!(lines.take(), expected);

    let (mut first, _) = node.connect(staying(Version::V5, "s"));
    first.subscribe("t", Qos::ExactlyOnce);
    publisher.publish("t", Qos::ExactlyOnce, 2, "x");
    first.read();
    first.close();
    let (mut second, _) = node.connect(staying(Version::V5, "s"));
    second.read();
    second.send(&Packet::Pubrec(Ack::with_reason(
        packet_id(1),
        ReasonCode::NOT_AUTHORIZED,
    )));
    let expected = [
        "s QOS2_PUSHED 1 t",
        "s QOS2_PUSHED 1 t dup",
        "s QOS2_CONFIRMED 1 t dup 0x87",
    ];
    assert_eq!(lines.take(), expected);
}

#[test]
fn no_event_is_made_by_default_or_for_a_tenant_that_is_not_listed() {
    let other = HashSet::from([TenantName::new("other").unwrap()]);
    for deliveries in [DeliveryTenants::default(), DeliveryTenants::Listed(other)] {
        let (node, lines) = start(deliveries);
        let mut client = node.client("c");
        client.subscribe("t", QOS_1);
        node.client("p").publish_acked("t", QOS_1, 1, "x");
        client.expect("t", "x");
        assert_eq!(lines.take(), [""; 0]);
    }
}

#[test]
fn the_events_of_one_tenant_leave_the_shortcut_to_other_tenants() {
    let allocations = |deliveries| {
        let (node, _) = start(deliveries);
        let mut subscriber = node.client("s");
        subscriber.subscribe("t", QOS_1);
        let mut publisher = node.client("p");
        for id in 1..=3 {
            publisher.publish_acked("t", QOS_1, id, "x");
        }
        publisher.send_all(&numbered("t", Qos::AtMostOnce, 1..=500));
        node.most_steps()
    };
    let other = HashSet::from([TenantName::new("other").unwrap()]);
    // The full path allocates memory for each message, and the shortcut does not.
    assert!(allocations(DeliveryTenants::Listed(other)) < 250);
    assert!(allocations(DeliveryTenants::All) > 500);
}
