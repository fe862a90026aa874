//! Finds and repairs levels other than 0 whose tables overlap.
//!
//! Such a level has two runs of tables. The leveled strategy reads only the first one, so it can drop a tombstone and
//! keep its row. Only the engine's own compactions cause an overlap, so a folder that the node
//! [compacts](super::compactions) can have one only from before its start.

use std::sync::Arc;
use std::time::{Duration, Instant};

use fjall::AbstractTree as _;
use lsm_tree::compaction::PullDown;

use super::{Disk, Table, engine_error, reclaim};
use crate::{Compactor, StorageError};

/// Time between two attempts to repair a keyspace.
const RETRY_GAP: Duration = Duration::from_secs(15);

const LAST_LEVEL: u8 = 6;

/// The unfinished repair of a keyspace.
#[derive(Clone, Copy, Default)]
pub(super) struct Repair {
    retry_at: Option<Instant>,
    /// Bytes of room that the last attempt lacked.
    missing_bytes: u64,
}

/// The first level other than 0 whose tables overlap.
pub(super) fn first_level(rows: &fjall::Keyspace) -> Option<u8> {
    let version = rows.tree.current_version();
    let mut levels = (0..).zip(version.iter_levels()).skip(1);
    (levels.find(|(_, level)| level.run_count() > 1)).map(|(number, _)| number)
}

/// In builds with debug assertions, checks a keyspace after a compaction. `before` is its [`first_level`] from before.
pub(super) fn assert_none_added(compactor: Compactor, before: Option<u8>, rows: &fjall::Keyspace) {
    debug_assert!(
        compactor == Compactor::Engine || before.is_some() || first_level(rows).is_none(),
        "a compaction has left overlapping tables in {}",
        rows.name()
    );
}

fn needs_attempt(table: &Table, now: Instant) -> bool {
    let retry_at = table.repair.lock().retry_at;
    retry_at.map_or_else(|| first_level(&table.rows).is_some(), |at| at <= now)
}

/// Whether [`repair`] has work at `now`.
pub(super) fn is_due(disk: &Disk, now: Instant) -> bool {
    (disk.tables.all.iter()).any(|table| needs_attempt(table, now))
}

/// Bytes of room that a repair waits for.
pub(super) fn missing_bytes(disk: &Disk) -> u64 {
    let missing = (disk.tables.all.iter()).map(|table| table.repair.lock().missing_bytes);
    missing.max().unwrap_or_default()
}

/// Repairs each keyspace for which `room` bytes of temporary files suffice, and reports the others.
pub(super) fn repair(disk: &Disk, room: u64, now: Instant) -> Result<(), StorageError> {
    for table in (disk.tables.all.iter()).filter(|table| needs_attempt(table, now)) {
        let retry_at = Some(now + RETRY_GAP);
        table.repair.lock().retry_at = retry_at;
        let missing_bytes = repair_keyspace(disk, table, room)?;
        let left = Repair {
            retry_at: retry_at.filter(|_| missing_bytes > 0),
            missing_bytes,
        };
        let before = std::mem::replace(&mut *table.repair.lock(), left);
        if before.missing_bytes == 0 && missing_bytes > 0 {
            tracing::warn!(
                keyspace = table.keyspace.0,
                missing_bytes,
                "the disk has too little free space to repair overlapping tables, through which deleted data could \
                 return; free some space or enlarge the disk, and the repair starts by itself"
            );
        }
    }
    Ok(())
}

/// Returns the bytes of room that are missing, or 0 if the keyspace has no overlap any more.
fn repair_keyspace(disk: &Disk, table: &Table, room: u64) -> Result<u64, StorageError> {
    let Some(level) = first_level(&table.rows) else {
        return Ok(0);
    };
    // The last level can be rewritten alone, which delays no flush. An overlap further up needs all levels at once,
    // because newer rows may have passed its second run. And an engine that compacts has to be locked out.
    let is_alone =
        level == LAST_LEVEL && table.may_merge_levels && disk.compactor == Compactor::Node;
    let needed = table.rows.disk_space();
    if needed > room {
        return Ok(needed - room);
    }
    tracing::info!(
        keyspace = table.keyspace.0,
        "compacting a keyspace because the tables of one level overlap"
    );
    if !is_alone {
        return reclaim::major_compact(disk, table).map(|()| 0);
    }
    let tree = &table.rows.tree;
    let replaced = tree.current_version().iter_tables().cloned().collect();
    let rewrite = || tree.compact(Arc::new(PullDown(level, level)), disk.watermark());
    let rewritten = disk.compact_in_turn(table, level, rewrite);
    rewritten.map_err(|error| engine_error(error.into()))?;
    reclaim::delete_replaced(disk, table, replaced).map(|()| 0)
}
