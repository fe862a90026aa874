//! Frees single tables of a keyspace that is larger than the free space.
//!
//! A compaction keeps all its input until it has written all remaining rows, so a backlog that fills most of the disk
//! would keep its space until nearly all of it is delivered. The engine cannot compact chosen tables, but it can drop
//! the tables that lie within a range of keys.
//!
//! A table can go when each of its entries has a newer one elsewhere. So this module *carries* the entries that are still
//! needed: it writes them again, unchanged. These include tombstones, which may hide rows in tables that stay.

use std::collections::BTreeSet;

use fjall::{AbstractTree as _, OwnedWriteBatch, SeqNo, UserKey};
use lsm_tree::{InternalValue, KeyRange, TableId};

use super::{
    Disk, Garbage, MARKER_BYTES, Pass, ROW_BYTES, TABLE_BYTES, Table, delete_replaced, entry_bytes,
    flushed_bytes, tree_error,
};
use crate::disk::stalls;
use crate::engine::is_possible_key;
use crate::{StorageError, space};

/// Rounds in one pass, so that other keyspaces and other maintenance get their turn.
const ROUNDS_MAX: usize = 32;

/// Bytes that one round may carry. They are in memory until they are written.
const CARRIED_BYTES_MAX: u64 = 64 << 20;

/// Bytes that a round has to free, because its flush needs space too.
const FREED_BYTES_MIN: u64 = 2 * MARKER_BYTES;

/// Tables are evicted if 1/3 of their bytes are garbage.
const GARBAGE_SHARE: u64 = 3;

/// Bytes of tables that are read for one range of keys. A wider range waits until the tables within it are gone.
const RANGE_BYTES_MAX: u64 = 512 << 20;

/// Bytes that are carried in one batch, for which other writes wait.
const BATCH_BYTES: u64 = 64 << 10;

/// Number of times that a round waits for its flush.
const FLUSH_WAITS: usize = 5;

/// Whether a keyspace is larger than the spare space, of which a pass gets half as its `room`.
pub(super) fn suits(table: &Table, room: u64) -> bool {
    table.rows.disk_space() / 2 > room
}

impl Pass<'_> {
    /// Evicts the tables of a keyspace that have much garbage, as far as the room allows.
    pub(super) fn evict(&mut self, table: &Table) -> Result<(), StorageError> {
        let disk = self.disk;
        for _ in 0..ROUNDS_MAX {
            // Unlike a compaction, a write cannot be stopped when something else has filled the disk meanwhile.
            let free = space::measure(&disk.path).map_or(u64::MAX, |it| it.free);
            self.room = self.room.min(free / 2);
            let flushed = flushed_bytes(&table.rows, disk.watermark()) + MARKER_BYTES + TABLE_BYTES;
            let Some(left) = self.room.checked_sub(flushed) else {
                break;
            };
            // A carried row is in the journal and in a table.
            let carried_max = CARRIED_BYTES_MAX.min(left / 2);
            let round = Round::choose(table, self.horizon, carried_max).map_err(tree_error)?;
            if round.freed_bytes < FREED_BYTES_MIN {
                break;
            }
            self.room = left - 2 * round.carried_bytes;
            // A compaction would mix the carried rows into tables that lie within the ranges.
            let dropped = disk.compact_in_turn(table, 0, || round.run(disk, table))?;
            if dropped.is_empty() {
                break;
            }
            tracing::debug!(
                keyspace = table.keyspace.0,
                bytes = file_bytes(&dropped),
                "dropped tables to free the space of deleted rows"
            );
            delete_replaced(disk, table, dropped)?;
        }
        Ok(())
    }
}

/// The tables that are evicted with one flush.
#[derive(Default)]
struct Round {
    ranges: Vec<KeyRange>,
    /// The tables within the ranges.
    evicted: BTreeSet<TableId>,
    /// Their entries that are still needed.
    carried: Vec<InternalValue>,
    carried_bytes: u64,
    freed_bytes: u64,
}

impl Round {
    /// Chooses among the tables in which the estimate meets garbage.
    fn choose(table: &Table, horizon: SeqNo, carried_max: u64) -> lsm_tree::Result<Self> {
        let (all, mut found) = (table.files(), Vec::new());
        Garbage::of(table, &all, horizon, |it| {
            found.push(it.metadata.key_range.clone());
        })?;
        found.dedup();
        // The tables of carried rows end with a marker, which has to lie outside each range.
        found.retain(|range| is_possible_key(range.max()));
        let mut round = Self::default();
        // The last levels first, because their tables have the narrowest ranges.
        for range in found.into_iter().rev() {
            let mut tables = within(&all, &range);
            tables.retain(|it| !round.evicted.contains(&it.id()));
            let bytes_max = carried_max - round.carried_bytes;
            if is_promising(table, &tables, horizon, bytes_max)? {
                round.add(&table.rows, range, &tables, bytes_max)?;
            }
        }
        Ok(round)
    }

