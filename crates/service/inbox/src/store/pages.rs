//! The paged entries of a long queue: all but the newest. Their slots are in rows instead of in memory, and their sums
//! are in the root of the [index](super::index). The queue is short again when its last paged entry is deleted.
//!
//! Each change is written at once, so no result depends on the cache. Commands depend on the numbers in this file.

use std::borrow::Cow;
use std::collections::BTreeSet;

use bifrust_kv::Rows;
use bifrust_model::Qos;

use super::head::{Head, readable};
use super::queue::{Slot, Summary};
use crate::packet_id;
use crate::schema::{BODY, Block, Branch, META, QueuePage, Totals};

/// A limit of n entries is also reached by n times this many bytes.
pub(super) const BYTES_PER_ENTRY: u64 = 512;

/// Maximum number of entries that one new entry moves to pages.
const STEP_MAX: u32 = 256;

/// Maximum number of lost entries that one command removes.
const LOST_MAX: usize = 1_024;

/// Copies of what the pages contain.
#[derive(Debug, Default)]
pub(super) struct PageCache {
    /// The page that was written last, with its number.
    latest: Option<(u64, QueuePage)>,
    /// The sorted packet identifiers of the paged entries. Only queues with few entries need them.
    pub(super) ids: Option<Vec<u16>>,
}

impl PageCache {
    /// Approximate memory use in bytes.
    pub(super) fn weight(&self) -> usize {
        let page = self
            .latest
            .as_ref()
            .map_or(0, |(_, it)| size_of_val(&it.slots[..]));
        page + self.ids.as_deref().map_or(0, size_of_val)
    }
}

/// How many entries move to pages at a time, if a queue is long from this number on.
pub(super) fn step_of(long_from: u32) -> u32 {
    (long_from / 2).clamp(1, STEP_MAX)
}

fn summary_of(number: u64, page: &QueuePage) -> Branch {
    let held = if page.held == 0 { 0 } else { Branch::HELD };
    let entries = page.slots.iter().filter_map(|slot| Slot(*slot).entry());
    let kinds = entries.fold(held, |kinds, entry| match entry.qos {
        Qos::AtMostOnce => kinds | Branch::QOS0,
        Qos::AtLeastOnce | Qos::ExactlyOnce => kinds | Branch::QOS1_OR_2,
    });
    Branch {
        number,
        kinds,
        due_ms: page.due_ms,
    }
}

/// Counts an entry as added (1) or deleted (-1).
fn count(totals: &mut Totals, entry: Summary, sign: i32) {
    let is_qos0 = entry.qos == Qos::AtMostOnce;
    totals.messages = totals.messages.saturating_add_signed(sign);
    totals.bytes = totals
        .bytes
        .saturating_add_signed(i64::from(sign) * entry.weight.cast_signed());
    totals.qos0 = totals.qos0.saturating_add_signed(sign * i32::from(is_qos0));
    totals.movable = totals
        .movable
        .saturating_add_signed(sign * i32::from(entry.is_movable));
}

impl Head {
    /// `None` for a short queue.
    #[inline]
    pub(super) fn totals(&self) -> Option<&Totals> {
        self.index.as_ref()?.root.totals.as_ref()
    }

    pub(super) fn change_totals(&mut self, rows: &mut Rows<'_>, change: impl FnOnce(&mut Totals)) {
        self.change_root(rows, |root| change(root.totals.get_or_insert_default()));
    }

    pub(super) fn is_paged(&self, seq: u64) -> bool {
        self.totals().is_some_and(|it| seq < it.end)
    }

    pub(super) fn is_page(&self, block: u64) -> bool {
        self.totals().is_some_and(|it| block < it.end_block())
    }

