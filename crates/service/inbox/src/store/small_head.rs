//! The few numbers that an insert needs of an absent session with a short queue and without limits of its own.
//!
//! A small head serves an insert only if it can write exactly the rows that the [`Head`] would write. In any other
//! case the insert loads the head, so no result depends on which of the two is cached.

use bifrust_kv::Rows;
use bifrust_model::{Message, Qos};

use super::Holding;
use super::command::Bounds;
use super::head::Head;
use super::pages::BYTES_PER_ENTRY;
use super::queue::IDS;
use super::usage_counters::Queued;
use crate::schema::{Block, Cursor, DEADLINE, EntryHeader, IndexRoot, META, Prefix};

/// The queue has fewer messages than this, and fewer unused numbers between them. So its numbers are less than a round
/// of packet identifiers apart, and an insert leaves out none.
const SPREAD_MAX: u64 = IDS / 2;

/// Values of [`SmallHead::indexed_from_s`].
const NO_INDEX: u32 = 0;
const NOT_INDEXED: u32 = u32::MAX;

/// The value of [`SmallHead::tail_entries`] for a draining queue, whose mark a further loss would not change.
const DRAINING: u16 = u16::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SmallHead {
    /// The number of the next entry; 0 if the session has never had an entry, and so has no cursor.
    next_seq: u32,
    bytes: u32,
    /// The index already covers a next entry that expires at or after this time, in seconds since 1970.
    indexed_from_s: u32,
    messages: u16,
    /// The tail [reaches](Head::tail_reaches) at most this many entries.
    tail_entries: u16,
}

/// What an insert does to a session with a small head.
pub(super) enum Outcome {
    /// The message has QoS 0, and the tenant queues none.
    Unqueued,
    /// The queue is full, and has nothing that it could drop for the message.
    Full,
    /// The message is queued. The small head then has these numbers.
    Appended(SmallHead),
}

impl SmallHead {
    /// `None` if inserts need more of this session.
    pub(super) fn of(head: &Head) -> Option<Self> {
        let (next_seq, messages) = (head.tail.next_seq(), u64::from(head.messages()));
        let is_unused = head.has_no_cursor() && next_seq == Cursor::start().next_seq;
        let mark = head.meta.loss_mark;
        let is_plain = head.meta.owner.is_none()
            && head.meta.limits == Default::default()
            && (!mark.is_draining || mark.is_new)
            && head.totals().is_none()
            && head.dormant_count() == 0
            && (head.is_indexed() || is_unused)
            && !head.is_cursor_outdated()
            && messages < SPREAD_MAX
            && next_seq - head.oldest_unfinished() < messages + SPREAD_MAX;
        if !is_plain {
            return None;
        }
        let tail_entries = messages.max(head.tail.unshared_bytes().div_ceil(BYTES_PER_ENTRY));
        let index = head.index.as_ref();
        Some(Self {
            next_seq: u32::try_from(if is_unused { 0 } else { next_seq }).ok()?,
            bytes: head.bytes().try_into().ok()?,
            indexed_from_s: index.map_or(NO_INDEX, |it| seconds(it.covers_from_ms(next_seq))),
            messages: messages.try_into().ok()?,
            tail_entries: match mark.is_draining {
                true => DRAINING,
                false => tail_entries.try_into().ok().filter(|it| *it != DRAINING)?,
            },
        })
    }

    pub(super) fn queued(self) -> Queued {
        Queued(self.messages.into(), self.bytes.into())
    }

    /// The number of the next entry.
    pub(super) fn next_seq(self) -> u64 {
        u64::from(self.next_seq).max(Cursor::start().next_seq)
    }

