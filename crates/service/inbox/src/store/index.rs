//! The index of a queue. It finds expired entries, and entries that are held for dormant subscriptions, without reading
//! the whole queue. Old log entries create no index.

use std::collections::{BTreeMap, BTreeSet};

use bifrust_kv::Rows;
use bifrust_model::TopicFilter;

use super::head::{Head, damaged, readable};
use super::pages::PageCache;
use super::row_source::RowSource;
use crate::schema::{Block, Branch, DEADLINE, IndexRoot, META, Prefix};

/// The rows of the index in memory, except for the [pages](super::pages) of a long queue.
#[derive(Debug, Default)]
pub(super) struct Index {
    pub(super) root: IndexRoot,
    pub(super) cache: PageCache,
    blocks: BTreeMap<u64, Block>,
    /// The time and the number of each block with expiring entries.
    by_time: BTreeSet<(u64, u64)>,
    /// The numbers of the blocks with held entries.
    holding: BTreeSet<u64>,
    /// The session's filters, each with whether it is dormant; `None` until they are needed.
    pub(super) filters: Option<Vec<(TopicFilter, bool)>>,
}

impl Index {
    pub(super) fn load(
        rows: &mut impl RowSource,
        prefix: &Prefix,
        incarnation: u64,
        first_block: u64,
    ) -> Option<Box<Self>> {
        let root = readable(IndexRoot::decode(rows.get(DEADLINE, &prefix.due_purge())?));
        let mut index = Box::new(Self {
            root,
            ..Self::default()
        });
        let range = prefix.blocks_from(
            incarnation,
            root.totals.map_or(first_block, |it| it.end_block()),
        );
        rows.each(META, &range, |key, value| {
            let (number, is_node) = prefix
                .block_of(&key)
                .unwrap_or_else(|| damaged("block key"));
            if !is_node {
                index.set(number, readable(Block::decode(value)));
            }
        });
        Some(index)
    }

    /// The time from which the entry `seq` of the tail may expire without changing the index.
    pub(super) fn covers_from_ms(&self, seq: u64) -> Option<u64> {
        let block = self.blocks.get(&Block::of(seq))?;
        Some(block.due_ms?.max(self.root.due_ms?))
    }

    pub(super) fn first_block(&self) -> Option<u64> {
        self.blocks.keys().next().copied()
    }

    /// Removes blocks from memory, because they become pages. Returns their numbers.
    pub(super) fn forget_blocks_up_to(&mut self, last: u64) -> Vec<u64> {
        let numbers = Vec::from_iter(self.blocks.range(..=last).map(|(number, _)| *number));
        for number in &numbers {
            self.set(*number, Block::default());
        }
        numbers
    }

    pub(super) fn set(&mut self, number: u64, block: Block) {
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
        size_of::<Self>() + self.blocks.len() * ITEM_BYTES + filters + self.cache.weight()
    }
}

impl Head {
    fn block(&self, rows: &Rows<'_>, number: u64) -> Block {
        if self.is_page(number) {
            return self.page(rows, number).block();
        }
        let block = self.index.as_ref().and_then(|it| it.blocks.get(&number));
        block.copied().unwrap_or_default()
    }

    pub(super) fn is_held(&self, rows: &Rows<'_>, seq: u64) -> bool {
        self.block(rows, Block::of(seq)).holds(seq)
    }

    pub(super) fn oldest_held(&self, rows: &Rows<'_>) -> Option<u64> {
        let in_memory = self.index.as_ref()?.holding.first().copied();
        let mut numbers = self.pages_with(rows, Branch::HELD, 0).chain(in_memory);
        numbers.find_map(|number| {
            let block = self.block(rows, number);
            Block::seqs(number).find(|seq| block.holds(*seq))
        })
    }

    /// The time of the block that is due first.
    pub(super) fn first_due_ms(&self) -> Option<u64> {
        let in_memory = self
            .index
            .as_ref()?
            .by_time
            .first()
            .map(|(at_ms, _)| *at_ms);
        in_memory
            .into_iter()
            .chain(self.totals().and_then(|it| it.top.due_ms))
            .min()
    }

    /// The number of that block.
    pub(super) fn first_due_block(&self, rows: &Rows<'_>) -> u64 {
        let paged_ms = self.totals().and_then(|it| it.top.due_ms);
        match self.index.as_ref().and_then(|it| it.by_time.first()) {
            Some(&(at_ms, number)) if paged_ms.is_none_or(|it| at_ms < it) => number,
            _ => self.due_page(rows),
        }
    }

    /// Adds an entry to the index. Returns the time of the queue's next purge if that has become earlier.
    pub(super) fn index_entry(
        &mut self,
        rows: &mut Rows<'_>,
        seq: u64,
        expires_ms: Option<u64>,
        is_held: bool,
    ) -> Option<u64> {
        if expires_ms.is_none() && !is_held {
            return None;
        }
        self.change_block(rows, Block::of(seq), |block| {
            block.due_ms = block.due_ms.into_iter().chain(expires_ms).min();
            block.set_held(seq, is_held || block.holds(seq));
        });
        let planned_ms = self.index.as_ref()?.root.due_ms;
        let at_ms = expires_ms.filter(|at_ms| planned_ms.is_none_or(|it| *at_ms < it))?;
        self.change_root(rows, |root| root.due_ms = Some(at_ms));
        Some(at_ms)
    }

    /// Removes a deleted entry of the tail from the index. The newest block keeps its time, so that a client that keeps
    /// up causes one write for each block instead of one for each message.
    pub(super) fn unindex_entry(&mut self, rows: &mut Rows<'_>, seq: u64) {
        if self.index.is_none() {
            return;
        }
        let seqs = Block::seqs(Block::of(seq));
        let is_finished = seqs.end <= self.tail.next_seq()
            && !self.is_paged(seqs.start)
            && seqs.rev().all(|seq| self.tail.get(seq).is_none());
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
        let before = self.block(rows, number);
        let mut block = before;
        change(&mut block);
        if block == before {
            return;
        }
        if self.is_page(number) {
            return self.change_page(rows, number, |page| {
                (page.due_ms, page.held) = (block.due_ms, block.held);
            });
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
    pub(super) fn change_index(&mut self, rows: &mut Rows<'_>, change: impl FnOnce(&mut Index)) {
        let before = self.index.as_ref().map(|it| it.root);
        change(self.index.get_or_insert_default());
        self.index
            .take_if(|it| it.blocks.is_empty() && it.root.dormant == 0 && it.root.totals.is_none());
        match self.index.as_ref().map(|it| it.root) {
            after if after == before => {}
            Some(root) => rows.put(DEADLINE, self.prefix.due_purge(), root.encode()),
            None => rows.delete(DEADLINE, self.prefix.due_purge()),
        }
    }
}
