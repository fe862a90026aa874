//! Reads the messages in the queue of a session.

use std::ops::Bound;

use bifrust_model::record::RecordError;
use bifrust_model::{Expiry, Qos, SessionKey};
use bifrust_storage::{Direction, Read, StorageError};
use bytes::Bytes;

use super::{Answer, Page, readable, unreadable};
use crate::Delivery;
use crate::schema::{BODY, Block, Entry, EntryRow, META, PAYLOAD, Prefix, number_at_end};
use crate::store::{AtEnd, listing};

/// A page of a queue ends after this many expired entries, even if it has no others.
const EXPIRED_MAX: usize = 1_024;

/// A page of several entries stays below this size, so that a link can carry it whatever the size of its last message.
const ANSWER_BYTES_MAX: usize = 8 << 20;

pub(in crate::store) fn entries(read: &dyn Read, page: &Page) -> Result<Answer, StorageError> {
    let prefix = Prefix::new(&page.session);
    let first = match page.from {
        0 => listing::first_seq(read, &prefix, page.incarnation)?,
        from => from,
    };
    let start = prefix.entry(page.incarnation, first);
    let end = prefix.entry(page.incarnation, page.before.max(first));
    let rows = read.range(
        BODY,
        Bound::Included(&start),
        Bound::Excluded(&end),
        Direction::Forward,
    );
    page_of(read, &prefix, page, rows)
}

/// Makes a page from the keys and values of entries.
pub(in crate::store) fn page_of(
    read: &dyn Read,
    prefix: &Prefix,
    page: &Page,
    rows: impl Iterator<Item = Result<(Bytes, Bytes), StorageError>>,
) -> Result<Answer, StorageError> {
    let mut deliveries = Vec::new();
    let mut expired = Vec::new();
    let (mut bytes, mut answer_bytes) = (0, 0);
    let mut end_of_queue = page.from;
    let mut is_held = held_marks(read, prefix, page.incarnation);
    let mut left_out = None;
    for row in rows {
        let (key, value) = row?;
        let seq =
            number_at_end(&key).ok_or_else(|| unreadable(RecordError::Invalid("entry key")))?;
        end_of_queue = seq.saturating_add(1);
        let is_full = deliveries.len() >= page.limit.messages || bytes >= page.limit.bytes;
        if (is_full && !deliveries.is_empty()) || expired.len() >= EXPIRED_MAX {
            left_out = Some(seq);
            break;
        }
        let row = readable(EntryRow::decode(value))?;
        let Entry { header, message } = &row.entry;
        let is_held = is_held(seq)?;
        let possibly_sent = header.qos > Qos::AtMostOnce && seq < page.sent_before && !is_held;
        // Only messages whose delivery has not started may expire (MQTT-3.3.2-5).
        if message.expiry(page.now_ms) == Expiry::Expired && !possibly_sent {
            expired.push(seq);
            continue;
        }
        let Some(Entry { header, message }) = complete(read, row)? else {
            expired.push(seq);
            continue;
        };
        bytes += message.weight();
        answer_bytes += message.weight() + message.publisher.as_str().len();
        if answer_bytes > ANSWER_BYTES_MAX && !deliveries.is_empty() {
            left_out = Some(seq);
            break;
        }
        deliveries.push(Delivery {
            seq,
            qos: header.qos,
            retain: header.retain,
            source: header.source(),
            subscription_ids: header.ids,
            message,
            possibly_sent,
            has_own_limits: false,
            is_held,
        });
    }
    Ok(Answer::Entries {
        deliveries,
        expired,
        skipped: AtEnd(None),
        next: left_out.unwrap_or_else(|| match page.before {
            u64::MAX => end_of_queue,
            before => before.max(page.from),
        }),
    })
}

/// Returns a function that tells whether an entry is held. It reads one row for consecutive entries of a block.
fn held_marks(
    read: &dyn Read,
    prefix: &Prefix,
    incarnation: u64,
) -> impl FnMut(u64) -> Result<bool, StorageError> {
    let (mut number, mut block) = (None, Block::default());
    move |seq| {
        if number.replace(Block::of(seq)) != Some(Block::of(seq)) {
            let row = read.get(META, &prefix.block(incarnation, Block::of(seq)))?;
            block = readable(row.map(Block::decode).transpose())?.unwrap_or_default();
        }
        Ok(block.holds(seq))
    }
}

pub(super) fn shared(
    read: &dyn Read,
    session: &SessionKey,
    incarnation: u64,
    limit: usize,
    bytes_max: usize,
) -> Result<Answer, StorageError> {
    let prefix = Prefix::new(session);
    let range = prefix.entries_from(incarnation, listing::first_seq(read, &prefix, incarnation)?);
    let rows = read.range(BODY, range.start(), range.end(), Direction::Forward);
    let (mut entries, mut bytes, mut cut_after) = (Vec::new(), 0, AtEnd(0));
    for (row, passed) in rows.take(limit).zip(0..) {
        let (_, value) = row?;
        if !Entry::peek_group(&value) {
            continue;
        }
        bytes += EntryRow::peek_len(&value);
        if bytes > bytes_max && !entries.is_empty() {
            cut_after.0 = passed;
            break;
        }
        entries.extend(complete(read, readable(EntryRow::decode(value))?)?);
    }
    Ok(Answer::Shared { entries, cut_after })
}

/// The entry with its payload; `None` if that is lost.
fn complete(read: &dyn Read, row: EntryRow) -> Result<Option<Entry>, StorageError> {
    row.complete(|key| read.get(PAYLOAD, key))
}
