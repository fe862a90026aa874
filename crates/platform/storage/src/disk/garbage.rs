//! Estimates how many bytes of a keyspace's tables belong to deleted or replaced rows.
//!
//! Counting tombstones cannot tell that: one may hide ten bytes or ten megabytes, and may still be
//! in a memtable. Reading all rows would cost as much as a compaction. So this module picks bytes
//! that are spread over all tables, finds their blocks in the indexes, and looks up whether the last
//! row of each block is still current. A large row always ends its block, so rows are picked in
//! proportion to their size on disk.

use std::fs::File;

use fjall::{AbstractTree as _, SeqNo, UserKey};
use lsm_tree::table::{Block, BlockHandle, IndexBlock};

use super::Table;

/// Number of bytes that are picked. The typical error is then below a tenth of the keyspace.
const SAMPLES: u64 = 32;

/// This fraction, which is near the golden ratio, varies the distance between picked bytes, so that
/// they do not fall in step with a pattern in the rows.
const JITTER: u64 = 631;
const JITTER_STEPS: u64 = 1_024;

/// The bytes of the tables of a keyspace.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Garbage {
    /// Bytes that a compaction would drop.
    pub(super) free: u64,
    /// Bytes of deleted or replaced rows that a compaction cannot free because of an open read.
    pub(super) held: u64,
    /// Bytes of all tables.
    pub(super) total: u64,
}

/// An entry of an index: a block, and the key and sequence number of its last row.
struct Indexed {
    block: BlockHandle,
    key: UserKey,
    seqno: SeqNo,
}

impl Garbage {
    /// Estimates the garbage, if compactions can drop the old versions below `horizon`.
    pub(super) fn estimate(keyspace: &Table, horizon: SeqNo) -> lsm_tree::Result<Self> {
        Self::of(keyspace, &keyspace.files(), horizon, |_| ())
    }

    /// The same for some `tables` of a keyspace. `on_free` gets the table of each picked byte that can be freed.
    pub(super) fn of(
        keyspace: &Table,
        tables: &[lsm_tree::Table],
        horizon: SeqNo,
        mut on_free: impl FnMut(&lsm_tree::Table),
    ) -> lsm_tree::Result<Self> {
        let (rows, first_unpinned) = (&keyspace.rows, keyspace.pins.first_unpinned());
        let total: u64 = tables.iter().map(|it| it.metadata.file_size).sum();
        let share = total / SAMPLES;
        let mut garbage = Self {
            total,
            ..Self::default()
        };
        let picked = |n| n * share + share * (n * JITTER % JITTER_STEPS) / JITTER_STEPS;
        let mut picked = (0..SAMPLES).map(picked).peekable();
        let mut end = 0;
        for table in tables {
            let start = end;
            end += table.metadata.file_size;
            if picked.peek().is_none_or(|at| *at >= end) {
                continue;
            }
            let blocks = data_blocks(table)?;
            while let Some(at) = picked.next_if(|at| *at < end) {
                let after = blocks.partition_point(|it| *it.block.offset() <= at - start);
                let Some(last_row) = blocks.get(after.saturating_sub(1)) else {
                    continue;
                };
                let current = rows.tree.get_internal_entry(&last_row.key, SeqNo::MAX)?;
                if current.is_some_and(|row| row.key.seqno == last_row.seqno) {
                    continue;
                }
                if last_row.seqno < horizon && table.id() >= first_unpinned {
                    garbage.free += share;
                    on_free(table);
                } else {
                    garbage.held += share;
                }
            }
        }
        Ok(garbage)
    }

    /// Bytes that a compaction would write.
    pub(super) fn kept(self) -> u64 {
        self.total - self.free
    }

    /// The garbage after all open reads have ended.
    pub(super) fn released(self) -> Self {
        Self {
            free: self.free + self.held,
            held: 0,
            total: self.total,
        }
    }
}

/// Reads the index of a table, without using the cache.
fn data_blocks(table: &lsm_tree::Table) -> lsm_tree::Result<Vec<Indexed>> {
    let file = File::open(&*table.path)?;
    let read = |handle| -> lsm_tree::Result<Vec<Indexed>> {
        let compression = table.metadata.index_block_compression;
        let index = IndexBlock::new(Block::from_file(&file, handle, compression)?);
        // The engine stores the keys of an index whole, without shared prefixes.
        let entries = index.iter().map(|entry| Indexed {
            block: BlockHandle::new(entry.offset, entry.size),
            key: index.as_slice().slice(entry.end_key.0..entry.end_key.1),
            seqno: entry.seqno,
        });
        Ok(entries.collect())
    };
    let top = read(table.regions.tli)?;
    if table.regions.index.is_none() {
        return Ok(top);
    }
    let mut blocks = Vec::new();
    for partition in top {
        blocks.extend(read(partition.block)?);
    }
    Ok(blocks)
}
