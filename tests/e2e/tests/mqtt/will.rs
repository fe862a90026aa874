//! Wills: when they are sent, when they are not, and when they are delayed.

use std::time::{Duration, Instant};

use bifrust_e2e::client::SILENCE;
use bifrust_e2e::wire::{self, Properties};
use bifrust_e2e::{
    Broker, Client, Connect, Filter, Packet, Property, Publish, Received, Tenant, VERSIONS,
    Version, Will,
};

fn watcher(tenant: &Tenant) -> Client {
    let mut watcher = tenant.connect(&Connect::v5("watcher"));
    watcher.subscribe("will/#", 2);
    watcher
}

#[test]
fn will_goes_out_when_the_connection_is_lost() {
    let tenant = Tenant::create();
    let mut watcher = watcher(&tenant);
    for version in VERSIONS {
        for qos in 0..=2 {
            let will = Will::new("will/lost", format!("{version:?} {qos}")).qos(qos);
            tenant
                .connect(&Connect::new(version, "dying").will(will))
                .cut();
            let got = watcher.receive(); // MQTT-3.1.2-8
            assert_eq!((got.text(), got.qos), (format!("{version:?} {qos}"), qos));
            assert!(!got.retain);
        }
    }
}

#[test]
fn will_is_dropped_by_a_normal_disconnect() {
    let tenant = Tenant::create();
    let mut watcher = watcher(&tenant);
    for version in VERSIONS {
        for connect in [
            Connect::new(version, "a"),
            Connect::persistent(version, "b"),
        ] {
            tenant
                .connect(&connect.will(Will::new("will/no", "no")))
                .disconnect();
            watcher.expect_silence(); // MQTT-3.1.2-10, MQTT-3.14.4-3
        }
    }
}

#[test]
fn will_goes_out_when_the_client_asks_for_it() {
    let tenant = Tenant::create();
    let mut watcher = watcher(&tenant);
    let client = tenant.connect(&Connect::v5("asking").will(Will::new("will/asked", "yes")));
    client.disconnect_with(0x04, Properties::default());
    assert_eq!(watcher.receive().text(), "yes");
}

#[test]
fn will_goes_out_after_a_protocol_error_and_a_missed_keep_alive() {
    let tenant = Tenant::create();
    let mut watcher = watcher(&tenant);
    for version in VERSIONS {
        let will = Will::new("will/error", "error").qos(1);
        let mut client = tenant.connect(&Connect::new(version, "bad").will(will));
        client.send(&[0xF0 | 0x0F, 0]);
        client.expect_disconnect(0x81);
        assert_eq!(watcher.receive().text(), "error");
        let will = Will::new("will/silent", "silent").qos(1);
        let connect = Connect::new(version, "silent").keep_alive(1).will(will);
        let mut client = tenant.connect(&connect);
        assert_eq!(watcher.receive().text(), "silent");
        client.expect_disconnect(0x8D);
    }
}

#[test]
fn retained_will_is_kept() {
    let tenant = Tenant::create();
    for version in VERSIONS {
        let mut watcher = tenant.connect(&Connect::v5("watcher"));
        let topic = format!("will/kept/{version:?}");
        watcher.publish(&Publish::new(&topic, "before").qos(1).retain());
        watcher.subscribe(&topic, 1);
        // The search for retained messages is complete now, so later messages are live.
        assert!(watcher.receive().retain);
        let will = Will::new(&topic, "kept").qos(1).retain();
        tenant
            .connect(&Connect::new(version, "dying").will(will))
            .cut();
        let got = watcher.receive();
        assert!(!got.retain);
        let mut late = tenant.connect(&Connect::v5("late"));
        late.subscribe(&topic, 1); // MQTT-3.1.2-15
        let got = late.receive();
        assert_eq!((got.text().as_str(), got.retain), ("kept", true));
    }
}

#[test]
fn will_properties_reach_the_subscriber() {
    let tenant = Tenant::create();
    let mut watcher = watcher(&tenant);
    let properties = [
        Property::PayloadFormat(1),
        Property::MessageExpiry(1000),
        Property::ContentType("text".into()),
        Property::ResponseTopic("r".into()),
        Property::CorrelationData(vec![1]),
        Property::User("k".into(), "1".into()),
        Property::User("k".into(), "2".into()),
    ];
    let mut will = Will::new("will/properties", "x").qos(1);
    will.properties.0.extend_from_slice(&properties);
    tenant.connect(&Connect::v5("dying").will(will)).cut();
    let got = watcher.receive();
    for property in properties {
        let is_there = match property {
            Property::MessageExpiry(_) => {
                got.properties
                    .find(|p| matches!(p, Property::MessageExpiry(_)).then_some(true))
                    == Some(true)
            }
            property => got.properties.has(&property),
        };
        assert!(is_there, "{got:?}");
    }
    assert!(!got.properties.has(&Property::WillDelay(0)));
}

