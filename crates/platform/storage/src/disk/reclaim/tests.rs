mod by_level;
mod tight;

use std::{
    fs,
    ops::Range,
    os::unix::fs::MetadataExt as _,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::{schedule::PERIOD, *};
use crate::{Engine as _, FjallConfig, Keyspace, Read as _, SyncMode, WriteBatch};

const QUEUES: Keyspace = Keyspace("test.queues");
/// A scanned keyspace has another kind of index.
const ROUTES: Keyspace = Keyspace("test.routes");
const MIB: u64 = 1 << 20;

/// An engine with a clock that the test advances.
struct Node {
    disk: Disk,
    now: Instant,
}

impl Node {
    fn open(folder: &Path) -> Self {
        let config = FjallConfig {
            scanned: vec![ROUTES],
            sync: SyncMode::NoneForTests,
            ..FjallConfig::default()
        };
        Self {
            disk: Disk::open(folder, &[QUEUES, ROUTES], &config).unwrap(),
            now: Instant::now(),
        }
    }

    /// Writes rows with values that cannot be compressed.
    fn put(&self, keyspace: Keyspace, rows: Range<u64>, bytes: usize) {
        let mut batch = WriteBatch::new();
        for n in rows {
            batch.put(keyspace, n.to_be_bytes().to_vec(), noise(n, bytes));
        }
        self.disk.write(batch).unwrap();
    }

    fn delete(&self, keyspace: Keyspace, rows: Range<u64>) {
        let mut batch = WriteBatch::new();
        rows.for_each(|n| batch.delete(keyspace, n.to_be_bytes().to_vec()));
        self.disk.write(batch).unwrap();
    }

    fn has(&self, keyspace: Keyspace, row: u64) -> bool {
        let value = self.disk.get(keyspace, &row.to_be_bytes());
        value.unwrap().is_some()
    }

    fn flush(&self, keyspace: Keyspace) {
        while !self.disk.tables.find(keyspace).unwrap().flush().unwrap() {}
    }

    /// Writes more than the engine keeps in one journal, to one row that it then deletes.
    fn fill_journal(&self) {
        // The journal does not compress values as short as these.
        let value = Bytes::from(vec![7; 4_000]);
        for _ in 0..17 {
            let mut batch = WriteBatch::new();
            (0..1_000).for_each(|_| batch.put(QUEUES, vec![0; 8], value.clone()));
            self.disk.write(batch).unwrap();
        }
        self.delete(QUEUES, 0..1);
    }

    /// Does what the store does in a period. Returns whether there was work.
    fn period(&mut self) -> bool {
        self.now += PERIOD;
        let is_due = self.disk.needs_tidying(self.now);
        if is_due {
            self.disk.tidy(u64::MAX, self.now).unwrap();
        }
        // Background work takes no time on this clock.
        let is_flushing = |table: &Table| table.rows.sealed_memtable_count() > 0;
        while self.disk.db.active_compactions() > 0 || self.disk.tables.all.iter().any(is_flushing)
        {
            thread::sleep(Duration::from_millis(1));
        }
        is_due
    }

    /// Lets two minutes pass, with a call of `load` in each period.
    fn two_minutes(&mut self, load: impl Fn(&Self)) {
        for _ in 0..120 / PERIOD.as_secs() {
            load(self);
            self.period();
        }
    }

    fn table_mib(&self) -> u64 {
        taken(&self.disk.path.join("keyspaces")) / MIB
    }
}

fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let mut value = Vec::with_capacity(bytes);
    while value.len() < bytes {
        let word = xxhash_rust::xxh3::xxh3_128_with_seed(&value.len().to_be_bytes(), seed);
        value.extend_from_slice(&word.to_be_bytes());
    }
    value
}

/// Disk usage of the files in a folder.
fn taken(folder: &Path) -> u64 {
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(about) if about.is_dir() => taken(&entry.path()),
        about => about.map_or(0, |about| about.blocks() * 512),
    };
    fs::read_dir(folder).unwrap().flatten().map(bytes).sum()
}

