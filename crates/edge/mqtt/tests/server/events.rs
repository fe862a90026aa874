//! Triggers the kinds of events that no other test looks for. `tests/e2e/tests/node/reference.rs` checks that none is missing.

use std::time::Duration;

use bifrust_model::{EventKind, Settings};
use bifrust_mqtt_codec::{
    Connect, Packet, Publish, Qos, ReasonCode, Subscribe, Subscription, SubscriptionOptions,
    Unsubscribe, Version,
};

use crate::client::{packet_id, publish, staying, willing};
use crate::node::{Client, Node};

fn with(change: impl FnOnce(&mut Settings)) -> Node {
    let mut settings = Settings::default();
    change(&mut settings);
    Node::with_one_shard(settings)
}

/// Checks that `act` causes the event, which must not have happened before.
fn causes(node: &Node, kind: EventKind, act: impl FnOnce()) {
    assert_eq!(node.count(kind), 0, "{kind} came too early");
    act();
    assert_ne!(node.count(kind), 0, "{kind} did not happen");
}

fn retain(client: &mut Client, payload: &str) {
    client.send(&Packet::Publish(Publish {
        retain: true,
        ..publish("t", Qos::AtLeastOnce, 1, payload)
    }));
    client.read();
}

fn subscribe(client: &mut Client, filters: &[&'static str]) {
    let subscriptions = filters.iter().map(|filter| Subscription {
        filter: (*filter).into(),
        options: SubscriptionOptions::with_qos(Qos::AtMostOnce),
    });
    client.send(&Packet::Subscribe(Subscribe {
        packet_id: packet_id(1),
        subscriptions: subscriptions.collect(),
        subscription_id: None,
        user_properties: Default::default(),
    }));
}

fn unsubscribe(client: &mut Client, filters: &[&'static str]) {
    client.send(&Packet::Unsubscribe(Unsubscribe {
        packet_id: packet_id(2),
        filters: filters.iter().map(|filter| (*filter).into()).collect(),
        user_properties: Default::default(),
    }));
}

#[test]
fn failed_authentication_and_a_stop() {
    let node = Node::start();
    causes(&node, EventKind::AuthError, || {
        node.begin(Connect::new(Version::V5, "failing"))
            .expect_passing_refusal();
    });
    let mut client = node.client("c");
    node.stop(Duration::from_secs(1));
    assert_eq!(client.read_end(), Some(ReasonCode::SERVER_SHUTTING_DOWN));
    assert_eq!(node.count(EventKind::ByServer), 1);
}

#[test]
fn requests_beyond_the_limits_of_a_session() {
    let node = with(|settings| {
        settings.max_topic_filters_per_sub = 1;
        settings.receiving_maximum = 1;
    });
    let mut client = node.client("c");
    causes(&node, EventKind::TooLargeSubscription, || {
        subscribe(&mut client, &["a", "b"]);
    });
    causes(&node, EventKind::TooLargeUnsubscription, || {
        unsubscribe(&mut client, &["a", "b"]);
    });
    causes(&node, EventKind::ExceedReceivingLimit, || {
        client.publish("t", Qos::ExactlyOnce, 3, "");
        client.publish("t", Qos::ExactlyOnce, 4, "");
    });
}

#[test]
fn a_cleared_topic_a_will_and_too_many_groups() {
    let node = with(|settings| settings.max_group_fanout = 1);
    let mut client = node.client("c");
    retain(&mut client, "x");
    causes(&node, EventKind::RetainMsgCleared, || {
        retain(&mut client, "")
    });
    let (mortal, _) = node.connect(willing(Version::V5, "mortal", "will"));
    causes(&node, EventKind::WillDisted, || mortal.close());
    client.subscribe("$share/one/g", Qos::AtMostOnce);
    client.subscribe("$share/two/g", Qos::AtMostOnce);
    causes(&node, EventKind::GroupFanoutThrottled, || {
        client.publish("g", Qos::AtMostOnce, 0, "");
    });
}

#[test]
fn a_full_queue() {
    let node = with(|settings| {
        settings.session_inbox_size = Some(1);
        settings.max_inflight = 1;
    });
    let mut reader = node.client_of(Version::V311, "reader");
    reader.subscribe("t", Qos::AtLeastOnce);
    let mut writer = node.client("writer");
    // The first message is never acknowledged, so the second one fills the queue.
    writer.publish_acked("t", Qos::AtLeastOnce, 1, "");
    writer.publish_acked("t", Qos::AtLeastOnce, 2, "");
    causes(&node, EventKind::Qos0Dropped, || {
        writer.publish("t", Qos::AtMostOnce, 0, "");
    });
    causes(&node, EventKind::Overflowed, || {
        writer.publish("t", Qos::AtLeastOnce, 3, "");
    });
}

#[test]
fn messages_that_a_persistent_session_refuses() {
    let node = Node::start();
    let (mut reader, _) = node.connect(staying(Version::V5, "reader"));
    reader.subscribe("refused", Qos::ExactlyOnce);
    let (mut writer, _) = node.connect(willing(Version::V5, "writer", "refused"));
    causes(&node, EventKind::Qos0DistError, || {
        writer.publish("refused", Qos::AtMostOnce, 0, "");
    });
    causes(&node, EventKind::Qos2DistError, || {
        writer.publish("refused", Qos::ExactlyOnce, 1, "");
    });
    assert_eq!(node.count(EventKind::DeliverError), 2);
    causes(&node, EventKind::WillDistError, || writer.close());
}

#[test]
fn stores_that_have_stopped() {
    let node = Node::start();
    let mut client = node.client("c");
    client.subscribe("routed", Qos::AtMostOnce);
    client.subscribe("left", Qos::AtMostOnce);
    retain(&mut client, "x");
    client.subscribe("t", Qos::AtMostOnce);
    client.expect("t", "x");
    let (mut persistent, _) = node.connect(staying(Version::V5, "persistent"));
    let mut writer = node.client("writer of other");
    node.lose_store();
    causes(&node, EventKind::DistError, || {
        writer.publish("t", Qos::AtMostOnce, 0, "");
    });
    causes(&node, EventKind::MsgRetainedError, || {
        retain(&mut writer, "x")
    });
    causes(&node, EventKind::InboxTransientError, || {
        subscribe(&mut persistent, &["a"])
    });
    causes(&node, EventKind::MatchRetainError, || {
        subscribe(&mut client, &["t"])
    });
    causes(&node, EventKind::UnmatchError, || {
        unsubscribe(&mut client, &["left"])
    });
    causes(&node, EventKind::MatchError, || {
        subscribe(&mut writer, &["new"])
    });
}
