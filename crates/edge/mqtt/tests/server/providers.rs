//! A provider that answers late, or never.

use std::sync::Arc;
use std::time::Duration;

use bifrust_model::EventKind;
use bifrust_mqtt::Config;
use bifrust_mqtt_codec::{Connect, Packet, Qos, ReasonCode, Version};

use crate::client::{ack, willing};
use crate::meters::OneCounter;
use crate::node::{Client, Node, Setup};

/// A client whose authentication is not answered yet.
fn waiting(node: &Node) -> Client {
    node.provider.delay();
    node.begin(Connect::new(Version::V5, "device".to_owned()))
}

#[test]
fn an_answer_in_the_last_millisecond_decides_the_connect() {
    for (is_allowed, reason) in [
        (true, ReasonCode::SUCCESS),
        (false, ReasonCode::NOT_AUTHORIZED),
    ] {
        let node = Node::start();
        let mut client = waiting(&node);
        node.pass(4_999);
        client.expect_silence();
        assert_eq!(node.provider.answer(is_allowed), 1);
        assert_eq!(client.read_connack().reason, reason);
    }
}

fn counting(counter: &Arc<OneCounter>) -> Node {
    Node::of(Setup {
        meters: counter.clone(),
        ..Setup::default()
    })
}

#[test]
fn a_login_counts_as_slow_from_two_seconds_on_whatever_its_answer() {
    for (ms, is_allowed, expected) in [(1_999, true, 0), (2_000, true, 1), (2_000, false, 1)] {
        let slow = Arc::new(OneCounter::named("bifrust_logins_slow"));
        let node = counting(&slow);
        let mut client = waiting(&node);
        node.pass(ms);
        node.provider.answer(is_allowed);
        client.read_connack();
        assert_eq!(slow.value(), expected, "after {ms} ms");
    }
}

#[test]
fn a_login_without_an_answer_counts_as_busy_and_not_as_denied() {
    for (reason, expected) in [("denied", [1, 1]), ("busy", [0, 1])] {
        let refused = Arc::new(OneCounter::labelled("bifrust_logins_refused", reason));
        let node = counting(&refused);
        let mut denied = waiting(&node);
        node.provider.answer(false);
        denied.read_connack();
        let after_denial = refused.value();
        let mut unanswered = waiting(&node);
        node.pass(5_000);
        unanswered.expect_passing_refusal();
        assert_eq!([after_denial, refused.value()], expected, "{reason}");
    }
}

#[test]
fn a_connect_is_refused_after_exactly_the_auth_timeout() {
    let node = Node::start();
    node.pass(7); // The time limit does not wait for a tick.
    let mut client = waiting(&node);
    node.pass(4_999);
    client.expect_silence();
    node.pass(1);
    client.expect_passing_refusal();
    assert_eq!(node.provider.answer(true), 0, "the question is dropped");
}

#[test]
fn a_client_without_a_place_in_the_queue_of_checks_is_refused_as_busy() {
    let refused = Arc::new(OneCounter::labelled("bifrust_logins_refused", "busy"));
    let node = counting(&refused);
    for version in [Version::V5, Version::V311] {
        node.begin(Connect::new(version, "crowded"))
            .expect_passing_refusal();
    }
    assert_eq!(refused.value(), 2);
}

#[test]
fn the_check_of_an_ended_connection_is_dropped() {
    let config = Config {
        auth_timeout: Duration::from_secs(300),
        ..Config::default()
    };
    let node = Node::with(config, 0);
    let mut first = waiting(&node);
    node.pass(60_000); // The longest time for any answer to a CONNECT.
    first.expect_passing_refusal();
    first.reset();
    assert_eq!(node.connections(), 0);
    let mut next = waiting(&node);
    next.expect_silence();
    assert_eq!(node.provider.answer(false), 1, "only the next one waits");
    assert_eq!(next.read_connack().reason, ReasonCode::NOT_AUTHORIZED);
}

#[test]
fn publishes_keep_their_order_behind_a_late_permission() {
    let node = Node::start();
    let mut subscriber = node.client("subscriber");
    subscriber.subscribe("#", Qos::AtMostOnce);
    let mut publisher = node.client("publisher");
    node.provider.delay();
    publisher.publish("a", Qos::AtLeastOnce, 1, "first");
    node.provider.stop_delaying();
    publisher.publish("b", Qos::AtLeastOnce, 2, "second");
    (node.client("other")).publish_acked("c", Qos::AtLeastOnce, 1, "not delayed");
    subscriber.expect("c", "not delayed");
    subscriber.expect_silence();
    assert_eq!(node.provider.answer(true), 1);
    subscriber.expect("a", "first");
    subscriber.expect("b", "second");
    assert_eq!(publisher.read(), Packet::Puback(ack(1)));
    assert_eq!(publisher.read(), Packet::Puback(ack(2)));
}

#[test]
fn a_publish_whose_permission_never_arrives_is_refused() {
    let node = Node::start();
    let mut subscriber = node.client("subscriber");
    subscriber.subscribe("#", Qos::AtMostOnce);
    let mut publisher = node.client("publisher");
    node.provider.delay();
    publisher.publish("t", Qos::AtLeastOnce, 1, "unchecked");
    node.pass(4_999);
    publisher.expect_silence();
    node.pass(1);
    let answer = publisher.read();
    assert!(
        matches!(&answer, Packet::Puback(ack) if ack.reason.is_error()),
        "{answer:?}"
    );
    assert_eq!(node.count(EventKind::AccessControlError), 1);
    subscriber.expect_silence();
}

#[test]
fn a_will_that_is_forbidden_late_is_not_sent() {
    let node = Node::start();
    let mut watcher = node.client("watcher");
    watcher.subscribe("will", Qos::AtMostOnce);
    let (client, _) = node.connect(willing(Version::V5, "device", "will"));
    node.provider.delay();
    client.reset();
    assert_eq!(node.provider.answer(false), 1);
    node.pass(20_000);
    watcher.expect_silence();
    assert_eq!(node.count(EventKind::PubActionDisallow), 1);
}

#[test]
fn a_will_whose_permission_never_arrives_is_dropped_and_holds_up_no_publish() {
    let node = Node::start();
    let mut watcher = node.client("watcher");
    watcher.subscribe("will", Qos::AtMostOnce);
    let (client, _) = node.connect(willing(Version::V5, "device", "will"));
    node.provider.delay();
    client.reset();
    node.pass(4_999);
    assert_eq!(node.count(EventKind::AccessControlError), 0);
    node.pass(1);
    assert_eq!(node.count(EventKind::AccessControlError), 1);
    assert_eq!(node.count(EventKind::PubActionDisallow), 1);
    node.provider.stop_delaying();
    assert_eq!(node.provider.answer(true), 0, "the question is dropped");
    (node.client("device")).publish_acked("will", Qos::AtLeastOnce, 1, "online");
    watcher.expect("will", "online");
    node.pass(20_000);
    watcher.expect_silence();
}

#[test]
#[should_panic(expected = "the provider has a bug")]
fn a_panic_in_a_shard_reaches_the_caller() {
    Node::start().begin(Connect::new(Version::V5, "panic".to_owned()));
}
