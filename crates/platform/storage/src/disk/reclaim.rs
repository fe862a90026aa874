//! Gives the disk space of deleted and replaced rows back.
//!
//! Without this module, space is freed only while new rows arrive. The engine removes a journal when all
//! keyspaces have flushed its rows, and a keyspace with few writes never flushes. Deleted rows leave
//! the tables when a compaction merges them with their tombstones, which are too small to cause one.
//! And replaced tables stay until the next flush.
//!
//! A pass does these steps for all keyspaces, as far as the [`Policy`] finds them worthwhile. They
//! need temporary space, and a flush that runs out of space is fatal. So each step runs only if its
//! whole output fits. A keyspace that is too large for a compaction is freed [table by table](eviction).

mod eviction;
mod levels;
mod policy;
mod schedule;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{iter, thread};

use fjall::{AbstractTree as _, SeqNo};
use lsm_tree::{InternalValue, merge::Merger};

pub(super) use self::{policy::Policy, schedule::Schedule};
use super::{
    Disk, Table, engine_error, garbage::Garbage, journal::NEW_JOURNAL_BYTES,
    snapshots::update_watermark,
};
use crate::{KEY_BYTES_MAX, StorageError};

/// Upper estimate of the bytes that a row needs in a table beside its key and value.
const ROW_BYTES: u64 = 64;

/// Upper estimate of the bytes that a table needs beside its rows.
const TABLE_BYTES: u64 = 64 * 1024;

/// Upper estimate of the bytes for [`Table::write_marker`]: the journal has its key, and so have the
/// data, both levels of the index, the index of the filter and the bounds of a table.
const MARKER_BYTES: u64 = 7 * KEY_BYTES_MAX as u64;

/// The estimate of the garbage is wrong by less than this fraction of a keyspace, with rare exceptions. For these, a
/// healthy disk has as much space again.
const ESTIMATE_ERROR: u64 = 4;

/// The compaction of a keyspace from this size on waits for the engine's threads before, and for readers afterwards.
/// A keyspace of messages becomes a [stack](super::compactions) at this size too.
pub(super) const LARGE_BYTES: u64 = 128 << 20;
const WAIT_POLL: Duration = Duration::from_millis(50);
const WAIT_POLLS: usize = 20;

/// Replaced tables are deleted at this speed, which leaves the disk time for syncs.
const DELETED_BYTES_PER_MS: u64 = 2 << 20;

/// The highest sequence number of a keyspace, and the bytes of its tables. While both stay as they
/// are, the keyspace gets no more garbage.
pub(super) type Fingerprint = (Option<SeqNo>, u64);

/// Whether a pass may find something to do. Reads no files.
fn has_work(disk: &Disk, room: u64, policy: Policy, flush_gaps: &[Duration]) -> bool {
    let has_old_tables = |table: &Table| table.rows.tree.version_free_list_len() > 0;
    let may_shrink = |(table, gap): (&Table, &Duration)| {
        has_old_tables(table)
            || eviction::suits(table, room)
            || may_have_garbage(table, policy, *gap)
    };
    // If the size of the journals is unknown, the pass reports the error.
    disk.tables.all.iter().zip(flush_gaps).any(may_shrink)
        || are_journals_due(disk, policy).unwrap_or(true)
}

/// Runs one pass, with at most `room` bytes of temporary files. `flush_gaps` has the time between two flushes of each
/// keyspace, if the policy needs it.
pub(super) fn reclaim(
    disk: &Disk,
    room: u64,
    policy: Policy,
    flush_gaps: &[Duration],
) -> Result<(), StorageError> {
    // Reads that start later see all tombstones that exist now.
    let visible = disk.snapshots.open().seqno();
    let is_read = has_reads(disk);
    update_watermark(&disk.db);
    drop_old_tables(disk)?;
    let mut pass = Pass {
        disk,
        policy,
        room,
        horizon: if is_read { disk.watermark() } else { visible },
    };
    pass.free_journals()?;
    let flush_gaps = flush_gaps
        .iter()
        .copied()
        .chain(iter::repeat(Duration::MAX));
    for (table, flush_gap) in disk.tables.all.iter().zip(flush_gaps) {
        if may_have_garbage(table, policy, flush_gap) {
            pass.compact(table, flush_gap)?;
        }
        if eviction::suits(table, room) {
            pass.evict(table)?;
        }
    }
    drop_old_tables(disk)
}

