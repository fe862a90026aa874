//! Sessions that end with their connections.

use bifrust_model::Settings;
use bifrust_mqtt_codec::{
    Connect, Packet, Qos, ReasonCode, Subscribe, Subscription, SubscriptionOptions, Unsubscribe,
    Version,
};

use crate::client::{goodbye, numbered, packet_id, publish, staying};
use crate::node::{Client, Node, Setup};

#[test]
fn messages_flow_between_transient_sessions() {
    let node = Node::start();
    for version in [Version::V311, Version::V5] {
        // Several clients, so that each shard has some.
        let mut subscribers: Vec<_> = (0..4)
            .map(|i| node.client_of(version, &format!("s{i}")))
            .collect();
        for subscriber in &mut subscribers {
            assert_eq!(
                subscriber.subscribe("a/+", Qos::ExactlyOnce),
                ReasonCode::GRANTED_QOS_2
            );
        }
        let mut publisher = node.client_of(version, "p");
        for (id, qos) in [
            (1, Qos::AtMostOnce),
            (2, Qos::AtLeastOnce),
            (3, Qos::ExactlyOnce),
        ] {
            let payload = format!("{qos:?}");
            publisher.publish_acked("a/b", qos, id, &payload);
            for subscriber in &mut subscribers {
                assert_eq!(subscriber.expect("a/b", &payload).qos, qos);
            }
        }
    }
}

#[test]
fn what_was_published_right_before_the_goodbye_arrives() {
    let node = Node::start();
    let mut subscriber = node.client_of(Version::V311, "s");
    subscriber.subscribe("#", Qos::AtMostOnce);
    for (i, end) in [Client::close, Client::reset].into_iter().enumerate() {
        let publisher = node.open(Version::V311, 1 << 20);
        publisher.send_ahead(&[
            Packet::Connect(Box::new(Connect::new(Version::V311, "p"))),
            // An unused topic needs a lookup of its receivers.
            Packet::Publish(publish(&format!("t/{i}"), Qos::AtMostOnce, 0, "x")),
            goodbye(),
        ]);
        end(publisher);
        subscriber.expect(&format!("t/{i}"), "x");
    }
}

#[test]
fn more_filters_than_routes_may_wait_are_all_taken() {
    take_many_filters(|name| Connect::new(Version::V5, name));
}

#[test]
fn persistent_sessions_get_more_routes_than_may_wait_as_well() {
    take_many_filters(|name| staying(Version::V5, &name));
}

fn take_many_filters(connect: impl Fn(String) -> Connect) {
    let ranges = bifrust_kv::Config {
        queue_commands_max: 64,
        ..bifrust_kv::Config::default()
    };
    let node = Node::of(Setup {
        ranges,
        ..Setup::default()
    });
    let subscribe = |client: &mut Client, name: &str| {
        let subscriptions = (0..500).map(|n| Subscription {
            filter: format!("{name}/{n}/+").into(),
            options: SubscriptionOptions::with_qos(Qos::AtMostOnce),
        });
        client.send_ahead(&[Packet::Subscribe(Subscribe {
            packet_id: packet_id(1),
            subscriptions: subscriptions.collect(),
            subscription_id: None,
            user_properties: Default::default(),
        })]);
    };
    for round in 0..2 {
        // Both shards have some.
        let mut clients: Vec<_> = (0..4)
            .map(|n| {
                let name = format!("{round}-{n}");
                (node.connect(connect(name.clone())).0, name)
            })
            .collect();
        for (client, name) in &mut clients {
            subscribe(client, name);
        }
        node.pass(10_000); // Routes that found the queue full are added again by a timer.
        for (client, _) in &mut clients {
            match client.read() {
                Packet::Suback(suback) => {
                    assert_eq!(suback.reasons, [ReasonCode::GRANTED_QOS_0; 500]);
                }
                other => panic!("{other:?} instead of SUBACK"),
            }
        }
        let mut publisher = node.client("p");
        for (client, name) in &mut clients {
            let topic = format!("{name}/499/x");
            publisher.publish(&topic, Qos::AtMostOnce, 0, "x");
            client.expect(&topic, "x");
        }
        // The routes of these clients are still being removed when the next round begins.
        for (client, _) in clients {
            client.stream.socket.close();
        }
    }
}

#[test]
fn order_is_kept_over_thousands() {
    let node = Node::start();
    let mut subscriber = node.client_of(Version::V311, "s");
    subscriber.subscribe("t", Qos::AtLeastOnce);
    let mut publisher = node.client_of(Version::V311, "p");
    publisher.send_all(&numbered("t", Qos::AtLeastOnce, 1..=5000));
    subscriber.expect_numbered("t", 1..=5000);
    publisher.expect_pubacks(1..=5000);
}

#[test]
fn large_messages_pass_whole() {
    let node = Node::start();
    let mut subscriber = node.client("s");
    subscriber.subscribe("t", Qos::AtMostOnce);
    let mut publisher = node.client("p");
    let payload: String = ('a'..='z').cycle().take(900_000).collect();
    for _ in 0..3 {
        publisher.publish_acked("t", Qos::AtLeastOnce, 1, &payload);
        subscriber.expect("t", &payload);
    }
}

