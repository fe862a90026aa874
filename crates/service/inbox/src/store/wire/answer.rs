//! The encoding of answers to queries.

use bifrust_kv::Wire;
use bifrust_model::record::RecordError;
use bytes::{Bytes, BytesMut};

use super::field::{Field, by_kind, in_order};
use super::{decode, encode};
use crate::schema::{
    Entry, Reader, SessionDeadline, WillDeadline, message_len, put_address, take_address,
};
use crate::store::AtEnd;
use crate::store::old_queues::Survey;
use crate::store::query::{Answer, Due, RouteChange};
use crate::store::{LongQueue, Marks};
use crate::{QueueSize, SessionPage, Skipped, StoredSession};

const VERSION: u8 = 1;

/// Estimated size of an answer without its lists, in bytes.
const HEAD_BYTES: usize = 32;
/// Estimated size of a delivery or an entry in addition to its message, in bytes.
const ENTRY_BYTES: usize = 32;
/// Estimated size of a subscription in addition to its filter, in bytes.
const SUBSCRIPTION_BYTES: usize = 8;
/// Estimated size of a deadline with its session, in bytes.
const DEADLINE_BYTES: usize = 96;

impl Wire for Answer {
    fn encode(&self) -> Bytes {
        encode(VERSION, self, self.size_hint())
    }

    fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        decode(VERSION, bytes)
    }
}

impl Answer {
    /// Estimated length. A buffer that has to grow would copy the messages again.
    fn size_hint(&self) -> usize {
        let lists: usize = match self {
            Self::Subscriptions { subscriptions, .. } => {
                let filters = subscriptions.iter().map(|one| one.filter.as_str().len());
                filters.map(|len| SUBSCRIPTION_BYTES + len).sum()
            }
            Self::Entries {
                deliveries,
                expired,
                ..
            } => {
                let messages = deliveries.iter().map(|one| message_len(&one.message));
                let messages: usize = messages.map(|len| ENTRY_BYTES + len).sum();
                messages + expired.len()
            }
            Self::Shared { entries, .. } => {
                let messages = entries.iter().map(|one| message_len(&one.message));
                messages.map(|len| ENTRY_BYTES + len).sum()
            }
            Self::Deadlines { found, .. } => DEADLINE_BYTES * found.len(),
            _ => 0,
        };
        HEAD_BYTES + lists
    }
}

by_kind! {
    Answer, "kind of answer" {
        1 => Exists(exists)
        2 => RouteChange(change)
        3 => Subscriptions { subscriptions, owed, leaving, last, marks }
        4 => Entries { deliveries, expired, next, skipped }
        5 => Shared { entries, cut_after }
        6 => Publishers(publishers)
        7 => Will(will)
        8 => Deadlines { found, next }
        9 => Sessions(page)
        10 => QueueSize(size)
        11 => Limits(limits)
        13 => Records(records)
        14 => Survey(survey)
        16 => Group(answer)
        30 => Closes(epoch)
        17 => LongQueue(queue)
    }
    Due, "kind of deadline" {
        1 => Session(deadline)
        2 => Will { epoch, deadline }
        3 => Sweep { incarnation }
        4 => Purge { at_ms }
    }
}

in_order! {
    RouteChange { incarnation, changed_at, epoch }
    Marks { dormant, seated, is_routed }
    Entry { header, message }
    SessionDeadline { epoch, incarnation, owner, due_ms, is_unrouted, changed_at }
    Survey { long, unindexed, next }
    LongQueue { limits, expiry, is_connected, was_resumed, size }
    Skipped { count, ids }
}

/// `oldest_ms` is left out if it is `None`, so the size must be the last part of an answer.
impl Field for QueueSize {
    fn put(&self, out: &mut BytesMut) {
        (self.messages, self.qos0_messages, self.bytes).put(out);
        AtEnd(self.oldest_ms).put(out);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        let ((messages, qos0_messages, bytes), AtEnd(oldest_ms)) = Field::take(from)?;
        Ok(Self {
            messages,
            qos0_messages,
            bytes,
            oldest_ms,
        })
    }
}

/// The certificates of all sessions follow the page, then their addresses and ended connections, and then their marks.
/// Empty lists at the end are left out.
impl Field for SessionPage {
    fn put(&self, out: &mut BytesMut) {
        self.sessions.put(out);
        self.last.put(out);
        let has_marks = self.sessions.iter().any(|it| it.marked_ms.is_some());
        let has_connections = has_marks
            || (self.sessions.iter()).any(|it| it.address.is_some() || it.last_end.is_some());
        if has_connections || self.sessions.iter().any(|it| !it.certificates.is_empty()) {
            Vec::from_iter(self.sessions.iter().map(|it| it.certificates.clone())).put(out);
        }
        if has_connections {
            for session in &self.sessions {
                put_address(out, session.address);
                session.last_end.put(out);
            }
        }
        if has_marks {
            self.sessions.iter().for_each(|it| it.marked_ms.put(out));
        }
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        let (mut sessions, last): (Vec<StoredSession>, _) = Field::take(from)?;
        let AtEnd(all): AtEnd<Vec<Vec<u128>>> = Field::take(from)?;
        for (session, certificates) in sessions.iter_mut().zip(all) {
            session.certificates = certificates;
        }
        if !from.is_at_end() {
            for session in &mut sessions {
                session.address = take_address(from)?;
                session.last_end = Field::take(from)?;
            }
        }
        if !from.is_at_end() {
            for session in &mut sessions {
                session.marked_ms = Field::take(from)?;
            }
        }
        Ok(Self { sessions, last })
    }
}

/// Without `certificates`, `address`, `last_end` and `marked_ms`, which the page has.
impl Field for StoredSession {
    fn put(&self, out: &mut BytesMut) {
        self.key.put(out);
        self.user.put(out);
        self.incarnation.put(out);
        self.epoch.put(out);
        self.owner.put(out);
        self.node.put(out);
        self.connected_at.put(out);
        self.expiry_seconds.put(out);
        self.expires_ms.put(out);
        self.queued.put(out);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        Ok(Self {
            key: Field::take(from)?,
            user: Field::take(from)?,
            incarnation: Field::take(from)?,
            epoch: Field::take(from)?,
            owner: Field::take(from)?,
            node: Field::take(from)?,
            connected_at: Field::take(from)?,
            expiry_seconds: Field::take(from)?,
            expires_ms: Field::take(from)?,
            queued: Field::take(from)?,
            certificates: Vec::new(),
            address: None,
            last_end: None,
            marked_ms: None,
        })
    }
}

/// Without `is_claim_lasting`, which only commands use.
impl Field for WillDeadline {
    fn put(&self, out: &mut BytesMut) {
        self.owner.put(out);
        self.due.put(out);
        self.delay_seconds.put(out);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        Ok(Self {
            owner: Field::take(from)?,
            due: Field::take(from)?,
            delay_seconds: Field::take(from)?,
            is_claim_lasting: false,
        })
    }
}

#[cfg(test)]
mod tests;
