//! A CONNECT whose check is slow, while its client connects again (guarantee C4).

use bifrust_model::{EventKind, Settings};
use bifrust_mqtt_codec::{Connect, Packet, Qos, Version};

use crate::client::{goodbye, publish, staying, willing};
use crate::node::{Client, Node};

fn transient() -> Connect {
    Connect::new(Version::V5, "plug")
}

fn with_will() -> Connect {
    willing(Version::V5, "plug", "state")
}

fn persistent() -> Connect {
    staying(Version::V5, "plug")
}

/// Sends a CONNECT whose authentication waits until the test answers.
fn begin_slowly(node: &Node, connect: Connect) -> Client {
    node.provider.delay();
    let client = node.begin(connect);
    node.provider.stop_delaying();
    client
}

fn watch(node: &Node) -> Client {
    let mut watcher = node.client("watcher");
    watcher.subscribe("state", Qos::AtLeastOnce);
    watcher
}

#[test]
fn a_late_connect_ends_no_newer_connection_and_sends_no_will() {
    for node in [Node::with_one_shard(Settings::default()), Node::start()] {
        let mut watcher = watch(&node);
        for connect in [transient, with_will, persistent] {
            let mut late = begin_slowly(&node, with_will());
            let (mut newer, _) = node.connect(connect());
            let refusals = node.count(EventKind::Kicked);
            node.provider.answer(true);
            late.expect_passing_refusal();
            assert_eq!(node.count(EventKind::Kicked), refusals + 1);
            late.close();
            newer.expect_nothing();
            newer.send(&goodbye());
            watcher.expect_nothing();
        }
    }
}

#[test]
fn a_late_connect_leaves_no_trace_after_the_newer_connection_has_ended() {
    let node = Node::start();
    let mut watcher = watch(&node);
    for (late, newer) in [(with_will(), transient()), (transient(), persistent())] {
        let mut late = begin_slowly(&node, late);
        node.connect(newer).0.send(&goodbye());
        node.provider.answer(true);
        late.expect_passing_refusal();
        late.close();
        watcher.expect_nothing();
    }
    assert!(node.connect(persistent()).1.session_present);
}

#[test]
fn a_client_that_closes_before_its_connack_is_served() {
    let node = Node::start();
    let mut watcher = watch(&node);
    // Without a will and a stored session, a later connection that has ended is no reason to refuse it.
    for (connect, is_overtaken) in [(with_will(), false), (transient(), true)] {
        let client = begin_slowly(&node, connect);
        let message = publish("state", Qos::AtMostOnce, 0, "reading");
        client.send_ahead(&[Packet::Publish(message), goodbye()]);
        client.close();
        if is_overtaken {
            node.connect(transient()).0.send(&goodbye());
        }
        node.provider.answer(true);
        watcher.expect("state", "reading");
        watcher.expect_nothing();
    }
}

#[test]
fn a_client_that_closes_after_waiting_for_a_second_cancels_its_check() {
    for (before_close_ms, after_close_ms, is_served) in
        [(0, 3_000, true), (999, 0, true), (1_000, 0, false)]
    {
        let node = Node::start();
        let mut watcher = watch(&node);
        let client = begin_slowly(&node, with_will());
        if is_served {
            let message = publish("state", Qos::AtMostOnce, 0, "reading");
            client.send_ahead(&[Packet::Publish(message), goodbye()]);
        }
        node.pass(before_close_ms);
        client.close();
        node.pass(after_close_ms);
        let awaited = node.provider.answer(true);
        assert_eq!(awaited, usize::from(is_served), "{before_close_ms} ms");
        if is_served {
            watcher.expect("state", "reading");
        }
        // A client that was never accepted has no will.
        node.pass(1_000);
        watcher.expect_nothing();
    }
}
