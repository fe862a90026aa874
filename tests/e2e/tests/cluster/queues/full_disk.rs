//! A node whose disk is full gets the space of delivered messages back.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::START_WITHIN;
use bifrust_e2e::{Broker, Client, Connect, Publish, Version};
use rustix::fs::{FallocateFlags, fallocate};

use super::start;
use crate::registry::until;

const MIB: u64 = 1 << 20;

/// Each of two sessions has this many messages of 256 KiB, which are 24 MiB.
const BACKLOG: usize = 96;

/// Two passes over a full disk take this long. They remove journals and old entries of the logs.
const SETTLED_AFTER: Duration = Duration::from_secs(7);

on_one_node_and_three!(a_delivered_backlog_makes_room_beside_one_that_stays);

fn session(broker: &Broker, id: &str) -> Client {
    broker.connect(&Connect::persistent(Version::V5, id))
}

/// Starts nodes that refuse writes below `floor_mib`, and queues the backlogs of the sessions "returns" and "stays".
fn with_two_backlogs(nodes: usize, floor_mib: u64) -> Broker {
    let floor = floor_mib * MIB;
    let config = format!("[storage]\nfree_bytes_min = {floor}\nmemtable_bytes = 4194304\n");
    let (broker, _) = start(
        Broker::builder().small_disk(384 * MIB).config(config),
        nodes,
    );
    let mut publisher = broker.connect(&Connect::v5("publisher"));
    // Random, so that it cannot be compressed.
    let payload = Vec::from_iter((0..256 << 10).map(|_| fastrand::u8(..)));
    for id in ["returns", "stays"] {
        let mut subscriber = session(&broker, id);
        subscriber.subscribe(id, 1);
        subscriber.disconnect();
        for _ in 0..BACKLOG {
            assert_eq!(publisher.publish(&Publish::new(id, &payload).qos(1)), 0);
        }
    }
    broker
}

/// Lets another program take all of a node's disk but `free_mib`. Returns the bytes that it took.
fn take_disk(node: &Broker, free_mib: u64) -> u64 {
    let bytes = node.free_disk_bytes().saturating_sub(free_mib * MIB);
    if bytes > 0 {
        let path = node.data().with_file_name("other program");
        let file = File::options()
            .append(true)
            .create(true)
            .open(path)
            .unwrap();
        let end = file.metadata().unwrap().len();
        fallocate(&file, FallocateFlags::empty(), end, bytes).unwrap();
    }
    bytes
}

/// Takes the space that these nodes free, until they have no more to free.
fn fill_disks(nodes: &[&Broker], free_mib: u64) {
    let mut freed_at = Instant::now();
    until("the disks stay full", || {
        if nodes.iter().map(|it| take_disk(it, free_mib)).sum::<u64>() > MIB {
            freed_at = Instant::now();
        }
        freed_at.elapsed() > SETTLED_AFTER
    });
}

fn deliver(broker: &Broker) -> Client {
    let mut subscriber = session(broker, "returns");
    (0..BACKLOG).for_each(|_| drop(subscriber.receive()));
    subscriber
}

fn a_delivered_backlog_makes_room_beside_one_that_stays(nodes: usize) {
    let broker = with_two_backlogs(nodes, 24);
    // A copy of the backlog that stays does not fit.
    fill_disks(&Vec::from_iter((0..nodes).map(|it| broker.node(it))), 16);
    let mut publisher = broker.connect(&Connect::v5("publisher"));
    let news = Publish::new("returns", "news").qos(1);
    assert_eq!(broker.metric("bifrust_storage_admits_writes"), 0.0);

    let mut subscriber = deliver(&broker);
    until("each node has room again", || {
        subscriber.ping();
        publisher.ping();
        broker.metric("bifrust_storage_admits_writes") == nodes as f64
    });
    until("a message is accepted", || publisher.publish(&news) == 0);
    assert_eq!(subscriber.receive().text(), "news");
    let mut other = session(&broker, "stays");
    assert!((0..BACKLOG).all(|_| other.receive().payload.len() == 256 << 10));
}

/// The test has to notice a compaction before it ends.
mod timed {
    use super::*;

    on_one_node_and_three!(a_compaction_that_finds_no_room_leaves_no_table);

    /// The tables of a node with their sizes.
    fn tables(node: &Broker) -> BTreeMap<PathBuf, u64> {
        let list = |folder: PathBuf| fs::read_dir(folder).into_iter().flatten().flatten();
        let keyspaces = list(node.data().join("engine/keyspaces"));
        let files = keyspaces.flat_map(|it| list(it.path().join("tables")));
        let sized = files.filter_map(|it| Some((it.path(), it.metadata().ok()?.len())));
        sized.collect()
    }

    /// Waits until the node writes a large table, and then lets the disk run full. Returns that table.
    fn interrupt_compaction(broker: &Broker, before: &BTreeMap<PathBuf, u64>) -> PathBuf {
        let deadline = Instant::now() + START_WITHIN;
        loop {
            let mut all = tables(broker).into_iter();
            if let Some((path, _)) = all.find(|it| !before.contains_key(&it.0) && it.1 > 5 * MIB) {
                broker.pause(0, |node| _ = take_disk(node, 4));
                return path;
            }
            assert!(Instant::now() < deadline, "no compaction begins");
            thread::sleep(Duration::from_micros(500));
        }
    }

    fn a_compaction_that_finds_no_room_leaves_no_table(nodes: usize) {
        let broker = with_two_backlogs(nodes, 80);
        // Half of this is enough for a copy of the backlog that stays.
        fill_disks(&[broker.node(0)], 64);
        let before = tables(&broker);
        let unfinished = thread::scope(|scope| {
            let watch = scope.spawn(|| interrupt_compaction(&broker, &before));
            let _subscriber = deliver(&broker);
            watch.join().unwrap()
        });
        until("the compaction fails", || {
            let log = broker.log();
            log.contains("a compaction was given up") || log.contains("No space left")
        });
        until("its table is removed", || !unfinished.exists());
        let mut other = session(&broker, "stays");
        assert!((0..BACKLOG).all(|_| other.receive().payload.len() == 256 << 10));
    }
}
