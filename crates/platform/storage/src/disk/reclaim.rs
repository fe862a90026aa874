//! Frees disk space when the disk is nearly full.
//!
//! Removing rows frees nothing for a long time. A journal is removed when all keyspaces have
//! flushed its rows, and a keyspace with few writes never flushes by itself. Removed rows leave the
//! tables only when a compaction merges them with their tombstones. So a store that refuses new
//! data would stay full.
//!
//! One pass flushes memtables that keep journals or contain many tombstones, and a later pass
//! compacts the tables that these tombstones have emptied. Both need temporary space, and a flush
//! that runs out of space is fatal. So each step runs only if its whole output certainly fits.

use std::{
    io,
    os::unix::fs::MetadataExt as _,
    sync::{Arc, Mutex, PoisonError},
};

use fjall::AbstractTree as _;

use super::{Disk, Table, engine_error, journal::active_journal};
use crate::StorageError;

/// Size of the current journal above which a flush makes the engine start a new one.
const JOURNAL_ROTATION_BYTES: u64 = 64_000_000;

/// Approximate bytes that a flush or compaction must free to be worthwhile.
const FREED_BYTES_MIN: u64 = 1024 * 1024;

/// Upper estimate of the bytes that a row needs in a table beside its key and value.
const ROW_BYTES: u64 = 64;

/// Upper estimate of the bytes that a table needs beside its rows.
const TABLE_BYTES: u64 = 64 * 1024;

/// A compaction is worthwhile if at least 1/4 of the entries are tombstones.
const TOMBSTONE_SHARE: u64 = 4;

/// Tombstones that remained after the last compaction of each keyspace, by position. Snapshots may
/// need them, and without this count the keyspace would be compacted again and again.
#[derive(Default)]
pub(super) struct Leftovers(Mutex<Vec<u64>>);

/// Closed snapshots after which the engine checks which old versions are still readable.
const SNAPSHOTS_PER_CHECK: usize = 10_000;

/// Content of a memtable.
#[derive(Default)]
struct Contents {
    /// Bytes that its table will have, without versions that the flush drops.
    kept: u64,
    tombstones: u64,
}

/// Runs one pass, with at most `room` bytes of temporary files.
pub(super) fn reclaim(disk: &Disk, room: u64) -> Result<(), StorageError> {
    drop_old_tables(disk)?;
    let highest_seqnos = find_dead_versions(disk);
    let flushed = flush(disk, room, &highest_seqnos)?;
    // Not during flushes. A compaction that drops the newest rows of a keyspace makes it look
    // unflushed, so journals that can be removed should be removed first.
    let is_flushing = disk
        .tables
        .all
        .iter()
        .any(|table| table.rows.sealed_memtable_count() > 0);
    if flushed || is_flushing {
        return Ok(());
    }
    compact(disk, room, highest_seqnos.is_some())?;
    drop_old_tables(disk)
}

/// Removes tables that only older reads could need. The engine does so only when it rotates a
/// memtable.
pub(super) fn drop_old_tables(disk: &Disk) -> Result<(), StorageError> {
    // All reads that start from here on see at least this sequence number, and there are no earlier
    // reads.
    let visible = disk.db.visible_seqno();
    if has_reads(disk) {
        return Ok(());
    }
    for table in &disk.tables.all {
        let mut versions = table.rows.tree.get_version_history_lock();
        versions
            .maintenance(table.rows.path(), visible)
            .map_err(|error| engine_error(error.into()))?;
    }
    Ok(())
}

/// Highest sequence number of each memtable, by position. Versions that were replaced up to there
/// are dropped by a flush.
type HighestSeqnos = Vec<Option<fjall::SeqNo>>;

/// Makes the engine detect which old versions no read can see any more. Returns `None` if a read
/// may still need some. The engine checks this only when it rotates a memtable or after many closed
/// snapshots, and a memtable full of removed rows can only shrink after the check.
fn find_dead_versions(disk: &Disk) -> Option<HighestSeqnos> {
    let highest = |table: &Table| table.rows.tree.get_highest_memtable_seqno();
    let highest_seqnos = disk.tables.all.iter().map(highest);
    let highest_seqnos = highest_seqnos.collect();
    // Reads that start later see all of these rows.
    let is_read = has_reads(disk);
    for _ in 0..SNAPSHOTS_PER_CHECK {
        drop(disk.db.snapshot());
    }
    (!is_read).then_some(highest_seqnos)
}

/// Flushes memtables that fit into `room`, the smallest first. Returns whether there were any.
fn flush(
    disk: &Disk,
    room: u64,
    highest_seqnos: &Option<HighestSeqnos>,
) -> Result<bool, StorageError> {
    let is_journal_due = journals_can_shrink(disk)
        .map_err(|error| StorageError::Engine(format!("journals cannot be listed: {error}")))?;
    let mut memtables: Vec<_> = disk
        .tables
        .all
        .iter()
        .enumerate()
        .map(|(at, table)| (table.rows.tree.active_memtable().size(), at, table))
        .filter(|(size, _, table)| *size > 0 && table.rows.sealed_memtable_count() == 0)
        .collect();
    memtables.sort_by_key(|(size, ..)| *size);
    let mut left = room;
    let mut flushed = false;
    for (size, at, table) in memtables {
        let highest_seqnos = highest_seqnos
            .as_ref()
            .and_then(|all| all.get(at).copied()?);
        let contents = contents(&table.rows, highest_seqnos);
        let freed = contents
            .tombstones
            .saturating_mul(mean_row_bytes(&table.rows))
            .saturating_add(size);
        if !is_journal_due && freed < FREED_BYTES_MIN {
            continue;
        }
        let needed = contents.kept.saturating_add(TABLE_BYTES);
        if needed > left {
            continue;
        }
        left -= needed;
        flushed |= table.seal()?;
    }
    Ok(flushed)
}

