//! Publishes of a new connection wait for the will of the one before it (guarantee C10).

use bifrust_model::EventKind;
use bifrust_mqtt_codec::{Qos, ReasonCode, Version};

use crate::client::{staying, willing};
use crate::node::{Client, Node};

/// Takes over a connection whose will cannot be stored for a persistent session yet. Returns the subscriber with that
/// session, a transient subscriber, and the new connection, which has no will.
fn take_over(node: &Node, version: Version) -> [Client; 3] {
    let (mut keeper, _) = node.connect(staying(Version::V5, "keeper"));
    keeper.subscribe("held", Qos::AtLeastOnce);
    let mut watcher = node.client("watcher");
    watcher.subscribe("#", Qos::AtLeastOnce);
    let _old = node.connect(willing(version, "plug", "held"));
    let plug = node.client_of(version, "plug");
    assert_eq!(node.held(), 1);
    watcher.expect("held", "gone");
    [keeper, watcher, plug]
}

#[test]
fn only_publishes_to_the_topic_of_an_unsent_will_wait() {
    for version in [Version::V311, Version::V5] {
        let node = Node::start();
        let [_keeper, mut watcher, mut plug] = take_over(&node, version);
        for id in 1..=3 {
            plug.publish_acked("other", Qos::AtLeastOnce, id, "free");
            watcher.expect("other", "free");
        }
        plug.publish("held", Qos::AtMostOnce, 0, "first");
        plug.publish("held", Qos::AtMostOnce, 0, "second");
        plug.expect_nothing();
        watcher.expect_nothing();
        assert_eq!(node.held(), 1);
        node.finish_held(Ok(()));
        watcher.expect("held", "first");
        watcher.expect("held", "second");
    }
}

#[test]
fn a_publish_that_waits_too_long_for_a_will_is_reported_and_ends_its_connection() {
    let node = Node::start();
    let [_keeper, mut watcher, mut plug] = take_over(&node, Version::V5);
    plug.publish("held", Qos::AtMostOnce, 0, "online");
    node.pass(9_999);
    plug.expect_silence();
    node.pass(1);
    assert_eq!(plug.read_end(), Some(ReasonCode::SERVER_BUSY));
    assert_eq!(node.count(EventKind::Qos0DistError), 1);
    watcher.expect_nothing();
}
