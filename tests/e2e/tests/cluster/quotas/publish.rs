//! Quotas that refuse or slow down a PUBLISH.

use bifrust_e2e::client::NO_CONNACK;

use super::*;

#[test]
fn space_of_persistent_sessions() {
    let it = Limited::new("TotalPersistentSessionSpaceBytes", 2_500);
    let mut away = it.connect(persistent("away"));
    away.subscribe("t", 1);
    away.disconnect();
    let mut live = it.connect(Connect::v5("live"));
    live.subscribe("#", 1);
    let mut publisher = it.connect(Connect::v5("publisher"));
    let codes = [0; 4].map(|_| publisher.publish(&message("t", 1_000)));
    assert_eq!(codes, [0, 0, 0, QUOTA_EXCEEDED]);
    it.expect_reported();
    assert_eq!(it.refuse(0, persistent("new")), QUOTA_EXCEEDED);
    assert_eq!(publisher.publish(&Publish::new("other", "live").qos(1)), 0);
    assert_eq!(
        live.receive_texts(4)[3],
        "live",
        "no subscriber gets a refused message"
    );
    assert_eq!(publisher.publish(&message("t", 1).retain()), QUOTA_EXCEEDED);
    assert_eq!(publisher.publish(&message("other", 1).retain()), 0);
    (it.tenant).wait_current(&it.broker, 0, &json!({"retained_topics": 1}));
    let mut back = it.connect(persistent("away"));
    back.receive_texts(3);
    (it.tenant).wait_current(
        &it.broker,
        0,
        &json!({"queued_bytes": 0, "queued_messages": 0}),
    );
    assert_eq!(publisher.publish(&message("t", 1_000)), 0);
}

#[test]
fn retained_messages_keep_their_order_while_the_queues_are_full() {
    let it = Limited::on(3, "TotalPersistentSessionSpaceBytes", 0);
    let mut client = it.connect(Connect::v5("c"));
    let both = [message("t", 1), message("t", 0)].into_iter().zip(1..);
    let bytes = both.flat_map(|(message, id)| message.retain().id(id).encode(Version::V5));
    client.send(&Vec::from_iter(bytes));
    assert_eq!(
        [client.next_ack().code, client.next_ack().code],
        [NO_SUBSCRIBERS; 2]
    );
    client.subscribe("t", 1);
    client.expect_silence();
}

#[test]
fn wills_fill_no_queue_beyond_the_space_of_persistent_sessions() {
    let it = Limited::new("TotalPersistentSessionSpaceBytes", 100_000);
    for (id, filter) in [("away", "wills/many"), ("empty", "wills/one")] {
        let mut client = it.connect(persistent(id));
        client.subscribe(filter, 1);
        client.disconnect();
    }
    let mut live = it.connect(Connect::v5("live"));
    live.subscribe("wills/+", 0);
    for topic in ["wills/many"; 10].into_iter().chain(["wills/one"]) {
        let will = Will::new(topic, "x".repeat(40_000)).qos(1);
        it.connect(Connect::v5("device").will(will)).cut();
        assert_eq!(live.receive().topic, topic);
    }
    // Three reach the quota. A queue that is nearly empty still gets its will.
    (it.tenant).wait_current(&it.broker, 0, &json!({"queued_messages": 4}));
    assert_eq!(it.connect(persistent("empty")).receive().topic, "wills/one");
    it.broker
        .await_numbers("the drops", |it| it.event("OVERFLOWED") == 7.0);
}

#[test]
fn inbound_bytes_per_second() {
    let it = Limited::new("TotalInboundBytesPerSecond", 10_000);
    let mut clients = ["1", "2"].map(|id| it.connect(Connect::v5(id)));
    it.expect_slowed(1.5, || {
        for client in &mut clients {
            client.send_publish(&message("t", 13_000));
        }
        for client in &mut clients {
            assert_eq!(client.next_ack().code, NO_SUBSCRIBERS);
        }
    });
}

#[test]
fn an_exceeded_inbound_rate_loses_nothing_of_subscribers_and_leaving_clients() {
    let it = Limited::new("TotalInboundBytesPerSecond", 1_000_000);
    let mut subscriber = it.connect(Connect::v5("subscriber").receive_maximum(1));
    subscriber.subscribe("t", 1);
    let mut device = it.connect(Connect::v5("device").will(Will::new("t", "will")));
    for _ in 0..5 {
        device.publish(&message("t", 1));
    }
    it.tenant.set_quotas(&it.broker, &json!({it.quota: 0}));
    // Limits take effect within a second. Then each pause lasts a minute.
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(subscriber.receive_texts(5), ["x"; 5]);

    let last = Publish::new("t", "last").encode(Version::V5);
    device.send(&[&last[..], &DISCONNECT].concat());
    let counter = "bifrust_quota_exceeded_total{quota=\"TotalInboundBytesPerSecond\"}";
    it.broker.wait_metric(counter, 1.0);
    let _again = it.connect(Connect::v5("device"));
    assert_eq!(subscriber.receive_texts(1), ["last"]);
    subscriber.expect_silence();
}

