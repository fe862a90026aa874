//! While tenants share a node, long work is divided into turns, and a tenant with much input waits.

use bifrust_mqtt::Config;
use bifrust_mqtt_codec::{Connect, Packet, Publish, Qos, ReasonCode, Version};

use crate::client::{ack, encoded, publish, unmatched};
use crate::node::{Client, Node};

/// A contended node with this many subscribers of `t`.
fn with_subscribers(count: usize) -> (Node, Vec<Client>) {
    let node = Node::start();
    node.contend();
    let subscriber = |n: usize| {
        let mut client = node.client(&n.to_string());
        client.subscribe("t", Qos::AtMostOnce);
        client
    };
    let subscribers = (0..count).map(subscriber).collect();
    (node, subscribers)
}

/// The bytes that these clients get in each turn, in messages of `t`.
fn delivered_per_turn(node: &Node, clients: &[Client]) -> Vec<usize> {
    let len = encoded(&Packet::Publish(publish("t", Qos::AtMostOnce, 0, "x"))).len();
    let turn = |_| {
        node.turn_ranges();
        node.turn_once();
        let read = clients
            .iter()
            .map(|it| it.stream.socket.read(usize::MAX).len());
        read.sum::<usize>() / len
    };
    (0..200).map(turn).collect()
}

#[test]
fn a_large_fan_out_is_written_in_several_turns() {
    let (node, subscribers) = with_subscribers(1_000);
    let message = Packet::Publish(publish("t", Qos::AtMostOnce, 0, "x"));
    node.client("publisher")
        .stream
        .socket
        .write(&encoded(&message));
    let turns = delivered_per_turn(&node, &subscribers);
    assert_eq!(turns.iter().sum::<usize>(), 1_000);
    assert!(turns.iter().all(|writes| *writes <= 64), "{turns:?}");
}

#[test]
fn publishes_that_have_waited_for_the_disk_are_delivered_in_several_turns() {
    let (node, subscribers) = with_subscribers(120);
    let mut publisher = node.client("publisher");
    node.stall_disk(true);
    for id in 1..=500 {
        let message = Publish {
            retain: true,
            ..publish("t", Qos::AtLeastOnce, id, "x")
        };
        publisher.send(&Packet::Publish(message));
    }
    let turns = delivered_per_turn(&node, &subscribers[..1]);
    assert_eq!(turns.iter().sum::<usize>(), 500);
    assert!(turns.iter().all(|messages| *messages <= 150), "{turns:?}");
}

#[test]
fn packets_that_wait_for_their_turn_are_handled_when_the_client_is_taken_over() {
    let (node, subscribers) = with_subscribers(1);
    let (mut old, new) = (node.client("c"), node.open(Version::V5, 1 << 10));
    // Later messages of the topic wait for no lookup.
    (0..3).for_each(|_| old.publish("t", Qos::AtMostOnce, 0, "x"));
    let message = Packet::Publish(publish("t", Qos::AtMostOnce, 0, "x"));
    old.stream.socket.write(&encoded(&message).repeat(4_000));
    let connect = Connect::new(Version::V5, "c");
    new.stream
        .socket
        .write(&encoded(&Packet::Connect(Box::new(connect))));
    assert_eq!(
        delivered_per_turn(&node, &subscribers)
            .iter()
            .sum::<usize>(),
        4_003
    );
    assert_eq!(old.read_end(), Some(ReasonCode::SESSION_TAKEN_OVER));
}

#[test]
fn incomplete_packets_of_one_tenant_take_limited_memory_and_none_is_lost() {
    // Each of the two shards has 1 MiB for input.
    let config = Config {
        max_queue_bytes: 4 << 20,
        ..Config::default()
    };
    let node = Node::with(config, 0);
    let packet = encoded(&Packet::Publish(publish(
        "t",
        Qos::AtLeastOnce,
        1,
        &"x".repeat(500_000),
    )));
    let (start, end) = packet.split_at(packet.len() - 1);
    let mut noisy: Vec<_> = (0..40)
        .map(|n| node.client(&format!("{n} of noisy")))
        .collect();
    noisy.iter_mut().for_each(|client| client.send_bytes(start));
    let held: usize = noisy
        .iter()
        .map(|it| start.len() - it.stream.socket.unread())
        .sum();
    // Each connection may hold two reads of 64 KiB.
    assert!(held < (3 << 20) + 40 * (128 << 10), "{held}");

    let mut quiet = node.client("quiet");
    quiet.subscribe("t", Qos::AtMostOnce);
    quiet.send_bytes(&packet);
    assert_eq!(quiet.read_publish().payload.len(), 500_000);
    assert_eq!(quiet.read(), Packet::Puback(ack(1)));

    noisy.iter_mut().for_each(|client| client.send_bytes(end));
    for client in &mut noisy {
        assert_eq!(client.read(), Packet::Puback(unmatched(1)));
    }
}
