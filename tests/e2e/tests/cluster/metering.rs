//! Metering agrees with the clients' own counts and survives crashes.

use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bifrust_e2e::client::{PATIENCE, Transport};
use bifrust_e2e::usage::Tenant;
use bifrust_e2e::{Api, Broker, Carrier, Client, Connect, Publish, Version};
use serde_json::{Value, json};

const ACME: Tenant = Tenant("acme");

/// The bytes that clients have sent and received.
pub(crate) type Bytes = Arc<[AtomicU64; 2]>;

pub(crate) struct Counting(pub(crate) Box<dyn Transport>, pub(crate) Bytes);

impl Transport for Counting {
    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.1[0].fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.0.send(bytes)
    }

    fn receive(&mut self, into: &mut [u8], deadline: Instant) -> io::Result<usize> {
        let count = self.0.receive(into, deadline)?;
        self.1[1].fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }

    fn socket(&self) -> &TcpStream {
        self.0.socket()
    }
}

fn metered(usage: &Value, name: &str) -> f64 {
    usage["metered"][name].as_f64().expect("a number")
}

fn publish_all(client: &mut Client, count: u64) {
    for _ in 0..count {
        client.publish(&Publish::new("t", "x").qos(1));
    }
}

#[test]
fn three_nodes_count_what_the_clients_count() {
    let broker = Broker::builder().nodes(3).start();
    let bytes = Bytes::default();
    let started = Instant::now();
    let connects = [
        Connect::v5("publisher"),
        Connect::v3("transient"),
        Connect::persistent(Version::V5, "persistent"),
    ];
    let mut clients = [0, 1, 2].map(|node| {
        let stream = Carrier::under_test().dial(broker.tcp_of(node));
        let counting = Box::new(Counting(stream, bytes.clone()));
        let mut client = Client::over(counting, connects[node].version);
        assert_eq!(client.greet(&ACME.of(connects[node].clone())), 0);
        client
    });
    let connected = Instant::now();
    let mut neighbour = Tenant("neighbour").connect(&broker, 0, Connect::v5("publisher"));
    publish_all(&mut neighbour, 7);
    let [publisher, subscribers @ ..] = &mut clients;
    subscribers.iter_mut().for_each(|it| it.subscribe("t", 2));
    for number in 0..120 {
        let payload = vec![b'x'; number * number * 3];
        publisher.publish(&Publish::new("t", payload).qos((number % 3) as u8));
        subscribers.iter_mut().for_each(|it| drop(it.receive()));
    }
    let at_least = connected.elapsed();
    clients.into_iter().for_each(Client::disconnect);
    ACME.wait_current(&broker, 0, &json!({"connections": 0}));
    let at_most = started.elapsed();

    let [sent, received] = [0, 1].map(|way| bytes[way].load(Ordering::Relaxed) as f64);
    let exact = [
        ("connects", 3.0),
        ("messages_in", 120.0),
        ("messages_out", 240.0),
        ("bytes_in", sent),
        ("bytes_out", received),
    ];
    let is_complete = |usage: &Value| {
        exact
            .iter()
            .all(|(name, count)| metered(usage, name) >= *count)
    };
    let usage = ACME.wait_usage(&broker, 1, is_complete);
    for (name, count) in exact {
        assert_eq!(metered(&usage, name), count, "{name}");
    }
    let each = |usage: &Value| Duration::from_secs_f64(metered(usage, "connection_minutes") * 20.0);
    let usage = ACME.wait_usage(&broker, 2, |usage| each(usage) >= at_least.mul_f64(0.999));
    assert!(each(&usage) <= at_most, "{usage} {at_most:?}");
}