/// Removes tables that only older reads could need. The engine does so only when it seals a
/// memtable or completes a flush or compaction.
pub(super) fn drop_old_tables(disk: &Disk) -> Result<(), StorageError> {
    // All reads that start from here on see at least this sequence number.
    let visible = disk.snapshots.open().seqno();
    let oldest_read = if has_reads(disk) {
        disk.watermark()
    } else {
        visible
    };
    for table in &disk.tables.all {
        let mut versions = table.rows.tree.get_version_history_lock();
        versions
            .maintenance(table.rows.path(), oldest_read)
            .map_err(tree_error)?;
    }
    Ok(())
}

/// The state of one pass.
struct Pass<'a> {
    disk: &'a Disk,
    policy: Policy,
    /// Bytes that are left for temporary files. Replaced files may exist until the pass ends.
    room: u64,
    /// Compactions drop the old versions below this sequence number.
    horizon: SeqNo,
}

impl Pass<'_> {
    /// Flushes the memtables, which makes the engine replace a full journal and remove older ones.
    fn free_journals(&mut self) -> Result<(), StorageError> {
        if !are_journals_due(self.disk, self.policy)? {
            return Ok(());
        }
        let mut tables: Vec<_> = self.disk.tables.all.iter().collect();
        tables.sort_by_cached_key(|table| table.rows.tree.active_memtable().size());
        let mut are_flushed = true;
        for table in &tables {
            are_flushed &= self.flush(table)?;
        }
        // A keyspace looks unflushed if the engine has compacted its newest rows away. Without new
        // writes, it would keep its journals and all later ones for ever.
        for table in tables {
            if are_flushed && can_journals_shrink(self.disk)? {
                self.mark_flushed(table)?;
            }
        }
        Ok(())
    }

    /// Compacts a keyspace if that frees enough.
    fn compact(&mut self, table: &Table, flush_gap: Duration) -> Result<(), StorageError> {
        let (rows, examined) = (&table.rows, fingerprint(table));
        let garbage = Garbage::estimate(table, self.horizon).map_err(tree_error)?;
        let kept_before = table.kept_bytes.swap(garbage.kept(), Ordering::Relaxed);
        if self.policy.awaits_delivery(garbage, kept_before) {
            return Ok(());
        }
        let is_by_level = self.policy != Policy::NearlyFull && levels::suits(table);
        let may_lock = self.policy.compacts(garbage, flush_gap);
        if !(may_lock || is_by_level && self.policy.compacts_under_any_load(garbage)) {
            if !(self.policy.without_load()).compacts(garbage.released(), Duration::MAX) {
                *table.found_tidy() = Some((examined, self.policy.without_load()));
            }
            return Ok(());
        }
        // The tombstones have to be in tables.
        if !self.flush(table)? {
            return Ok(());
        }
        let (before, newest) = (rows.disk_space(), rows.tree.get_highest_persisted_seqno());
        let extra = levels::tombstone_bytes(table) + self.policy.written_during(garbage);
        let compact = if is_by_level && self.fits(table, garbage, extra)? {
            levels::compact
        } else if may_lock && self.fits(table, garbage, 0)? {
            await_compactions(self.disk, before);
            major_compact
        } else {
            return Ok(());
        };
        if !compact(self.disk, table)? {
            return Ok(());
        }
        let after = rows.disk_space();
        self.room = self.room.saturating_sub(after);
        if self.policy == Policy::NearlyFull {
            tracing::info!(
                keyspace = table.keyspace.0,
                before_bytes = before,
                after_bytes = after,
                "compacted a keyspace because the disk is nearly full"
            );
        } else {
            tracing::debug!(
                keyspace = table.keyspace.0,
                before_bytes = before,
                after_bytes = after,
                "compacted a keyspace to free the space of deleted rows"
            );
        }
        if rows.tree.get_highest_persisted_seqno() < newest {
            self.mark_flushed(table)?;
        }
        Ok(())
    }

    /// Whether the output of a compaction fits, beside `extra` bytes.
    fn fits(&self, table: &Table, garbage: Garbage, extra: u64) -> Result<bool, StorageError> {
        let bound = self.room.saturating_sub(TABLE_BYTES + extra);
        // Counting the remaining rows reads all garbage, so on a healthy disk it has to be promising.
        let (freed, is_promising) = match self.policy {
            Policy::NearlyFull => (0, true),
            Policy::Healthy { .. } => (
                garbage.free.saturating_sub(garbage.total / ESTIMATE_ERROR),
                garbage.kept() < bound,
            ),
        };
        Ok(table.rows.disk_space().saturating_sub(freed) <= bound
            || is_promising
                && copy_fits(&table.rows, self.disk.watermark(), bound).map_err(tree_error)?)
    }

    /// Flushes a memtable if its table fits. Returns whether its rows are in tables now.
    fn flush(&mut self, table: &Table) -> Result<bool, StorageError> {
        let rows = &table.rows;
        if rows.sealed_memtable_count() == 0 && rows.tree.active_memtable().is_empty() {
            return Ok(true);
        }
        let needed = flushed_bytes(rows, self.disk.watermark()) + TABLE_BYTES;
        Ok(self.take_room(needed) && self.disk.trickle.while_compacting(|| table.flush())?)
    }

    /// Gives the tables of a keyspace an entry that is newer than all its rows in the journals.
    fn mark_flushed(&mut self, table: &Table) -> Result<(), StorageError> {
        if self.take_room(MARKER_BYTES) {
            table.write_marker()?;
            self.flush(table)?;
        }
        Ok(())
    }

    fn take_room(&mut self, bytes: u64) -> bool {
        let fits = bytes <= self.room;
        if fits {
            self.room -= bytes;
        }
        fits
    }
}

