//! Sessions that outlive their connections.

use bifrust_dist::PublishError;
use bifrust_model::EventKind;
use bifrust_mqtt_codec::{Connect, Packet, Qos, ReasonCode, Version};

use crate::client::{ack, numbered, staying};
use crate::node::Node;

#[test]
fn messages_wait_for_a_session_that_comes_back() {
    let node = Node::start();
    for version in [Version::V311, Version::V5] {
        let id = format!("c-{version:?}");
        let (mut client, connack) = node.connect(staying(version, &id));
        assert!(!connack.session_present);
        client.subscribe(&format!("q/{id}"), Qos::ExactlyOnce);
        client.close();
        let topic = format!("q/{id}");
        let mut publisher = node.client_of(version, "p");
        for i in 1..=300 {
            let qos = [Qos::AtLeastOnce, Qos::ExactlyOnce][usize::from(i % 2)];
            publisher.publish_acked(&topic, qos, i, &i.to_string());
        }
        let (mut client, connack) = node.connect(staying(version, &id));
        assert!(connack.session_present);
        for i in 1..=300 {
            client.expect(&topic, &i.to_string());
        }
        client.expect_nothing();
    }
}

#[test]
fn an_online_persistent_session_gets_messages_in_order() {
    let node = Node::start();
    let (mut client, _) = node.connect(staying(Version::V5, "c"));
    client.subscribe("t", Qos::AtLeastOnce);
    let mut publisher = node.client("p");
    publisher.send_all(&numbered("t", Qos::AtLeastOnce, 1..=500));
    for i in 1..=500 {
        client.expect("t", &i.to_string());
    }
    for i in 1..=500 {
        assert_eq!(publisher.read(), Packet::Puback(ack(i)));
    }
    client.expect_nothing();
}

#[test]
fn what_was_sent_and_not_acknowledged_comes_again() {
    let node = Node::start();
    let (mut client, _) = node.connect(staying(Version::V5, "c"));
    client.subscribe("t", Qos::ExactlyOnce);
    let mut publisher = node.client("p");
    for (i, qos) in [(1, Qos::AtLeastOnce), (2, Qos::ExactlyOnce)] {
        publisher.publish_acked("t", qos, i, &i.to_string());
    }
    let first: Vec<_> = (0..2).map(|_| client.read()).collect();
    client.close();
    let (mut client, connack) = node.connect(staying(Version::V5, "c"));
    assert!(connack.session_present);
    for (packet, payload) in first.iter().zip(["1", "2"]) {
        let Packet::Publish(sent) = packet else {
            panic!("{packet:?}");
        };
        let again = client.expect("t", payload);
        assert!(again.dup);
        assert_eq!(again.packet_id, sent.packet_id);
    }
    client.expect_nothing();
}

#[test]
fn exactly_once_goes_on_after_a_reconnect() {
    let node = Node::start();
    let mut watcher = node.client("w");
    watcher.subscribe("t", Qos::ExactlyOnce);
    let (mut client, _) = node.connect(staying(Version::V5, "c"));
    client.publish("t", Qos::ExactlyOnce, 9, "once");
    assert_eq!(client.read(), Packet::Pubrec(ack(9)));
    client.close();
    watcher.expect("t", "once");
    let (mut client, _) = node.connect(staying(Version::V5, "c"));
    // The PUBREC was lost, so the client repeats the message.
    client.publish("t", Qos::ExactlyOnce, 9, "once");
    assert_eq!(client.read(), Packet::Pubrec(ack(9)));
    client.send(&Packet::Pubrel(ack(9)));
    assert_eq!(client.read(), Packet::Pubcomp(ack(9)));
    client.publish_acked("t", Qos::ExactlyOnce, 9, "another");
    watcher.expect("t", "another");
    watcher.expect_nothing();
}

#[test]
fn a_clean_start_ends_the_old_session() {
    let node = Node::start();
    let (mut client, _) = node.connect(staying(Version::V5, "c"));
    client.subscribe("t", Qos::AtLeastOnce);
    client.close();
    let mut clean = node.client("c");
    let mut publisher = node.client("p");
    publisher.publish_acked("t", Qos::AtLeastOnce, 1, "x");
    clean.expect_nothing();
    let (_, connack) = node.connect(staying(Version::V5, "c"));
    assert!(!connack.session_present);
}

#[test]
fn a_takeover_keeps_the_session() {
    let node = Node::start();
    let (mut older, _) = node.connect(staying(Version::V5, "c"));
    older.subscribe("t", Qos::AtLeastOnce);
    let (mut newer, connack) = node.connect(staying(Version::V5, "c"));
    assert!(connack.session_present);
    assert_eq!(older.read_end(), Some(ReasonCode::SESSION_TAKEN_OVER));
    let mut publisher = node.client("p");
    publisher.publish_acked("t", Qos::AtLeastOnce, 1, "x");
    newer.expect("t", "x");
}