#[test]
fn a_crash_misses_at_most_ten_seconds_and_nothing_counts_twice() {
    let mut broker = Broker::builder().nodes(1).start();
    let mut client = ACME.connect(&broker, 0, Connect::v5("c"));
    let mut acknowledged = Vec::new();
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(11) {
        publish_all(&mut client, 1);
        acknowledged.push(Instant::now());
        std::thread::sleep(Duration::from_millis(20));
    }
    let killed = Instant::now();
    broker.kill();
    broker.restart();
    let kept = metered(&ACME.wait_usage(&broker, 0, |_| true), "messages_in");
    let is_old = |at: &&Instant| killed - **at > Duration::from_secs(10);
    let (old, all) = (
        acknowledged.iter().filter(is_old).count(),
        acknowledged.len(),
    );
    assert!((old..=all).contains(&(kept as usize)), "{old} {kept} {all}");

    // A stop misses nothing.
    publish_all(&mut ACME.connect(&broker, 0, Connect::v5("c")), 25);
    assert!(broker.terminate().success());
    broker.restart();
    let usage = ACME.wait_usage(&broker, 0, |_| true);
    assert_eq!(metered(&usage, "messages_in"), kept + 25.0);
}

#[test]
fn stored_data_is_counted_again_after_a_restart_and_metered_over_time() {
    let mut broker = Broker::builder().nodes(1).start();
    let started = Instant::now();
    for id in ["ended", "kept"] {
        let mut client = ACME.connect(&broker, 0, Connect::persistent(Version::V5, id));
        for filter in ["t/#", "gone", "$share/g/s"] {
            client.subscribe(filter, 1);
        }
        client.unsubscribe(&["gone"]);
        client.disconnect();
    }
    let mut client = ACME.connect(&broker, 0, Connect::v5("c"));
    for (topic, bytes) in [("t/1", 50), ("t/1", 100_000), ("t/2", 10), ("t/2", 0)] {
        client.publish(&Publish::new(topic, vec![b'x'; bytes]).qos(1).retain());
    }
    ACME.connect(&broker, 0, Connect::v5("ended")).disconnect();
    client.disconnect();
    let counts = json!({"connections": 0, "session_memory_bytes": 0, "persistent_sessions": 1, "persistent_subscriptions": 1,
        "shared_subscriptions": 1, "queued_messages": 4, "retained_topics": 1});
    let before = ACME.wait_current(&broker, 0, &counts)["current"].take();
    for name in ["queued_bytes", "retained_bytes"] {
        assert!(
            (100_000..100_500).contains(&before[name].as_u64().unwrap()),
            "{before}"
        );
    }
    broker.kill();
    broker.restart();
    ACME.wait_current(&broker, 0, &before);
    let seconds = |usage: &Value| metered(usage, "stored_byte_hours") * 3600.0 / 200_500.0;
    let usage = ACME.wait_usage(&broker, 0, |usage| seconds(usage) > 2.0);
    assert!(
        seconds(&usage) < started.elapsed().as_secs_f64() + 0.5,
        "{usage}"
    );
}

