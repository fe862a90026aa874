//! Decides when memtables are flushed: when one is full, when all together hold too much, and when
//! they keep too many journals on disk. The engine's own limits are not used, because it
//! [seals memtables at unsafe moments](super::sealing), and has no limit for all keyspaces together.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use fjall::AbstractTree as _;

use super::{
    Disk, Table, engine_error,
    journal::{NEW_JOURNAL_BYTES, active_journal},
    tombstones::WAITING_TABLES_MAX,
};
use crate::{FjallConfig, StorageError};

/// The sizes are checked each time that this fraction of the limit for all memtables, or of the
/// limit for one, was written.
const CHECKS_OF_ALL: u64 = 64;
const CHECKS_OF_ONE: u64 = 16;

/// Time between two checks of a flush that writes wait for.
const FLUSH_POLL: Duration = Duration::from_millis(2);

/// Longest time that a write waits for flushes. If they take longer, the engine has failed and
/// reports it.
const FLUSH_WAIT: Duration = Duration::from_secs(60);

/// Limit for memtables during a large copy. Flushing a full one occupies the disk for 100 ms,
/// during which syncs wait. Smaller flushes leave gaps for them.
const BULK_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Bytes that the engine counts for an entry of a memtable beside its key and value.
pub(super) const ENTRY_BYTES: u64 = size_of::<lsm_tree::InternalValue>() as u64;

/// Limits for memtables that accept writes. Those being flushed may use as much again.
#[derive(Debug)]
pub(super) struct Memtables {
    bytes_of_one: u64,
    bytes_of_all: u64,
    /// Bytes written since the last check.
    unchecked: AtomicU64,
    /// Number of the journal that was the newest when the journals last exceeded their limit.
    journal_at_excess: AtomicU64,
}

impl Memtables {
    pub(super) fn within(config: &FjallConfig) -> Self {
        Self {
            bytes_of_one: config.memtable_bytes,
            bytes_of_all: config.memtables_bytes_max,
            unchecked: AtomicU64::new(0),
            journal_at_excess: AtomicU64::new(0),
        }
    }

    /// The size at which a memtable is flushed at the latest.
    pub(super) fn bytes_max(&self) -> u64 {
        self.bytes_of_one.min(self.bytes_of_all).max(1)
    }

    /// Handles a write of `bytes`. Flushes the memtables that are due, and waits if flushes are too
    /// slow.
    pub(super) fn note_write(
        &self,
        bytes: u64,
        is_bulk: bool,
        disk: &Disk,
    ) -> Result<(), StorageError> {
        if is_bulk && disk.tables.all.iter().all(is_compaction_on_time) {
            seal_largest(disk, self.bytes_of_all.min(BULK_BYTES_MAX))?;
        }
        let step = (self.bytes_of_all / CHECKS_OF_ALL).min(self.bytes_of_one / CHECKS_OF_ONE);
        let unchecked = self.unchecked.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if unchecked < step || self.unchecked.swap(0, Ordering::Relaxed) < step {
            return Ok(());
        }
        self.check_journals(disk)?;
        self.seal_due(disk)?;
        let mut since = None;
        while disk.db.write_buffer_size() > 2 * self.bytes_of_all
            && since.get_or_insert_with(Instant::now).elapsed() < FLUSH_WAIT
        {
            thread::sleep(FLUSH_POLL);
            self.seal_due(disk)?;
        }
        Ok(())
    }

