//! Reads a long queue without the entries of dormant subscriptions, so that these do not delay other topics.
//!
//! The [pages](super::pages) tell which entries are held. If a mark may be outdated, the entry's topic decides.

use std::ops::Bound;

use bifrust_model::{Qos, TopicFilter};
use bifrust_storage::{Direction, Read, StorageError};

use super::dormant::{COMPARED_MAX, is_only_dormant};
use super::query::{self, Answer, Page, readable};
use super::queue::{IDS, Slot};
use crate::schema::{BODY, Block, DEADLINE, EntryRow, IndexRoot, META, Prefix, QueuePage};

/// One query reads about this many bytes at most to check topics.
const CHECKED_BYTES_MAX: usize = 16 << 20;
/// A lookup, and a comparison with a filter, count as this many bytes.
const LOOKUP_BYTES: usize = 512;
const FILTER_BYTES: usize = 16;

/// All entries of a part of the queue, in ascending order.
#[derive(Default)]
struct Selection {
    wanted: Vec<u64>,
    dormant: Vec<(u64, Qos)>,
}

pub(super) fn entries(read: &dyn Read, mut page: Page) -> Result<Answer, StorageError> {
    let prefix = Prefix::new(&page.session);
    let root = read.get(DEADLINE, &prefix.due_purge())?;
    let root = readable(root.map(IndexRoot::decode).transpose())?.unwrap_or_default();
    let totals = root
        .totals
        .filter(|it| root.dormant > 0 && it.incarnation == page.incarnation && page.from < it.end);
    let Some(totals) = totals else {
        return query::entries(read, &page);
    };
    // No two entries of an answer share a packet identifier, so no entry waits for a later one that was skipped.
    page.before = page.before.min(totals.end).min(page.from + IDS);
    let Selection { wanted, dormant } = select(read, &prefix, &mut page, root.exact_from)?;
    let rows = wanted.into_iter().filter_map(|seq| {
        let key = prefix.entry(page.incarnation, seq);
        let value = read.get(BODY, &key).transpose()?;
        Some(value.map(|value| (key, value)))
    });
    let mut answer = query::page_of(read, &prefix, &page, rows)?;
    if let Answer::Entries { next, skipped, .. } = &mut answer {
        for (seq, qos) in dormant.into_iter().take_while(|(seq, _)| *seq < *next) {
            skipped.0.get_or_insert_default().add(seq, qos);
        }
    }
    Ok(answer)
}

/// Lowers `page.before` if a limit is reached first.
fn select(
    read: &dyn Read,
    prefix: &Prefix,
    page: &mut Page,
    exact_from: u64,
) -> Result<Selection, StorageError> {
    let seqs = page.from..page.before;
    let filters = if seqs.start < exact_from {
        filters(read, page)?
    } else {
        Vec::new()
    };
    let (mut found, mut wanted_bytes, mut checked_bytes) = (Selection::default(), 0, 0);
    for number in Block::of(seqs.start)..seqs.end.div_ceil(Block::ENTRIES) {
        let Some(row) = read.get(META, &prefix.block(page.incarnation, number))? else {
            // The salvage of damaged data can lose a page and keep its entries.
            if has_entries(read, prefix, page.incarnation, number)? {
                found
                    .wanted
                    .extend(Block::seqs(number).filter(|seq| seqs.contains(seq)));
                page.before = seqs.end.min(Block::seqs(number).end);
                break;
            }
            continue;
        };
        let slots = readable(QueuePage::decode(row))?;
        for seq in Block::seqs(number).filter(|seq| seqs.contains(seq)) {
            let Some(entry) = Slot(slots.slot(seq)).entry() else {
                continue;
            };
            let is_held = slots.block().holds(seq);
            let mut is_dormant = is_held && seq >= exact_from;
            if is_held
                && !is_dormant
                && !filters.is_empty()
                && let Some(value) = read.get(BODY, &prefix.entry(page.incarnation, seq))?
            {
                checked_bytes += value.len() + LOOKUP_BYTES + filters.len() * FILTER_BYTES;
                let message = readable(EntryRow::decode(value))?.entry.message;
                is_dormant = is_only_dormant(&filters, &message.topic);
            }
            if is_dormant {
                found.dormant.push((seq, entry.qos));
            } else {
                found.wanted.push(seq);
                wanted_bytes += entry.weight;
            }
            if found.wanted.len() >= page.limit.messages
                || wanted_bytes >= page.limit.bytes as u64
                || checked_bytes >= CHECKED_BYTES_MAX
            {
                page.before = seq + 1;
                return Ok(found);
            }
        }
    }
    Ok(found)
}

fn has_entries(
    read: &dyn Read,
    prefix: &Prefix,
    incarnation: u64,
    block: u64,
) -> Result<bool, StorageError> {
    let seqs = Block::seqs(block);
    let [start, end] = [seqs.start, seqs.end].map(|seq| prefix.entry(incarnation, seq));
    let mut rows = read.range(
        BODY,
        Bound::Included(&start),
        Bound::Excluded(&end),
        Direction::Forward,
    );
    Ok(rows.next().transpose()?.is_some())
}

/// The session's filters, each with whether it is dormant. Returns none if there are too many.
fn filters(read: &dyn Read, page: &Page) -> Result<Vec<(TopicFilter, bool)>, StorageError> {
    let answer = query::subscriptions(read, &page.session, page.incarnation, None, COMPARED_MAX)?;
    let Answer::Subscriptions {
        subscriptions,
        marks,
        last: None,
        ..
    } = answer
    else {
        return Ok(Vec::new());
    };
    let filters = subscriptions.into_iter().map(|it| {
        let is_dormant = marks
            .0
            .dormant
            .iter()
            .any(|(filter, _)| *filter == it.filter);
        (it.filter, is_dormant)
    });
    Ok(filters.collect())
}
