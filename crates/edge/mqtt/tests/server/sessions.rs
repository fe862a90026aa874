//! What happens after a connection has ended: wills, and the expiry of sessions and messages.

use bifrust_mqtt_codec::{Connect, Disconnect, Packet, Qos, ReasonCode, Version};

use crate::client::{goodbye, publish, staying, willing};
use crate::node::{Client, Node};

fn watcher(node: &Node) -> Client {
    let mut watcher = node.client("watcher");
    watcher.subscribe("will", Qos::AtLeastOnce);
    watcher
}

/// A client with a will, whose delay and session expiry are these seconds.
fn device(delay: u32, expiry: u32) -> Connect {
    let mut connect = willing(Version::V5, "device", "will");
    connect.will.as_mut().unwrap().delay = delay;
    connect.clean_start = false;
    connect.properties.session_expiry = Some(expiry);
    connect
}

#[test]
fn a_will_is_sent_unless_the_client_disconnects_normally() {
    let node = Node::start();
    let mut watcher = watcher(&node);
    let disconnect = |reason| {
        let (mut client, _) = node.connect(device(0, 0));
        client.send(&Packet::Disconnect(Disconnect::with_reason(reason)));
    };
    disconnect(ReasonCode::NORMAL_DISCONNECTION);
    node.pass(5_000);
    watcher.expect_silence();
    disconnect(ReasonCode::DISCONNECT_WITH_WILL);
    watcher.expect("will", "gone");
    node.connect(device(0, 0)).0.reset();
    watcher.expect("will", "gone");
    node.pass(5_000);
    watcher.expect_silence();
}

#[test]
fn the_will_of_a_vanished_client_is_sent_when_its_keep_alive_ends() {
    let node = Node::start();
    let mut watcher = watcher(&node);
    let mut connect = device(0, 0);
    connect.keep_alive = 2;
    drop(node.connect(connect));
    node.pass(2_999);
    watcher.expect_silence();
    node.pass(1);
    watcher.expect("will", "gone");
}

#[test]
fn a_will_waits_for_its_delay_or_the_end_of_its_session() {
    // MQTT-3.1.2-8: the node's time is rounded down, so the delay has a millisecond more.
    for (delay, expiry, due_ms) in [(5, 60, 5_001), (60, 5, 5_000)] {
        let node = Node::start();
        let mut watcher = watcher(&node);
        node.connect(device(delay, expiry)).0.reset();
        node.pass(due_ms - 1);
        watcher.expect_silence();
        node.pass(1);
        watcher.expect("will", "gone");
        node.pass(60_000);
        watcher.expect_silence();
    }
}

#[test]
fn a_client_that_is_back_within_the_delay_cancels_its_will() {
    let node = Node::start();
    let mut watcher = watcher(&node);
    node.connect(device(5, 60)).0.reset();
    node.pass(4_999);
    let _back = node.connect(staying(Version::V5, "device"));
    node.pass(20_000);
    watcher.expect_silence();
}

#[test]
fn a_will_precedes_the_publishes_of_the_next_connection() {
    let node = Node::start();
    let mut watcher = watcher(&node);
    let (old, _) = node.connect(device(0, 0));
    // The will waits for its permission, and the new connection does not.
    node.provider.delay();
    old.reset();
    node.provider.stop_delaying();
    let mut new = node.client("device");
    new.publish("will", Qos::AtLeastOnce, 1, "back");
    watcher.expect_silence();
    assert_eq!(node.provider.answer(true), 1);
    watcher.expect("will", "gone");
    watcher.expect("will", "back");
}

#[test]
fn a_session_lasts_exactly_its_expiry_interval() {
    for (away_ms, is_present) in [(4_999, true), (5_000, false)] {
        let node = Node::start();
        let mut connect = staying(Version::V5, "device");
        connect.properties.session_expiry = Some(5);
        let (mut client, _) = node.connect(connect.clone());
        client.subscribe("t", Qos::AtLeastOnce);
        node.pass(20_000); // The interval begins at the end of the connection.
        client.reset();
        (node.client("publisher")).publish_acked("t", Qos::AtLeastOnce, 1, "kept");
        node.pass(away_ms);
        let (mut client, connack) = node.connect(connect);
        assert_eq!(connack.session_present, is_present);
        if is_present {
            client.expect("t", "kept");
        }
        client.expect_silence();
    }
}

#[test]
fn the_expiry_interval_starts_again_with_each_connection() {
    let node = Node::start();
    let mut connect = staying(Version::V5, "device");
    connect.properties.session_expiry = Some(5);
    for (away_ms, is_present) in [(0, false), (4_999, true), (4_999, true), (5_000, false)] {
        node.pass(away_ms);
        let (mut client, connack) = node.connect(connect.clone());
        assert_eq!(connack.session_present, is_present);
        client.send(&goodbye());
    }
}

/// Publishes a message to `t` that expires after these seconds, which are its payload.
fn publish_expiring(node: &Node, seconds: u16, retain: bool) {
    let mut message = publish("t", Qos::AtLeastOnce, 1, &seconds.to_string());
    message.properties.message_expiry = Some(seconds.into());
    message.retain = retain;
    let mut publisher = node.client("publisher");
    publisher.send(&Packet::Publish(message));
    assert!(matches!(publisher.read(), Packet::Puback(_)));
}

#[test]
fn a_stored_message_expires_and_the_others_tell_their_remaining_time() {
    let node = Node::start();
    let (mut client, _) = node.connect(staying(Version::V5, "device"));
    client.subscribe("t", Qos::AtLeastOnce);
    client.reset();
    publish_expiring(&node, 4, false);
    publish_expiring(&node, 10, false);
    node.pass(4_000);
    let (mut client, _) = node.connect(staying(Version::V5, "device"));
    assert_eq!(client.expect("t", "10").properties.message_expiry, Some(6));
    client.expect_silence();
}

#[test]
fn a_message_expires_while_it_waits_for_the_receive_maximum() {
    let node = Node::start();
    let mut connect = Connect::new(Version::V5, "device".to_owned());
    connect.properties.receive_maximum = Some(std::num::NonZeroU16::MIN);
    let (mut client, _) = node.connect(connect);
    client.subscribe("t", Qos::AtLeastOnce);
    for seconds in [1, 4, 10] {
        publish_expiring(&node, seconds, false);
    }
    node.pass(4_000);
    client.expect("t", "1"); // It was sent in time.
    assert_eq!(client.expect("t", "10").properties.message_expiry, Some(6));
}

#[test]
fn a_retained_message_lasts_exactly_its_expiry_interval() {
    let node = Node::start();
    publish_expiring(&node, 4, true);
    node.pass(3_999);
    let mut early = node.client("early");
    early.subscribe("t", Qos::AtLeastOnce);
    assert_eq!(early.expect("t", "4").properties.message_expiry, Some(1));
    node.pass(1);
    let mut late = node.client("late");
    late.subscribe("t", Qos::AtLeastOnce);
    late.expect_silence();
}
