//! No message overtakes one that its publisher has to repeat.

use bifrust_e2e::usage::Tenant;
use bifrust_e2e::{Broker, Connect, Publish};
use serde_json::json;

use super::start;
use crate::disasters::until;

const UNDELIVERED: &str = "bifrust_messages_dropped_total{reason=\"undelivered\"}";

on_one_node_and_three!(a_clean_publisher_that_repeats_its_messages_in_order_is_delivered_in_order);

/// The first message fails while the second one waits behind it, as when a split keeps a range from answering. A quota makes
/// that happen at a certain moment: MQTT 3 has no refusal, so its publisher gets no answer either.
fn a_clean_publisher_that_repeats_its_messages_in_order_is_delivered_in_order(nodes: usize) {
    let (broker, _) = start(Broker::builder(), nodes);
    let tenant = Tenant::with_quotas(&broker, "acme", &json!({"TotalRetainTopics": 0}));
    let mut subscriber = tenant.connect(&broker, nodes - 1, Connect::v5("reader").keep_alive(0));
    subscriber.subscribe("numbers", 1);
    let connect = || tenant.connect(&broker, 0, Connect::v3("writer").keep_alive(0));
    let messages = [
        Publish::new("numbers", "1").qos(1).id(1).retain(),
        Publish::new("numbers", "2").qos(1).id(2),
    ];

    let mut publisher = connect();
    let packets = messages.each_ref().map(|it| it.encode(publisher.version()));
    // In one write, so that the broker has read the second message when the first one fails.
    publisher.send(&packets.concat());
    until(&broker, "the first message fails", || {
        broker.metric(UNDELIVERED) > 0.0
    });
    publisher.cut();

    tenant.set_quotas(&broker, &json!({"TotalRetainTopics": null}));
    let mut publisher = connect();
    publisher.send(&packets.concat());
    assert_eq!(subscriber.receive_texts(2), ["1", "2"]);
}
