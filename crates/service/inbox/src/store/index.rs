//! The index of a queue. It finds expired entries, and entries that are held for dormant subscriptions, without reading
//! the whole queue. Only commands of cluster version 6 create an index.

use std::collections::{BTreeMap, BTreeSet};

use bifrust_kv::Rows;
use bifrust_model::TopicFilter;
use bifrust_storage::Direction;

use super::head::{Head, damaged, readable};
use crate::schema::{Block, DEADLINE, IndexRoot, META, Prefix, number_at_end};

/// The rows of the index in memory.
#[derive(Debug, Default)]
pub(super) struct Index {
    pub(super) root: IndexRoot,
    blocks: BTreeMap<u64, Block>,
    /// The time and the number of each block with expiring entries.
    by_time: BTreeSet<(u64, u64)>,
    /// The numbers of the blocks with held entries.
    holding: BTreeSet<u64>,
    /// The session's filters, each with whether it is dormant; `None` until they are needed.
    pub(super) filters: Option<Vec<(TopicFilter, bool)>>,
}

impl Index {
    pub(super) fn load(rows: &Rows<'_>, prefix: &Prefix, incarnation: u64) -> Option<Box<Self>> {
        let root = readable(IndexRoot::decode(rows.get(DEADLINE, &prefix.due_purge())?));
        let mut index = Box::new(Self {
            root,
            ..Self::default()
        });
        let range = prefix.all_blocks(incarnation);
        for (key, value) in rows.range(META, range.start(), range.end(), Direction::Forward) {
            let number = number_at_end(&key).unwrap_or_else(|| damaged("block key"));
            index.set(number, readable(Block::decode(value)));
        }
        Some(index)
    }

    fn set(&mut self, number: u64, block: Block) {
        let before = if block == Block::default() {
            self.blocks.remove(&number)
        } else {
            self.blocks.insert(number, block)
        };
        if let Some(at_ms) = before.and_then(|it| it.due_ms) {
            self.by_time.remove(&(at_ms, number));
        }
        self.by_time
            .extend(block.due_ms.map(|at_ms| (at_ms, number)));
        if block.held == 0 {
            self.holding.remove(&number);
        } else {
            self.holding.insert(number);
        }
    }

    /// Approximate memory use in bytes.
    pub(super) fn weight(&self) -> usize {
        const ITEM_BYTES: usize = 80;
        let filters = self.filters.iter().flatten();
        let filters: usize = filters.map(|(it, _)| ITEM_BYTES + it.as_str().len()).sum();
        size_of::<Self>() + self.blocks.len() * ITEM_BYTES + filters
    }
}

impl Head {
    fn block(&self, number: u64) -> Block {
        let block = self.index.as_ref().and_then(|it| it.blocks.get(&number));
        block.copied().unwrap_or_default()
    }

    pub(super) fn is_held(&self, seq: u64) -> bool {
        self.block(Block::of(seq)).holds(seq)
    }

    pub(super) fn oldest_held(&self) -> Option<u64> {
        let number = *self.index.as_ref()?.holding.first()?;
        Some(Block::seqs(number).start + u64::from(self.block(number).held.trailing_zeros()))
    }

    /// The time and the number of the block that is due first.
    pub(super) fn first_due(&self) -> Option<(u64, u64)> {
        self.index.as_ref()?.by_time.first().copied()
    }

    /// Adds a new entry to the index. Returns the time of the queue's next purge if that has become earlier.
    pub(super) fn index_entry(
        &mut self,
        rows: &mut Rows<'_>,
        seq: u64,
        expires_ms: Option<u64>,
        is_held: bool,
    ) -> Option<u64> {
        self.change_block(rows, Block::of(seq), |block| {
            block.due_ms = block.due_ms.into_iter().chain(expires_ms).min();
            block.set_held(seq, is_held);
        });
        let planned_ms = self.index.as_ref()?.root.due_ms;
        let at_ms = expires_ms.filter(|at_ms| planned_ms.is_none_or(|it| *at_ms < it))?;
        self.change_root(rows, |root| root.due_ms = Some(at_ms));
        Some(at_ms)
    }

    /// Removes a deleted entry from the index. The newest block keeps its time, so that a client that keeps up causes
    /// one write for each block instead of one for each message.
    pub(super) fn unindex_entry(&mut self, rows: &mut Rows<'_>, seq: u64) {
        if self.index.is_none() {
            return;
        }
        let seqs = Block::seqs(Block::of(seq));
        let is_finished = seqs.end <= self.queue.next_seq()
            && seqs.rev().all(|seq| self.queue.get(seq).is_none());
        self.change_block(rows, Block::of(seq), |block| {
            block.set_held(seq, false);
            block.due_ms = block.due_ms.filter(|_| !is_finished);
        });
    }

    pub(super) fn change_block(
        &mut self,
        rows: &mut Rows<'_>,
        number: u64,
        change: impl FnOnce(&mut Block),
    ) {
        let before = self.block(number);
        let mut block = before;
        change(&mut block);
        if block == before {
            return;
        }
        let key = self.prefix.block(self.meta.incarnation, number);
        if block == Block::default() {
            rows.delete(META, key);
        } else {
            rows.put(META, key, block.encode());
        }
        self.change_index(rows, |index| index.set(number, block));
    }

    pub(super) fn change_root(&mut self, rows: &mut Rows<'_>, change: impl FnOnce(&mut IndexRoot)) {
        self.change_index(rows, |index| change(&mut index.root));
    }

    /// Makes a change, and then writes the root, or deletes it if the index is empty.
    fn change_index(&mut self, rows: &mut Rows<'_>, change: impl FnOnce(&mut Index)) {
        let before = self.index.as_ref().map(|it| it.root);
        change(self.index.get_or_insert_default());
        self.index
            .take_if(|it| it.blocks.is_empty() && it.root.dormant == 0);
        match self.index.as_ref().map(|it| it.root) {
            after if after == before => {}
            Some(root) => rows.put(DEADLINE, self.prefix.due_purge(), root.encode()),
            None => rows.delete(DEADLINE, self.prefix.due_purge()),
        }
    }
}