    /// Reads the `tables` of a range. Adds them if they have enough garbage, and at most `bytes_max` to carry.
    fn add(
        &mut self,
        rows: &fjall::Keyspace,
        range: KeyRange,
        tables: &[lsm_tree::Table],
        bytes_max: u64,
    ) -> lsm_tree::Result<()> {
        let (mut carried, mut carried_bytes, mut freed) = (Vec::new(), 0, 0);
        for table in tables {
            let (mut all, mut needed) = (0, 0);
            for entry in table.scan()? {
                let entry = entry?;
                let (key, value) = (&entry.key.user_key[..], &entry.value[..]);
                all += key.len() + value.len();
                if !is_needed(rows, &entry)? {
                    continue;
                }
                needed += key.len() + value.len();
                carried_bytes += entry_bytes(&entry);
                if carried_bytes > bytes_max {
                    return Ok(());
                }
                // A copy, which does not keep the whole block in memory.
                let (seqno, kind) = (entry.key.seqno, entry.key.value_type);
                carried.push(InternalValue::from_components(key, value, seqno, kind));
            }
            freed += (table.metadata.file_size as f64 * (1.0 - needed as f64 / all as f64)) as u64;
        }
        if freed >= file_bytes(tables) / GARBAGE_SHARE {
            self.ranges.push(range);
            self.evicted.extend(tables.iter().map(lsm_tree::Table::id));
            self.carried.append(&mut carried);
            self.carried_bytes += carried_bytes;
            self.freed_bytes += freed;
        }
        Ok(())
    }

    /// Carries the entries, and drops the tables, which it returns. No compaction of the keyspace may run.
    fn run(self, disk: &Disk, table: &Table) -> Result<Vec<lsm_tree::Table>, StorageError> {
        let (tree, mut dropped) = (&table.rows.tree, Vec::new());
        if !carry(disk, table, self.carried)? {
            return Ok(dropped);
        }
        for range in self.ranges {
            // The engine would also drop a table that came into the range after it was read.
            let _no_flush = tree.get_flush_lock();
            let tables = within(&table.files(), &range);
            if !tables.is_empty() && tables.iter().all(|it| self.evicted.contains(&it.id())) {
                let keys = range.min().clone()..=range.max().clone();
                tree.drop_range::<UserKey, _>(keys).map_err(tree_error)?;
                dropped.extend(tables);
            }
        }
        Ok(dropped)
    }
}

/// Writes entries again, and flushes them. Returns whether that was completed. Then the writes that have replaced the
/// other entries are in tables too, so no crash can take them back.
fn carry(disk: &Disk, table: &Table, entries: Vec<InternalValue>) -> Result<bool, StorageError> {
    let (rows, mut entries, mut marked) = (&table.rows, entries.into_iter(), None);
    loop {
        // A write that the engine halts would wait for a compaction, which waits for this round.
        if stalls::waiting_flushes(rows) >= stalls::DELAY_FROM {
            return Ok(false);
        }
        // The marker keeps the table of this memtable from lying within a range.
        let memtable = rows.tree.active_memtable().id();
        if marked.replace(memtable) != Some(memtable) {
            table.write_marker()?;
        }
        if entries.as_slice().is_empty() {
            break;
        }
        let mut bytes = 0;
        let batch = || -> fjall::Result<OwnedWriteBatch> {
            let mut batch = OwnedWriteBatch::with_capacity(disk.db.clone(), 0);
            while bytes < BATCH_BYTES
                && let Some(entry) = entries.next()
            {
                bytes += entry_bytes(&entry);
                // The row may have changed since it was read.
                match (is_needed(rows, &entry)?, entry.is_tombstone()) {
                    (false, _) => {}
                    (true, true) => batch.remove(rows, entry.key.user_key),
                    (true, false) => batch.insert(rows, entry.key.user_key, entry.value),
                }
            }
            Ok(batch)
        };
        let written = disk.snapshots.commit_with(batch);
        written.map_err(|error| disk.tables.suspicion.note(error))?;
        disk.memtables.note_write(bytes, false, disk)?;
    }
    for _ in 0..FLUSH_WAITS {
        if table.flush()? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether an entry is the current row of its key, or a tombstone of a key without a row.
fn is_needed(rows: &fjall::Keyspace, entry: &InternalValue) -> lsm_tree::Result<bool> {
    let current = (rows.tree).get_internal_entry(&entry.key.user_key, SeqNo::MAX)?;
    Ok(match current {
        Some(row) => row.key.seqno == entry.key.seqno,
        None => entry.is_tombstone(),
    })
}

/// Whether an estimate says that `tables` are worth reading.
fn is_promising(
    keyspace: &Table,
    tables: &[lsm_tree::Table],
    horizon: SeqNo,
    carried_max: u64,
) -> lsm_tree::Result<bool> {
    if tables.is_empty() || file_bytes(tables) > RANGE_BYTES_MAX {
        return Ok(false);
    }
    let mut garbage = Garbage::of(keyspace, tables, horizon, |_| ())?;
    // The estimate takes tombstones for garbage.
    let tombstones: u64 = tables.iter().map(lsm_tree::Table::tombstone_count).sum();
    garbage.free = garbage.free.saturating_sub(tombstones * ROW_BYTES);
    Ok(
        garbage.free >= garbage.total / GARBAGE_SHARE
            && garbage.kept() <= carried_max + TABLE_BYTES,
    )
}

/// The tables that the engine drops with a range.
fn within(tables: &[lsm_tree::Table], range: &KeyRange) -> Vec<lsm_tree::Table> {
    let is_within = |it: &&lsm_tree::Table| range.contains_range(&it.metadata.key_range);
    tables.iter().filter(is_within).cloned().collect()
}

fn file_bytes(tables: &[lsm_tree::Table]) -> u64 {
    tables.iter().map(|it| it.metadata.file_size).sum()
}
