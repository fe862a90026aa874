//! Keeps scans fast by removing tombstones and replaced versions of rows early.
//!
//! Removing a row writes a tombstone, and replacing one leaves the old version. Scans have to skip
//! both. The engine drops them when it flushes a full memtable and compacts its tables. In a
//! keyspace with short-lived small rows, hundreds of thousands would accumulate before that.
//!
//! So this module counts the tombstones of keyspaces that are scanned. When there are many, it flushes
//! the memtable early and compacts the tables, on a separate thread and with limits on the time spent.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use fjall::AbstractTree as _;
use parking_lot::{Mutex, MutexGuard};

use super::{Disk, Table, engine_error};
use crate::StorageError;

/// Tombstones above which a memtable is flushed after [`ROTATION_GAP`].
const ROTATE_LATER: u64 = 1_024;

/// Shortest time between two such flushes of a keyspace.
const ROTATION_GAP: Duration = Duration::from_secs(2);

/// Tombstones above which a memtable is flushed at once.
const ROTATE_NOW: u64 = 8_192;

/// Every 16th write is checked for whether it replaces a row.
const PUTS_PER_SAMPLE: u64 = 16;

/// Tables are compacted if at least 1/64 of their rows are tombstones.
const REMOVED_SHARE: u64 = 64;

/// Larger keyspaces are left to leveled compactions, so that one step takes a few seconds
/// at most.
const COMPACTED_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Pause after a compaction, as a multiple of its duration.
const COMPACTION_PAUSE: u32 = 20;

/// Tables that wait for a leveled compaction. With more of them, the engine would slow down
/// writes.
pub(super) const WAITING_TABLES_MAX: usize = 8;

/// Counts tombstones and replaced versions in one keyspace.
#[derive(Default)]
pub(super) struct Tombstones {
    /// In the memtable, since its last early flush.
    in_memtable: AtomicU64,
    /// Number of writes, to select every 16th.
    puts: AtomicU64,
    /// In tables and in memtables that are being flushed, at the last update.
    in_tables: AtomicU64,
    schedule: Mutex<Schedule>,
}

#[derive(Default)]
struct Schedule {
    flushed_at: Option<Instant>,
    compact_from: Option<Instant>,
}

impl Tombstones {
    /// Counts the tombstones that exist at the start.
    pub(super) fn count_existing(table: &fjall::Keyspace) -> Self {
        let memtable = table.tree.active_memtable();
        let mut in_memtable = 0;
        let mut last = None;
        for entry in memtable.iter() {
            let is_replaced = last.as_ref() == Some(&entry.key.user_key);
            in_memtable += u64::from(is_replaced || entry.is_tombstone());
            last = Some(entry.key.user_key);
        }
        Self {
            in_memtable: AtomicU64::new(in_memtable),
            puts: AtomicU64::new(0),
            in_tables: AtomicU64::new(table.tree.tombstone_count()),
            schedule: Mutex::default(),
        }
    }

    /// Counts a tombstone. Returns whether the memtable must be flushed at once.
    pub(super) fn add(&self) -> bool {
        self.add_many(1)
    }

    /// Counts a write that replaces a row, based on a sample. Returns whether the memtable must be
    /// flushed at once. Scans have to skip replaced versions as well.
    pub(super) fn add_put(&self, rows: &fjall::Keyspace, key: &[u8]) -> bool {
        let puts = self.puts.fetch_add(1, Ordering::Relaxed);
        puts.is_multiple_of(PUTS_PER_SAMPLE)
            // If this fails, the write itself will fail, too.
            && rows.contains_key(key).unwrap_or_default()
            && self.add_many(PUTS_PER_SAMPLE)
    }

    fn add_many(&self, some: u64) -> bool {
        let before = self.in_memtable.fetch_add(some, Ordering::Relaxed);
        before < ROTATE_NOW && before + some >= ROTATE_NOW
    }

    /// The approximate number.
    pub(super) fn count(&self) -> u64 {
        self.in_memtable.load(Ordering::Relaxed) + self.in_tables.load(Ordering::Relaxed)
    }

    fn schedule(&self) -> MutexGuard<'_, Schedule> {
        self.schedule.lock()
    }

    /// Updates the number in tables, because leveled compactions also drop tombstones.
    fn update(&self, rows: &fjall::Keyspace) {
        let in_tables = rows.tree.tombstone_count();
        self.in_tables.store(in_tables, Ordering::Relaxed);
    }

    fn is_flush_due(&self, rows: &fjall::Keyspace, now: Instant) -> bool {
        let count = self.in_memtable.load(Ordering::Relaxed);
        let is_early = || {
            let flushed_at = self.schedule().flushed_at;
            flushed_at.is_some_and(|before| now < before + ROTATION_GAP)
        };
        (count >= ROTATE_NOW || (count >= ROTATE_LATER && !is_early()))
            && rows.sealed_memtable_count() == 0
            && rows.l0_table_count() < WAITING_TABLES_MAX
    }

    fn is_compaction_due(&self, rows: &fjall::Keyspace, now: Instant) -> bool {
        let count = self.in_tables.load(Ordering::Relaxed);
        count >= ROTATE_LATER
            && count >= rows.approximate_len() as u64 / REMOVED_SHARE
            && rows.disk_space() <= COMPACTED_BYTES_MAX
            && self.schedule().compact_from.is_none_or(|from| from <= now)
    }
}

/// Whether there is work at `now`.
pub(super) fn is_due(disk: &Disk, now: Instant) -> bool {
    disk.tables.counted().any(|(table, tombstones)| {
        tombstones.update(&table.rows);
        tombstones.is_flush_due(&table.rows, now) || tombstones.is_compaction_due(&table.rows, now)
    })
}

/// Does the work that is due at `now`, with at most `room` bytes of temporary files.
pub(super) fn clear(disk: &Disk, room: u64, now: Instant) -> Result<(), StorageError> {
    for (table, tombstones) in disk.tables.counted() {
        let rows = &table.rows;
        let is_flush_due = tombstones.is_flush_due(rows, now);
        if is_flush_due || tombstones.is_compaction_due(rows, now) {
            tombstones.schedule().flushed_at = Some(now);
            let flushed = tombstones.in_memtable.swap(0, Ordering::Relaxed);
            tombstones.in_tables.fetch_add(flushed, Ordering::Relaxed);
            table.write_marker()?;
            if !table.flush()? {
                continue;
            }
            tombstones.update(rows);
        }
        // A compaction temporarily needs a second copy, and space for flushes meanwhile.
        let fits = rows.disk_space() <= room / 2;
        if fits && tombstones.is_compaction_due(rows, now) {
            compact(disk, table, tombstones, now)?;
        }
    }
    Ok(())
}

fn compact(
    disk: &Disk,
    table: &Table,
    tombstones: &Tombstones,
    now: Instant,
) -> Result<(), StorageError> {
    let before = tombstones.in_tables.load(Ordering::Relaxed);
    let begun = Instant::now();
    (disk.major_compact(table)).map_err(|error| engine_error(error.into()))?;
    let took = begun.elapsed();
    tombstones.update(&table.rows);
    tombstones.schedule().compact_from = Some(now + took * COMPACTION_PAUSE);
    tracing::debug!(
        keyspace = table.keyspace.0,
        tombstones = before,
        left = tombstones.in_tables.load(Ordering::Relaxed),
        ?took,
        "compacted a keyspace, because it had many records of deleted rows"
    );
    Ok(())
}

#[cfg(test)]
mod tests;
