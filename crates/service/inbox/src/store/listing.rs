//! Answers the queries of operators: lists of sessions, and the size of a queue.

use std::ops::Bound;

use bifrust_kv::prefix_end;
use bifrust_model::record::RecordError;
use bifrust_model::{Qos, SessionKey};
use bifrust_storage::{Direction, Read, StorageError};
use bifrust_text::search::Search;
use bytes::Bytes;

use super::query::{Answer, readable, unreadable};
use crate::schema::{
    BODY, Cursor, DEADLINE, DeadlineKey, Entry, EntryRow, IndexRoot, META, Meta, Prefix, Totals,
    number_at_end, parse_deadline,
};
use crate::{QueueSize, SessionLimits, SessionPage, StoredSession};

/// Maximum number of deadline rows read for one page. Rows of wills and of ended sessions lie between those of sessions.
const ROWS_MAX: usize = 8192;

/// A page ends when its client identifiers and user names have this many bytes.
const TEXT_BYTES_MAX: usize = 256 << 10;

/// Reads up to `limit` sessions whose keys start with `prefix`, from the key `from` on. Only the sessions that
/// match the search cost more than their deadline row.
pub(super) fn sessions(
    read: &dyn Read,
    prefix: &[u8],
    from: &[u8],
    limit: usize,
    search: &Search,
) -> Result<Answer, StorageError> {
    let mut page = SessionPage::default();
    if !from.starts_with(prefix) {
        return Ok(Answer::Sessions(page));
    }
    let end = prefix_end(prefix);
    let end = end.as_ref().map(Vec::as_slice);
    // Each session has one deadline row, which comes before the other deadline rows of its client.
    let rows = read.range(DEADLINE, Bound::Included(from), end, Direction::Forward);
    let (mut count, mut text_bytes) = (0, 0);
    for row in rows {
        let (key, what) = parse_deadline(&row?.0)
            .ok_or_else(|| unreadable(RecordError::Invalid("deadline key")))?;
        count += 1 + search.work(key.client.as_str());
        if what == DeadlineKey::Session
            && search.matches(key.client.as_str())
            && let Some(session) = session(read, &key)?
        {
            text_bytes += key.client.as_str().len() + session.user.as_deref().map_or(0, str::len);
            page.sessions.push(session);
        }
        if page.sessions.len() >= limit || count >= ROWS_MAX || text_bytes >= TEXT_BYTES_MAX {
            page.last = Some(key);
            break;
        }
    }
    Ok(Answer::Sessions(page))
}

fn session(read: &dyn Read, key: &SessionKey) -> Result<Option<StoredSession>, StorageError> {
    let prefix = Prefix::new(key);
    let Some(meta) = read.get(META, &prefix.meta())? else {
        return Ok(None);
    };
    let meta = readable(Meta::decode(meta))?;
    let queued = match meta.owner {
        Some(_) => 0,
        None => queue_span(read, &prefix, meta.incarnation)?,
    };
    Ok(Some(StoredSession {
        marked_ms: meta.marked_ms(),
        key: key.clone(),
        user: meta.user,
        incarnation: meta.incarnation,
        epoch: meta.epoch,
        owner: meta.owner,
        node: meta.node,
        connected_at: meta.attached_at,
        expiry_seconds: meta.expiry_seconds,
        expires_ms: meta.expires_ms,
        queued,
        certificates: meta.certificates,
        address: meta.address,
        last_end: meta.last_end,
    }))
}

pub(super) fn limits(read: &dyn Read, key: &SessionKey) -> Result<SessionLimits, StorageError> {
    let meta = read.get(META, &Prefix::new(key).meta())?;
    let meta = meta.map(|row| readable(Meta::decode(row))).transpose()?;
    Ok(meta.map(|meta| meta.limits).unwrap_or_default())
}

/// The epoch of the session's connection, if a [mark](super::loss_mark) ends it.
pub(super) fn closing_epoch(
    read: &dyn Read,
    key: &SessionKey,
) -> Result<Option<u64>, StorageError> {
    let meta = read.get(META, &Prefix::new(key).meta())?;
    let meta = meta.map(|row| readable(Meta::decode(row))).transpose()?;
    Ok(meta.filter(|it| it.loss_mark.closes).map(|it| it.epoch))
}

/// The lowest number that an entry can have. A scan from there skips the deleted rows of settled entries.
pub(super) fn first_seq(
    read: &dyn Read,
    prefix: &Prefix,
    incarnation: u64,
) -> Result<u64, StorageError> {
    Ok(cursor(read, prefix, incarnation)?.first_seq)
}

pub(super) fn cursor(
    read: &dyn Read,
    prefix: &Prefix,
    incarnation: u64,
) -> Result<Cursor, StorageError> {
    let cursor = read.get(META, &prefix.cursor(incarnation))?;
    let cursor = cursor.map(|row| readable(Cursor::decode(row)));
    Ok(cursor.transpose()?.unwrap_or_else(Cursor::start))
}