#[test]
fn delayed_will_waits() {
    let tenant = Tenant::create();
    let mut watcher = watcher(&tenant);
    let will = Will::new("will/late", "late").qos(1).delay(2);
    let client = tenant.connect(&Connect::v5("dying").expiry(100).will(will));
    let start = Instant::now();
    client.cut();
    assert_eq!(watcher.receive().text(), "late"); // MQTT-3.1.3-9
    let waited = start.elapsed();
    assert!(waited >= Duration::from_millis(1900), "{waited:?}");
}

#[test]
fn delay_ends_with_the_session() {
    let tenant = Tenant::create();
    let mut watcher = watcher(&tenant);
    // The session expires before the delay has passed, so the will is sent then.
    let will = Will::new("will/expired", "expired").qos(1).delay(100);
    let start = Instant::now();
    tenant
        .connect(&Connect::v5("expiring").expiry(1).will(will))
        .cut();
    assert_eq!(watcher.receive().text(), "expired");
    assert!(start.elapsed() >= Duration::from_millis(900));
    // Without a session expiry, the will is sent at once.
    let will = Will::new("will/now", "now").qos(1).delay(100);
    tenant.connect(&Connect::v5("transient").will(will)).cut();
    assert_eq!(watcher.receive().text(), "now");
    // A Clean Start ends the session, so the will is sent.
    let will = Will::new("will/replaced", "replaced").qos(1).delay(100);
    tenant
        .connect(&Connect::v5("replaced").expiry(100).will(will))
        .cut();
    let _newer = tenant.connect(&Connect::v5("replaced"));
    assert_eq!(watcher.receive().text(), "replaced");
    watcher.expect_silence();
}

#[test]
fn takeover_sends_the_will_of_v3() {
    let tenant = Tenant::create();
    let mut watcher = watcher(&tenant);
    for newer in VERSIONS {
        let will = Will::new("will/v3", "taken").qos(1);
        let mut client = tenant.connect(&Connect::persistent(Version::V3, "v3").will(will));
        let _newer = tenant.connect(&Connect::persistent(newer, "v3"));
        client.expect_closed();
        assert_eq!(watcher.receive().text(), "taken");
    }
    watcher.expect_silence();
}

#[test]
fn takeover_sends_the_will_of_v5_unless_delayed_and_resumed() {
    let tenant = Tenant::create();
    let mut watcher = watcher(&tenant);
    let will = |text: &str, delay| Will::new("will/v5", text).qos(1).delay(delay);
    let persistent = || Connect::persistent(Version::V5, "v5");
    // MQTT 3.1.4 (non-normative): a will without delay is sent even if the session is resumed.
    let mut one = tenant.connect(&persistent().will(will("no delay", 0)));
    let mut two = tenant.connect(&persistent().will(will("delayed, resumed", 100)));
    assert_eq!(watcher.receive().text(), "no delay");
    one.expect_disconnect(0x8E);
    // A delayed will is not sent if the session is resumed.
    let mut three = tenant.connect(&persistent().will(will("delayed, ended", 100)));
    two.expect_disconnect(0x8E);
    watcher.expect_silence();
    // A delayed will is sent if the session ends.
    let _four = tenant.connect(&Connect::v5("v5"));
    three.expect_disconnect(0x8E);
    assert_eq!(watcher.receive().text(), "delayed, ended");
    watcher.expect_silence();
}

#[test]
fn will_reaches_persistent_sessions_that_are_away() {
    let tenant = Tenant::create();
    let keep = Connect::persistent(Version::V3, "away");
    let mut away = tenant.connect(&keep);
    away.subscribe("will/#", 1);
    away.disconnect();
    let mut watcher = watcher(&tenant);
    tenant
        .connect(&Connect::v3("dying").will(Will::new("will/x", "x").qos(1)))
        .cut();
    watcher.receive();
    assert_eq!(tenant.connect(&keep).receive().text(), "x");
}

