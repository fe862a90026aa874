//! A node joins a cluster with many ranges, takes its share of them, and leaves again, while clients publish.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::nodes::{self, KEY, status, wait_for, wait_for_voters};
use bifrust_e2e::{Broker, Client, Connect, Publish, Version};
use serde_json::Value;

/// Ranges that there are at least before the node joins.
const RANGES: u64 = 40;

/// Size above which a range is split, in bytes.
const SPLIT_BYTES: u64 = 16 << 10;

/// Time within which each node leads its share.
const SHARED_WITHIN: Duration = Duration::from_secs(60);

const MANY: Duration = Duration::from_secs(120);

/// How many ranges each node leads that can be reached.
fn leads(status: &Value) -> Vec<u64> {
    let nodes = status["nodes"].as_array().expect("a list").iter();
    let alive = nodes.filter(|node| node["state"] == "alive");
    alive
        .map(|node| node["leads"].as_u64().expect("a number"))
        .collect()
}

/// Whether each of four nodes leads 15 to 35 % of the ranges.
fn is_even(leads: &[u64]) -> bool {
    let all: u64 = leads.iter().sum();
    let share = 15 * all..=35 * all;
    leads.len() == 4 && leads.iter().all(|leads| share.contains(&(leads * 100)))
}

/// Stores retained messages for that many ranges, and waits until there are as many.
fn fill(broker: &Broker) {
    let mut client = Client::connect(broker.tcp_of(0), &Connect::v5("filler"));
    let text = "x".repeat(1_000);
    // More than fits into fewer ranges.
    for number in 0..RANGES * SPLIT_BYTES / 1_000 {
        let message = Publish::new(format!("stored/{number}"), text.as_str());
        client.publish(&message.qos(1).retain());
    }
    wait_for(broker, MANY, "many ranges", |seen| {
        leads(seen).iter().sum::<u64>() >= RANGES
    });
}

/// Ends the writer, also if the test fails.
struct End<'a>(&'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn add_node(broker: &Broker, env: &[(&str, String)]) -> Broker {
    let config = nodes::config(
        nodes::free_address(),
        &[nodes::address_of(broker)],
        None,
        KEY,
    );
    let node = Broker::builder().config(config).api(nodes::free_address());
    let node = env
        .iter()
        .fold(node, |node, (name, value)| node.env(*name, value));
    node.start()
}

#[test]
fn an_empty_node_takes_the_place_of_a_lost_one() {
    let replaces = ("BIFRUST_TEST_REPLACE_AFTER_MS", "3000".to_owned());
    let builder = Broker::builder().nodes(3).env(replaces.0, &replaces.1);
    let mut broker = builder.start();
    wait_for_voters(&broker);
    let reader = Connect::persistent(Version::V5, "reader");
    let mut client = Client::connect(broker.tcp_of(0), &reader);
    client.subscribe("t", 1);
    client.disconnect();
    let mut writer = Client::connect(broker.tcp_of(1), &Connect::v5("writer"));
    writer.publish(&Publish::new("t", "kept").qos(1).retain());
    broker.kill_nodes(&[2]);
    wait_for(&broker, MANY, "the loss of a copy", |seen| {
        seen["may_fail"] == 0
    });
    let fourth = add_node(&broker, &[replaces]);
    wait_for(&broker, MANY, "three copies", |seen| seen["may_fail"] == 1);
    // One of the first nodes fails too.
    broker.kill_nodes(&[1]);
    let mut client = Client::connect(fourth.tcp(), &reader);
    assert!(client.is_present);
    assert_eq!(client.receive().text(), "kept");
}

/// Clients that publish, each on its own topic, on all nodes in turn.
const WRITERS: usize = 24;

/// How long they publish as fast as they can, to find their rate.
const FAST_FOR: Duration = Duration::from_secs(5);

/// Publishes numbers with this time between two messages, 0 for as fast as possible, and "over" at the end. Returns the
/// longest time that an acknowledgement took.
fn write(broker: &Broker, writer: usize, pace_ns: &AtomicU64, is_over: &AtomicBool) -> Duration {
    let name = format!("writer {writer}");
    let connect = Connect::persistent(Version::V5, name);
    let mut client = Client::connect(broker.tcp_of(writer % 3), &connect);
    let topic = format!("live/{writer}");
    let mut publish = |text: &str| {
        let message = Publish::new(topic.as_str(), text).qos(1);
        assert!(client.publish(&message) < 0x80);
    };
    let (mut longest, mut due) = (Duration::ZERO, Instant::now());
    for number in 0.. {
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        let began = Instant::now();
        publish(&number.to_string());
        let pace = Duration::from_nanos(pace_ns.load(Ordering::Relaxed));
        if pace.is_zero() {
            due = Instant::now();
        } else {
            longest = longest.max(began.elapsed());
            due += pace;
            thread::sleep(due.saturating_duration_since(Instant::now()));
        }
    }
    publish("over");
    longest
}

/// Receives everything from a writer, in order; returns the number of messages.
fn read(mut client: Client, received: &AtomicU64) -> u64 {
    for number in 0.. {
        let text = client.receive().text();
        if text == "over" {
            return number;
        }
        assert_eq!(text, number.to_string());
        received.fetch_add(1, Ordering::Relaxed);
    }
    unreachable!("a writer ends")
}

