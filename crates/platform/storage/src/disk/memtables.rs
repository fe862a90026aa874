//! Limits the memory of all memtables together. The engine has only a limit for each keyspace, and
//! a dozen full memtables need more memory than a small machine has. The engine also exceeds its
//! own limit: it flushes a full memtable when a thread is free, and writes continue to fill it
//! meanwhile.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use fjall::{AbstractTree as _, Database};

use super::{Table, Tables, engine_error, tombstones::WAITING_TABLES_MAX};
use crate::StorageError;

/// The sizes are checked each time that 1/64 of the limit was written.
const CHECKS: u64 = 64;

/// Time between two checks of a flush that writes wait for.
const FLUSH_POLL: Duration = Duration::from_millis(2);

/// Longest time that a write waits for flushes. If they take longer, the engine has failed and
/// reports it.
const FLUSH_WAIT: Duration = Duration::from_secs(60);

/// Limit for memtables during a large copy. Flushing a full one occupies the disk for 100 ms,
/// during which syncs wait. Smaller flushes leave gaps for them.
const BULK_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Limit for memtables that accept writes. Those being flushed may use as much again.
#[derive(Debug)]
pub(super) struct Memtables {
    bytes_max: u64,
    /// Bytes written since the last check.
    unchecked: AtomicU64,
}

impl Memtables {
    pub(super) fn within(bytes_max: u64) -> Self {
        Self {
            bytes_max,
            unchecked: AtomicU64::new(0),
        }
    }

    /// Handles a write of `bytes`. Flushes the largest memtable if all of them exceed the limit,
    /// and waits if flushes are too slow.
    pub(super) fn note_write(
        &self,
        bytes: u64,
        is_bulk: bool,
        db: &Database,
        tables: &Tables,
    ) -> Result<(), StorageError> {
        if is_bulk && tables.all.iter().all(is_compaction_on_time) {
            rotate_largest(tables, self.bytes_max.min(BULK_BYTES_MAX))?;
        }
        let step = self.bytes_max / CHECKS;
        let unchecked = self.unchecked.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if unchecked < step || self.unchecked.swap(0, Ordering::Relaxed) < step {
            return Ok(());
        }
        rotate_largest(tables, self.bytes_max)?;
        let mut since = None;
        while db.write_buffer_size() > 2 * self.bytes_max
            && since.get_or_insert_with(Instant::now).elapsed() < FLUSH_WAIT
        {
            thread::sleep(FLUSH_POLL);
            rotate_largest(tables, self.bytes_max)?;
        }
        Ok(())
    }
}

/// Whether compaction keeps up with flushes.
fn is_compaction_on_time(table: &Table) -> bool {
    table.rows.l0_table_count() < WAITING_TABLES_MAX
}

/// Flushes the largest memtable if all of them together exceed `bytes_max`.
fn rotate_largest(tables: &Tables, bytes_max: u64) -> Result<(), StorageError> {
    let sizes = tables.all.iter().map(|table| {
        let size = table.rows.tree.active_memtable().size();
        (size, &table.rows)
    });
    let (mut sum, mut fullest) = (0, None);
    for (size, rows) in sizes {
        sum += size;
        if fullest.is_none_or(|(most, _)| size > most) {
            fullest = Some((size, rows));
        }
    }
    match fullest {
        // A keyspace whose previous memtable is still being flushed has to wait.
        Some((_, rows)) if sum > bytes_max && rows.sealed_memtable_count() == 0 => {
            rows.rotate_memtable().map_err(engine_error).map(|_| ())
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use fjall::AbstractTree as _;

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
