//! Only a node without a cluster routes a message of QoS 0 before its retained copy is stored (guarantee C3).

use std::collections::BTreeSet;

use bifrust_mqtt_codec::{Packet, Publish, Qos, Version};

use super::Broker;
use crate::client::publish;

#[test]
fn copies_that_still_travel_are_waited_for() {
    let broker = Broker::start();
    let mut publisher = broker.client(Version::V5, "p");
    let count = 3000;
    for i in 0..count {
        publisher.send(&Packet::Publish(Publish {
            retain: true,
            ..publish(&format!("r/{i}"), Qos::AtMostOnce, 0, "x")
        }));
    }
    publisher.expect_nothing();
    // Routed before the subscription existed, and possibly not stored yet.
    let mut client = broker.client(Version::V5, "c");
    client.subscribe("r/+", Qos::AtMostOnce);
    let mut seen = BTreeSet::new();
    while seen.len() < count {
        let Packet::Publish(publish) = client.read() else {
            panic!("not a message");
        };
        seen.insert(publish.topic.to_string());
    }
}
