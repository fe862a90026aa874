//! Each quota is exceeded once: the client gets its answer, and the operator an event and a counter.

use std::time::{Duration, Instant};

use bifrust_e2e::usage::Tenant;
use bifrust_e2e::{Api, Broker, Client, Connect, Filter, Publish, Version, Will};
use serde_json::json;

const QUOTA_EXCEEDED: u8 = 0x97;
const NO_SUBSCRIBERS: u8 = 0x10;
const DISCONNECT: [u8; 2] = [0xe0, 0];

/// A broker with one tenant that has one limit.
struct Limited {
    broker: Broker,
    tenant: Tenant,
    quota: &'static str,
}

impl Limited {
    fn new(quota: &'static str, limit: u64) -> Self {
        Self::on(1, quota, limit)
    }

    fn on(nodes: usize, quota: &'static str, limit: u64) -> Self {
        // The first client of a burst waits for the TLS handshakes of all others.
        let builder = (Broker::builder().env("BIFRUST__LOG__CONNECTIONS", "true"))
            .env("BIFRUST__LIMITS__CONNECT_TIMEOUT_SECONDS", "60");
        let broker = builder.refusing_with_connack().nodes(nodes).start();
        let tenant = Tenant::with_quotas(&broker, "acme", &json!({ quota: limit }));
        for node in 0..nodes {
            tenant.wait_usage(&broker, node, |usage| usage["quotas"][0]["limit"] == limit);
        }
        Self {
            broker,
            tenant,
            quota,
        }
    }

    fn connect(&self, connect: Connect) -> Client {
        self.tenant.connect(&self.broker, 0, connect)
    }

    fn refuse(&self, node: usize, connect: Connect) -> u8 {
        let mut client = Client::dial(self.broker.tcp_of(node), connect.version);
        client.greet(&self.tenant.of(connect))
    }

    fn exceeded(&self) -> f64 {
        let name = format!("bifrust_quota_exceeded_total{{quota=\"{}\"}}", self.quota);
        self.broker.metric(&name)
    }

    /// Checks the counter, and that an event names the quota.
    #[track_caller]
    fn expect_reported(&self) {
        assert!(self.exceeded() > 0.0, "{} is not counted", self.quota);
        let is_event = |line: &str| {
            line.contains("OUT_OF_TENANT_RESOURCE")
                && line.contains(&format!("quota {}", self.quota))
        };
        let log = self.broker.log();
        assert!(log.lines().any(is_event), "{log}");
    }

    /// Checks that the work took at least this long and was reported.
    #[track_caller]
    fn expect_slowed(&self, seconds: f64, work: impl FnOnce()) {
        let started = Instant::now();
        work();
        let took = started.elapsed();
        assert!(took >= Duration::from_secs_f64(seconds), "{took:?}");
        self.expect_reported();
    }
}

fn persistent(id: &str) -> Connect {
    Connect::persistent(Version::V5, id)
}

fn filters(texts: &[&str]) -> Vec<Filter> {
    texts.iter().map(|text| Filter::new(*text, 1)).collect()
}

fn message(topic: &str, bytes: usize) -> Publish {
    Publish::new(topic, vec![b'x'; bytes]).qos(1)
}

#[test]
fn connections() {
    let it = Limited::new("TotalConnections", 2);
    let (_first, mut second) = (it.connect(Connect::v5("1")), it.connect(Connect::v5("2")));
    assert_eq!(it.refuse(0, Connect::v5("3")), QUOTA_EXCEEDED);
    assert_eq!(it.refuse(0, Connect::v3("3")), 3);
    it.expect_reported();
    it.broker.connect(&Connect::v5("of another tenant")).ping();
    // A client can replace its own connection.
    let again = it.connect(Connect::v5("2"));
    second.expect_disconnect(0x8E);
    again.disconnect();
    (it.tenant).wait_current(&it.broker, 0, &json!({"connections": 1}));
    it.connect(Connect::v5("3")).ping();
}

#[test]
fn a_burst_of_connects_does_not_exceed_the_limit() {
    let it = Limited::new("TotalPersistentSessions", 5);
    let mut clients: Vec<_> = (0..40)
        .map(|_| Client::dial(it.broker.tcp(), Version::V5))
        .collect();
    for (number, client) in clients.iter_mut().enumerate() {
        client.send(&it.tenant.of(persistent(&number.to_string())).encode());
    }
    let is_accepted = |client: &mut Client| {
        matches!(
            client.next_packet(),
            bifrust_e2e::Packet::Connack { code: 0, .. }
        )
    };
    let accepted = clients.iter_mut().map(is_accepted).filter(|it| *it).count();
    assert!((3..=5).contains(&accepted), "{accepted}");
}

