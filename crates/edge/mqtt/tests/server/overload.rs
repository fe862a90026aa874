//! Overload slows clients down, and disconnects none.

use bifrust_dist::Receiver;
use bifrust_model::{ClientId, Hlc, Settings, TopicFilter};
use bifrust_mqtt_codec::{
    Connect, Packet, Publish, Qos, ReasonCode, Subscribe, Subscription, SubscriptionOptions,
    Version,
};

use crate::client::{numbered, packet_id, publish, staying};
use crate::node::{Client, Node, Setup};

/// A message for more sessions is a broadcast.
const BROADCAST_WINDOW: usize = 32;

/// A node with competing tenants, one shard, and absent sessions that subscribe to `held` and `t`.
fn crowded(sessions: usize) -> Node {
    let node = Node::of(Setup {
        shards: 1,
        sessions: bifrust_inbox::Config {
            broadcast_window: BROADCAST_WINDOW.try_into().unwrap(),
            ..Default::default()
        },
        ..Setup::default()
    });
    for number in 0..sessions {
        let (mut device, _) = node.connect(staying(Version::V5, &number.to_string()));
        device.subscribe(if number == 0 { "+" } else { "held" }, Qos::AtLeastOnce);
        device.reset();
    }
    node.contend();
    node
}

/// Lets time pass in which the stores make progress for another publisher.
fn pass_busy(node: &Node, other: &mut Client, seconds: u16) {
    for id in 1..=seconds {
        other.publish_acked("t", Qos::AtLeastOnce, id, "");
        node.pass(1_000);
    }
}

#[test]
fn a_publisher_waits_while_the_stores_make_progress_and_its_pings_are_answered() {
    let node = crowded(1);
    let (mut publisher, mut other) = (node.client("publisher"), node.client("other"));
    publisher.send_all(&numbered("held", Qos::AtLeastOnce, 1..=2));
    publisher.expect_nothing();
    pass_busy(&node, &mut other, 30);
    node.finish_held(Ok(()));
    publisher.expect_pubacks(1..=1);
    node.pass(11_000);
    assert_eq!(publisher.read_end(), Some(ReasonCode::SERVER_BUSY));
}

#[test]
fn the_next_connection_waits_for_the_publishes_of_the_last_one_while_the_stores_make_progress() {
    let node = crowded(1);
    let (mut publisher, _) = node.connect(staying(Version::V5, "publisher"));
    let mut other = node.client("other");
    publisher.publish("held", Qos::AtLeastOnce, 1, "");
    publisher.reset();
    pass_busy(&node, &mut other, 20);
    let mut next = node.begin(staying(Version::V5, "publisher"));
    next.expect_silence();
    node.finish_held(Ok(()));
    assert_eq!(next.read_connack().reason, ReasonCode::SUCCESS);
}

#[test]
fn publishes_beyond_the_backlog_wait_unrouted_and_their_connections_take_turns() {
    // Each message counts 32 rows, so 64 fill the backlog.
    let node = crowded(32);
    let (mut burst, mut late) = (node.client("burst"), node.client("late"));
    burst.send_all(&numbered("held", Qos::AtLeastOnce, 1..=100));
    late.publish("held", Qos::AtLeastOnce, 1, "");
    assert_eq!(node.held(), 64);
    burst.expect_nothing();
    (0..66).for_each(|_| node.finish_held(Ok(())));
    late.expect_pubacks(1..=1);
    (66..101).for_each(|_| node.finish_held(Ok(())));
    burst.expect_pubacks(1..=100);
    assert_eq!(node.held(), 0);
}

#[test]
fn broadcasts_wait_unrouted_for_each_other_and_other_publishes_pass_them() {
    let node = crowded(BROADCAST_WINDOW + 1);
    let mut publishers = ["first", "second"].map(|id| node.client(id));
    for publisher in &mut publishers {
        publisher.publish("held", Qos::AtLeastOnce, 1, "");
    }
    let mut telemetry = node.client("telemetry");
    for publisher in &mut publishers {
        assert_eq!(node.held(), 1);
        pass_busy(&node, &mut telemetry, 90);
        node.finish_held(Ok(()));
        publisher.expect_pubacks(1..=1);
    }
}

/// Adds routes of sessions to `held`. Their long identifiers make many pages.
fn add_long_routes(node: &Node, sessions: usize) {
    let filter = TopicFilter::new("held".into()).unwrap();
    for number in 0..sessions {
        let receiver = Receiver::Inbox {
            client: ClientId::new(&format!("{number:0500}")).unwrap(),
            incarnation: 1,
            options: Default::default(),
            as_of: Hlc::from_millis(1),
        };
        let done = Box::new(|result| assert_eq!(result, Ok(())));
        (node.services.dist).add_route(node.tenant.number, &filter, receiver, done);
        if number % 200 == 199 {
            node.pass(10);
        }
    }
}