#[test]
fn a_few_large_rows_among_many_small_ones_give_their_space_back() {
    for (keyspace, is_restarted, is_loaded) in [
        (QUEUES, false, false),
        (QUEUES, true, false),
        (ROUTES, false, true),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let mut node = Node::open(folder.path());
        node.put(keyspace, 0..8, 1 << 20);
        node.put(keyspace, 100..5_000, 16);
        node.flush(keyspace);
        node.two_minutes(|_| ());
        assert_eq!(node.table_mib(), 8);
        node.delete(keyspace, 0..8);
        if is_restarted {
            drop(node);
            node = Node::open(folder.path());
        }
        node.two_minutes(|node| node.put(keyspace, 100..100 + u64::from(is_loaded), 100_000));
        assert_eq!(node.table_mib(), 0, "{is_restarted}, {is_loaded}");
        node.two_minutes(|_| ());
        assert!(!node.period(), "an idle node has work");
        drop(node);
        let node = Node::open(folder.path());
        assert!(!node.has(keyspace, 7) && node.has(keyspace, 4_999));
    }
}

#[test]
fn garbage_is_estimated_from_deleted_and_replaced_rows() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::open(folder.path());
    for keyspace in [QUEUES, ROUTES] {
        node.put(keyspace, 0..4_000, 512);
        node.flush(keyspace);
        let table = node.disk.tables.find(keyspace).unwrap();
        let percent = |horizon| {
            let garbage = Garbage::estimate(table, horizon).unwrap();
            [garbage.free, garbage.held].map(|bytes| bytes * 100 / garbage.total)
        };
        assert_eq!(percent(SeqNo::MAX), [0, 0]);
        node.delete(keyspace, 1_000..2_000);
        node.put(keyspace, 2_000..3_000, 16);
        assert!(matches!(percent(SeqNo::MAX), [44..=56, 0]));
        assert!(matches!(percent(0), [0, 44..=56]));
    }
}

#[test]
fn space_comes_back_after_the_snapshots_that_hold_it_are_closed() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::open(folder.path());
    node.put(ROUTES, 0..1, 16);
    let before_rows = node.disk.snapshot();
    node.put(QUEUES, 0..8, 1 << 20);
    node.flush(QUEUES);
    node.put(ROUTES, 0..1, 16);
    let with_rows = node.disk.snapshot();
    node.delete(QUEUES, 0..8);
    node.two_minutes(|_| ());
    assert_eq!(node.table_mib(), 8, "a compaction has copied the rows");
    drop(before_rows);
    node.two_minutes(|_| ());
    let row = with_rows.get(QUEUES, &7_u64.to_be_bytes()).unwrap();
    assert!(row.is_some_and(|value| value == noise(7, 1 << 20)));
    // A newer snapshot does not keep the replaced tables.
    node.put(ROUTES, 0..1, 16);
    let _newer = node.disk.snapshot();
    drop(with_rows);
    node.two_minutes(|_| ());
    assert_eq!(node.table_mib(), 0);
}

#[test]
fn a_detached_snapshot_keeps_its_rows_and_nothing_that_is_written_later() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::open(folder.path());
    node.put(QUEUES, 0..1, 16);
    node.flush(QUEUES);
    node.put(QUEUES, 1..2, 16);
    let mut snapshot = node.disk.snapshot();
    snapshot.detach(&[QUEUES]);
    node.delete(QUEUES, 0..1);
    let rows = node.disk.tables.rows(QUEUES).unwrap();
    let mut memtables = Vec::new();
    for _ in 0..12 {
        memtables.push(Arc::downgrade(&rows.tree.active_memtable()));
        node.put(QUEUES, 1..3, 256 << 10);
        node.flush(QUEUES);
        rows.major_compact().unwrap();
    }
    node.disk.tables.all[0].retired.free_released();
    let held = memtables.iter().filter(|it| it.strong_count() > 0).count();
    assert!(held <= 4, "{held} memtables");
    assert!(node.table_mib() <= 3, "{} MiB", node.table_mib());
    let found = [0_u64, 1, 2].map(|row| snapshot.get(QUEUES, &row.to_be_bytes()).unwrap());
    let value = |row| Some(Bytes::from(noise(row, 16)));
    assert_eq!(found, [value(0), value(1), None]);
    assert!(snapshot.get(ROUTES, b"key").is_err());
}

