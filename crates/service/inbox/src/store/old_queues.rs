//! Finds queues with entries that were stored without an index, and indexes them in limited steps.

use std::ops::Bound;

use bifrust_kv::{Rows, next_key};
use bifrust_model::SessionKey;
use bifrust_storage::{Direction, Read, StorageError};
use bytes::Bytes;

use super::command::IndexQueue;
use super::head::{Head, entry_of_row};
use super::heads::Heads;
use super::pages::BYTES_PER_ENTRY;
use super::query::readable;
use super::{Effect, Reply, listing};
use crate::schema::{
    BODY, DEADLINE, DeadlineKey, EntryRow, IndexRoot, Prefix, SessionDeadline, parse_deadline,
};

/// Maximum number of deadline rows that one query reads.
const SURVEYED_MAX: usize = 256;

/// The queues that need work by the leader, among some consecutive sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Survey {
    pub(crate) long: Vec<SessionKey>,
    /// The survey stops at the first queue that is not indexed.
    pub(crate) unindexed: Option<SessionKey>,
    /// The key from which to continue; `None` at the end of the range.
    pub(crate) next: Option<Bytes>,
}

pub(super) fn survey(
    read: &dyn Read,
    from: &[u8],
    until: Option<&[u8]>,
) -> Result<Survey, StorageError> {
    let start = Some(from)
        .filter(|it| !it.is_empty())
        .map_or(Bound::Unbounded, Bound::Included);
    let end = until.map_or(Bound::Unbounded, Bound::Excluded);
    let mut survey = Survey::default();
    for (row, count) in read
        .range(DEADLINE, start, end, Direction::Forward)
        .zip(1..)
    {
        let (key, value) = row?;
        match parse_deadline(&key) {
            Some((session, DeadlineKey::Session)) => {
                let incarnation = readable(SessionDeadline::decode(value))?.incarnation;
                survey.unindexed = is_unindexed(read, &session, incarnation)?.then_some(session);
            }
            Some((session, DeadlineKey::Purge)) => {
                survey
                    .long
                    .extend(readable(IndexRoot::decode(value))?.totals.map(|_| session));
            }
            _ => {}
        }
        if survey.unindexed.is_some() || SURVEYED_MAX == count {
            survey.next = Some(next_key(&key));
            break;
        }
    }
    Ok(survey)
}

fn is_unindexed(
    read: &dyn Read,
    session: &SessionKey,
    incarnation: u64,
) -> Result<bool, StorageError> {
    let prefix = Prefix::new(session);
    let cursor = listing::cursor(read, &prefix, incarnation)?;
    if cursor.is_indexed {
        return Ok(false);
    }
    let range = prefix.entries_from(incarnation, cursor.first_seq);
    let mut entries = read.range(BODY, range.start(), range.end(), Direction::Forward);
    Ok(entries.next().transpose()?.is_some())
}

/// Takes one step. A session that is not in use is not loaded for that, because a load reads the whole tail.
pub(super) fn index(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: &IndexQueue,
    effects: &mut Vec<Effect>,
) -> Reply {
    let session = &command.session;
    let mut bare;
    let head = if heads.contains(session.into()) {
        heads.get(rows, session)
    } else {
        bare = Head::load_without_tail(rows, session);
        if let Some(head) = &bare {
            heads.remove_small(session, head.meta.incarnation);
        }
        bare.as_mut()
    };
    let Some(head) = head.filter(|it| !it.is_indexed()) else {
        return Reply::Swept { more: false };
    };
    let range = head
        .prefix
        .entries_from(head.meta.incarnation, head.tail_start());
    let (mut entries, mut expiring, mut bytes, mut more) = (Vec::new(), Vec::new(), 0, false);
    for (key, value) in rows.range(BODY, range.start(), range.end(), Direction::Forward) {
        let (seq, entry) = entry_of_row(&key, &value);
        entries.push((seq, entry));
        bytes += value.len() as u64;
        let expires_ms = EntryRow::decode(value)
            .ok()
            .and_then(|row| row.entry.message.expires_ms());
        expiring.extend(expires_ms.map(|at_ms| (seq, at_ms)));
        more = (entries.len() as u64).max(bytes / BYTES_PER_ENTRY) >= command.long_from.into();
        if more {
            break;
        }
    }
    let mut due_ms = None;
    for (seq, at_ms) in expiring {
        due_ms = head.index_entry(rows, seq, Some(at_ms), false).or(due_ms);
    }
    effects.extend(due_ms.map(|at_ms| Effect::PurgeDue {
        session: session.clone(),
        at_ms,
    }));
    if more || head.totals().is_some() {
        head.page_out(rows, &entries);
    }
    head.set_indexed(rows, !more);
    Reply::Swept { more }
}