#[test]
fn reconnecting_does_not_pass_the_rate_of_messages() {
    let it = Limited::new("TotalInboundMessagesPerSecond", 2);
    let mut subscriber = it.connect(Connect::v5("subscriber"));
    subscriber.subscribe("t", 0);
    let reading = Publish::new("t", "reading");
    let devices = it.dial(4);
    it.expect_slowed(0.9, || {
        for (id, mut device) in devices.into_iter().enumerate() {
            assert_eq!(device.greet(&it.tenant.of(Connect::v5(id.to_string()))), 0);
            device.send_publish(&reading);
            device.send(&DISCONNECT);
        }
        assert_eq!(subscriber.receive_texts(4), ["reading"; 4]);
    });

    // Each connection is taken over while its batch waits.
    let started = Instant::now();
    let batch = reading.encode(Version::V5).repeat(200);
    let mut device = it.connect(Connect::v5("device"));
    for _ in 0..5 {
        device.send(&batch);
        device = it.connect(Connect::v5("device"));
    }
    // A single message is not lost, although the tenant is far above its rate.
    device.send_publish(&Publish::new("t", "single"));
    device.send(&DISCONNECT);
    let _again = it.connect(Connect::v5("device"));
    let texts = std::iter::repeat_with(|| subscriber.receive().text());
    let delivered = texts.take_while(|text| text != "single").count() as u64;
    // Ten seconds in advance, and one message of the reserve for each connection.
    let allowed = 2 * (started.elapsed().as_secs() + 12) + 5;
    assert!(delivered <= allowed, "{delivered} messages");
    let dropped = "bifrust_messages_dropped_total{reason=\"refused\"}";
    it.broker.wait_metric(dropped, (1000 - delivered) as f64);
}

#[test]
fn wills_do_not_pass_the_rate_of_messages() {
    let it = Limited::new("TotalInboundMessagesPerSecond", 1);
    let device = Connect::v5("device").will(Will::new("t", "will"));
    let clients = it.dial(100).into_iter();
    let codes = clients.map(|mut client| client.greet(&it.tenant.of(device.clone())));
    let accepted = codes.take_while(|code| *code != NO_CONNACK).count();
    assert!((31..100).contains(&accepted), "{accepted} wills");
    it.expect_reported();
    it.connect(Connect::v5("device")).ping();
}

#[test]
fn a_changed_limit_applies_to_connected_clients() {
    let it = Limited::new("TotalInboundBytesPerSecond", 0);
    let mut client = it.connect(Connect::v5("c"));
    // Each read of 512 bytes would take a minute.
    client.send_publish(&message("t", 10_000));
    let counter = "bifrust_quota_exceeded_total{quota=\"TotalInboundBytesPerSecond\"}";
    it.broker.wait_metric(counter, 1.0);
    it.tenant.set_quotas(&it.broker, &json!({it.quota: null}));
    assert_eq!(client.next_ack().code, NO_SUBSCRIBERS);
}

#[test]
fn fan_out_slows_the_publisher_and_reaches_all() {
    let transient: fn(&str) -> Connect = |id| Connect::v5(id);
    for (quota, connect) in [
        ("TotalTransientFanOutBytesPerSeconds", transient),
        ("TotalPersistentFanOutBytesPerSeconds", persistent),
    ] {
        let it = Limited::new(quota, 12_000);
        let mut subscribers = ["1", "2", "3"].map(|id| it.connect(connect(id)));
        subscribers.iter_mut().for_each(|it| it.subscribe("t", 1));
        let mut publisher = it.connect(Connect::v5("publisher"));
        it.expect_slowed(1.4, || {
            for bytes in [10_000, 1, 1] {
                assert_eq!(publisher.publish(&message("t", bytes)), 0);
                for subscriber in &mut subscribers {
                    assert_eq!(subscriber.receive().payload.len(), bytes);
                }
            }
        });
    }
}

#[test]
fn fan_out_also_counts_small_messages_for_one_subscriber_in_the_same_shard() {
    let it = Limited::new("TotalTransientFanOutBytesPerSeconds", 4_000);
    let mut client = it.connect(Connect::v5("c"));
    client.subscribe("t", 0);
    it.expect_slowed(1.0, || {
        for _ in 0..100 {
            client.publish(&message("t", 100));
            client.receive();
        }
    });
}

#[test]
fn fan_out_on_one_node_slows_publishers_on_another() {
    let it = Limited::on(3, "TotalTransientFanOutBytesPerSeconds", 1_000);
    let mut subscriber = it.tenant.connect(&it.broker, 1, Connect::v5("subscriber"));
    subscriber.subscribe("t", 1);
    let mut publisher = it.connect(Connect::v5("publisher"));
    publisher.publish(&message("t", 50_000));
    let deadline = Instant::now() + Duration::from_secs(45);
    while it.exceeded() == 0.0 {
        assert!(Instant::now() < deadline, "the publisher does not pause");
        publisher.send_publish(&Publish::new("t", "x"));
        std::thread::sleep(Duration::from_millis(100));
    }
    it.expect_reported();
}
