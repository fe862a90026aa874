//! When a session ends with messages in its queue, each one is counted and reported.

use super::*;

/// A session with a QoS 1 and a QoS 2 message in its queue. Its client is still connected.
fn with_queue(bed: &Bed, expiry_seconds: u32) -> SessionRef {
    let (session, opened) = bed.attach(Open {
        expiry_seconds,
        ..bed.open("a")
    });
    for (text, level) in [("1", 1), ("2", 2)] {
        let target = target("a", opened.incarnation, &[options(2)]);
        bed.publish(message(text, level), vec![target]);
    }
    session
}

/// Reads events up to the report of the last message, and checks them.
fn expect_report(bed: &Bed, end: Option<&str>) {
    let mut told = Vec::new();
    while told.last() != Some(&EventKind::Qos2Dropped) {
        let event = bed.events.recv().unwrap();
        assert_eq!(event.tenant.as_ref(), Some(&bed.tenant.name));
        assert!(event.detail.contains(r#"session "a""#), "{event:?}");
        match event.kind {
            EventKind::MqttSessionStop => {
                let cause = end.expect("its connection reports this end");
                assert!(event.detail.contains(cause), "{event:?}");
                assert!(event.detail.contains("2 messages"), "{event:?}");
            }
            _ => assert_eq!(event.topic, Some(Topic::new("t".into()).unwrap())),
        }
        told.push(event.kind);
    }
    let ended = end.map(|_| EventKind::MqttSessionStop);
    let messages = [EventKind::Qos1Dropped, EventKind::Qos2Dropped];
    let expected: Vec<_> = ended.into_iter().chain(messages).collect();
    assert_eq!(told, expected);
    let metrics = &bed.inbox.hub().reporting.metrics;
    assert_eq!(metrics.session_ended.value(), 2);
}

#[test]
fn an_expired_session_reports_its_queue() {
    let bed = Bed::new();
    let session = with_queue(&bed, 1);
    bed.detach(&session, Cause::Normal, None);
    expect_report(&bed, Some("session expiry"));
}

#[test]
fn a_session_that_expires_while_the_node_is_down_reports_its_queue() {
    let (bed, clocks) = Bed::with_set_clocks();
    let session = with_queue(&bed, 1);
    bed.detach(&session, Cause::Normal, None);
    bed.inbox.stop();
    clocks.pass(2_000);
    expect_report(&bed.restart(), Some("session expiry"));
}

#[test]
fn a_clean_start_reports_the_queue_of_the_session_before() {
    let clean = |bed: &Bed, expiry_seconds| Open {
        clean_start: true,
        expiry_seconds,
        ..bed.open("a")
    };
    // Either the client is away, or its older connection is taken over.
    for (is_away, expiry_seconds) in [(true, 1000), (true, 0), (false, 1000)] {
        let bed = Bed::new();
        let session = with_queue(&bed, 1000);
        if is_away {
            bed.detach(&session, Cause::Normal, None);
        }
        bed.attach(clean(&bed, expiry_seconds));
        expect_report(&bed, Some("Clean Start"));
    }
}

#[test]
fn a_session_that_its_client_ends_reports_its_queue() {
    let bed = Bed::new();
    let session = with_queue(&bed, 1000);
    bed.detach(&session, Cause::Normal, Some(0));
    expect_report(&bed, None);
}

#[test]
fn a_session_that_ends_with_its_node_reports_its_queue() {
    let bed = Bed::new();
    let session = with_queue(&bed, 1000);
    bed.detach(&session, Cause::Normal, None);
    bed.attach(Open {
        expiry_seconds: 0,
        ..bed.open("a")
    });
    expect_report(&bed.restart(), Some("connection was lost"));
}

#[test]
fn expired_messages_count_as_expired_and_not_as_lost_with_their_session() {
    let bed = Bed::new();
    let (session, opened) = bed.attach(bed.open("a"));
    let publish = |text, expiry_seconds| {
        let message = Message {
            expiry_seconds,
            ..message(text, 1)
        };
        let target = target("a", opened.incarnation, &[options(1)]);
        bed.publish(message, vec![target]);
    };
    let metrics = &bed.inbox.hub().reporting.metrics;
    publish("read", Some(1));
    assert_eq!(bed.fetch(&session, 1, ALL).deliveries, []);
    assert_eq!(metrics.expired.value(), 1);
    publish("left", Some(1));
    publish("lost", None);
    bed.detach(&session, Cause::Normal, Some(0));
    while bed.events.recv().unwrap().kind != EventKind::Qos1Dropped {}
    let counts = (metrics.expired.value(), metrics.session_ended.value());
    assert_eq!(counts, (2, 1));
}