/// After a flush, the engine's threads look for a compaction. They would wait for a major one, and one of them would spin.
fn await_compactions(disk: &Disk, compacted_bytes: u64) {
    for _ in 0..wait_polls(compacted_bytes) {
        thread::sleep(WAIT_POLL);
        if disk.db.active_compactions() == 0 {
            break;
        }
    }
}

/// Rewrites all tables of a keyspace at once, and deletes the old ones. Returns whether the disk had room.
fn major_compact(disk: &Disk, table: &Table) -> Result<bool, StorageError> {
    let replaced = table.files();
    let has_run = disk.major_compact(table).map_err(tree_error)?;
    if has_run {
        delete_replaced(disk, table, replaced)?;
    }
    Ok(has_run)
}

/// Deletes the tables that a compaction has replaced.
fn delete_replaced(
    disk: &Disk,
    table: &Table,
    replaced: Vec<lsm_tree::Table>,
) -> Result<(), StorageError> {
    delete_slowly(&disk.db, &table.rows, replaced, || drop_old_tables(disk))
}

/// The last owner of a table deletes its file, and the engine would do so under the lock that reads and writes need. So
/// this function holds the `replaced` tables until `release` has made the engine let go of them.
pub(super) fn delete_slowly<E>(
    db: &fjall::Database,
    rows: &fjall::Keyspace,
    replaced: Vec<lsm_tree::Table>,
    release: impl Fn() -> Result<(), E>,
) -> Result<(), E> {
    if replaced.is_empty() {
        return Ok(());
    }
    let polls = wait_polls(replaced.iter().map(|it| it.metadata.file_size).sum());
    release()?;
    for _ in (0..polls).take_while(|_| rows.tree.version_free_list_len() > 0) {
        thread::sleep(WAIT_POLL);
        update_watermark(db);
        release()?;
    }
    for old in replaced {
        thread::sleep(Duration::from_millis(
            old.metadata.file_size / DELETED_BYTES_PER_MS,
        ));
    }
    Ok(())
}

