//! The rate limits of a client hold across its connections, and lose no message of a client that leaves.

use bifrust_model::{EventKind, Settings};
use bifrust_mqtt_codec::{Connect, Packet, Qos, Version};

use crate::client::{goodbye, numbered, publish, willing};
use crate::node::{Client, Node};

fn publishes_per_second(msg_pub_per_sec: u32) -> Settings {
    Settings {
        msg_pub_per_sec,
        ..Settings::default()
    }
}

fn watched(settings: Settings) -> (Node, Client) {
    let node = Node::with_one_shard(settings);
    let mut watcher = node.client("watcher");
    watcher.subscribe("t", Qos::AtMostOnce);
    (node, watcher)
}

/// Number of packets that have arrived.
fn count_arrived(client: &mut Client) -> usize {
    std::iter::from_fn(|| client.read_arrived().ok()?).count()
}

#[test]
fn reconnecting_gives_a_client_no_new_rate() {
    let message = Packet::Publish(publish("t", Qos::AtMostOnce, 0, &"x".repeat(94)));
    let bandwidth = Settings {
        in_bound_band_width: 500,
        ..Settings::default()
    };
    // Both allow five of these messages per second.
    for settings in [publishes_per_second(5), bandwidth] {
        let (node, mut watcher) = watched(settings);
        let mut packets = vec![Packet::Connect(Box::new(Connect::new(Version::V5, "c")))];
        packets.extend(vec![message.clone(); 4]);
        packets.push(goodbye());
        for _ in 0..50 {
            node.open(Version::V5, 1 << 20).send_all(&packets);
        }
        // Connections that are taken over may use the next ten seconds in advance.
        let delivered = count_arrived(&mut watcher);
        assert!((48..=56).contains(&delivered), "{delivered}");
        assert_ne!(node.count(EventKind::ExceedPubRate), 0);
    }
}

#[test]
fn a_client_that_is_paused_and_returns_loses_no_message_and_sends_no_will() {
    let (node, mut watcher) = watched(publishes_per_second(1));
    let (mut client, _) = node.connect(willing(Version::V5, "c", "t"));
    client.send_ahead(&numbered("t", Qos::AtMostOnce, 1..=5));
    client.send(&goodbye());
    node.client("c");
    watcher.expect_numbered("t", 1..=5);
    watcher.expect_nothing();
}

#[test]
fn a_closed_connection_is_read_to_its_end_at_its_rate() {
    let (node, mut watcher) = watched(publishes_per_second(1));
    let (client, _) = node.connect(willing(Version::V5, "c", "t"));
    client.send_ahead(&numbered("t", Qos::AtLeastOnce, 1..=8));
    client.send_ahead(&[goodbye()]);
    client.reset();
    assert_eq!(count_arrived(&mut watcher), 2);
    node.pass(10_000);
    watcher.expect_numbered("t", 3..=8);
    watcher.expect_nothing();
}