#[test]
fn a_publish_that_persistent_sessions_refuse_reaches_no_subscriber() {
    let node = Node::start();
    let (mut kept, _) = node.connect(staying(Version::V5, "kept"));
    kept.subscribe("kept", Qos::AtLeastOnce);
    let mut live = node.client("live");
    live.subscribe("#", Qos::ExactlyOnce);
    let mut publisher = node.client("p");
    node.fill_disk(true);
    for (id, qos) in [(1, Qos::AtLeastOnce), (2, Qos::ExactlyOnce)] {
        publisher.publish("kept", qos, id, "refused");
        let (Packet::Puback(ack) | Packet::Pubrec(ack)) = publisher.read() else {
            panic!("no answer");
        };
        assert_eq!(ack.reason, ReasonCode::QUOTA_EXCEEDED);
    }
    live.expect_nothing();
    publisher.publish("kept", Qos::AtMostOnce, 0, "not refused");
    live.expect("kept", "not refused");
    node.fill_disk(false);
    publisher.publish_acked("kept", Qos::ExactlyOnce, 2, "again");
    for client in [&mut live, &mut kept] {
        client.expect("kept", "again");
        client.expect_nothing();
    }
}

/// MQTT-4.3.3-9: the next message with the same identifier is a new one, even after a crash.
#[test]
fn a_refusal_waits_until_its_identifier_is_free_on_disk() {
    let node = Node::start();
    let (mut client, _) = node.connect(staying(Version::V5, "c"));
    client.publish("forbidden", Qos::ExactlyOnce, 7, "");
    let Packet::Pubrec(pubrec) = client.read() else {
        panic!("no PUBREC");
    };
    assert_eq!(pubrec.reason, ReasonCode::NOT_AUTHORIZED);
    node.lose_store();
    client.publish("forbidden", Qos::ExactlyOnce, 7, "");
    node.pass(9_999);
    client.expect_silence();
    node.pass(1);
    let Packet::Disconnect(disconnect) = client.read() else {
        panic!("an answer though the identifier is not free");
    };
    assert_eq!(disconnect.reason, ReasonCode::SERVER_BUSY);
}

/// The client repeats both messages, so the second one must not arrive yet (guarantee C6).
#[test]
fn a_publish_behind_an_unanswered_one_is_withheld_and_reported() {
    withholds_behind_an_unanswered_publish(staying(Version::V5, "writer"));
    withholds_behind_an_unanswered_publish(Connect::new(Version::V5, "writer"));
}

#[test]
fn a_publish_behind_a_refusal_that_its_client_does_not_hear_is_withheld() {
    let node = Node::start();
    let (mut reader, _) = node.connect(staying(Version::V5, "reader"));
    reader.subscribe("#", Qos::AtLeastOnce);
    let mut writer = node.client("writer");
    writer.publish("held", Qos::AtLeastOnce, 1, "first");
    node.provider.delay();
    writer.publish("later", Qos::AtLeastOnce, 2, "second");
    node.provider.stop_delaying();
    node.drain.begin(std::num::NonZeroU32::MAX);
    node.pass(crate::node::TICK_MS);
    assert_eq!(writer.read_end(), Some(ReasonCode::SERVER_SHUTTING_DOWN));
    node.finish_held(Err(PublishError::Refused));
    assert_eq!(node.provider.answer(true), 1);
    node.pass(0);
    assert_eq!(node.count(EventKind::Qos1DistError), 2);
}

fn withholds_behind_an_unanswered_publish(writer: Connect) {
    let node = Node::start();
    let (mut reader, _) = node.connect(staying(Version::V5, "reader"));
    reader.subscribe("#", Qos::AtLeastOnce);
    let (mut writer, _) = node.connect(writer);
    writer.publish("held", Qos::AtLeastOnce, 1, "first");
    assert_eq!(node.held(), 1);
    node.provider.delay();
    writer.publish("later", Qos::AtLeastOnce, 2, "second");
    node.provider.stop_delaying();
    node.finish_held(Err(PublishError::Unknown));
    assert_eq!(node.count(EventKind::Qos1DistError), 1);
    assert_eq!(node.provider.answer(true), 1);
    node.pass(0);
    assert_eq!(node.count(EventKind::Qos1DistError), 2);
    node.pass(10_000); // The publish timeout.
    assert_eq!(writer.read_end(), Some(ReasonCode::SERVER_BUSY));
    reader.expect_nothing();
}

/// Chains keep the order of repeated messages in a cluster (guarantee C6).
#[test]
fn publishes_of_transient_sessions_belong_to_a_chain_only_in_a_cluster() {
    let reasons = [false, true].map(reasons_of_publishes_that_need_a_chain);
    let (chained, refused) = (ReasonCode::SUCCESS, ReasonCode::QUOTA_EXCEEDED);
    assert_eq!(reasons, [[chained, refused], [chained, chained]]);
}

/// For a persistent publisher, and for a transient one.
fn reasons_of_publishes_that_need_a_chain(has_others: bool) -> [ReasonCode; 2] {
    let node = Node::of(crate::node::Setup {
        has_others,
        ..Default::default()
    });
    let (mut reader, _) = node.connect(staying(Version::V5, "reader"));
    reader.subscribe("chained", Qos::AtLeastOnce);
    let persistent = node.connect(staying(Version::V5, "persistent")).0;
    let transient = node.client("transient");
    [persistent, transient].map(|mut writer| {
        writer.publish("chained", Qos::AtLeastOnce, 1, "x");
        match writer.read() {
            Packet::Puback(ack) => ack.reason,
            other => panic!("{other:?} instead of PUBACK"),
        }
    })
}