/// Whether an old journal waits for flushes, or a flush would make the engine start a new one.
fn journals_can_shrink(disk: &Disk) -> io::Result<bool> {
    if disk.db.journal_count() > 1 {
        return Ok(true);
    }
    let Some((_, path)) = active_journal(&disk.path)? else {
        return Ok(false);
    };
    // Counts allocated blocks, because a journal has its full length from the start.
    Ok(path.metadata()?.blocks().saturating_mul(512) > JOURNAL_ROTATION_BYTES)
}

fn contents(table: &fjall::Keyspace, highest_seqnos: Option<fjall::SeqNo>) -> Contents {
    let mut contents = Contents::default();
    let mut last: Option<(fjall::UserKey, fjall::SeqNo)> = None;
    for entry in table.tree.active_memtable().iter() {
        // Versions of a key follow each other, the newest first.
        let newer = last.take().filter(|(key, _)| *key == entry.key.user_key);
        contents.tombstones += u64::from(newer.is_none() && entry.is_tombstone());
        // The engine only drops versions strictly below the highest sequence number.
        let is_dropped =
            newer.is_some_and(|(_, seqno)| highest_seqnos.is_some_and(|top| seqno < top));
        if !is_dropped {
            let bytes = entry.key.user_key.len() + entry.value.len();
            contents.kept += bytes as u64 + ROW_BYTES;
        }
        last = Some((entry.key.user_key, entry.key.seqno));
    }
    contents
}

fn mean_row_bytes(table: &fjall::Keyspace) -> u64 {
    table.disk_space() / (table.approximate_len() as u64).max(1)
}

/// Compacts keyspaces with many tombstones whose remaining rows fit into `room`.
fn compact(disk: &Disk, room: u64, are_versions_known: bool) -> Result<(), StorageError> {
    let mut leftovers = disk
        .leftovers
        .0
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    leftovers.resize(disk.tables.all.len(), 0);
    let mut left = room;
    for (Table { keyspace, rows, .. }, leftover) in disk.tables.all.iter().zip(leftovers.iter_mut())
    {
        let table = rows;
        let before = table.disk_space();
        let tombstones = table.tree.tombstone_count();
        if before < FREED_BYTES_MIN
            || tombstones <= *leftover
            || tombstones.saturating_mul(TOMBSTONE_SHARE) < table.approximate_len() as u64
        {
            continue;
        }
        let bound = left.saturating_sub(TABLE_BYTES);
        let fits = before <= bound || (are_versions_known && live_fits(table, bound)?);
        if !fits {
            continue;
        }
        table.major_compact().map_err(engine_error)?;
        *leftover = table.tree.tombstone_count();
        left = left.saturating_sub(table.disk_space()); // the replaced tables may still exist
        tracing::info!(
            keyspace = keyspace.0,
            before_bytes = before,
            after_bytes = table.disk_space(),
            "compacted a keyspace because the disk is nearly full"
        );
    }
    Ok(())
}

/// Whether the remaining rows need at most `bound` bytes. Stops reading above that.
fn live_fits(table: &fjall::Keyspace, bound: u64) -> Result<bool, StorageError> {
    let mut bytes = 0_u64;
    for guard in table.iter() {
        let (key, value) = guard.into_inner().map_err(engine_error)?;
        bytes += key.len() as u64 + value.len() as u64 + ROW_BYTES;
        if bytes > bound {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether an open read may need old versions.
fn has_reads(disk: &Disk) -> bool {
    // Each snapshot and each open range holds a clone, and the engine holds one.
    Arc::strong_count(&disk.tables) > 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Engine as _, FjallConfig, Keyspace, WriteBatch};

    #[test]
    fn compactions_of_one_pass_share_the_space() {
        const ALL: [Keyspace; 2] = [Keyspace("test.a"), Keyspace("test.b")];
        const ROWS: u64 = 64;
        let folder = tempfile::tempdir().unwrap();
        let disk = Disk::open(folder.path(), &ALL, &FjallConfig::default()).unwrap();
        let table = |keyspace| disk.tables.rows(keyspace).unwrap();
        let value = |n: u64| -> Vec<u8> {
            let mut seed = n;
            let bytes = std::iter::repeat_with(|| {
                seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (seed >> 56) as u8
            });
            bytes.take(64 << 10).collect()
        };
        for keyspace in ALL {
            let (mut puts, mut deletes) = (WriteBatch::new(), WriteBatch::new());
            for n in 0..ROWS {
                puts.put(keyspace, n.to_be_bytes().to_vec(), value(n));
                if n < ROWS / 2 {
                    deletes.delete(keyspace, n.to_be_bytes().to_vec());
                }
            }
            for batch in [puts, deletes] {
                disk.write(batch).unwrap();
                table(keyspace).rotate_memtable_and_wait().unwrap();
            }
        }
        // The remaining rows of each keyspace need 2 MiB.
        compact(&disk, 3 << 20, true).unwrap();
        let left = ALL.map(|keyspace| table(keyspace).tree.tombstone_count());
        assert_eq!(left, [0, ROWS / 2]);
    }
}