fn wait_polls(compacted_bytes: u64) -> usize {
    if compacted_bytes >= LARGE_BYTES {
        WAIT_POLLS
    } else {
        0
    }
}

fn fingerprint(table: &Table) -> Fingerprint {
    (table.rows.tree.get_highest_seqno(), table.rows.disk_space())
}

fn may_have_garbage(table: &Table, policy: Policy, flush_gap: Duration) -> bool {
    // The flushes of a keyspace that is compacted level by level do not pile up.
    let flush_gap = if levels::suits(table) {
        Duration::MAX
    } else {
        flush_gap
    };
    policy.examines(table.rows.disk_space(), flush_gap)
        && *table.found_tidy() != Some((fingerprint(table), policy.without_load()))
}

fn are_journals_due(disk: &Disk, policy: Policy) -> Result<bool, StorageError> {
    let is_wanted = policy.frees_journals(disk.db.journal_count(), disk.journal_bytes_max);
    Ok(is_wanted && can_journals_shrink(disk)?)
}

/// Whether an old journal waits for flushes, or a flush would make the engine start a new one.
fn can_journals_shrink(disk: &Disk) -> Result<bool, StorageError> {
    let bytes = disk.db.journal_disk_space().map_err(engine_error)?;
    Ok(disk.db.journal_count() > 1 || bytes > NEW_JOURNAL_BYTES)
}

/// Whether an open read may need old versions.
fn has_reads(disk: &Disk) -> bool {
    // Each attached snapshot and each open range holds a clone, and the engine holds one.
    Arc::strong_count(&disk.tables) > 1
}

/// Bytes that the table of the memtable will have, without the old versions that the flush drops.
fn flushed_bytes(rows: &fjall::Keyspace, watermark: SeqNo) -> u64 {
    let (mut bytes, mut last) = (0, None);
    for entry in rows.tree.active_memtable().iter() {
        // Versions of a key follow each other, the newest first.
        let is_old = last.as_ref() == Some(&entry.key.user_key);
        if !is_old || entry.key.seqno >= watermark {
            bytes += entry_bytes(&entry);
        }
        last = Some(entry.key.user_key);
    }
    bytes
}

/// Whether a compaction of all tables would write at most `bound` bytes. Stops reading above that.
///
/// The current rows would not tell: a compaction also copies the rows whose tombstones are still in a memtable, and the
/// old versions from the `watermark` on.
fn copy_fits(rows: &fjall::Keyspace, watermark: SeqNo, bound: u64) -> lsm_tree::Result<bool> {
    let version = rows.tree.current_version();
    let runs = version.iter_levels().flat_map(|level| level.iter());
    let runs: Vec<_> = runs.map(|run| run.iter().flat_map(entries)).collect();
    let (mut bytes, mut last) = (0_u64, None);
    for entry in Merger::new(runs) {
        let entry = entry?;
        // Versions of a key follow each other, the newest first.
        let is_current = last.as_ref() != Some(&entry.key.user_key) && !entry.is_tombstone();
        if is_current || entry.key.seqno >= watermark {
            bytes += entry_bytes(&entry);
        }
        if bytes > bound {
            return Ok(false);
        }
        last = Some(entry.key.user_key);
    }
    Ok(true)
}

/// Reads a table without using the cache.
fn entries(table: &lsm_tree::Table) -> Box<dyn Iterator<Item = lsm_tree::Result<InternalValue>>> {
    match table.scan() {
        Ok(entries) => Box::new(entries),
        Err(error) => Box::new(iter::once(Err(error))),
    }
}

/// Upper estimate of the bytes that an entry needs in a table.
fn entry_bytes(entry: &InternalValue) -> u64 {
    (entry.key.user_key.len() + entry.value.len()) as u64 + ROW_BYTES
}

fn tree_error(error: lsm_tree::Error) -> StorageError {
    engine_error(error.into())
}

#[cfg(test)]
mod tests;
