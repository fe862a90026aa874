//! Messages that a client published right before its connection ended are delivered as usual.

use std::time::Duration;

use bifrust_model::{EventKind, Settings};
use bifrust_mqtt_codec::{
    Connect, Packet, Qos, ReasonCode, RetainHandling, SubscriptionOptions, Version,
};

use crate::client::{ack, goodbye, publish, staying};
use crate::node::Node;

#[test]
fn a_forbidden_publish_before_the_goodbye_is_not_delivered() {
    let node = Node::start();
    let mut watcher = node.client("w");
    watcher.subscribe("#", Qos::AtLeastOnce);
    for is_deferred in [false, true] {
        node.provider.defer(is_deferred);
        let mut publisher = node.client("p");
        let publishes = [
            publish("allowed/1", Qos::AtLeastOnce, 1, "x"),
            publish("forbidden/1", Qos::AtLeastOnce, 2, "x"),
            publish("forbidden/0", Qos::AtMostOnce, 0, "x"),
            publish("allowed/2", Qos::AtLeastOnce, 3, "x"),
        ];
        publisher.send_ahead(&publishes.map(Packet::Publish));
        publisher.send(&goodbye());
        publisher.read_end();
        watcher.expect("allowed/1", "x");
        watcher.expect("allowed/2", "x");
        watcher.expect_nothing();
    }
}

#[test]
fn a_permission_that_comes_after_the_end_still_decides() {
    let node = Node::start();
    let mut watcher = node.client("w");
    watcher.subscribe("#", Qos::AtLeastOnce);
    for topic in ["forbidden", "allowed"] {
        let mut older = node.client("c");
        node.provider.delay();
        older.publish(topic, Qos::AtLeastOnce, 1, "x");
        node.provider.stop_delaying();
        // The session's newer connection publishes behind the older one.
        let mut newer = node.begin(Connect::new(Version::V5, "c"));
        newer.publish("allowed/newer", Qos::AtLeastOnce, 1, "x");
        assert_eq!(older.read_end(), Some(ReasonCode::SESSION_TAKEN_OVER));
        assert_eq!(node.provider.answer(true), 1);
        if topic == "allowed" {
            watcher.expect(topic, "x");
        }
        watcher.expect("allowed/newer", "x");
        watcher.expect_nothing();
        newer.send(&goodbye());
        newer.read_end();
    }
}

#[test]
fn a_connect_that_waits_is_refused_when_the_server_stops() {
    let node = Node::start();
    let mut older = node.client("c");
    node.provider.delay();
    older.publish("allowed", Qos::AtLeastOnce, 1, "x");
    node.provider.stop_delaying();
    // The older connection keeps the session until its publish has a permission.
    let mut newer = node.begin(Connect::new(Version::V5, "c"));
    assert_eq!(older.read_end(), Some(ReasonCode::SESSION_TAKEN_OVER));
    newer.expect_silence();
    node.stop(Duration::from_secs(1));
    newer.expect_passing_refusal();
}

#[test]
fn messages_that_waited_for_a_client_that_leaves_are_reported() {
    let settings = Settings::default().with(|it| it.max_inflight = 1);
    let node = Node::with_one_shard(settings);
    let mut subscriber = node.client_of(Version::V311, "s");
    subscriber.subscribe("t", Qos::AtLeastOnce);
    let mut publisher = node.client("p");
    for id in 1..=3 {
        publisher.publish_acked("t", Qos::AtLeastOnce, id, "x");
    }
    // The first message is in flight; two others wait for its PUBACK.
    subscriber.send(&goodbye());
    assert_eq!(node.count(EventKind::Qos1Dropped), 2);
}

/// A retained copy may arrive before older live messages, so it does not count for the order.
fn no_retained() -> SubscriptionOptions {
    SubscriptionOptions {
        retain_handling: RetainHandling::DoNotSend,
        ..SubscriptionOptions::with_qos(Qos::AtLeastOnce)
    }
}

#[test]
fn publishes_before_the_goodbye_keep_their_order() {
    let node = Node::start();
    let mut live = node.client("live");
    live.subscribe_with("+/order", no_retained(), None);
    let (mut kept, _) = node.connect(staying(Version::V5, "kept"));
    kept.subscribe_with("+/order", no_retained(), None);
    for round in 0..20 {
        // An unused topic needs a lookup of its receivers, and some copies have to be stored.
        let topic = format!("{round}/order");
        let publisher = node.client(&format!("p{round}"));
        for i in 1..=50 {
            let mut publish = publish(&topic, Qos::AtLeastOnce, i, &format!("{i}"));
            publish.retain = i % 7 == 0;
            publisher.send_ahead(&[Packet::Publish(publish)]);
        }
        publisher.send_ahead(&[goodbye()]);
        // The client does not read the answers, but its DISCONNECT still counts.
        if round % 2 == 0 {
            publisher.close()
        } else {
            publisher.reset()
        }
        for i in 1..=50 {
            live.expect(&topic, &format!("{i}"));
            kept.expect(&topic, &format!("{i}"));
        }
    }
}

#[test]
fn exactly_once_holds_for_what_was_on_its_way_at_the_end() {
    let node = Node::start();
    let mut watcher = node.client("w");
    watcher.subscribe("t/#", Qos::ExactlyOnce);
    let (mut kept, _) = node.connect(staying(Version::V5, "kept"));
    kept.subscribe("t/#", Qos::ExactlyOnce);
    kept.send(&goodbye());
    kept.read_end();
    for round in 0..20 {
        let topic = format!("t/{round}");
        let (client, _) = node.connect(staying(Version::V5, "c"));
        // In every other round, the next connection arrives before the message is durable.
        node.stall_disk(round % 2 == 1);
        let message = publish(&topic, Qos::ExactlyOnce, 9, "once");
        client.send_ahead(&[Packet::Publish(message)]);
        client.close();
        let mut client = node.begin(staying(Version::V5, "c"));
        node.stall_disk(false);
        client.read_connack();
        // There was no PUBREC, so the client repeats the message.
        client.publish(&topic, Qos::ExactlyOnce, 9, "once");
        assert_eq!(client.read(), Packet::Pubrec(ack(9)));
        client.send(&Packet::Pubrel(ack(9)));
        assert_eq!(client.read(), Packet::Pubcomp(ack(9)));
        client.send(&goodbye());
        client.read_end();
        watcher.expect(&topic, "once");
        watcher.expect_nothing();
    }
    let (mut kept, _) = node.connect(staying(Version::V5, "kept"));
    for round in 0..20 {
        kept.expect(&format!("t/{round}"), "once");
    }
    kept.expect_nothing();
}