/// `BIFRUST_GROWTH_LOAD` is the rate at which clients publish, in percent of the one that the nodes can bear.
#[test]
fn a_new_node_takes_its_share_and_leaves_again_without_loss() {
    let percent = std::env::var("BIFRUST_GROWTH_LOAD");
    let percent: u64 = percent.map_or(10, |text| text.parse().expect("a number"));
    let replaces = ("BIFRUST_TEST_REPLACE_AFTER_MS", "3000".to_owned());
    let builder = Broker::builder().nodes(3).env(replaces.0, &replaces.1);
    let broker = builder.start();
    wait_for_voters(&broker);
    fill(&broker);
    let reader = |writer: usize| {
        let connect = Connect::persistent(Version::V5, format!("reader {writer}"));
        let mut client = Client::connect(broker.tcp_of((writer + 1) % 3), &connect);
        client.subscribe(&format!("live/{writer}"), 1);
        client
    };
    let readers: Vec<_> = (0..WRITERS).map(reader).collect();
    let (is_over, pace_ns, received) =
        (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0));
    thread::scope(|scope| {
        let received = &received;
        let readers = readers.into_iter();
        let readers: Vec<_> = readers
            .map(|client| scope.spawn(move || read(client, received)))
            .collect();
        let (broker, pace, over) = (&broker, &pace_ns, &is_over);
        let writers =
            (0..WRITERS).map(|writer| scope.spawn(move || write(broker, writer, pace, over)));
        let writers: Vec<_> = writers.collect();
        let end = End(&is_over);
        thread::sleep(FAST_FOR);
        let most = received.load(Ordering::Relaxed) / FAST_FOR.as_secs();
        let rate = (most * percent / 100).max(1);
        println!("the nodes bear {most} messages per second, and get {rate}");
        pace_ns.store(1_000_000_000 * WRITERS as u64 / rate, Ordering::Relaxed);

        let split = ("BIFRUST_TEST_SPLIT_BYTES", SPLIT_BYTES.to_string());
        let mut fourth = add_node(broker, &[split, replaces]);
        let began = Instant::now();
        let even = wait_for(broker, SHARED_WITHIN, "an even share", |seen| {
            is_even(&leads(seen))
        });
        println!(
            "after {:?}, the nodes lead {:?} ranges",
            began.elapsed(),
            leads(&even)
        );
        // It serves clients, and its ranges answer.
        let mut client = Client::connect(fourth.tcp(), &Connect::v5("of the new node"));
        client.subscribe("stored/7", 1);
        assert!(client.receive().retain);
        drop(client);

        let api = fourth.api().to_string();
        let drained = fourth.run_cli(&["cluster", "drain", "--api", &api]);
        assert_eq!(drained.code, 0, "{drained:?}");
        assert!(fourth.terminate().success());
        wait_for(broker, MANY, "the loss of its copies", |seen| {
            seen["may_fail"] == 0
        });
        wait_for(broker, MANY, "three copies on three nodes", |seen| {
            leads(seen).len() == 3 && seen["may_fail"] == 1
        });
        drop(end);
        let waited = writers.into_iter().map(|one| one.join().expect("a writer"));
        let longest = waited.max().expect("several writers");
        let sent = readers.into_iter().map(|one| one.join().expect("a reader"));
        println!(
            "{} messages, the longest acknowledgement took {longest:?}",
            sent.sum::<u64>()
        );
    });
    let mut all = Client::connect(broker.tcp_of(1), &Connect::v5("all"));
    all.subscribe("stored/#", 0);
    for _ in 0..100 {
        assert!(all.receive().retain);
    }
}

/// Many commands for few rows: the range of the queues is split, and the nodes share the work.
#[test]
fn a_busy_range_is_split() {
    const READERS: usize = 20;
    let builder = Broker::builder().nodes(3);
    let broker = builder.env("BIFRUST_TEST_SPLIT_COMMANDS", "100").start();
    let ranges = |seen: &Value| leads(seen).iter().sum::<u64>();
    wait_for_voters(&broker);
    let first = ranges(&status(&broker));
    let connect = |reader: usize| {
        let name = format!("reader {reader}");
        let connect = Connect::persistent(Version::V5, name);
        let mut client = Client::connect(broker.tcp_of(reader % 3), &connect);
        client.subscribe(&format!("to/{reader}"), 1);
        client
    };
    let mut readers: Vec<_> = (0..READERS).map(connect).collect();
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let end = End(&is_over);
        let writers = (0..3).map(|node| {
            let (broker, is_over) = (&broker, &is_over);
            scope.spawn(move || {
                let name = format!("writer {node}");
                let mut writer = Client::connect(broker.tcp_of(node), &Connect::v5(name));
                let mut sent = vec![0; READERS];
                while !is_over.load(Ordering::Relaxed) {
                    for (reader, count) in sent.iter_mut().enumerate() {
                        let text = format!("{node} {count}");
                        let message = Publish::new(format!("to/{reader}"), text);
                        assert!(writer.publish(&message.qos(1)) < 0x80);
                        *count += 1;
                    }
                }
                sent
            })
        });
        let writers: Vec<_> = writers.collect();
        wait_for(&broker, MANY, "more ranges", |seen| ranges(seen) > first);
        drop(end);
        let sent: Vec<_> = writers
            .into_iter()
            .map(|one| one.join().expect("a writer"))
            .collect();
        for (reader, client) in readers.iter_mut().enumerate() {
            let mut next = [0; 3];
            while (0..3).any(|node| next[node] < sent[node][reader]) {
                let text = client.receive().text();
                let (node, number) = text.split_once(' ').expect("two numbers");
                let next = &mut next[node.parse::<usize>().expect("a node")];
                assert_eq!(number, next.to_string(), "reader {reader}");
                *next += 1;
            }
        }
    });
}
