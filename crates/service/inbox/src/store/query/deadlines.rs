//! Reads deadlines, and the wills that are due.

use std::ops::Bound;

use bifrust_kv::next_key;
use bifrust_model::SessionKey;
use bifrust_model::record::RecordError;
use bifrust_storage::{Direction, Read, StorageError};

use super::{Answer, Due, readable, unreadable};
use crate::schema::{
    DEADLINE, DeadlineKey, IndexRoot, META, Prefix, SessionDeadline, WillDeadline, WillRow,
    parse_deadline,
};

pub(super) fn deadlines(
    read: &dyn Read,
    from: Option<&[u8]>,
    until: Option<&[u8]>,
    limit: usize,
) -> Result<Answer, StorageError> {
    let start = from.map_or(Bound::Unbounded, Bound::Included);
    let end = until.map_or(Bound::Unbounded, Bound::Excluded);
    let rows = read.range(DEADLINE, start, end, Direction::Forward);
    let mut found = Vec::new();
    let mut next = None;
    for row in rows.take(limit) {
        let (key, value) = row?;
        let (session, what) =
            parse_deadline(&key).ok_or_else(|| unreadable(RecordError::Invalid("deadline key")))?;
        let due = match what {
            DeadlineKey::Session => Due::Session(readable(SessionDeadline::decode(value))?),
            DeadlineKey::Will { epoch } => Due::Will {
                epoch,
                deadline: readable(WillDeadline::decode(value))?,
            },
            DeadlineKey::Sweep { incarnation } => Due::Sweep { incarnation },
            DeadlineKey::Purge => Due::Purge {
                at_ms: readable(IndexRoot::decode(value))?.due_ms,
            },
        };
        found.push((session, due));
        next = Some(next_key(&key));
    }
    if found.len() < limit {
        next = None;
    }
    Ok(Answer::Deadlines { found, next })
}

pub(super) fn will(
    read: &dyn Read,
    session: &SessionKey,
    epoch: u64,
) -> Result<Answer, StorageError> {
    let prefix = Prefix::new(session);
    let row = read.get(META, &prefix.will(epoch))?;
    let deadline = read.get(DEADLINE, &prefix.due_will(epoch))?;
    let (Some(row), Some(deadline)) = (row, deadline) else {
        return Ok(Answer::Will(None));
    };
    let mut will = readable(WillRow::decode(row))?.0;
    let deadline = readable(WillDeadline::decode(deadline))?;
    if let Some(due) = deadline.due {
        will.message.stamp = due;
    }
    Ok(Answer::Will(Some((will, deadline.owner))))
}
