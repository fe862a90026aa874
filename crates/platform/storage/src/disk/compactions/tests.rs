use std::collections::BTreeSet;
use std::ops::{Bound, Range};
use std::path::Path;
use std::thread;
use std::time::Instant;

use bytes::Bytes;

use super::*;
use crate::disk::TABLE_BYTES;
use crate::{Direction, Engine as _, Keyspace, Read as _, SyncMode, WriteBatch};

const ROWS: Keyspace = Keyspace("test.rows");

fn open(folder: &Path, has_messages: bool) -> Disk {
    let config = FjallConfig {
        memtable_bytes: 128 << 20,
        messages: Vec::from_iter(has_messages.then_some(ROWS)),
        sync: SyncMode::NoneForTests,
        ..FjallConfig::default()
    };
    Disk::open(folder, &[ROWS], &config).unwrap()
}

fn key(queue: usize, number: u64) -> Vec<u8> {
    [(queue as u64).to_be_bytes(), number.to_be_bytes()].concat()
}

fn keys(disk: &Disk) -> BTreeSet<Vec<u8>> {
    let rows = disk.range(ROWS, Bound::Unbounded, Bound::Unbounded, Direction::Forward);
    rows.map(|row| row.unwrap().0.to_vec()).collect()
}

fn wait_until(is_so: impl Fn() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < Duration::from_secs(120), "timed out");
        thread::sleep(Duration::from_micros(200));
    }
}

/// For one flush: the rows that each queue gets, and the rows that its consumer deletes.
type Round = Vec<(usize, u64, u64)>;

/// The size of the messages in each queue. The merge of a queue with many small rows takes long.
const VALUE_BYTES: [usize; 5] = [8_000, 8_000, 8_000, 400, 8_000];

/// Publishers and consumers that work by turns, so that new tables fit into the keys of a long merge.
fn rounds() -> Vec<Round> {
    let (idle, flood, late, backlog, last) = (0, 1, 2, 3, 4);
    // Slightly less than a full table, so that a merged table also takes the first rows of the next queue.
    let [table, of_backlog] =
        [idle, backlog].map(|it| TABLE_BYTES / (VALUE_BYTES[it] as u64 * 104 / 100));
    let mut rounds = vec![vec![(idle, table, 0)]; 45];
    rounds.push(vec![(flood, table, 0)]);
    rounds.extend(vec![vec![(backlog, of_backlog, 0)]; 42]);
    rounds.push(vec![(last, 2, 0)]);
    // This burst stays in level 5, which is then nearly full.
    rounds.push(vec![(last, 38 * table, 1)]);
    rounds.extend(vec![vec![(flood, 1, 0)]; 3]);
    // The merge of these tombstones spans the free keys behind the first queue, which the flood then fills.
    rounds.push(vec![(late, 5 * table, 0), (backlog, 0, 41 * of_backlog)]);
    rounds.extend(vec![vec![(flood, table, 0)]; 40]);
    // The flood is delivered, and further messages push its tombstones down.
    rounds.push(vec![(flood, 0, 41 * table), (late, 5 * table, 0)]);
    rounds.extend(vec![vec![(late, table, 0)]; 60]);
    rounds
}

/// Writes and flushes the [`rounds`] with `flush`. Returns whether tables overlapped, and the undeleted rows.
fn fill_and_drain_queues(
    rows: &fjall::Keyspace,
    flush: impl Fn(WriteBatch),
) -> (bool, BTreeSet<Vec<u8>>) {
    let noise = (0_u64..10_000).map(|n| xxhash_rust::xxh3::xxh3_64(&n.to_le_bytes()));
    let noise = Bytes::from_iter(noise.flat_map(u64::to_le_bytes));
    let value = |queue: usize, row: u64| {
        let start = row as usize % 100 * 400;
        noise.slice(start..start + VALUE_BYTES[queue])
    };
    let (mut queues, mut has_overlapped) = (<[Range<u64>; 5]>::default(), false);
    for round in rounds() {
        let mut batch = WriteBatch::new();
        for (at, added, deleted) in round {
            let Range { start, end } = queues[at];
            (end..end + added).for_each(|row| batch.put(ROWS, key(at, row), value(at, row)));
            (start..start + deleted).for_each(|row| batch.delete(ROWS, key(at, row)));
            queues[at] = start + deleted..end + added;
        }
        flush(batch);
        wait_until(|| rows.sealed_memtable_count() == 0);
        has_overlapped |= convert::has_overlap(rows);
    }
    let kept = (queues.into_iter().enumerate()).flat_map(|(at, it)| it.map(move |n| key(at, n)));
    (has_overlapped, kept.collect())
}

#[test]
fn no_tables_overlap_and_no_deleted_row_returns() {
    let folder = tempfile::tempdir().unwrap();
    let disk = open(folder.path(), false);
    let table = &disk.tables.all[0];
    let (has_overlapped, kept) = fill_and_drain_queues(&table.rows, |batch| {
        disk.check().unwrap();
        disk.write(batch).unwrap();
        assert!(table.seal().unwrap());
    });
    disk.major_compact(table).unwrap();
    disk.check().unwrap();
    assert_eq!((has_overlapped, keys(&disk) == kept), (false, true));
}

#[test]
fn a_large_queue_is_a_stack_while_the_disk_has_room_and_keeps_its_rows() {
    let folder = tempfile::tempdir().unwrap();
    let disk = open(folder.path(), true);
    let table = &disk.tables.all[0];
    let noise = (0_u64..1 << 17).map(|n| xxhash_rust::xxh3::xxh3_64(&n.to_le_bytes()));
    let large = Bytes::from_iter(noise.flat_map(u64::to_le_bytes));
    let mut kept = BTreeSet::new();
    // Returns the flushes that wait afterwards. The first and the last queue make all flushes overlap.
    let mut flush = |round: u64, rows: u64, value: Bytes, waiting_max: usize| {
        let mut batch = WriteBatch::new();
        for queue in (0..rows as usize).chain([999]) {
            batch.put(ROWS, key(queue, round), value.clone());
            kept.insert(key(queue, round));
        }
        if round > 1 {
            batch.delete(ROWS, key(0, round / 2));
            kept.remove(&key(0, round / 2));
        }
        disk.write(batch).unwrap();
        while !table.flush().unwrap() {}
        wait_until(|| stalls::waiting_flushes(&table.rows) <= waiting_max);
        assert!(!convert::has_overlap(&table.rows));
        stalls::waiting_flushes(&table.rows)
    };
    disk.note_spare_bytes(u64::MAX);
    flush(0, 140, large, 1);
    let waiting: Vec<_> = (1..=120)
        .map(|round| flush(round, 2, "x".into(), 11))
        .collect();
    assert_eq!(
        waiting.iter().filter(|it| **it == 11).count(),
        10,
        "{waiting:?}"
    );
    let version = table.rows.tree.current_version();
    assert!(version.iter_levels().skip(1).all(|it| it.run_count() == 1));

    disk.note_spare_bytes(200 << 20);
    (121..140).for_each(|round| _ = flush(round, 2, "x".into(), 3));
    assert_eq!(keys(&disk), kept);
    disk.check().unwrap();
}
