//! Quotas on retained messages.

use super::*;

#[test]
fn retained_topics() {
    let it = Limited::new("TotalRetainTopics", 3);
    let mut client = it.connect(Connect::v5("c"));
    // All are under way at once. Replacing a message needs no room, and clearing one makes room.
    let burst = [
        ("a", 1),
        ("a", 2),
        ("b", 1),
        ("c", 1),
        ("d", 1),
        ("c", 2),
        ("b", 0),
        ("e", 1),
        ("f", 1),
    ];
    for (topic, bytes) in burst {
        client.send_publish(&message(topic, bytes).retain());
    }
    let refused = burst
        .iter()
        .filter(|_| client.next_ack().code == QUOTA_EXCEEDED);
    assert_eq!(
        refused.map(|(topic, _)| *topic).collect::<Vec<_>>(),
        ["d", "f"]
    );
    it.expect_reported();

    let mut late = it.connect(Connect::v5("late"));
    late.subscribe("#", 1);
    let found = [0; 3]
        .map(|_| late.receive())
        .map(|it| (it.topic, it.payload.len()));
    assert_eq!(found, [("a".into(), 2), ("c".into(), 2), ("e".into(), 1)]);
    // What cannot be refused is delivered, but not retained.
    client.publish(&Publish::new("qos0", "0").retain());
    assert_eq!(late.receive().topic, "qos0");
    it.connect(Connect::v5("dying").will(Will::new("will", "w").retain()))
        .cut();
    assert_eq!(late.receive().topic, "will");
    (it.tenant).wait_current(&it.broker, 0, &json!({"retained_topics": 3}));
}

#[test]
fn space_of_retained_messages() {
    let it = Limited::new("TotalRetainMessageSpaceBytes", 2_500);
    let mut client = it.connect(Connect::v5("c"));
    let asked = [
        ("a", 1_000),
        ("b", 1_000),
        ("c", 1_000),
        ("a", 2_000),
        ("a", 10),
        ("c", 1_000),
    ];
    let is_refused = asked
        .map(|(topic, bytes)| client.publish(&message(topic, bytes).retain()) == QUOTA_EXCEEDED);
    assert_eq!(is_refused, [false, false, true, true, false, false]);
    it.expect_reported();
}

#[test]
fn retained_messages_and_bytes_per_second() {
    for (quota, limit) in [
        ("TotalRetainedMessagesPerSeconds", 10),
        ("TotalRetainedBytesPerSecond", 1_000),
    ] {
        let it = Limited::new(quota, limit);
        let mut client = it.connect(Connect::v5("c"));
        it.expect_slowed(1.0, || {
            for _ in 0..22 {
                client.send_publish(&message("t", 99).retain());
            }
            (0..22).for_each(|_| assert_eq!(client.next_ack().code, NO_SUBSCRIBERS));
        });
    }
}

#[test]
fn bytes_of_retained_messages_for_subscribers() {
    let it = Limited::new("TotalRetainMatchBytesPerSecond", 4_000);
    let mut client = it.connect(Connect::v5("c"));
    client.publish(&message("t", 10_000).retain());
    it.expect_slowed(1.4, || {
        for _ in 0..2 {
            client.subscribe("t", 1);
            assert!(client.receive().retain);
        }
    });
}
