//! Disks on which the remaining rows of a keyspace do not fit a second time.

use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;
use std::sync::atomic::AtomicBool;

use super::*;
use crate::Direction;

/// Writes `mib` tables of 1 MiB into the last level, with 16 rows each.
fn fill(node: &Node, mib: u64) -> &Table {
    let table = node.disk.tables.find(QUEUES).unwrap();
    node.put(QUEUES, 0..16 * mib, 64 << 10);
    node.flush(QUEUES);
    assert!(node.disk.major_compact(table).unwrap());
    table
}

fn rows(node: &Node) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let rows = (node.disk).range(QUEUES, Unbounded, Unbounded, Direction::Forward);
    let rows = rows.map(Result::unwrap);
    rows.map(|(key, value)| (key.to_vec(), value.to_vec()))
        .collect()
}

#[test]
fn rows_count_as_copied_until_a_table_has_their_tombstones() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::open(folder.path());
    let table = fill(&node, 4);
    let fits = |watermark| copy_fits(&table.rows, watermark, MIB).unwrap();
    node.delete(QUEUES, 0..64);
    assert!(!fits(SeqNo::MAX));
    node.flush(QUEUES);
    assert!(fits(SeqNo::MAX));
    assert!(!fits(0), "the versions that a read needs are copied too");
}

#[test]
fn a_partly_delivered_backlog_gives_its_space_back_without_room_for_the_rest() {
    for is_nearly_full in [false, true] {
        // Either each table keeps half of its rows, or half of the tables keep none.
        let is_delivered = |row: &u64| match is_nearly_full {
            true => row.is_multiple_of(2),
            false => *row < 192,
        };
        let folder = tempfile::tempdir().unwrap();
        let mut node = Node::open(folder.path());
        fill(&node, 24);
        ((0..384).filter(is_delivered)).for_each(|row| node.delete(QUEUES, row..row + 1));
        let expected = rows(&node);
        node.disk.note_spare_bytes(14 * MIB);
        for _ in 0..12 {
            node.now += PERIOD;
            if is_nearly_full {
                node.disk.reclaim(7 * MIB).unwrap();
            } else if node.disk.needs_tidying(node.now) {
                node.disk.tidy(14 * MIB, node.now).unwrap();
            }
        }
        let mib = node.disk.tables.rows(QUEUES).unwrap().disk_space() / MIB;
        assert!(mib <= 16, "{mib} MiB");
        assert!(rows(&node) == expected);
        drop(node);
        assert!(rows(&Node::open(folder.path())) == expected);
    }
}

#[test]
fn an_evicted_tombstone_still_hides_its_row_in_a_table_that_stays() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::open(folder.path());
    let table = node.disk.tables.find(QUEUES).unwrap();
    // A wide table, and within it a narrow one that has a tombstone for it.
    node.put(QUEUES, 0..128, 64 << 10);
    node.put(QUEUES, 500..501, 16);
    node.put(QUEUES, 999..1_000, 16);
    node.flush(QUEUES);
    node.put(QUEUES, 400..464, 64 << 10);
    node.delete(QUEUES, 500..501);
    node.flush(QUEUES);
    node.delete(QUEUES, 400..464);
    let mut reader = node.disk.snapshot();
    reader.detach(&[QUEUES]);
    node.disk.reclaim(2 * MIB).unwrap();
    assert_eq!(
        table.rows.disk_space() / MIB,
        12,
        "the reader has the table"
    );
    drop(reader);
    table.retired.free_released();

    node.disk.reclaim(2 * MIB).unwrap();
    assert_eq!(table.rows.disk_space() / MIB, 8);
    assert!(!node.has(QUEUES, 500) && node.has(QUEUES, 999));
}

#[test]
fn an_eviction_takes_back_no_write_that_runs_beside_it() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::open(folder.path());
    let table = fill(&node, 24);
    ((0..384_u64).filter(|row| !row.is_multiple_of(3)))
        .for_each(|row| node.delete(QUEUES, row..row + 1));
    let (mut expected, is_done) = (rows(&node), AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                node.disk.reclaim(3 * MIB).unwrap();
            }
        });
        for row in (0..128_u64).map(|n| n * 37 % 128 * 3) {
            let key = row.to_be_bytes().to_vec();
            if row.is_multiple_of(4) {
                node.delete(QUEUES, row..row + 1);
                expected.remove(&key);
            } else if row.is_multiple_of(2) {
                node.put(QUEUES, row..row + 1, 16);
                expected.insert(key, noise(row, 16));
            }
            thread::sleep(Duration::from_millis(10));
        }
        is_done.store(true, Ordering::Relaxed);
    });
    assert!(table.rows.disk_space() < 24 * MIB);
    assert!(rows(&node) == expected);
}
