//! Nodes with several threads for their replicas, links and shards.

use std::collections::BTreeSet;
use std::fs;

use bifrust_e2e::nodes::{check_replicas, wait_for_voters};
use bifrust_e2e::wire::{AckKind, Filter};
use bifrust_e2e::{Broker, Connect, Publish, Version};

const SESSIONS: usize = 24;
const MESSAGES: usize = 20;

fn thread_names(node: &Broker) -> BTreeSet<String> {
    let tasks = fs::read_dir(format!("/proc/{}/task", node.pid())).expect("the node runs");
    let names = tasks.filter_map(|task| fs::read_to_string(task.ok()?.path().join("comm")).ok());
    names.map(|name| name.trim().to_owned()).collect()
}

#[test]
fn messages_keep_their_order_and_replicas_stay_equal_with_four_threads_of_each_kind() {
    let broker = Broker::builder()
        .nodes(3)
        .env("BIFRUST__CLUSTER__REPLICA_THREADS", "4")
        .env("BIFRUST__CLUSTER__LINK_THREADS", "4")
        .env("BIFRUST__LIMITS__SHARDS", "4")
        .env("BIFRUST__LIMITS__LOW_LATENCY", "true")
        .start();
    wait_for_voters(&broker);
    let names = thread_names(&broker);
    for name in ["kv-replicas-3", "links-3", "mqtt-worker-3"] {
        assert!(names.contains(name), "{name} is not among {names:?}");
    }
    broker.wait_metric_of_each("bifrust_workers_active", 4.0);

    let subscriber = |number: usize| {
        let mut client = broker.connect(&Connect::persistent(Version::V5, number.to_string()));
        client.subscribe("t/+", 1);
        client
    };
    let mut subscribers = Vec::from_iter((0..SESSIONS).map(subscriber));
    let mut publisher = broker.connect(&Connect::v5("publisher"));
    let texts = Vec::from_iter((0..MESSAGES).map(|number| number.to_string()));
    // The retained copies give a second range work in the same turns.
    let message = |text| Publish::new(format!("t/{text}"), text).qos(1).retain();
    let ids = Vec::from_iter((texts.iter()).map(|text| publisher.send_publish(&message(text))));
    for id in ids {
        assert_eq!(publisher.expect_ack(AckKind::Puback, id).code, 0);
    }
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.receive_texts(MESSAGES), texts);
    }

    // One command adds these routes, and one query rules out the filters without retained messages.
    let mut late = broker.connect(&Connect::v5("late"));
    let filters = ["a/#", "t/3", "t/30", "t/7/#", "u/+"].map(|filter| Filter::new(filter, 1));
    assert_eq!(late.subscribe_all(&filters), [1; 5]);
    assert_eq!(late.receive_texts(2), ["3", "7"]);
    publisher.publish(&Publish::new("u/x", "live").qos(1));
    assert_eq!(late.receive_texts(1), ["live"]);

    let checked = check_replicas(&broker);
    assert_eq!(checked.code, 0, "{checked:?}");
}