    /// Makes all memtables due, once for each new journal, while the older journals exceed their
    /// limit. The engine removes a journal when all keyspaces have flushed its rows.
    fn check_journals(&self, disk: &Disk) -> Result<(), StorageError> {
        if disk.db.journal_count() == 1 {
            return Ok(());
        }
        let bytes = disk.db.journal_disk_space().map_err(engine_error)?;
        if bytes.saturating_sub(NEW_JOURNAL_BYTES) < disk.journal_bytes_max {
            return Ok(());
        }
        // If the folder cannot be listed, for example without a free file descriptor, the next check tries again.
        if let Ok(Some((newest, _))) = active_journal(&disk.path)
            && self.journal_at_excess.fetch_max(newest, Ordering::Relaxed) < newest
        {
            for table in &disk.tables.all {
                if table.looks_unflushed() {
                    table.write_marker()?;
                }
                table.keeps_journals.store(true, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    fn seal_due(&self, disk: &Disk) -> Result<(), StorageError> {
        for table in &disk.tables.all {
            let is_due = table.keeps_journals.load(Ordering::Relaxed)
                || memtable_bytes(table) > self.bytes_of_one;
            if is_due && seal(disk, table)? {
                table.keeps_journals.store(false, Ordering::Relaxed);
            }
        }
        // Smaller memtables make up for those that detached snapshots keep.
        let is_read = disk.tables.all.iter().any(|table| table.pins.is_held());
        seal_largest(disk, self.bytes_of_all / if is_read { 2 } else { 1 })
    }
}

/// Seals a memtable, and has the table of its flush watched.
fn seal(disk: &Disk, table: &Table) -> Result<bool, StorageError> {
    table.seal().inspect(|_| disk.trickle.wake())
}

fn memtable_bytes(table: &Table) -> u64 {
    table.rows.tree.active_memtable().size()
}

/// Whether compaction keeps up with flushes.
fn is_compaction_on_time(table: &Table) -> bool {
    table.rows.l0_table_count() < WAITING_TABLES_MAX
}

/// Flushes the largest memtable if all of them together exceed `bytes_max`.
fn seal_largest(disk: &Disk, bytes_max: u64) -> Result<(), StorageError> {
    let (mut sum, mut fullest) = (0, None);
    for table in &disk.tables.all {
        let size = memtable_bytes(table);
        sum += size;
        if fullest.is_none_or(|(most, _)| size > most) {
            fullest = Some((size, table));
        }
    }
    match fullest {
        Some((_, table)) if sum > bytes_max => seal(disk, table).map(drop),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use fjall::{AbstractTree as _, Database, KeyspaceCreateOptions};

    use super::super::Disk;
    use crate::{Engine as _, FjallConfig, Keyspace, WriteBatch};

    const ROWS: Keyspace = Keyspace("test.rows");

    #[test]
    fn bulk_writes_are_flushed_in_small_steps() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("engine");
        let disk = Disk::open(&path, &[ROWS], &FjallConfig::default()).unwrap();
        let rows = disk.tables.rows(ROWS).unwrap();
        let write = |n: u32, is_bulk| {
            let mut batch = WriteBatch::new();
            batch.put(ROWS, n.to_be_bytes().to_vec(), vec![7; 256 << 10]);
            if is_bulk {
                batch.mark_bulk();
            }
            disk.write(batch).unwrap();
            rows.tree.active_memtable().size()
        };
        let held = (0..32).map(|n| write(n, false)).max().unwrap();
        assert!(held > 8 << 20, "{held}");
        let held = write(32, true);
        assert!(held < 1 << 20, "{held}");
    }

    /// The flush would take the second memtable along, although it has synced the journal before those writes.
    #[test]
    fn no_memtable_is_sealed_while_the_previous_one_waits_for_its_flush() {
        const LIMIT: u64 = 64 << 10;
        for is_of_earlier_release in [false, true] {
            let folder = tempfile::tempdir().unwrap();
            if is_of_earlier_release {
                let db = Database::builder(folder.path()).open().unwrap();
                let options = || KeyspaceCreateOptions::default().max_memtable_size(LIMIT);
                db.keyspace(ROWS.0, options).unwrap();
            }
            let config = FjallConfig {
                memtable_bytes: LIMIT,
                ..FjallConfig::default()
            };
            let disk = Disk::open(folder.path(), &[ROWS], &config).unwrap();
            let rows = disk.tables.rows(ROWS).unwrap();
            let fill_memtable = |key: &'static str| {
                let mut batch = WriteBatch::new();
                batch.put(ROWS, key, vec![7; 2 * LIMIT as usize]);
                disk.write(batch).unwrap();
            };
            let wait_until_sealed = |count| {
                let give_up = Instant::now() + Duration::from_secs(300);
                while rows.sealed_memtable_count() != count {
                    assert!(Instant::now() < give_up);
                    std::thread::sleep(Duration::from_millis(1));
                }
            };
            let flush_lock = rows.tree.get_flush_lock();
            fill_memtable("first");
            wait_until_sealed(1);
            fill_memtable("second");
            // Time for a thread of the engine to seal it.
            std::thread::sleep(Duration::from_millis(200));
            let sealed = rows.sealed_memtable_count();
            drop(flush_lock);
            assert_eq!(sealed, 1, "earlier release: {is_of_earlier_release}");
            wait_until_sealed(0);
            fill_memtable("third");
            assert!(rows.tree.active_memtable().is_empty());
        }
    }

    #[test]
    fn a_keyspace_with_few_writes_is_flushed_when_it_keeps_too_many_journals() {
        const QUIET: Keyspace = Keyspace("test.quiet");
        const EMPTIED: Keyspace = Keyspace("test.emptied");
        let folder = tempfile::tempdir().unwrap();
        let config = FjallConfig {
            memtable_bytes: 4 << 20,
            journal_bytes_max: 64 << 20,
            ..FjallConfig::default()
        };
        let disk = Disk::open(folder.path(), &[ROWS, QUIET, EMPTIED], &config).unwrap();
        let write = |keyspace, rows| {
            let mut batch = WriteBatch::new();
            // The journal does not compress values as short as these.
            let value = bytes::Bytes::from(vec![7; 4_000]);
            (0..rows).for_each(|_| batch.put(keyspace, "key", value.clone()));
            disk.write(batch).unwrap();
        };
        write(QUIET, 1);
        // A keyspace that a compaction has emptied needs a new table, or the engine may keep all journals.
        let emptied = disk.tables.find(EMPTIED).unwrap();
        emptied.write_marker().unwrap();
        while !emptied.flush().unwrap() {}
        emptied.rows.major_compact().unwrap();
        assert_eq!(emptied.rows.tree.get_highest_seqno(), None);
        let quiet = &disk.tables.rows(QUIET).unwrap().tree;
        let mut written_mb = 0;
        while !quiet.active_memtable().is_empty() {
            assert!(written_mb < 500, "{} journals", disk.db.journal_count());
            write(ROWS, 250);
            written_mb += 1;
        }
        assert!(written_mb > 64, "{written_mb}");
        assert!(emptied.rows.tree.active_memtable().is_empty());
        assert!(emptied.rows.tree.get_highest_seqno().is_some());
    }

    #[test]
    fn memtables_are_flushed_earlier_while_a_detached_snapshot_is_open() {
        let folder = tempfile::tempdir().unwrap();
        let config = FjallConfig {
            memtables_bytes_max: 1 << 20,
            ..FjallConfig::default()
        };
        let disk = Disk::open(folder.path(), &[ROWS], &config).unwrap();
        let is_sealed_after = |bytes| {
            let mut batch = WriteBatch::new();
            batch.put(ROWS, "key", vec![7; bytes]);
            disk.write(batch).unwrap();
            disk.tables.all[0].rows.tree.active_memtable().is_empty()
        };
        assert!(!is_sealed_after(600_000));
        let mut snapshot = disk.snapshot();
        snapshot.detach(&[ROWS]);
        assert!(is_sealed_after(100_000));
    }

    #[test]
    fn writes_wait_for_slow_flushes() {
        let folder = tempfile::tempdir().unwrap();
        let bytes_max = 1 << 20;
        let config = FjallConfig {
            memtables_bytes_max: bytes_max,
            ..FjallConfig::default()
        };
        let disk = Disk::open(&folder.path().join("engine"), &[ROWS], &config).unwrap();
        let value = vec![7; 100_000];
        for n in 0..400_u32 {
            let mut batch = WriteBatch::new();
            batch.put(ROWS, n.to_be_bytes().to_vec(), value.clone());
            disk.write(batch).unwrap();
            let held = disk.db.write_buffer_size();
            assert!(held <= 2 * bytes_max + 200_000, "{held} bytes after {n}");
        }
    }
}