#[test]
fn a_broadcast_behind_a_retained_message_does_not_wait_for_its_own_match() {
    let node = Node::of(Setup {
        caches: bifrust_dist::Config::within(100_000, 100_000),
        ..Setup::default()
    });
    add_long_routes(&node, 5_000);
    let mut publisher = node.client("publisher");
    publisher.publish_acked("t", Qos::AtLeastOnce, 3, "gets its match cached");
    node.delay_route_reads(200);
    let first = Packet::Publish(Publish {
        retain: true,
        ..publish("t", Qos::AtLeastOnce, 1, "first")
    });
    let second = Packet::Publish(publish("held", Qos::AtLeastOnce, 2, ""));
    // The first message looks for its receivers after the second one has begun to, and is done earlier.
    node.hold_command_of(|| publisher.send_all(&[first, second]));
    node.release_command();
    node.pass(20_000);
    assert_eq!(node.held(), 1);
}

#[test]
fn a_publisher_waits_while_the_match_of_its_broadcast_is_read() {
    let node = crowded(0);
    add_long_routes(&node, 11_000);
    node.delay_route_reads(600);
    let mut publisher = node.client("publisher");
    publisher.publish("held", Qos::AtLeastOnce, 1, "");
    let seconds = (0..60).find(|_| {
        node.pass(1_000);
        node.held() == 1
    });
    assert!(seconds > Some(11), "{seconds:?}");
    node.pass(2_000);
    node.finish_held(Ok(()));
    publisher.expect_pubacks(1..=1);
}

#[test]
fn the_next_connection_waits_for_a_broadcast_with_qos0() {
    let node = crowded(BROADCAST_WINDOW + 1);
    let (mut publisher, _) = node.connect(staying(Version::V5, "publisher"));
    publisher.publish("held", Qos::AtMostOnce, 0, "");
    publisher.reset();
    let mut next = node.begin(staying(Version::V5, "publisher"));
    next.expect_silence();
    node.finish_held(Ok(()));
    assert_eq!(next.read_connack().reason, ReasonCode::SUCCESS);
}

#[test]
fn large_subscribes_of_many_sessions_are_stored_in_steps_of_one_window() {
    let node = Node::with_one_shard(Settings::default().with(|it| {
        it.max_topic_filters_per_sub = 100;
        it.max_topic_filters_per_inbox = 90;
    }));
    node.contend();
    let filter = |number: usize| Subscription {
        filter: number.to_string().into(),
        options: SubscriptionOptions::default(),
    };
    let subscribe = Packet::Subscribe(Subscribe {
        packet_id: packet_id(1),
        subscriptions: (0..100).map(filter).collect(),
        subscription_id: None,
        user_properties: Default::default(),
    });
    let connect = |number: usize| node.connect(staying(Version::V5, &number.to_string())).0;
    let mut devices = Vec::from_iter((0..20).map(connect));
    let before = node.services.inbox.progress().stored;
    node.stall_disk(true);
    devices.iter_mut().for_each(|it| it.send(&subscribe));
    node.stall_disk(false);
    let mut expected = vec![ReasonCode::GRANTED_QOS_0; 90];
    expected.resize(100, ReasonCode::QUOTA_EXCEEDED);
    for device in &mut devices {
        assert!(matches!(device.read(), Packet::Suback(it) if it.reasons == expected));
    }
    // Each of the two steps has a command for its rows, and one that confirms its routes. The fifth command
    // ends the search for retained messages.
    assert_eq!(node.services.inbox.progress().stored - before, 20 * 5);
}

#[test]
fn a_client_whose_ping_is_behind_a_long_pause_hears_from_the_broker() {
    let node = Node::with_one_shard(Settings::default().with(|it| it.msg_pub_per_sec = 1));
    let mut connect = Connect::new(Version::V311, "fast");
    connect.keep_alive = 60;
    let (mut client, _) = node.connect(connect);
    let mut packets = vec![Packet::Publish(publish("t", Qos::AtMostOnce, 0, "")); 200];
    packets.push(Packet::Pingreq);
    client.send_all(&packets);
    for _ in 0..5 {
        node.pass(30_000);
        assert_eq!(client.read(), Packet::Pingresp);
        while let Ok(Some(packet)) = client.read_arrived() {
            assert_eq!(packet, Packet::Pingresp);
        }
    }
}
