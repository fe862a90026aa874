//! Triggers the kinds of events that no other test looks for. `tests/e2e/tests/node/reference.rs` checks that none is missing.

use bifrust_model::{EventKind, Settings};
use bifrust_mqtt_codec::{
    Connect, Packet, Publish, Qos, ReasonCode, Subscribe, Subscription, SubscriptionOptions,
    Unsubscribe, Version,
};

use crate::client::{Client, packet_id, publish, staying, willing};
use crate::harness::Broker;

fn with(change: impl FnOnce(&mut Settings)) -> Broker {
    let mut settings = Settings::default();
    change(&mut settings);
    Broker::with(settings, 1)
}

/// Waits for the event that `act` causes, which must not have happened before.
fn causes(broker: &Broker, kind: EventKind, act: impl FnOnce()) {
    assert_eq!(broker.events.count(kind), 0, "{kind} came too early");
    act();
    broker.await_event(kind, 1);
}

fn retain(client: &mut Client, payload: &str) {
    client.send(&Packet::Publish(Publish {
        retain: true,
        ..publish("t", Qos::AtLeastOnce, 1, payload)
    }));
    client.read();
}

fn subscribe(client: &mut Client, filters: &[&'static str]) {
    let subscriptions = filters.iter().map(|filter| Subscription {
        filter: (*filter).into(),
        options: SubscriptionOptions::with_qos(Qos::AtMostOnce),
    });
    client.send(&Packet::Subscribe(Subscribe {
        packet_id: packet_id(1),
        subscriptions: subscriptions.collect(),
        subscription_id: None,
        user_properties: Default::default(),
    }));
}

fn unsubscribe(client: &mut Client, filters: &[&'static str]) {
    client.send(&Packet::Unsubscribe(Unsubscribe {
        packet_id: packet_id(2),
        filters: filters.iter().map(|filter| (*filter).into()).collect(),
        user_properties: Default::default(),
    }));
}

#[test]
fn failed_authentication_and_a_stop() {
    let mut broker = Broker::start();
    causes(&broker, EventKind::AuthError, || {
        let (_, connack) = broker.connect(Connect::new(Version::V5, "failing".to_owned()));
        assert!(connack.reason.is_error());
    });
    let client = broker.client(Version::V5, "c");
    let reader = std::thread::spawn(move || { client }.read_end());
    broker.stop();
    assert_eq!(
        reader.join().unwrap(),
        Some(ReasonCode::SERVER_SHUTTING_DOWN)
    );
    assert_eq!(broker.events.count(EventKind::ByServer), 1);
}

#[test]
fn requests_beyond_the_limits_of_a_session() {
    let broker = with(|settings| {
        settings.max_topic_filters_per_sub = 1;
        settings.receiving_maximum = 1;
    });
    let mut client = broker.client(Version::V5, "c");
    causes(&broker, EventKind::TooLargeSubscription, || {
        subscribe(&mut client, &["a", "b"]);
    });
    causes(&broker, EventKind::TooLargeUnsubscription, || {
        unsubscribe(&mut client, &["a", "b"]);
    });
    causes(&broker, EventKind::ExceedReceivingLimit, || {
        client.publish("t", Qos::ExactlyOnce, 3, "");
        client.publish("t", Qos::ExactlyOnce, 4, "");
    });
}

#[test]
fn a_cleared_topic_a_will_and_too_many_groups() {
    let broker = with(|settings| settings.max_group_fanout = 1);
    let mut client = broker.client(Version::V5, "c");
    retain(&mut client, "x");
    causes(&broker, EventKind::RetainMsgCleared, || {
        retain(&mut client, "")
    });
    let mortal = broker.connect(willing(Version::V5, "mortal", "will"));
    causes(&broker, EventKind::WillDisted, || drop(mortal));
    client.subscribe("$share/one/g", Qos::AtMostOnce);
    client.subscribe("$share/two/g", Qos::AtMostOnce);
    causes(&broker, EventKind::GroupFanoutThrottled, || {
        client.publish("g", Qos::AtMostOnce, 0, "");
    });
}

#[test]
fn a_full_queue() {
    let broker = with(|settings| {
        settings.session_inbox_size = 1;
        settings.max_inflight = 1;
    });
    let mut reader = broker.client(Version::V311, "reader");
    reader.subscribe("t", Qos::AtLeastOnce);
    let mut writer = broker.client(Version::V5, "writer");
    // The first message is never acknowledged, so the second one fills the queue.
    writer.publish_acked("t", Qos::AtLeastOnce, 1, "");
    writer.publish_acked("t", Qos::AtLeastOnce, 2, "");
    causes(&broker, EventKind::Qos0Dropped, || {
        writer.publish("t", Qos::AtMostOnce, 0, "");
    });
    causes(&broker, EventKind::Overflowed, || {
        writer.publish("t", Qos::AtLeastOnce, 3, "");
    });
}

#[test]
fn messages_that_a_persistent_session_refuses() {
    let broker = Broker::start();
    let (mut reader, _) = broker.connect(staying(Version::V5, "reader"));
    reader.subscribe("refused", Qos::ExactlyOnce);
    let (mut writer, _) = broker.connect(willing(Version::V5, "writer", "refused"));
    causes(&broker, EventKind::Qos0DistError, || {
        writer.publish("refused", Qos::AtMostOnce, 0, "");
    });
    causes(&broker, EventKind::Qos2DistError, || {
        writer.publish("refused", Qos::ExactlyOnce, 1, "");
    });
    assert_eq!(broker.events.count(EventKind::DeliverError), 2);
    causes(&broker, EventKind::WillDistError, || drop(writer));
}

#[test]
fn stores_that_have_stopped() {
    let broker = Broker::start();
    let mut client = broker.client(Version::V5, "c");
    client.subscribe("routed", Qos::AtMostOnce);
    client.subscribe("left", Qos::AtMostOnce);
    // These look-ups of retained messages are over when a later one has delivered.
    retain(&mut client, "x");
    client.subscribe("t", Qos::AtMostOnce);
    client.expect("t", "x");
    let (mut persistent, _) = broker.connect(staying(Version::V5, "persistent"));
    let mut writer = broker
        .connect(Connect {
            user_name: Some("other".into()),
            ..Connect::new(Version::V5, "writer".to_owned())
        })
        .0;
    broker.lose_store();
    causes(&broker, EventKind::DistError, || {
        writer.publish("t", Qos::AtMostOnce, 0, "");
    });
    causes(&broker, EventKind::MsgRetainedError, || {
        retain(&mut writer, "x")
    });
    causes(&broker, EventKind::InboxTransientError, || {
        subscribe(&mut persistent, &["a"])
    });
    causes(&broker, EventKind::MatchRetainError, || {
        subscribe(&mut client, &["t"])
    });
    causes(&broker, EventKind::UnmatchError, || {
        unsubscribe(&mut client, &["left"])
    });
    causes(&broker, EventKind::MatchError, || {
        subscribe(&mut writer, &["new"])
    });
}