fn queue_span(read: &dyn Read, prefix: &Prefix, incarnation: u64) -> Result<u64, StorageError> {
    let cursor = cursor(read, prefix, incarnation)?;
    let range = prefix.entries_from(incarnation, cursor.first_seq);
    let outermost = |direction| -> Result<Option<u64>, StorageError> {
        let mut rows = read.range(BODY, range.start(), range.end(), direction);
        let row = rows.next().transpose()?;
        Ok(row.and_then(|(key, _)| number_at_end(&key)))
    };
    let Some(first) = outermost(Direction::Forward)? else {
        return Ok(0);
    };
    let last = outermost(Direction::Backward)?.unwrap_or(first);
    let gaps = (cursor.skipped_from.iter()).filter(|from| (first..last).contains(*from));
    let skipped = gaps.count() as u64 * Cursor::SKIPPED;
    Ok(last.saturating_sub(first + skipped) + 1)
}

/// `None` for a short queue.
pub(super) fn totals(read: &dyn Read, prefix: &Prefix) -> Result<Option<Totals>, StorageError> {
    let root = read.get(DEADLINE, &prefix.due_purge())?;
    Ok(readable(root.map(IndexRoot::decode).transpose())?.and_then(|root| root.totals))
}

fn published_ms(entry: Bytes) -> Option<u64> {
    Some(EntryRow::decode(entry).ok()?.entry.message.stamp.millis())
}

fn paged_size(
    read: &dyn Read,
    prefix: &Prefix,
    totals: &Totals,
) -> Result<QueueSize, StorageError> {
    let oldest = read.get(BODY, &prefix.entry(totals.incarnation, totals.first))?;
    Ok(QueueSize {
        messages: totals.messages.into(),
        qos0_messages: totals.qos0.into(),
        bytes: totals.bytes,
        oldest_ms: oldest.and_then(published_ms),
    })
}

/// A long queue and its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LongQueue {
    pub(crate) limits: SessionLimits,
    /// While the client is away, the session expiry in seconds and its end.
    pub(crate) expiry: Option<(u32, u64)>,
    pub(crate) is_connected: bool,
    pub(crate) was_resumed: bool,
    /// Without the tail.
    pub(crate) size: QueueSize,
}

pub(super) fn long_queue(
    read: &dyn Read,
    session: &SessionKey,
) -> Result<Option<LongQueue>, StorageError> {
    let prefix = Prefix::new(session);
    let Some(totals) = totals(read, &prefix)? else {
        return Ok(None);
    };
    let Some(meta) = read.get(META, &prefix.meta())? else {
        return Ok(None);
    };
    let meta = readable(Meta::decode(meta))?;
    let expiry = meta.expires_ms.map(|at_ms| (meta.expiry_seconds, at_ms));
    Ok(Some(LongQueue {
        limits: meta.limits,
        expiry,
        is_connected: meta.owner.is_some(),
        was_resumed: meta.was_resumed,
        size: paged_size(read, &prefix, &totals)?,
    }))
}

/// The size of the session's queue if the session may end to free disk space, and otherwise 0.
pub(super) fn evictable_size(
    read: &dyn Read,
    session: &SessionKey,
) -> Result<QueueSize, StorageError> {
    let meta = read.get(META, &Prefix::new(session).meta())?;
    let meta = readable(meta.map(Meta::decode).transpose())?;
    match meta.filter(super::end::may_evict) {
        Some(meta) => queue_size(read, session, meta.incarnation),
        None => Ok(QueueSize::default()),
    }
}

pub(super) fn queue_size(
    read: &dyn Read,
    session: &SessionKey,
    incarnation: u64,
) -> Result<QueueSize, StorageError> {
    let prefix = Prefix::new(session);
    let (tail_start, mut size) = match totals(read, &prefix)? {
        Some(totals) if totals.incarnation == incarnation => {
            (totals.end, paged_size(read, &prefix, &totals)?)
        }
        // The queue of a session that has just ended has no totals, however long it is.
        _ if read
            .get(DEADLINE, &prefix.due_sweep(incarnation))?
            .is_some() =>
        {
            return Ok(QueueSize::default());
        }
        _ => (first_seq(read, &prefix, incarnation)?, QueueSize::default()),
    };
    let range = prefix.entries_from(incarnation, tail_start);
    for row in read.range(BODY, range.start(), range.end(), Direction::Forward) {
        let (_, entry) = row?;
        size.messages += 1;
        size.qos0_messages += u64::from(Entry::peek_qos(&entry) == Some(Qos::AtMostOnce));
        size.bytes += EntryRow::peek_len(&entry) as u64;
        size.oldest_ms = size.oldest_ms.or_else(|| published_ms(entry));
    }
    Ok(size)
}