    /// What the insert of a message does; `None` if that takes the whole head.
    pub(super) fn outcome(
        self,
        (header, message): (&EntryHeader, &Message),
        (bounds, incarnation): (&Bounds, u64),
        is_shared: bool,
    ) -> Option<Outcome> {
        let long_from = u64::from(bounds.now_ms.and(bounds.long_from)?);
        let is_qos0 = header.qos == Qos::AtMostOnce;
        if header.group.is_some() || header.has_reserve {
            return None;
        }
        let lacks_room = |messages: u32, bytes: u64| {
            (bounds.room.as_ref()).is_some_and(|room| {
                room.is_full(Holding {
                    messages: messages.into(),
                    bytes,
                    is_connected: false,
                    spares_quota: bounds.bytes == u64::MAX,
                    incarnation,
                })
            })
        };
        // A full queue deletes the expired and held entries of its index, also for a message that it does not take.
        let has_index = self.indexed_from_s != NO_INDEX;
        if self.tail_entries == DRAINING {
            let goes_on = lacks_room(2 * u32::from(self.messages), 2 * u64::from(self.bytes));
            return match (is_qos0, bounds.queues_qos0) {
                (true, false) if goes_on && !has_index => Some(Outcome::Unqueued),
                (false, _) if goes_on && !has_index => Some(Outcome::Full),
                _ => None,
            };
        }
        if is_qos0 && !bounds.queues_qos0 {
            let is_full = u32::from(self.messages) >= bounds.messages
                || u64::from(self.bytes) >= bounds.bytes
                || lacks_room(self.messages.into(), self.bytes.into());
            return (!(is_full && has_index)).then_some(Outcome::Unqueued);
        }
        let len = header.value_len(message) as u64;
        let (messages, bytes) = (u32::from(self.messages) + 1, u64::from(self.bytes) + len);
        // Only the whole head can be marked.
        if lacks_room(messages, bytes) {
            return None;
        }
        let lowered = is_qos0.then(|| bounds.clone().for_qos0());
        let bounds = lowered.as_ref().unwrap_or(bounds);
        if messages > bounds.messages || bytes > bounds.bytes {
            let may_drop = has_index || is_qos0 && bounds.drops_oldest_qos0;
            return (!may_drop).then_some(Outcome::Full);
        }
        let expires_ms = message.expires_ms();
        let becomes_full = messages == bounds.messages || bytes == bounds.bytes;
        let read_len = if is_shared { 1 } else { len };
        let tail_entries = u64::from(self.tail_entries) + read_len.div_ceil(BYTES_PER_ENTRY);
        if becomes_full && (has_index || expires_ms.is_some())
            || tail_entries >= long_from.min(SPREAD_MAX)
        {
            return None;
        }
        let next_seq = self.next_seq() + 1;
        let mut indexed_from_s = match (self.indexed_from_s, expires_ms) {
            (from_s, None) => from_s,
            (NO_INDEX, at_ms) => seconds(at_ms),
            (NOT_INDEXED, _) => return None,
            (from_s, Some(at_ms)) => (at_ms >= u64::from(from_s) * 1_000).then_some(from_s)?,
        };
        if indexed_from_s != NO_INDEX && Block::of(next_seq) != Block::of(self.next_seq()) {
            indexed_from_s = NOT_INDEXED;
        }
        Some(Outcome::Appended(Self {
            next_seq: next_seq.try_into().ok()?,
            bytes: bytes.try_into().ok()?,
            indexed_from_s,
            messages: messages.try_into().ok()?,
            tail_entries: tail_entries.try_into().ok()?,
        }))
    }

    /// Writes the cursor and the index if the next entry is the first that needs them. Returns the time of the queue's
    /// first purge in the second case.
    pub(super) fn prepare_append(
        self,
        rows: &mut Rows<'_>,
        (prefix, incarnation): (&Prefix, u64),
        expires_ms: Option<u64>,
    ) -> Option<u64> {
        if self.next_seq == 0 {
            let cursor = Cursor {
                is_indexed: true,
                ..Cursor::start()
            };
            rows.put(META, prefix.cursor(incarnation), cursor.encode());
        }
        let due_ms = expires_ms.filter(|_| self.indexed_from_s == NO_INDEX);
        if due_ms.is_some() {
            let block = prefix.block(incarnation, Block::of(self.next_seq()));
            rows.put(META, block, Block { due_ms, held: 0 }.encode());
            let root = IndexRoot {
                due_ms,
                ..IndexRoot::default()
            };
            rows.put(DEADLINE, prefix.due_purge(), root.encode());
        }
        due_ms
    }
}

/// The value of [`SmallHead::indexed_from_s`] for a queue with an index.
fn seconds(from_ms: Option<u64>) -> u32 {
    let from_s = from_ms.and_then(|it| u32::try_from(it.div_ceil(1_000)).ok());
    from_s.map_or(NOT_INDEXED, |it| it.max(NO_INDEX + 1))
}
