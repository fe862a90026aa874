//! Publishes of a new connection wait for the will of the one before it (guarantee C10).

use std::time::Duration;

use bifrust_model::EventKind;
use bifrust_mqtt_codec::{Qos, ReasonCode, Version};

use crate::client::{Client, staying, willing};
use crate::harness::Broker;

/// Takes over a connection whose will cannot be stored for a persistent session yet. Returns the subscriber with that
/// session, a transient subscriber, and the new connection, which has no will.
fn take_over(broker: &Broker, version: Version) -> [Client; 3] {
    let (mut keeper, _) = broker.connect(staying(Version::V5, "keeper"));
    keeper.subscribe("held", Qos::AtLeastOnce);
    let mut watcher = broker.client(Version::V5, "watcher");
    watcher.subscribe("#", Qos::AtLeastOnce);
    let _old = broker.connect(willing(version, "plug", "held"));
    let plug = broker.client(version, "plug");
    broker.await_held(1);
    watcher.expect("held", "gone");
    [keeper, watcher, plug]
}

#[test]
fn only_publishes_to_the_topic_of_an_unsent_will_wait() {
    for version in [Version::V311, Version::V5] {
        let broker = Broker::start();
        let [_keeper, mut watcher, mut plug] = take_over(&broker, version);
        for id in 1..=3 {
            plug.publish_acked("other", Qos::AtLeastOnce, id, "free");
            watcher.expect("other", "free");
        }
        plug.publish("held", Qos::AtMostOnce, 0, "first");
        plug.publish("held", Qos::AtMostOnce, 0, "second");
        plug.expect_nothing();
        // A stored subscription takes longer than the routing of both would.
        plug.subscribe("unused", Qos::AtMostOnce);
        watcher.expect_nothing();
        assert_eq!(broker.held(), 1);
        broker.finish_held(Ok(()));
        watcher.expect("held", "first");
        watcher.expect("held", "second");
    }
}

#[test]
fn a_publish_that_waits_too_long_for_a_will_is_reported_and_ends_its_connection() {
    let broker = Broker::giving_up_after(Duration::from_secs(2));
    let [_keeper, mut watcher, mut plug] = take_over(&broker, Version::V5);
    plug.publish("held", Qos::AtMostOnce, 0, "online");
    assert_eq!(plug.read_end(), Some(ReasonCode::SERVER_BUSY));
    broker.await_event(EventKind::Qos0DistError, 1);
    watcher.expect_nothing();
}