#[test]
fn session_memory() {
    let it = Limited::new("TotalSessionMemoryBytes", 100_000);
    let mut slow = it.connect(Connect::v5("slow").receive_maximum(1));
    slow.subscribe("t", 1);
    let mut publisher = it.connect(Connect::v5("publisher"));
    for _ in 0..12 {
        assert_eq!(publisher.publish(&message("t", 10_000)), 0);
    }
    let memory = |usage: &serde_json::Value| usage["quotas"][0]["used"].as_u64();
    (it.tenant).wait_usage(&it.broker, 0, |usage| memory(usage) > Some(110_000));
    assert_eq!(it.refuse(0, Connect::v5("new")), QUOTA_EXCEEDED);
    it.expect_reported();
    slow.receive_texts(12);
    (it.tenant).wait_usage(&it.broker, 0, |usage| memory(usage) < Some(10_000));
    it.connect(Connect::v5("new")).ping();
}

#[test]
fn incomplete_packets_count_as_session_memory() {
    let it = Limited::new("TotalSessionMemoryBytes", 100_000);
    let mut slow = it.connect(Connect::v5("slow"));
    slow.send(&message("t", 500_000).id(1).encode(Version::V5)[..200_000]);
    let memory = |usage: &serde_json::Value| usage["quotas"][0]["used"].as_u64();
    (it.tenant).wait_usage(&it.broker, 0, |usage| memory(usage) > Some(200_000));
    assert_eq!(it.refuse(0, Connect::v5("new")), QUOTA_EXCEEDED);
}

#[test]
fn connects_per_second() {
    let it = Limited::new("TotalConnectPerSecond", 1);
    it.connect(Connect::v5("first"));
    let mut codes = (0..50).map(|number| it.refuse(0, Connect::v5(number.to_string())));
    assert_eq!(codes.find(|code| *code != 0), Some(0x9F));
    it.expect_reported();
}

