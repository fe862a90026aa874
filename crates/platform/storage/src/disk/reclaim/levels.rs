//! Compacts a large keyspace of messages level by level, while the engine goes on compacting new flushes.
//!
//! A major compaction locks the engine's compactions out of its keyspace. That takes minutes for the backlog of a
//! weekend, and all writes of the node would halt once 30 flushes wait. A merge of two levels occupies only their tables.
//!
//! Each step joins two adjacent levels, so newer rows stay above older ones whatever the engine does between two steps.

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::thread;
use std::time::Duration;

use fjall::AbstractTree as _;
use lsm_tree::compaction::{CompactionStrategy, MoveDown, PullDown};

use super::{Disk, LARGE_BYTES, Table, delete_replaced, tree_error};
use crate::StorageError;

const LAST: u8 = 6;

/// The engine declines a step while it compacts one of the two levels. The next pass continues after this many tries.
const TRIES: usize = 60;
const RETRY_GAP: Duration = Duration::from_millis(500);

/// Whether to compact a keyspace level by level.
pub(super) fn suits(table: &Table) -> bool {
    // A step writes tables of 64 MB. The engine could never merge them in a keyspace of small tables, and the long
    // keys of a scanned keyspace would need too much memory for the index.
    table.table_bytes == super::super::MESSAGE_TABLE_BYTES
        && table.tombstones.is_none()
        && table.rows.disk_space() >= LARGE_BYTES
}

/// Upper limit for the bytes of tombstones, which each step but the last one copies.
pub(super) fn tombstone_bytes(table: &Table) -> u64 {
    let version = table.rows.tree.current_version();
    let with_tombstones = (version.iter_tables()).filter(|it| it.tombstone_count() > 0);
    with_tombstones.map(|it| it.metadata.file_size).sum()
}

/// Merges all tables into the last level, where tombstones are dropped.
pub(super) fn compact(disk: &Disk, table: &Table) -> Result<(), StorageError> {
    table.is_merging.store(true, Ordering::Relaxed);
    let merged = merge_downwards(disk, table);
    table.is_merging.store(false, Ordering::Relaxed);
    merged.and_then(|()| close_gaps(table))
}

fn merge_downwards(disk: &Disk, table: &Table) -> Result<(), StorageError> {
    'levels: for upper in 0..LAST {
        for _ in 0..TRIES {
            if try_step(disk, table, upper)? {
                continue 'levels;
            }
            thread::sleep(RETRY_GAP);
        }
        break;
    }
    Ok(())
}

/// Empties a level into the next one. Returns false if the engine has declined that.
fn try_step(disk: &Disk, table: &Table, upper: u8) -> Result<bool, StorageError> {
    let is_last = upper + 1 == LAST;
    if !is_last && can_move(table, upper) {
        run(table, MoveDown(upper, upper + 1), 0)?;
        return Ok(runs(table, upper + 1) > 0);
    }
    if runs(table, upper) == 0 && (!is_last || runs(table, LAST) == 0) {
        return Ok(true);
    }
    let merged = tables_from(table, upper);
    run(table, PullDown(upper, upper + 1), disk.watermark())?;
    let left = tables_from(table, upper);
    let is_left = |old: &lsm_tree::Table| left.iter().any(|it| it.id() == old.id());
    if merged.iter().all(is_left) {
        return Ok(false);
    }
    drop(left);
    delete_replaced(disk, table, merged).map(|()| true)
}

/// Moves the tables that were flushed meanwhile down to the last level's neighbours. The engine derives the size of
/// each level from the first one with tables, so it would otherwise never compact them into the last level.
fn close_gaps(table: &Table) -> Result<(), StorageError> {
    let _compacting = (table.compacting.lock()).unwrap_or_else(PoisonError::into_inner);
    for first in (1..LAST).rev() {
        for upper in (first..LAST).take_while(|upper| can_move(table, *upper)) {
            run(table, MoveDown(upper, upper + 1), 0)?;
        }
    }
    Ok(())
}

/// Whether the tables of a level can become the next level without a merge. Level 0 may get another run at any time.
fn can_move(table: &Table, upper: u8) -> bool {
    upper > 0 && runs(table, upper) == 1 && runs(table, upper + 1) == 0
}

fn runs(table: &Table, level: u8) -> usize {
    let version = table.rows.tree.current_version();
    version.level(level.into()).map_or(0, |it| it.run_count())
}

/// The tables of a level and of the next one.
fn tables_from(table: &Table, upper: u8) -> Vec<lsm_tree::Table> {
    let version = table.rows.tree.current_version();
    let levels = version.iter_levels().skip(upper.into()).take(2);
    let runs = levels.flat_map(|level| level.iter());
    runs.flat_map(|run| run.iter()).cloned().collect()
}

fn run(
    table: &Table,
    step: impl CompactionStrategy + 'static,
    watermark: fjall::SeqNo,
) -> Result<(), StorageError> {
    (table.rows.tree.compact(Arc::new(step), watermark)).map_err(tree_error)
}
