//! A tenant or a network that fills the memory or the time of a shard hurts only itself.

use std::net::IpAddr;
use std::num::NonZeroU16;

use bifrust_model::{EventKind, Settings};
use bifrust_mqtt::Config;
use bifrust_mqtt_codec::{Connect, Packet, Qos, ReasonCode, Version, encode};
use bytes::BytesMut;

use crate::client::{ack, publish};
use crate::node::{Client, Node, TICK_MS};

/// Bytes of each shard's pool for queues. A quarter of that is for large CONNECTs.
const POOL: usize = 1 << 20;

fn node() -> Node {
    let config = Config {
        max_queue_bytes: POOL,
        ..Config::default()
    };
    Node::with(config, 0)
}

fn subscriber(node: &Node, id: &str, filter: &str, qos: Qos, window: u16) -> Client {
    let mut connect = Connect::new(Version::V5, id.to_owned());
    connect.keep_alive = 0;
    connect.properties.receive_maximum = NonZeroU16::new(window);
    let (mut client, _) = node.connect(connect);
    client.subscribe(filter, qos);
    client
}

/// Fills the pools of both shards with messages for stalled subscribers of the tenant `noisy`. No queue is large, so none
/// is limited before the pool is full.
fn flood(node: &Node, qos: Qos) -> Vec<Client> {
    let stalled = |n| {
        subscriber(
            node,
            &format!("{n} of noisy"),
            &format!("t/{n}"),
            Qos::AtLeastOnce,
            1,
        )
    };
    let subscribers: Vec<_> = (0..160).map(stalled).collect();
    let mut publisher = node.client("publisher of noisy");
    let payload = "x".repeat(1_000);
    for round in 0..10 {
        for n in 0..subscribers.len() {
            // The first message fills the window, and the others wait behind the second.
            let qos = if round < 2 { Qos::AtLeastOnce } else { qos };
            publisher.publish_acked(&format!("t/{n}"), qos, 1, &payload);
        }
    }
    subscribers
}

/// Sends a burst to a subscriber of the default tenant, which must get all of it.
fn expect_burst(node: &Node) {
    let mut quiet = subscriber(node, "quiet", "burst", Qos::AtLeastOnce, 10);
    let mut publisher = node.client("publisher");
    let payload = |n: u16| format!("{n:<1000}");
    (1..=200).for_each(|n| publisher.publish_acked("burst", Qos::AtLeastOnce, n, &payload(n)));
    for n in 1..=200 {
        let message = quiet.read_publish();
        assert_eq!(message.payload, payload(n));
        quiet.send(&Packet::Puback(ack(message.packet_id.unwrap().get())));
    }
    quiet.expect_nothing();
}

#[test]
fn stalled_subscribers_of_one_tenant_give_way_to_the_burst_of_another() {
    let node = node();
    let mut noisy = flood(&node, Qos::AtLeastOnce);
    assert_eq!(node.count(EventKind::Overflowed), 0);
    expect_burst(&node);
    let mut ended = 0;
    for client in &mut noisy {
        client.read_publish();
        if let Ok(Some(Packet::Disconnect(disconnect))) = client.read_arrived() {
            assert_eq!(disconnect.reason, ReasonCode::QUOTA_EXCEEDED);
            ended += 1;
        }
    }
    // The burst takes a quarter of one pool. Each of these queues holds a 90th, and a tenth was free.
    assert!((13..=26).contains(&ended), "{ended}");
    assert_eq!(node.count(EventKind::Overflowed), ended);
}

#[test]
fn a_tenant_that_gives_way_loses_qos_0_messages_before_any_connection() {
    let node = node();
    let _noisy = flood(&node, Qos::AtMostOnce);
    assert_eq!(node.count(EventKind::Qos0Dropped), 0);
    expect_burst(&node);
    assert!(node.count(EventKind::Qos0Dropped) >= 100);
    // Those that it empties still have a message of QoS 1.
    assert_eq!(node.count(EventKind::Overflowed), 0);
}

/// Number of messages of 10 KB that a member of a group gets, of those `published`, if it acknowledges none.
fn unacknowledged(node: &Node, published: u16) -> (Client, usize) {
    let mut member = subscriber(node, "member", "$share/g/t", Qos::AtLeastOnce, u16::MAX);
    let mut publisher = node.client("publisher");
    let mut count = 0;
    for n in 1..=published {
        publisher.publish_acked("t", Qos::AtLeastOnce, n, &"x".repeat(10_000));
        let arrived = member.read_arrived();
        count += usize::from(matches!(arrived, Ok(Some(Packet::Publish(_)))));
    }
    (member, count)
}

#[test]
fn messages_that_a_member_does_not_acknowledge_count_in_the_pool() {
    let (_, count) = unacknowledged(&node(), 200);
    assert!((70..=80).contains(&count), "{count}");
}

#[test]
fn they_count_against_the_limit_of_its_session_until_it_acknowledges_them() {
    let node = Node::start();
    node.set(Settings::default().with(|it| it.session_inbox_bytes = Some(100_000)));
    // The queue has room for nine more.
    let (mut member, count) = unacknowledged(&node, 19);
    assert_eq!(count, 10);
    member.send(&Packet::Puback(ack(1)));
    member.read_publish();
    member.expect_silence();
    // It follows a changed setting.
    node.set(Settings::default().with(|it| it.session_inbox_bytes = Some(120_000)));
    member.send(&Packet::Puback(ack(2)));
    (0..3).for_each(|_| drop(member.read_publish()));
    member.expect_silence();
}