#[test]
fn a_detached_snapshot_delays_only_the_compaction_of_its_own_tables() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::open(folder.path());
    for keyspace in [QUEUES, ROUTES] {
        node.put(keyspace, 0..4, 1 << 20);
        node.flush(keyspace);
    }
    let mut snapshot = node.disk.snapshot();
    snapshot.detach(&[QUEUES]);
    node.delete(QUEUES, 0..3);
    node.delete(ROUTES, 0..4);
    node.two_minutes(|_| ());
    assert_eq!(node.table_mib(), 4);
    drop(snapshot);
    node.disk.tables.all[0].retired.free_released();
    node.two_minutes(|_| ());
    assert_eq!(node.table_mib(), 1);
}

#[test]
fn the_engine_and_a_detached_snapshot_have_waypoints_among_deleted_rows() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::open(folder.path());
    for rows in [0..2, 2..4] {
        node.put(QUEUES, rows, 600 << 10);
        node.flush(QUEUES);
    }
    node.delete(QUEUES, 0..4);
    let mut snapshot = node.disk.snapshot();
    snapshot.detach(&[QUEUES]);
    let next = |key: &Bytes| snapshot.waypoint(QUEUES, key);
    let found: Vec<_> = iter::successors(next(&Bytes::new()), next).collect();
    assert_eq!(found, [1_u64, 3].map(|row| row.to_be_bytes().to_vec()));
    let next = |key: &Bytes| node.disk.waypoint(QUEUES, key);
    assert!(iter::successors(next(&Bytes::new()), next).eq(found));
}

#[test]
fn a_tombstone_does_not_keep_the_buffer_of_its_key() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::open(folder.path());
    let (block, mut batch) = (Bytes::from(vec![7; 4_096]), WriteBatch::new());
    batch.delete(QUEUES, block.slice(..40));
    node.disk.write(batch).unwrap();
    assert!(block.is_unique());
}

#[test]
fn a_busy_engine_is_left_alone() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::open(folder.path());
    node.put(QUEUES, 0..4, 1 << 20);
    node.flush(QUEUES);
    node.delete(QUEUES, 0..4);
    node.two_minutes(|node| node.disk.reclaiming.note_write(100 * MIB, false));
    assert_eq!(node.table_mib(), 4);
    node.two_minutes(|_| ());
    assert_eq!(node.table_mib(), 0);
}

#[test]
fn a_flood_delays_only_the_compaction_of_the_flooded_keyspace() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::open(folder.path());
    for keyspace in [QUEUES, ROUTES] {
        node.put(keyspace, 0..4, 1 << 20);
        node.flush(keyspace);
        node.delete(keyspace, 0..4);
    }
    node.two_minutes(|node| {
        let sealed = &node.disk.tables.find(QUEUES).unwrap().sealed_bytes;
        sealed.fetch_add(10_000 * MIB, std::sync::atomic::Ordering::Relaxed);
    });
    assert_eq!(node.table_mib(), 4);
    node.two_minutes(|_| ());
    assert_eq!(node.table_mib(), 0);
}

#[test]
fn a_quiet_engine_removes_full_journals() {
    for is_stuck in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let mut node = Node::open(folder.path());
        node.put(ROUTES, 0..1, 16);
        node.fill_journal();
        if is_stuck {
            // The compaction leaves no table, so the keyspace looks unflushed.
            node.flush(QUEUES);
            let rows = node.disk.tables.rows(QUEUES).unwrap();
            rows.major_compact().unwrap();
            assert_eq!(rows.tree.get_highest_persisted_seqno(), None);
        } else {
            drop(node);
            node = Node::open(folder.path());
        }
        assert!(taken(folder.path()) > 64 * MIB);
        node.two_minutes(|_| ());
        assert_eq!(node.disk.db.journal_count(), 1);
        assert!(taken(folder.path()) < 2 * MIB, "stuck: {is_stuck}");
        drop(node);
        let node = Node::open(folder.path());
        assert!(node.has(ROUTES, 0) && !node.has(QUEUES, 0));
    }
}

#[test]
fn compactions_of_one_pass_share_the_space() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::open(folder.path());
    for keyspace in [QUEUES, ROUTES] {
        node.put(keyspace, 0..64, 64 << 10);
        node.flush(keyspace);
        node.delete(keyspace, 0..32);
    }
    // The remaining rows of each keyspace need 2 MiB.
    node.disk.reclaim(3 * MIB).unwrap();
    let mib = |keyspace| node.disk.tables.rows(keyspace).unwrap().disk_space() / MIB;
    assert_eq!([QUEUES, ROUTES].map(mib), [2, 4]);
}