#[test]
fn persistent_sessions() {
    let it = Limited::new("TotalPersistentSessions", 1);
    it.connect(persistent("kept")).disconnect();
    assert_eq!(it.refuse(0, persistent("new")), QUOTA_EXCEEDED);
    it.expect_reported();
    it.connect(Connect::v5("transient")).ping();
    assert!(it.connect(persistent("kept")).is_present);
    // This ends the stored session.
    it.connect(Connect::v5("kept")).ping();
    it.connect(persistent("new")).ping();
}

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
    it.expect_slowed(0.9, || {
        for id in 0..4 {
            let mut device = it.connect(Connect::v5(id.to_string()));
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
    let accepted = (0..200).take_while(|_| {
        let mut client = Client::dial(it.broker.tcp(), Version::V5);
        client.greet(&it.tenant.of(device.clone())) != QUOTA_EXCEEDED
    });
    let accepted = accepted.count();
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
fn subscriptions() {
    for (quota, connect, prefix) in [
        ("TotalTransientSubscriptions", Connect::v5("c"), ""),
        ("TotalPersistentSubscriptions", persistent("c"), ""),
        ("TotalSharedSubscriptions", Connect::v5("c"), "$share/g/"),
        ("TotalSharedSubscriptions", persistent("c"), "$share/g/"),
    ] {
        let it = Limited::new(quota, 2);
        let [a, b, c] = ["a", "b", "c"].map(|name| format!("{prefix}{name}"));
        let mut client = it.connect(connect);
        let codes = client.subscribe_all(&filters(&[&a, &b, &c]));
        assert_eq!(codes, [1, 1, QUOTA_EXCEEDED], "{quota}");
        it.expect_reported();
        let codes = client.subscribe_all(&filters(&[&c, &a]));
        assert_eq!(
            codes,
            [QUOTA_EXCEEDED, 1],
            "repeating a filter needs no room"
        );
        assert_eq!(client.publish(&message("c", 1)), NO_SUBSCRIBERS);
        client.subscribe(if prefix.is_empty() { "$share/g/x" } else { "x" }, 1);
        client.unsubscribe(&[&b]);
        client.subscribe(&c, 1);
        // The end of the session frees its subscriptions.
        it.connect(Connect::v5("c")).disconnect();
        (it.tenant).wait_usage(&it.broker, 0, |usage| usage["quotas"][0]["used"] == 0);
    }
}

#[test]
fn an_operator_cannot_exceed_the_subscriptions_of_stored_sessions() {
    let it = Limited::new("TotalPersistentSubscriptions", 1);
    let mut client = it.connect(persistent("c"));
    client.subscribe("a", 1);
    client.disconnect();
    (it.tenant).wait_current(&it.broker, 0, &json!({"connections": 0}));
    let add = |filter| {
        Api::of(&it.broker).cli(
            &["subscription", "add", "--tenant", "acme", "c", filter],
            "",
        )
    };
    let (new, repeated) = (add("b"), add("a"));
    assert_eq!((new.code, repeated.code), (1, 0), "{new:?} {repeated:?}");
    it.expect_reported();
}

#[test]
fn subscribes_and_searches_per_second() {
    for (quota, connect) in [
        ("TotalTransientSubscribePerSecond", Connect::v5("c")),
        ("TotalPersistentSubscribePerSecond", persistent("c")),
        ("TotalRetainMatchPerSeconds", Connect::v5("c")),
    ] {
        let it = Limited::new(quota, 1);
        let mut client = it.connect(connect);
        assert_eq!(
            client.subscribe_all(&filters(&["a", "b"])),
            [1, QUOTA_EXCEEDED],
            "{quota}"
        );
        assert_eq!(client.publish(&message("b", 1)), NO_SUBSCRIBERS);
        it.expect_reported();
    }
    let it = Limited::new("TotalRetainMatchPerSeconds", 0);
    let asked = [Filter::new("a", 1), Filter::new("b", 1).retain_handling(2)];
    let codes = it.connect(Connect::v5("c")).subscribe_all(&asked);
    assert_eq!(codes, [QUOTA_EXCEEDED, 1]);
}

#[test]
fn unsubscribes_per_second() {
    for (quota, connect) in [
        ("TotalTransientUnsubscribePerSecond", Connect::v3("c")),
        ("TotalPersistentUnsubscribePerSecond", persistent("c")),
    ] {
        let it = Limited::new(quota, 2);
        let mut client = it.connect(connect);
        client.subscribe("a", 1);
        it.expect_slowed(0.9, || {
            client.unsubscribe(&["x", "y", "z", "a"]);
            client.publish(&message("a", 1));
        });
        client.expect_silence();
    }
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

#[test]
fn totals_hold_across_three_nodes_and_the_loss_of_each() {
    let mut it = Limited::on(3, "TotalConnections", 2);
    let quotas = json!({"TotalConnections": 2, "TotalPersistentSessions": 1, "TotalRetainTopics": 1, "TotalPersistentSubscriptions": 1});
    it.tenant.set_quotas(&it.broker, &quotas);
    let mut kept = it.tenant.connect(&it.broker, 0, persistent("kept"));
    kept.subscribe("t", 1);
    let mut other = it.tenant.connect(&it.broker, 1, Connect::v5("other"));
    assert_eq!(other.publish(&message("t", 100).retain()), 0);
    let mut used = json!({"connections": 2, "persistent_sessions": 1, "persistent_subscriptions": 1, "queued_messages": 1, "retained_topics": 1});
    let wait_all = |it: &Limited, used: &_| {
        for node in 0..3 {
            (it.tenant).wait_usage(&it.broker, node, |usage| usage["quotas"][3].is_object());
            it.tenant.wait_current(&it.broker, node, used);
        }
    };
    wait_all(&it, &used);
    assert_eq!(it.refuse(2, Connect::v5("third")), QUOTA_EXCEEDED);
    assert_eq!(kept.subscribe_all(&filters(&["u"])), [QUOTA_EXCEEDED]);
    assert_eq!(other.publish(&message("u", 1).retain()), QUOTA_EXCEEDED);
    drop((kept, other));
    used["connections"] = json!(0);
    // The leaders of sessions and retained messages change at least once.
    for node in 0..3 {
        it.broker.kill_and_restart(node, |_| ());
        wait_all(&it, &used);
    }
    assert_eq!(it.refuse(2, persistent("second")), QUOTA_EXCEEDED);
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