#[test]
fn overlapping_subscriptions_with_one_identifier_give_one_copy() {
    let node = Node::start();
    let mut client = node.client("c");
    for (filter, qos) in [("a/#", Qos::AtMostOnce), ("a/b", Qos::AtLeastOnce)] {
        client.subscribe_with(filter, SubscriptionOptions::with_qos(qos), Some(1));
    }
    let mut publisher = node.client("p");
    publisher.publish_acked("a/b", Qos::ExactlyOnce, 1, "x");
    let got = client.expect("a/b", "x");
    assert_eq!(got.qos, Qos::AtLeastOnce);
    assert_eq!(got.properties.subscription_ids[..], [1]);
    client.expect_nothing();
}

#[test]
fn no_local_leaves_out_own_messages() {
    let node = Node::start();
    let mut client = node.client("c");
    let options = SubscriptionOptions {
        no_local: true,
        ..SubscriptionOptions::with_qos(Qos::AtMostOnce)
    };
    client.subscribe_with("t", options, None);
    client.publish("t", Qos::AtMostOnce, 0, "own");
    let mut other = node.client("o");
    other.publish("t", Qos::AtMostOnce, 0, "other");
    client.expect("t", "other");
}

#[test]
fn unsubscribed_topics_are_quiet() {
    let node = Node::start();
    let mut client = node.client("c");
    client.subscribe("t", Qos::AtMostOnce);
    for expected in [ReasonCode::SUCCESS, ReasonCode::NO_SUBSCRIPTION_EXISTED] {
        client.send(&Packet::Unsubscribe(Unsubscribe {
            packet_id: packet_id(9),
            filters: vec!["t".into()],
            user_properties: Default::default(),
        }));
        match client.read() {
            Packet::Unsuback(unsuback) => assert_eq!(unsuback.reasons, [expected]),
            other => panic!("{other:?}"),
        }
    }
    client.publish_acked("t", Qos::AtLeastOnce, 1, "x");
    client.expect_nothing();
}

#[test]
fn a_newer_connection_takes_over() {
    let node = Node::start();
    for _ in 0..4 {
        let mut older = node.client("c");
        let mut newer = node.client("c");
        assert_eq!(older.read_end(), Some(ReasonCode::SESSION_TAKEN_OVER));
        newer.expect_nothing();
    }
}

#[test]
fn a_transient_session_over_its_bound_is_disconnected() {
    let settings = Settings::default().with(|it| {
        it.session_inbox_size = Some(10);
        it.max_inflight = 5;
    });
    let node = Node::with_one_shard(settings);
    let mut stuck = node.client_of(Version::V311, "s");
    stuck.subscribe("t", Qos::AtLeastOnce);
    let mut publisher = node.client_of(Version::V311, "p");
    for id in 1..=20 {
        publisher.publish_acked("t", Qos::AtLeastOnce, id, "x");
    }
    assert_eq!(stuck.read_end(), None, "v3 is just closed");
    publisher.expect_nothing();
}

#[test]
fn a_will_is_sent_when_the_client_is_lost_and_not_when_it_leaves() {
    let node = Node::start();
    let mut watcher = node.client("w");
    watcher.subscribe("will/#", Qos::AtLeastOnce);
    for (payload, is_lost) in [("left", false), ("lost", true)] {
        let mut connect = Connect::new(Version::V5, "c");
        connect.will = Some(Box::new(bifrust_mqtt_codec::Will {
            topic: "will/c".into(),
            payload: payload.into(),
            qos: Qos::AtLeastOnce,
            ..Default::default()
        }));
        let (mut client, _) = node.connect(connect);
        if is_lost {
            client.close();
            watcher.expect("will/c", payload);
        } else {
            client.send(&goodbye());
            assert_eq!(client.read_end(), None);
            watcher.expect_nothing();
        }
    }
}

#[test]
fn tenants_do_not_see_each_other() {
    let node = Node::start();
    let connect = |tenant: &str| {
        let mut connect = Connect::new(Version::V311, "same");
        connect.user_name = Some(format!("user of {tenant}").into());
        node.connect(connect).0
    };
    let (mut a, mut b) = (connect("a"), connect("b"));
    a.subscribe("t", Qos::AtMostOnce);
    b.subscribe("t", Qos::AtMostOnce);
    a.send(&Packet::Publish(publish("t", Qos::AtMostOnce, 0, "of a")));
    a.expect("t", "of a");
    b.expect_nothing();
    b.publish("t", Qos::AtMostOnce, 0, "of b");
    b.expect("t", "of b");
}

#[test]
fn a_group_has_room_once_a_member_was_told_that_it_left() {
    let settings = Settings::default().with(|it| it.max_shared_group_members = 1);
    let node = Node::start();
    node.set(settings);
    let mut members = ["a", "b"].map(|name| node.client(name));
    for turn in 0..200 {
        let member = &mut members[turn % 2];
        let granted = member.subscribe("$share/group/t", Qos::AtLeastOnce);
        assert_eq!(granted, ReasonCode::GRANTED_QOS_1, "turn {turn}");
        member.send(&Packet::Unsubscribe(Unsubscribe {
            packet_id: packet_id(9),
            filters: vec!["$share/group/t".into()],
            user_properties: Default::default(),
        }));
        match member.read() {
            Packet::Unsuback(unsuback) => assert_eq!(unsuback.reasons, [ReasonCode::SUCCESS]),
            other => panic!("{other:?} instead of UNSUBACK"),
        }
    }
}
