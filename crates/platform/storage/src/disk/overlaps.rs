//! Finds and repairs levels other than 0 whose tables overlap.
//!
//! Such a level has two runs of tables. The leveled strategy reads only the first one, so it can drop a tombstone and
//! keep its row. Only the engine's own compactions cause an overlap, so a folder that the node
//! [compacts](super::compactions) can have one only from before its start.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use fjall::AbstractTree as _;
use lsm_tree::compaction::PullDown;

use super::{Disk, Table, engine_error, reclaim};
use crate::{Compactor, StorageError};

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

/// Whether there is an overlap that no repair has tried yet.
pub(super) fn is_due(disk: &Disk) -> bool {
    let is_new = |table: &Table| {
        table.repair_bytes.load(Ordering::Relaxed) == 0 && first_level(&table.rows).is_some()
    };
    disk.tables.all.iter().any(is_new)
}

/// Repairs each keyspace for which `room` bytes of temporary files suffice, and reports the others.
pub(super) fn repair(disk: &Disk, room: u64) -> Result<(), StorageError> {
    for table in &disk.tables.all {
        let missing = repair_keyspace(disk, table, room)?;
        if table.repair_bytes.swap(missing, Ordering::Relaxed) == 0 && missing > 0 {
            tracing::warn!(
                keyspace = table.keyspace.0,
                missing_bytes = missing,
                "the disk has too little free space to repair overlapping tables, through which deleted data could \
                 return; free some space or enlarge the disk, and the repair starts by itself"
            );
        }
    }
    Ok(())
}

/// Returns the bytes of room that are missing, or 0 if the keyspace has no overlap any more.
fn repair_keyspace(disk: &Disk, table: &Table, room: u64) -> Result<u64, StorageError> {
    // Rewriting one level needs less room and delays no flush. But the engine's own compactions have to be locked out.
    let is_by_level = table.may_merge_levels && disk.compactor == Compactor::Node;
    let tree = &table.rows.tree;
    while let Some(level) = first_level(&table.rows) {
        let needed = match tree.current_version().level(level.into()) {
            Some(level) if is_by_level => level.size(),
            _ => table.rows.disk_space(),
        };
        if needed > room {
            return Ok(needed - room);
        }
        tracing::info!(
            keyspace = table.keyspace.0,
            "compacting a keyspace because the tables of one level overlap"
        );
        if is_by_level {
            let rewrite = || tree.compact(Arc::new(PullDown(level, level)), disk.watermark());
            let rewritten = disk.compact_in_turn(table, level, rewrite);
            rewritten.map_err(|error| engine_error(error.into()))?;
            reclaim::drop_old_tables(disk)?;
        } else {
            reclaim::major_compact(disk, table)?;
        }
    }
    Ok(0)
}