#[test]
fn own_will_reaches_the_own_session() {
    let tenant = Tenant::create();
    let connect = Connect::persistent(Version::V5, "self");
    let mut client = tenant.connect(&connect.clone().will(Will::new("will/self", "x").qos(1)));
    client.subscribe("will/self", 1);
    client.subscribe_all(&[Filter::new("will/no", 1).no_local()]);
    client.cut();
    let mut client = tenant.connect(&connect);
    assert_eq!(client.receive().text(), "x");
}

#[test]
fn wills_of_ended_incarnations_go_out_after_the_restart() {
    for is_killed in [true, false] {
        let mut broker = Broker::start();
        let keep = Connect::persistent(Version::V5, "watcher");
        let mut watcher = broker.connect(&keep);
        watcher.subscribe("will/#", 1);
        let will = |text: &str| Will::new("will/restart", text).qos(1);
        let gone = broker.connect(&Connect::v5("gone").will(will("never")));
        gone.disconnect();
        let transient3 = broker.connect(&Connect::v3("t3").will(will("t3")));
        let transient5 = broker.connect(&Connect::v5("t5").will(will("t5")));
        let kept = broker.connect(&Connect::persistent(Version::V3, "p3").will(will("p3")));
        let late = Connect::v5("p5").resume().expiry(100);
        let delayed = broker.connect(&late.clone().will(will("p5").delay(2)));
        if is_killed {
            broker.kill();
        } else {
            assert!(broker.terminate().success(), "{}", broker.log());
        }
        drop((transient3, transient5, kept, delayed));
        broker.restart();
        let mut watcher = broker.connect(&keep);
        let mut texts = watcher.receive_texts(4);
        texts.sort();
        assert_eq!(texts, ["p3", "p5", "t3", "t5"], "killed: {is_killed}");
        watcher.expect_silence();
        // No will is sent again after the next restart; only messages whose PUBACK was lost by the
        // kill are repeated.
        broker.kill();
        broker.restart();
        let mut watcher = broker.connect(&keep);
        watcher.ping();
        loop {
            match watcher.poll(Instant::now() + SILENCE) {
                Received::Packet(Packet::Publish(again)) if again.dup => {}
                Received::TimedOut => break,
                other => panic!("nothing new expected, got {other:?}"),
            }
        }
    }
}

#[test]
fn delayed_will_is_cancelled_across_a_restart() {
    for delay in [5, 15, 60] {
        let mut broker = Broker::start();
        let keep = Connect::persistent(Version::V5, "watcher").keep_alive(0);
        broker.connect(&keep).subscribe("will/#", 1);
        let will = Will::new("will/restart", "cancelled").qos(1).delay(delay);
        let connect = Connect::v5("back").resume().expiry(1000);
        let mut client = broker.connect(&connect.clone().will(will));
        // Shows the broker that the client has learnt of its new session.
        client.subscribe("commands", 1);
        let (killed, delay) = (Instant::now(), Duration::from_secs(delay.into()));
        broker.kill();
        drop(client);
        broker.restart();
        let back = broker.connect(&connect);
        assert!(back.is_present);
        // After a restart that took longer than the delay, the broker is right to send the will.
        if killed.elapsed() < delay {
            let mut watcher = broker.connect(&keep);
            let deadline = Instant::now() + delay + Duration::from_secs(2);
            assert!(matches!(watcher.poll(deadline), Received::TimedOut));
            return;
        }
    }
    panic!("a restart takes more than a minute");
}

#[test]
fn will_payload_may_be_empty_and_large() {
    let tenant = Tenant::create();
    let mut watcher = watcher(&tenant);
    for size in [0, 60_000] {
        let will = Will::new("will/size", vec![7; size]).qos(1);
        tenant.connect(&Connect::v5("sized").will(will)).cut();
        assert_eq!(watcher.receive().payload.len(), size);
    }
}

#[test]
fn will_of_a_client_that_never_reads_goes_out() {
    let tenant = Tenant::create();
    let mut watcher = watcher(&tenant);
    let will = Will::new("will/stuck", "stuck").qos(1);
    let mut stuck = tenant.connect(&Connect::v5("stuck").keep_alive(1).will(will));
    stuck.subscribe("flood", 0);
    watcher.publish(&Publish::new("flood", vec![0; 100_000]).qos(0));
    assert_eq!(watcher.receive().text(), "stuck");
    let _ = stuck.try_send(wire::PINGREQ); // the connection may have ended already
}
