//! Large keyspaces of messages are compacted level by level.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::Ordering;

use lsm_tree::compaction::MoveDown;

use super::*;
use crate::Direction;

fn open(folder: &Path) -> Node {
    let config = FjallConfig {
        messages: vec![QUEUES],
        sync: SyncMode::NoneForTests,
        ..FjallConfig::default()
    };
    Node {
        disk: Disk::open(folder, &[QUEUES], &config).unwrap(),
        now: Instant::now(),
    }
}

/// Flushes into a level, all of whose upper levels must be empty. The engine's threads do not learn of this flush.
fn flush_into(table: &Table, level: u8) {
    table.rows.tree.flush_active_memtable(0).unwrap();
    (table.rows.tree.compact(Arc::new(MoveDown(0, level)), 0)).unwrap();
}

fn runs(table: &Table) -> Vec<usize> {
    let version = table.rows.tree.current_version();
    version.iter_levels().map(|it| it.run_count()).collect()
}

#[test]
fn a_delivered_backlog_gives_its_space_back_during_a_flood() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = open(folder.path());
    let value = Bytes::from(noise(0, 1 << 20));
    for row in 0..300_u64 {
        let mut batch = WriteBatch::new();
        batch.put(QUEUES, row.to_be_bytes().to_vec(), value.clone());
        node.disk.write(batch).unwrap();
    }
    node.flush(QUEUES);
    node.delete(QUEUES, 0..299);
    node.two_minutes(|node| {
        let sealed = &node.disk.tables.all[0].sealed_bytes;
        sealed.fetch_add(10_000 * MIB, Ordering::Relaxed);
    });
    assert_eq!(node.table_mib(), 1);
    assert!(node.has(QUEUES, 299) && !node.has(QUEUES, 298));
}

#[test]
fn flushes_are_compacted_while_the_last_level_is_merged() {
    let is_compacted_meanwhile = |backlog: u64| {
        let folder = tempfile::tempdir().unwrap();
        let node = open(folder.path());
        let (disk, table) = (&node.disk, &node.disk.tables.all[0]);
        node.put(QUEUES, 0..backlog, 16);
        flush_into(table, 6);
        let version = || table.rows.tree.current_version();
        let old = version().iter_tables().next().unwrap().id();
        let is_merging = || version().iter_tables().any(|it| it.id() == old);
        let mut flushes = 0;
        thread::scope(|scope| {
            scope.spawn(|| levels::compact(disk, table).unwrap());
            // The merge has begun when it has taken the number of its first table.
            while table.rows.tree.next_table_id() <= old + 1 {
                thread::sleep(Duration::from_millis(1));
            }
            // The engine would halt writes at 30 waiting flushes.
            while flushes < 40 && is_merging() {
                if runs(table)[0] < 15 {
                    node.delete(QUEUES, flushes..flushes + 1);
                    node.put(QUEUES, backlog..backlog + 1, 16);
                    node.flush(QUEUES);
                    flushes += 1;
                }
                disk.check().unwrap();
            }
        });

        assert!((0..flushes).all(|row| !node.has(QUEUES, row)) && node.has(QUEUES, flushes));
        flushes == 40
    };
    // On a slow disk, the merge of a small backlog ends too early.
    let backlogs = [100_000, 400_000, 1_600_000];
    assert!(backlogs.into_iter().any(is_compacted_meanwhile));
}

#[test]
fn the_newest_version_of_each_row_wins_whichever_levels_have_tables() {
    for used_levels in [0b111_1111, 0b100_0010, 0b001_0100, 0b110_0001, 0b000_0001] {
        let folder = tempfile::tempdir().unwrap();
        let node = open(folder.path());
        let (table, mut expected) = (&node.disk.tables.all[0], BTreeMap::new());
        for level in (0..7).rev().filter(|level| used_levels >> level & 1 == 1) {
            let mut batch = WriteBatch::new();
            for (key, choice) in (0..=u8::MAX).zip(noise(level.into(), 256)) {
                if choice % 3 == 0 {
                    batch.put(QUEUES, vec![key], vec![level]);
                    expected.insert(key, level);
                } else if choice % 3 == 1 {
                    batch.delete(QUEUES, vec![key]);
                    expected.remove(&key);
                }
            }
            node.disk.write(batch).unwrap();
            flush_into(table, level);
        }
        update_watermark(&node.disk.db);
        levels::compact(&node.disk, table).unwrap();
        assert_eq!(runs(table), [0, 0, 0, 0, 0, 0, 1]);
        assert_eq!(table.rows.tree.tombstone_count(), 0);
        let rows = (node.disk).range(
            QUEUES,
            Bound::Unbounded,
            Bound::Unbounded,
            Direction::Forward,
        );
        let rows = rows.map(|row| row.map(|(key, value)| (key[0], value[0])).unwrap());
        assert_eq!(rows.collect::<BTreeMap<_, _>>(), expected);
    }
}
