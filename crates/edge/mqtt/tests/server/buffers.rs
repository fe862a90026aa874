//! The buffers of connections stay within the node's budget, and only stalled connections are reset.

use std::sync::Arc;
use std::time::Duration;

use bifrust_model::{EventKind, Settings};
use bifrust_mqtt::{BufferBudget, Restrictions};
use bifrust_mqtt_codec::{Connect, Packet, Qos, Version};

use crate::client::{ack, publish, staying};
use crate::meters::OneCounter;
use crate::node::{Client, Node, Setup, TICK_MS};

const MESSAGE: usize = 20_000;

fn restrict(node: &Node, max: usize, is_low: bool) {
    node.services.memory.set(Restrictions {
        is_low,
        buffers: Some(BufferBudget { used: 0, max }),
        ..Restrictions::default()
    });
    node.pass(TICK_MS);
}

fn subscriber(node: &Node, id: &str, qos: Qos) -> Client {
    let mut client = node.client(id);
    client.subscribe("t", qos);
    client
}

fn send(sender: &mut Client, count: usize) {
    let message = publish("t", Qos::AtMostOnce, 0, &"x".repeat(MESSAGE));
    sender.send_all(&vec![Packet::Publish(message); count]);
}

/// Takes the bytes in a client's socket, without letting the node write more.
fn take_buffered(client: &Client) -> usize {
    client.stream.socket.read(usize::MAX).len()
}

/// Does what the memory guard does near the ceiling.
fn reset_stalled(node: &Node, bytes: usize) {
    (node.services.memory).reset_stalled(bytes, Duration::from_secs(2));
    node.pass(TICK_MS);
}

fn is_reset(client: &Client) -> bool {
    client.stream.socket.has_ended()
}

#[test]
fn sockets_absorb_a_burst_only_within_the_budget() {
    for (budget, is_absorbed) in [(64 << 20, true), (2 << 20, false)] {
        let node = Node::start();
        restrict(&node, budget, false);
        let subscribe = |n: u32| subscriber(&node, &n.to_string(), Qos::AtMostOnce);
        let stopped: Vec<_> = (0..20).map(subscribe).collect();
        send(&mut node.client("sender"), 40);
        let buffered: usize = stopped.iter().map(take_buffered).sum();
        assert_eq!(buffered > 20 * 40 * MESSAGE, is_absorbed, "{buffered}");
        assert!(buffered < budget * 3 / 2, "{buffered}");
    }
}

#[test]
fn a_burst_passes_small_buffers_without_the_queue() {
    let node =
        Node::with_one_shard(Settings::default().with(|it| it.session_inbox_size = Some(10)));
    restrict(&node, 512 << 10, false);
    let subscribe = |n: u32| subscriber(&node, &n.to_string(), Qos::AtMostOnce);
    let mut readers: Vec<_> = (0..30).map(subscribe).collect();
    let message = publish("t", Qos::AtMostOnce, 0, &"x".repeat(100));
    (node.client("sender")).send_all(&vec![Packet::Publish(message); 100]);
    assert_eq!(node.count(EventKind::Qos0Dropped), 0);
    (0..100).for_each(|_| drop(readers[29].read_publish()));
}

#[test]
fn a_limited_client_gets_all_messages_and_later_its_whole_socket_again() {
    let node = Node::with_one_shard(Settings::default());
    restrict(&node, 100_000, false);
    let mut reader = subscriber(&node, "reader", Qos::AtMostOnce);
    let mut sender = node.client("sender");
    send(&mut sender, 40);
    for _ in 0..40 {
        assert_eq!(reader.read_publish().payload.len(), MESSAGE);
    }
    send(&mut sender, 40);
    restrict(&node, 64 << 20, false);
    assert!(take_buffered(&reader) > 40 * MESSAGE);
}

#[test]
fn a_tenant_that_holds_little_keeps_its_sockets() {
    let node = Node::with_one_shard(Settings::default());
    restrict(&node, 4 << 20, false);
    let subscribe = |n| subscriber(&node, &format!("{n} of noisy"), Qos::AtMostOnce);
    let _stopped: Vec<_> = (0..20).map(subscribe).collect();
    send(&mut node.client("sender of noisy"), 40);
    node.pass(TICK_MS);
    let quiet = subscriber(&node, "quiet", Qos::AtMostOnce);
    let mut sender = node.client("sender");
    // What the client has read does not count against its tenant.
    for _ in 0..20 {
        send(&mut sender, 5);
        assert!(take_buffered(&quiet) > 5 * MESSAGE);
    }
}

#[test]
fn the_longest_stall_in_the_tenant_that_holds_most_is_reset_first() {
    let resets = Arc::new(OneCounter::named("bifrust_memory_resets"));
    let node = Node::of(Setup {
        meters: resets.clone(),
        ..Setup::default()
    });
    restrict(&node, 64 << 20, true);
    let quiet = subscriber(&node, "quiet", Qos::AtMostOnce);
    send(&mut node.client("sender"), 5);
    node.pass(1_000);
    let [reader, later, earlier] = ["reader", "later", "earlier"]
        .map(|id| subscriber(&node, &format!("{id} of noisy"), Qos::AtMostOnce));
    send(&mut node.client("sender of noisy"), 40);
    node.pass(1_000);
    reset_stalled(&node, usize::MAX);
    assert_eq!(resets.value(), 0, "nobody has stalled for long enough");

    later.stream.socket.read(1);
    node.pass(3_000);
    reader.stream.socket.read(1);
    node.pass(TICK_MS);
    reset_stalled(&node, 1);
    let all = [&quiet, &reader, &later, &earlier];
    assert_eq!(all.map(is_reset), [false, false, false, true]);
    reset_stalled(&node, usize::MAX);
    assert_eq!(all.map(is_reset), [false, false, true, true]);
    assert_eq!((resets.value(), node.count(EventKind::Overflowed)), (2, 2));
}

#[test]
fn a_client_that_reads_again_or_acknowledges_is_not_reset() {
    let node = Node::with_one_shard(Settings::default());
    restrict(&node, 64 << 20, true);
    let [reader, mut acknowledger, stopped] =
        ["a", "b", "c"].map(|id| subscriber(&node, id, Qos::AtLeastOnce));
    let mut sender = node.client("sender");
    for id in 1..=3 {
        sender.publish_acked("t", Qos::AtLeastOnce, id, &"x".repeat(MESSAGE));
    }
    node.pass(3_000);
    (node.services.memory).reset_stalled(usize::MAX, Duration::from_secs(2));
    reader.stream.socket.read(1);
    acknowledger.send(&Packet::Puback(ack(1)));
    node.pass(TICK_MS);
    let all = [&reader, &acknowledger, &stopped];
    assert_eq!(all.map(is_reset), [false, false, true]);
}

#[test]
fn a_persistent_session_keeps_its_messages_through_a_reset() {
    let node = Node::with_one_shard(Settings::default());
    restrict(&node, 64 << 20, true);
    let connect = || Connect {
        keep_alive: 0,
        ..staying(Version::V5, "device")
    };
    let (mut device, _) = node.connect(connect());
    device.subscribe("t", Qos::AtLeastOnce);
    let payload = "x".repeat(MESSAGE);
    (node.client("sender")).publish_acked("t", Qos::AtLeastOnce, 1, &payload);
    node.pass(3_000);
    reset_stalled(&node, 1);
    assert!(is_reset(&device));
    node.connect(connect()).0.expect("t", &payload);
}
