//! Failed permission checks refuse the action, unless `ByPassPermCheckError` is set.

use bifrust_model::{EventKind, Settings};
use bifrust_mqtt_codec::{Packet, Publish, Qos, ReasonCode, Version};

use crate::client::{ack, publish, willing};
use crate::node::Node;

/// The results of failed checks of each kind, answered at once or later.
fn try_all(by_pass_perm_check_error: bool) {
    let is_passed = by_pass_perm_check_error;
    let settings =
        Settings::default().with(|it| it.by_pass_perm_check_error = by_pass_perm_check_error);
    let node = Node::with_one_shard(settings);
    let mut watcher = node.client("watcher");
    watcher.subscribe("+/watched", Qos::AtLeastOnce);
    let mut errors = 0;
    for is_deferred in [false, true] {
        node.provider.defer(is_deferred);
        let (mut client, _) = node.connect(willing(Version::V5, "c", "unknown/watched"));
        let reason = client.subscribe("unknown/t", Qos::AtLeastOnce);
        client.publish("unknown/watched", Qos::AtLeastOnce, 1, "said");
        let Packet::Puback(puback) = client.read() else {
            panic!("no PUBACK");
        };
        if is_passed {
            assert_eq!(reason, ReasonCode::GRANTED_QOS_1);
            assert_eq!(puback, ack(1));
            watcher.expect("unknown/watched", "said");
        } else {
            assert_eq!(reason, ReasonCode::NOT_AUTHORIZED);
            assert_eq!(puback.reason, ReasonCode::NOT_AUTHORIZED);
        }
        // The connection ends without DISCONNECT, so the will is sent.
        client.close();
        errors += 3;
        assert_eq!(node.count(EventKind::AccessControlError), errors);
        if is_passed {
            watcher.expect("unknown/watched", "gone");
        }
    }
    if !is_passed {
        // One publish and one will of each client.
        assert_eq!(node.count(EventKind::PubActionDisallow), 4);
    }
    watcher.expect_nothing();
}

#[test]
fn a_check_that_fails_denies() {
    try_all(false);
}

#[test]
fn a_check_that_fails_is_passed_where_the_tenant_says_so() {
    try_all(true);
}

#[test]
fn an_answer_counts_for_the_publish_it_was_asked_for() {
    let settings = Settings::default().with(|it| it.max_user_payload_bytes = 32 << 20);
    let node = Node::with_one_shard(settings);
    let mut watcher = node.client("watcher");
    watcher.subscribe("#", Qos::AtLeastOnce);
    let mut client = node.client("c");
    node.provider.delay();
    // Permitted, but too large to be retained.
    let large = Publish {
        retain: true,
        ..publish("allowed", Qos::AtLeastOnce, 1, &"x".repeat(17 << 20))
    };
    let forbidden = publish("forbidden", Qos::AtLeastOnce, 2, "x");
    client.send_all(&[large, forbidden].map(Packet::Publish));
    node.provider.stop_delaying();
    // The publish keeps its place in the pipeline until the answer, so the next one has to wait.
    let mut other = node.client("other");
    other.publish_acked("other", Qos::AtLeastOnce, 1, "x");
    watcher.expect("other", "x");
    client.expect_silence();
    assert_ne!(node.provider.answer(true), 0);
    for expected in [ReasonCode::QUOTA_EXCEEDED, ReasonCode::NOT_AUTHORIZED] {
        let Packet::Puback(puback) = client.read() else {
            panic!("no PUBACK");
        };
        assert_eq!(puback.reason, expected);
    }
    watcher.expect_nothing();
}