    pub(super) fn page(&self, rows: &Rows<'_>, number: u64) -> Cow<'_, QueuePage> {
        let latest = self.index.as_ref().and_then(|it| it.cache.latest.as_ref());
        if let Some((_, page)) = latest.filter(|(cached, _)| *cached == number) {
            return Cow::Borrowed(page);
        }
        let row = rows.get(META, &self.prefix.block(self.meta.incarnation, number));
        Cow::Owned(
            row.map(|row| readable(QueuePage::decode(row)))
                .unwrap_or_default(),
        )
    }

    /// The paged entries from `from` on, each with its QoS and whether it is held. Leaves out pages without these `kinds`.
    pub(super) fn paged_entries(
        &self,
        rows: &Rows<'_>,
        kinds: u32,
        from: u64,
    ) -> impl Iterator<Item = (u64, Qos, bool)> {
        self.pages_with(rows, kinds, Block::of(from))
            .flat_map(move |number| {
                let page = self.page(rows, number);
                Block::seqs(number).filter_map(move |seq| {
                    let entry = Slot(page.slot(seq)).entry().filter(|_| seq >= from)?;
                    Some((seq, entry.qos, page.block().holds(seq)))
                })
            })
    }

    /// Changes a page, and the tree if the page's summary changes.
    pub(super) fn change_page(
        &mut self,
        rows: &mut Rows<'_>,
        number: u64,
        change: impl FnOnce(&mut QueuePage),
    ) {
        let mut page = self.page(rows, number).into_owned();
        let before = summary_of(number, &page);
        change(&mut page);
        let after = self.write_page(rows, number, page);
        if after != before {
            self.update_tree(rows, after);
        }
    }

    /// Makes the tree agree with a page. They only differ after the salvage of damaged data.
    pub(super) fn repair_tree(&mut self, rows: &mut Rows<'_>, number: u64) {
        if self.is_page(number) {
            let summary = summary_of(number, &self.page(rows, number));
            self.update_tree(rows, summary);
        }
    }

    /// Writes a page, or deletes it if it is empty. Returns its summary.
    fn write_page(&mut self, rows: &mut Rows<'_>, number: u64, mut page: QueuePage) -> Branch {
        let mut summary = summary_of(number, &page);
        let is_finished =
            summary.kinds & Branch::ANY_QOS == 0 && self.is_paged(Block::seqs(number).end - 1);
        let key = self.prefix.block(self.meta.incarnation, number);
        if is_finished || summary.is_empty() {
            page = QueuePage::default();
            summary = summary_of(number, &page);
            rows.delete(META, key);
        } else {
            rows.put(META, key, page.encode());
        }
        if let Some(index) = &mut self.index {
            index.cache.latest = Some((number, page));
        }
        summary
    }

    /// Moves the oldest entries of the tail to pages, if the tail has reached its limit. Returns whether the queue has
    /// just become long.
    pub(super) fn shorten_tail(&mut self, rows: &mut Rows<'_>, long_from: u32) -> bool {
        let (was_short, step) = (self.totals().is_none(), step_of(long_from));
        if !self.tail_reaches(if was_short { long_from } else { step }) {
            return false;
        }
        let entries = Vec::from_iter(self.tail.entries_from(0).take(step as usize));
        self.page_out(rows, &entries);
        was_short
    }

    /// Whether reading the tail costs as much as reading this many small entries.
    pub(super) fn tail_reaches(&self, entries: u32) -> bool {
        self.tail.len() >= entries
            || self.tail.unshared_bytes() >= u64::from(entries) * BYTES_PER_ENTRY
    }

    /// Moves these entries, which are the oldest of the tail, to pages.
    pub(super) fn page_out(&mut self, rows: &mut Rows<'_>, mut entries: &[(u64, Summary)]) {
        let (Some(&(first, _)), Some(&(last, _))) = (entries.first(), entries.last()) else {
            return;
        };
        let mut numbers = BTreeSet::from_iter(self.totals().map(|it| Block::of(it.end)));
        for (seq, _) in entries {
            self.tail.remove(*seq);
            numbers.insert(Block::of(*seq));
        }
        let new = Totals {
            incarnation: self.meta.incarnation,
            first,
            ..Totals::default()
        };
        self.change_index(rows, |index| {
            numbers.extend(index.forget_blocks_up_to(Block::of(last)));
            let totals = index.root.totals.get_or_insert(new);
            totals.end = last + 1;
            entries
                .iter()
                .for_each(|(_, entry)| count(totals, *entry, 1));
            index
                .cache
                .ids
                .take_if(|ids| ids.len() > usize::from(u16::MAX));
            if let Some(ids) = &mut index.cache.ids {
                ids.extend(entries.iter().map(|(seq, _)| packet_id(*seq)));
                ids.sort();
            }
        });
        for number in numbers {
            let mut page = self.page(rows, number).into_owned();
            while let [(seq, entry), rest @ ..] = entries
                && Block::of(*seq) == number
            {
                page.set_slot(*seq, Slot::new(*entry).0);
                entries = rest;
            }
            let summary = self.write_page(rows, number, page);
            self.update_tree(rows, summary);
        }
    }

    /// The summaries of entries of one block; `None` unless all are in a page.
    pub(super) fn paged_summaries(&self, rows: &Rows<'_>, seqs: &[u64]) -> Option<Vec<Summary>> {
        let last = seqs.last().filter(|seq| self.is_paged(**seq))?;
        let page = self.page(rows, Block::of(*last));
        seqs.iter()
            .map(|seq| Slot(page.slot(*seq)).entry())
            .collect()
    }

    /// Removes entries of one page from that page and from the totals.
    pub(super) fn remove_paged(&mut self, rows: &mut Rows<'_>, seqs: &[u64]) {
        let Some(number) = seqs.first().map(|seq| Block::of(*seq)) else {
            return;
        };
        let (oldest, mut removed, mut next) = (self.first_seq(), Vec::new(), None);
        let has_oldest = seqs.contains(&oldest);
        self.change_page(rows, number, |page| {
            for &seq in seqs {
                removed.extend(Slot(page.slot(seq)).entry().map(|entry| (seq, entry)));
                page.set_slot(seq, 0);
                page.held &= !(1 << (seq % Block::ENTRIES));
            }
            if has_oldest {
                next = (oldest..Block::seqs(number).end).find(|seq| page.slot(*seq) != 0);
            }
        });
        if let Some(ids) = self.index.as_mut().and_then(|it| it.cache.ids.as_mut()) {
            for (seq, _) in &removed {
                if let Ok(at) = ids.binary_search(&packet_id(*seq)) {
                    ids.remove(at);
                }
            }
        }
        let first = if has_oldest { next } else { Some(oldest) };
        let first =
            first.or_else(|| Some(self.paged_entries(rows, Branch::ANY_QOS, oldest).next()?.0));
        let Some(first) = first else {
            return self.end_paging(rows);
        };
        self.change_totals(rows, |totals| {
            totals.first = first;
            for (_, entry) in removed {
                count(totals, entry, -1);
            }
        });
    }

    /// Makes the queue short. Its last page becomes a block again, because it may describe entries of the tail.
    fn end_paging(&mut self, rows: &mut Rows<'_>) {
        let number = self.totals().map_or(0, |it| it.end_block() - 1);
        let block = self.page(rows, number).block();
        if block != Block::default() {
            self.update_tree(
                rows,
                Branch {
                    number,
                    ..Branch::default()
                },
            );
            rows.put(
                META,
                self.prefix.block(self.meta.incarnation, number),
                block.encode(),
            );
        }
        self.change_index(rows, |index| {
            (index.root.totals, index.cache) = (None, PageCache::default());
            index.set(number, block);
        });
    }

    /// Removes the first paged entries below `before` if the salvage of damaged data has lost their messages. No client
    /// would ever acknowledge them.
    pub(super) fn remove_lost(&mut self, rows: &mut Rows<'_>, before: u64) {
        for _ in 0..LOST_MAX {
            let is_lost = |seq: &u64| {
                *seq < before
                    && rows
                        .get(BODY, &self.prefix.entry(self.meta.incarnation, *seq))
                        .is_none()
            };
            let Some(seq) = self.totals().map(|it| it.first).filter(is_lost) else {
                return;
            };
            self.remove_paged(rows, &[seq]);
        }
    }
}
