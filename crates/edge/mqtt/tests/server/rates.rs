//! The rate limits of a client hold across its connections, and lose no message of a client that leaves. A
//! fleet is served again soon after a network failure.

use bifrust_model::{EventKind, Settings};
use bifrust_mqtt_codec::{Connect, Packet, Qos, ReasonCode, Version};
use bifrust_registry::{Quota, TenantState};

use crate::client::{goodbye, numbered, publish, staying, willing};
use crate::node::{Client, Node, auth};

fn publishes_per_second(msg_pub_per_sec: u32) -> Settings {
    Settings::default().with(|it| it.msg_pub_per_sec = msg_pub_per_sec)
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
    let bandwidth = Settings::default().with(|it| it.in_bound_band_width = 500);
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

#[test]
fn the_will_of_a_broken_connection_does_not_wait_for_its_whole_backlog() {
    let (node, mut watcher) = watched(publishes_per_second(1));
    let (client, _) = node.connect(willing(Version::V5, "c", "t"));
    client.send_ahead(&numbered("other", Qos::AtLeastOnce, 1..=100));
    client.reset();
    node.pass(11_000);
    watcher.expect("t", "gone");
}

/// Each message of the whole fleet takes 100 seconds of the tenant's rate.
const FLEET: usize = 200;

/// A node whose tenant may publish two messages per second, and a subscriber to `t`.
fn with_quota() -> (Node, Client) {
    let (node, watcher) = watched(Settings::default());
    let registry = &node.services.registry;
    let tenant = registry.known(&auth::tenant()).unwrap();
    let mut state = TenantState::default();
    state
        .quotas
        .set(Quota::TotalInboundMessagesPerSecond, Some(2));
    bifrust_registry::sim::set_state(registry, &tenant, state);
    node.pass(1_000);
    (node, watcher)
}

fn device(number: usize) -> Connect {
    let mut connect = willing(Version::V5, &number.to_string(), "will");
    connect.keep_alive = 0;
    connect
}

fn try_connect(node: &Node, connect: Connect) -> Option<Client> {
    let mut client = node.begin(connect);
    // A refusal for the rate has no CONNACK.
    let answer = client.try_read()?;
    assert!(matches!(answer, Packet::Connack(it) if it.reason == ReasonCode::SUCCESS));
    Some(client)
}

/// Connects a device, which publishes a reading and sends PINGREQ.
fn report(node: &Node, number: usize) -> Option<Client> {
    let mut client = try_connect(node, device(number))?;
    let reading = Packet::Publish(publish("t", Qos::AtLeastOnce, 1, "reading"));
    client.send_all(&[reading, Packet::Pingreq]);
    Some(client)
}

#[test]
fn a_fleet_is_served_soon_after_all_its_connections_broke() {
    let (node, mut watcher) = with_quota();
    let fleet: Vec<_> = (0..FLEET).map(|n| node.connect(device(n)).0).collect();
    node.pass(60_000);
    fleet.into_iter().for_each(Client::reset);
    assert_eq!(node.count(EventKind::WillDisted), FLEET as u64);

    let mut fleet: Vec<_> = (0..FLEET).filter_map(|n| report(&node, n)).collect();
    assert_eq!(fleet.len(), FLEET, "no device is refused");
    node.pass(2_500);
    assert_eq!(count_arrived(&mut watcher), FLEET);
    assert!(fleet.iter_mut().all(|client| count_arrived(client) == 2));

    // The steady load, at half of the quota, is soon not paused any more.
    node.pass(1_000);
    for client in &mut fleet[..10] {
        client.publish("t", Qos::AtLeastOnce, 2, "reading");
        client.send(&Packet::Pingreq);
        assert_eq!(count_arrived(client), 2);
        node.pass(1_000);
    }
}

#[test]
fn a_fleet_whose_devices_give_up_waiting_recovers_from_a_second_failure() {
    let (node, _watcher) = with_quota();
    let fleet: Vec<_> = (0..FLEET).filter_map(|n| report(&node, n)).collect();
    node.pass(5_000);
    fleet.into_iter().for_each(Client::reset);

    // A device that is refused, or has no answer after 15 seconds, connects again.
    let (mut waiting, mut served): (Vec<_>, _) = ((0..FLEET).collect(), Vec::new());
    for _ in 0..16 {
        let tries: Vec<_> = waiting.drain(..).map(|n| (n, report(&node, n))).collect();
        node.pass(15_000);
        for (number, mut client) in tries {
            if client.as_mut().map(count_arrived) == Some(2) {
                served.push(client);
            } else {
                waiting.push(number);
            }
        }
        if waiting.is_empty() {
            break;
        }
    }
    assert_eq!(served.len(), FLEET);
}

#[test]
fn a_delayed_will_counts_only_if_it_is_sent() {
    let delayed = |number: usize| {
        let mut connect = staying(Version::V5, &number.to_string());
        connect.will = device(number).will;
        connect.will.as_mut().unwrap().delay = 1;
        connect
    };
    let (node, _watcher) = with_quota();
    for _ in 0..100 {
        try_connect(&node, delayed(0)).expect("accepted").reset();
    }
    assert_eq!(node.count(EventKind::WillDisted), 0);

    let accepted = (1..=FLEET).filter(|number| {
        node.pass(50);
        try_connect(&node, delayed(*number))
            .map(Client::reset)
            .is_some()
    });
    // Ten seconds pass, thirty are allowed in advance, and two seconds of wills are not due yet.
    let accepted = accepted.count();
    assert!((60..=125).contains(&accepted), "{accepted} wills");
}

#[test]
fn first_publishes_of_short_lived_connections_do_not_pass_the_quota() {
    let (node, mut watcher) = with_quota();
    let packets = [
        Packet::Connect(Box::new(Connect::new(Version::V5, "c"))),
        Packet::Publish(publish("t", Qos::AtMostOnce, 0, "reading")),
    ];
    for _ in 0..300 {
        node.open(Version::V5, 1 << 20).send_all(&packets);
    }
    // Ten seconds in advance, the reserve of 60 messages, and a second of the rate of short-lived connections.
    let delivered = count_arrived(&mut watcher);
    assert!(delivered <= 90, "{delivered} messages");
}
