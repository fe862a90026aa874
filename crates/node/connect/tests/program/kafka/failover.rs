//! Both directions, while the connectors are killed.
//!
//! ```text
//! devices -> broker -> connector -> Kafka -> two connectors in one group -> broker -> receiver
//! ```
//!
//! With `BIFRUST_KAFKA_ROUNDS=8`, Kafka has three nodes, and each of that many rounds also kills a leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::{Broker, Connect, Packet, Publish, Received, localhost};
use parking_lot::Mutex;

use super::{Client, Kafka, System};
use crate::connector::Connector;
use crate::{manage, until};

/// Enough for all partitions to get some.
const TOPICS: u64 = 12;

/// Each round kills the leader of one of these partitions. The leader of the last partition coordinates the group.
const VICTIMS: [(&str, usize); 4] = [
    ("numbers", 0),
    ("numbers", 1),
    ("numbers", 2),
    ("__consumer_offsets", 0),
];

fn start_nodes() -> Vec<Kafka> {
    let controllers = [(); 3].map(|()| localhost::reserve());
    let voters: Vec<_> = (0..3)
        .map(|id| format!("{id}@{}", controllers[id]))
        .collect();
    let node = |id: usize| {
        Kafka::start_with(controllers[id], |_, _, _| {
            format!(
                "node.id={id}\ncontroller.quorum.voters={}\nmin.insync.replicas=2\noffsets.topic.replication.factor=3\n\
                 leader.imbalance.check.interval.seconds=10\n",
                voters.join(",")
            )
        })
    };
    (0..3).map(node).collect()
}

/// Publishes the numbers from 0 on, and counts those that are acknowledged.
fn publish(broker: &Broker, is_over: Arc<AtomicBool>) -> (Arc<AtomicU64>, thread::JoinHandle<()>) {
    let (mut device, count) = (
        broker.connect(&Connect::v5("device")),
        Arc::new(AtomicU64::new(0)),
    );
    let counted = count.clone();
    let publishing = thread::spawn(move || {
        for number in (0..).take_while(|_| !is_over.load(Relaxed)) {
            let publish = Publish::new(format!("n/{}", number % TOPICS), number.to_string());
            assert_eq!(device.publish(&publish.qos(1)), 0);
            counted.store(number + 1, Relaxed);
            thread::sleep(Duration::from_millis(10));
        }
    });
    (count, publishing)
}

fn number(payload: &[u8]) -> u64 {
    String::from_utf8_lossy(payload).parse().expect("a number")
}

fn receive(broker: &Broker) -> Arc<Mutex<Vec<u64>>> {
    let mut receiver = broker.connect(&Connect::v5("receiver").keep_alive(0));
    receiver.subscribe("back/#", 1);
    let received = Arc::new(Mutex::new(Vec::new()));
    let all = received.clone();
    thread::spawn(move || {
        while let Received::Packet(Packet::Publish(publish)) =
            receiver.poll(Instant::now() + 2 * crate::PATIENCE)
        {
            receiver.acknowledge(&publish);
            all.lock().push(number(&publish.payload));
        }
    });
    received
}

/// Checks that no number is missing, and that the first copies of each topic are in order. Returns how many came again.
fn check(place: &str, numbers: &[u64], count: u64) -> usize {
    let (mut seen, mut last) = (BTreeSet::new(), BTreeMap::new());
    for number in numbers.iter().filter(|it| seen.insert(**it)) {
        let before = last.insert(number % TOPICS, number);
        assert!(
            before < Some(number),
            "{place} got {number} after {before:?}"
        );
    }
    assert_eq!(
        (0..count).find(|it| !seen.contains(it)),
        None,
        "missing at {place}"
    );
    numbers.len() - seen.len()
}

pub(super) fn nothing_is_lost_while_connectors_and_leaders_are_killed(system: &System) {
    let rounds =
        std::env::var("BIFRUST_KAFKA_ROUNDS").map_or(0, |it| it.parse().expect("a number"));
    let broker = &system.broker;
    // Other scenarios need the shared node, so only these nodes are killed.
    let mut nodes = if rounds > 0 {
        start_nodes()
    } else {
        Vec::new()
    };
    let mut servers: Vec<_> = nodes.iter().map(|it| it.address).collect();
    if servers.is_empty() {
        servers.push(system.kafka.address);
    }
    let client = Client::new(&servers);
    client.create("numbers", 3, servers.len() as i16);
    manage(
        broker,
        "client create connect-out --subscribe n/# --origin --max-messages 1000000",
    );
    let start = |name: &str, topic: &str, keys: &str| {
        let servers: Vec<_> = servers.iter().map(ToString::to_string).collect();
        let route = format!(
            "[routes.{name}]\ntopics = [{topic}]\n[routes.{name}.kafka]\nservers = {servers:?}\ntopic = \"numbers\"\n{keys}\n"
        );
        Connector::ready(broker.tcp(), &route)
    };
    let back = "{ filter = \"n/#\", direction = \"in\", source_prefix = \"back/\" }";
    let mut connectors = [
        start("out", "\"n/#\"", "compression = \"lz4\""),
        start("a", back, "group = \"back\""),
        start("b", back, "group = \"back\""),
    ];
    let (received, is_over) = (receive(broker), Arc::new(AtomicBool::new(false)));
    let (count, publishing) = publish(broker, is_over.clone());
    let catch_up = || {
        let count = count.load(Relaxed);
        until("all messages so far have come back", || {
            let seen: BTreeSet<_> = received.lock().iter().copied().collect();
            seen.range(..count).count() as u64 == count
        });
    };

    for round in 0..rounds {
        let (topic, partition) = VICTIMS[round % VICTIMS.len()];
        until("all copies are in sync", || {
            let all = ["numbers", "__consumer_offsets"].map(|it| client.partitions(it));
            all.iter().flatten().all(|it| it.isr.len() == 3)
        });
        let leader = client.partitions(topic)[partition]
            .leader
            .expect("a leader") as usize;
        let began = Instant::now();
        nodes[leader].process.kill();
        // In the first pass no restart of a connector helps the clients to find the new leaders.
        let victims = if round < VICTIMS.len() {
            0..0
        } else {
            round % 3..3
        };
        for connector in &mut connectors[victims.clone()] {
            thread::sleep(Duration::from_millis(fastrand::u64(..4000)));
            connector.process.kill();
            connector.process.revive();
        }
        thread::sleep(Duration::from_secs(1));
        catch_up();
        println!(
            "node {leader}, the leader of {topic}-{partition}, and the connectors {victims:?}: {:.0?}",
            began.elapsed()
        );
        nodes[leader].process.revive();
        // A connector that is killed at work has the most to lose.
        for connector in &mut connectors[victims] {
            connector.process.kill();
            connector.process.revive();
        }
    }

    until("messages come back", || received.lock().len() > 50);
    connectors[0].process.kill();
    connectors[0].process.revive();
    connectors[1].process.kill();
    let before = count.load(Relaxed);
    until("more are published", || count.load(Relaxed) > before + 50);
    is_over.store(true, Relaxed);
    publishing.join().expect("all were acknowledged");
    catch_up();
    connectors[2].wait_ready();
    let count = count.load(Relaxed);
    let records: Vec<_> = (nodes.first().unwrap_or(&system.kafka))
        .records("numbers")
        .iter()
        .map(|it| number(&it.value))
        .collect();
    let in_kafka = check("Kafka", &records, count);
    let at_receiver = check("the receiver", &received.lock(), count);
    println!(
        "{rounds} rounds: {count} messages, of which Kafka got {in_kafka} again and the receiver {at_receiver}"
    );
}