#[test]
fn stored_totals_stay_exact_while_ranges_split() {
    let builder = Broker::builder().env("BIFRUST_TEST_SPLIT_BYTES", "40000");
    let broker = builder.nodes(3).start();
    let mut publisher = ACME.connect(&broker, 0, Connect::v5("publisher"));
    let ranges_of = |service: &str| {
        let ranges = Api::of(&broker).list("/v1/ranges");
        ranges.iter().filter(|it| it["service"] == service).count()
    };
    let (started, mut count) = (Instant::now(), 0);
    while ranges_of("inbox") < 3 || ranges_of("retain") < 3 {
        assert!(started.elapsed() < 2 * PATIENCE, "the ranges do not split");
        for _ in 0..5 {
            count += 1;
            let name = count.to_string();
            let mut client =
                ACME.connect(&broker, count % 3, Connect::persistent(Version::V5, &name));
            client.subscribe(&name, 1);
            client.disconnect();
            assert_eq!(
                publisher.publish(&Publish::new(name, [b'x'; 2_000]).qos(1).retain()),
                0
            );
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    let counts = json!({"persistent_sessions": count, "persistent_subscriptions": count, "queued_messages": count, "retained_topics": count});
    for node in 0..3 {
        ACME.wait_current(&broker, node, &counts);
    }
}

#[test]
fn records_are_listed_exported_and_kept_apart() {
    let broker = Broker::builder().nodes(1).start();
    let api = Api::of(&broker);
    for (tenant, count) in [(Tenant("other-one"), 2), (ACME, 3)] {
        let mut client = tenant.connect(&broker, 0, Connect::v5("c"));
        publish_all(&mut client, count);
        client.disconnect();
    }
    ACME.wait_usage(&broker, 0, |usage| metered(usage, "messages_in") == 3.0);
    Tenant("other-one").wait_usage(&broker, 0, |usage| metered(usage, "messages_in") == 2.0);
    // The hour may change during the test, so records are added up.
    let sums = |records: &[Value]| {
        ["acme", "other-one"].map(|tenant| {
            let own = records.iter().filter(|record| record["tenant"] == tenant);
            own.filter_map(|record| record["messages_in"].as_u64())
                .sum::<u64>()
        })
    };
    let parsed = |text: &str| -> Vec<Value> {
        text.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    };
    assert_eq!(sums(&api.list("/v1/usage/records?limit=1")), [3, 2]);
    assert_eq!(sums(&parsed(&api.get("/v1/usage/export").text())), [3, 2]);
    assert_eq!(
        sums(&parsed(&api.cli(&["usage", "export"], "").stdout)),
        [3, 2]
    );
    let one = api.cli(&["usage", "export", "--tenant", "other-one"], "");
    assert_eq!(sums(&parsed(&one.stdout)), [0, 2]);
    assert_eq!(api.get("/v1/usage/export?to=2020-01-01").text(), "");
    let shown = api.cli(&["usage", "--tenant", "acme"], "").stdout;
    assert!(
        shown
            .lines()
            .any(|line| line.split_whitespace().eq(["Messages", "in:", "3"])),
        "{shown}"
    );
    let later = api.cli_json(&[
        "usage",
        "--tenant",
        "acme",
        "--from",
        "9999-12-30",
        "--to",
        "9999-12-31T23:59:59Z",
    ]);
    assert_eq!(later["metered"]["messages_in"], 0);
    // The period takes the same offsets as the times in a document for `apply`.
    let period = "--from 2030-01-31T13:00:00+01:00 --to 2030-01-31T09:30:00-05:30";
    let command = format!("usage --tenant acme {period}");
    let shifted = api.cli_json(&Vec::from_iter(command.split(' ')));
    assert_eq!(shifted["metered"]["from"], "2030-01-31T12:00:00Z");
    assert_eq!(shifted["metered"]["to"], "2030-01-31T15:00:00Z");

    let key = api
        .post(
            "/v1/keys",
            &json!({"name": "own", "role": "viewer", "tenant": "acme"}),
        )
        .ok();
    let own = api.with_key(key["secret"].as_str().unwrap());
    assert_eq!(sums(&parsed(&own.get("/v1/usage/export").text())), [3, 0]);
    assert_eq!(sums(&own.list("/v1/usage/records?after=0-0")), [3, 0]);
    own.get("/v1/usage/records?tenant=other-one").problem(403);
    own.get("/v1/tenants/other-one/usage").problem(403);

    api.get("/v1/tenants/nobody/usage").problem(404);
    for query in [
        "from=yesterday",
        "to=1969-01-01",
        "from=2031-01-01&to=2030-01-01",
        "after=x",
        "tenant=%2F",
        "from=%C3%A4030-01-01",
    ] {
        api.get(&format!("/v1/usage/records?{query}")).problem(400);
    }

    // The bill outlives the tenant, and a new tenant of its name starts at zero.
    api.delete("/v1/tenants/acme").ok();
    let hint = api.cli(&["usage", "--tenant", "acme"], "").stderr;
    assert!(hint.contains("usage export --tenant acme"), "{hint}");
    Tenant::with_quotas(&broker, "acme", &json!({}));
    assert_eq!(sums(&api.list("/v1/usage/records")), [3, 2]);
    assert_eq!(sums(&api.list("/v1/usage/records?tenant=acme")), [0, 0]);
}
