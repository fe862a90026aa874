//! Compacts a large keyspace of messages level by level, while new flushes are still compacted.
//!
//! A major compaction locks all other compactions out of its keyspace. That takes minutes for the backlog of a
//! weekend, and all writes of the node would halt once 30 flushes wait. A merge of two levels leaves the levels above
//! them free for the [flushes](super::super::compactions).
//!
//! Each step joins two adjacent levels, so newer rows stay above older ones whatever happens between two steps.

use std::sync::Arc;

use fjall::AbstractTree as _;
use lsm_tree::compaction::{MoveDown, PullDown};

use super::{Disk, LARGE_BYTES, Table, delete_replaced, tree_error};
use crate::StorageError;

const LAST: u8 = 6;

/// Whether to compact a keyspace level by level.
pub(super) fn suits(table: &Table) -> bool {
    table.may_merge_levels && table.rows.disk_space() >= LARGE_BYTES
}

/// Upper estimate of the bytes of tombstones, which each step but the last one copies.
pub(super) fn tombstone_bytes(table: &Table) -> u64 {
    let version = table.rows.tree.current_version();
    let bytes = version.iter_tables().map(|it| {
        let of_row = it
            .metadata
            .file_size
            .div_ceil(it.metadata.item_count.max(1));
        of_row * it.tombstone_count()
    });
    bytes.sum()
}

/// Merges all tables into the last level, where tombstones are dropped. Returns whether the disk had room.
pub(super) fn compact(disk: &Disk, table: &Table) -> Result<bool, StorageError> {
    for upper in 0..LAST {
        let replaced = disk.compact_in_turn(table, upper, || step(disk, table, upper))?;
        let Some(replaced) = replaced else {
            return Ok(false);
        };
        delete_replaced(disk, table, replaced)?;
    }
    Ok(true)
}

/// Empties a level into the next one. Returns the tables that were replaced, or `None` if the disk had no room.
fn step(
    disk: &Disk,
    table: &Table,
    upper: u8,
) -> Result<Option<Vec<lsm_tree::Table>>, StorageError> {
    let (tree, lower) = (&table.rows.tree, upper + 1);
    let (emptied, below) = (tables_of(table, upper), tables_of(table, lower));
    // The last level is rewritten in any case, because it may have tombstones and old versions itself.
    if emptied.is_empty() && (lower < LAST || below.is_empty()) {
        return Ok(Some(Vec::new()));
    }
    // A move joins all runs of a level into one, and level 0 has several.
    if upper > 0 && lower < LAST && below.is_empty() {
        (tree.compact(Arc::new(MoveDown(upper, lower)), 0)).map_err(tree_error)?;
        return Ok(Some(Vec::new()));
    }
    let merge = || tree.compact(Arc::new(PullDown(upper, lower)), disk.watermark());
    let has_run = (table.leftovers.run(&table.rows, merge)).map_err(tree_error)?;
    Ok(has_run.then(|| [emptied, below].concat()))
}

fn tables_of(table: &Table, level: u8) -> Vec<lsm_tree::Table> {
    let version = table.rows.tree.current_version();
    let runs = (version.level(level.into()).into_iter()).flat_map(|level| level.iter());
    runs.flat_map(|run| run.iter()).cloned().collect()
}