#[test]
fn a_member_loses_nothing_because_other_clients_of_its_tenant_stall() {
    let node = node();
    let _noisy = flood(&node, Qos::AtMostOnce);
    let mut publisher = node.client("second publisher of noisy");
    for n in (0..160).cycle().take(800) {
        publisher.publish_acked(&format!("t/{n}"), Qos::AtMostOnce, 1, &"x".repeat(1_000));
    }
    assert!(node.count(EventKind::Qos0Dropped) > 0, "the pools are full");
    let mut member = subscriber(
        &node,
        "member of noisy",
        "$share/g/m",
        Qos::AtLeastOnce,
        100,
    );
    for n in 1..=20 {
        publisher.publish_acked("m", Qos::AtLeastOnce, n, &format!("{n:<1000}"));
        assert_eq!(member.read_publish().payload, format!("{n:<1000}"));
    }
}

/// A CONNECT of 60 KB.
fn large_connect() -> BytesMut {
    let mut connect = Connect::new(Version::V5, "large");
    connect.user_name = Some("u".into());
    connect.password = Some(vec![b'p'; 60_000].into());
    let mut bytes = BytesMut::new();
    encode(&Packet::Connect(Box::new(connect)), Version::V5, &mut bytes).unwrap();
    bytes
}

/// Connections that send the first bytes of a large CONNECT, from addresses that all begin with `prefix`.
fn unfinished(node: &Node, prefix: &str, bytes: usize) -> Vec<Client> {
    let open = |n| {
        let mut client = node.open_from(
            format!("{prefix}{n}").parse().unwrap(),
            Version::V5,
            1 << 20,
        );
        client.send_bytes(&large_connect()[..bytes]);
        client
    };
    (1..=40).map(open).collect()
}

fn expect_large_connect(node: &Node, address: IpAddr) {
    let mut client = node.open_from(address, Version::V5, 1 << 20);
    large_connect()
        .chunks(20_000)
        .for_each(|part| client.send_bytes(part));
    assert_eq!(client.read_connack().reason, ReasonCode::SUCCESS);
}

#[test]
fn a_connect_that_is_only_announced_takes_no_memory() {
    let node = node();
    let _unfinished = unfinished(&node, "192.0.2.", 20);
    expect_large_connect(&node, [192, 0, 2, 1].into());
    assert_eq!(node.count(EventKind::ResourceThrottled), 0);
}

#[test]
fn unfinished_connects_of_one_network_give_way_to_those_of_another() {
    let node = node();
    let _unfinished = unfinished(&node, "2001:db8::", 52_000);
    // Five fit into each of the two pools.
    assert_eq!(node.count(EventKind::ResourceThrottled), 30);
    expect_large_connect(&node, "2001:db8:0:1::1".parse().unwrap());
    assert!(node.count(EventKind::ResourceThrottled) > 30);
}

#[test]
fn whole_connects_count_until_they_are_authenticated() {
    let node = node();
    node.provider.delay();
    let _waiting = unfinished(&node, "2001:db8::", large_connect().len());
    // Four fit into each of the two pools.
    assert_eq!(node.count(EventKind::ResourceThrottled), 32);
    node.provider.stop_delaying();
    expect_large_connect(&node, [192, 0, 2, 1].into());
    node.provider.answer(true);
    node.pass(0);
    let refused = node.count(EventKind::ResourceThrottled);
    let _connected = unfinished(&node, "2001:db8::", large_connect().len());
    assert_eq!(node.count(EventKind::ResourceThrottled), refused);
}

#[test]
fn a_tenant_whose_topics_are_costly_to_match_does_not_keep_a_shard() {
    const MESSAGES: u16 = 100;
    let node = Node::start();
    node.set(Settings::default().with(|it| it.max_topic_filters_per_inbox = 1_024));
    // Shards get connections in turn, so the first and the third have the same.
    let (mut costly, _other, quiet) = (
        node.client("costly"),
        node.client("other"),
        node.client("quiet of neighbour"),
    );
    for filter in 0..1_024 {
        let level = |at: u32| if filter >> at & 1 == 1 { "+/" } else { "a/" };
        let filter: String = (0..10).map(level).chain(["#"]).collect();
        assert_eq!(
            costly.subscribe(&filter, Qos::AtMostOnce),
            ReasonCode::SUCCESS
        );
    }
    let mut bytes = BytesMut::new();
    for n in 0..MESSAGES {
        let message = publish(&format!("{}{n}", "a/".repeat(10)), Qos::AtMostOnce, 0, "");
        encode(&Packet::Publish(message), Version::V5, &mut bytes).unwrap();
    }
    // Afterwards the node has the routes of these topics, and only the shard's search remains.
    costly.stream.socket.write(&bytes);
    node.pass(TICK_MS);
    assert_eq!(costly.stream.socket.read(usize::MAX).len(), bytes.len());

    costly.stream.socket.write(&bytes);
    quiet.stream.socket.write(&[0xC0, 0]);
    let delivered_in_turn = |_| {
        node.turn_once();
        costly.stream.socket.read(usize::MAX).len() * usize::from(MESSAGES) / bytes.len()
    };
    let most = (0..5).map(delivered_in_turn).max().unwrap();
    assert!((1..50).contains(&most), "{most} messages in one turn");
    assert_eq!(quiet.stream.socket.read(2)[..], [0xD0, 0]);
}
