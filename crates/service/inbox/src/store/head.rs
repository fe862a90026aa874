//! The state of a session in use. It is derived from the session's rows and kept in memory, so that
//! queueing and settling messages need no reads.

use std::collections::{BTreeMap, BTreeSet};

use bifrust_kv::Rows;
use bifrust_model::SessionKey;
use bifrust_model::record::RecordError;
use bifrust_storage::Direction;
use bytes::Bytes;

use super::index::Index;
use super::queue::{Queue, Summary};
use super::row_source::RowSource;
use crate::schema::{
    BODY, Block, Cursor, DEADLINE, Entry, EntryRow, Inbound, META, Meta, Prefix, SUB,
    SessionDeadline, SubscriptionRow, number_at_end,
};

/// Number of settled entries after which the cursor is written again, so that scans skip their
/// deleted rows.
const CURSOR_LAG: u64 = 64;

/// The state of a session.
#[derive(Debug)]
pub(crate) struct Head {
    pub(crate) prefix: Prefix,
    pub(crate) meta: Meta,
    pub(crate) deadline: SessionDeadline,
    /// The entries that are not [paged](super::pages). A short queue has no others.
    pub(crate) tail: Queue,
    pub(super) index: Option<Box<Index>>,
    /// Entries with a received PUBREC that still wait for PUBCOMP.
    pub(crate) received: BTreeSet<u64>,
    pub(crate) inbound: BTreeMap<u16, Inbound>,
    pub(crate) next_generation: u64,
    /// Number of subscriptions; `None` until it is needed.
    pub(crate) subscriptions: Option<u32>,
    /// Number of ended subscriptions whose group may have messages for the session; `None` until it is needed.
    pub(crate) left_groups: Option<u32>,
    /// New publishers since the last check for records that are no longer needed. Not stored in
    /// rows.
    pub(crate) new_publishers: u32,
    /// The cursor as it is stored.
    cursor: Cursor,
}

impl Head {
    /// A new session, whose rows the caller will write.
    pub(crate) fn new(prefix: Prefix, meta: Meta, deadline: SessionDeadline) -> Self {
        let cursor = Cursor::start();
        Self {
            prefix,
            meta,
            deadline,
            tail: Queue::starting_at(cursor.next_seq),
            index: None,
            received: BTreeSet::new(),
            inbound: BTreeMap::new(),
            next_generation: cursor.next_generation,
            subscriptions: Some(0),
            left_groups: None,
            new_publishers: 0,
            cursor,
        }
    }

    /// Reads the state from the session's rows; `None` if there is no such session. The keys of each keyspace ascend.
    pub(super) fn load(rows: &mut impl RowSource, session: &SessionKey) -> Option<Self> {
        let mut head = Self::load_fixed_rows(rows, session)?;
        head.load_received(rows);
        head.load_inbound(rows);
        head.load_index(rows);
        head.load_tail(rows);
        Some(head)
    }

    /// Reads only what changes of the index need.
    pub(super) fn load_without_tail(mut rows: &Rows<'_>, session: &SessionKey) -> Option<Self> {
        let mut head = Self::load_fixed_rows(&mut rows, session)?;
        head.load_index(&mut rows);
        Some(head)
    }

    fn load_fixed_rows(rows: &mut impl RowSource, session: &SessionKey) -> Option<Self> {
        let prefix = Prefix::new(session);
        let meta = readable(Meta::decode(rows.get(META, &prefix.meta())?));
        let deadline = rows.get(DEADLINE, &prefix.due_session()).map_or_else(
            || SessionDeadline::of(&meta),
            |value| readable(SessionDeadline::decode(value)),
        );
        let cursor = rows
            .get(META, &prefix.cursor(meta.incarnation))
            .map_or_else(Cursor::start, |value| readable(Cursor::decode(value)));
        Some(Self {
            cursor,
            subscriptions: None,
            left_groups: None,
            ..Self::new(prefix, meta, deadline)
        })
    }

    fn load_index(&mut self, rows: &mut impl RowSource) {
        let (incarnation, first_block) = (self.meta.incarnation, self.cursor.first_block);
        self.index = Index::load(rows, &self.prefix, incarnation, first_block);
    }

    /// No entry of the tail has a lower number.
    pub(super) fn tail_start(&self) -> u64 {
        self.totals().map_or(self.cursor.first_seq, |it| it.end)
    }

    fn load_received(&mut self, rows: &mut impl RowSource) {
        let range = self.prefix.all_received(self.meta.incarnation);
        rows.each(META, &range, |key, _| {
            self.received
                .insert(number_at_end(&key).unwrap_or_else(|| damaged("received key")));
        });
    }

    fn load_tail(&mut self, rows: &mut impl RowSource) {
        let incarnation = self.meta.incarnation;
        self.tail = Queue::starting_at(self.tail_start());
        let range = self.prefix.entries_from(incarnation, self.tail_start());
        rows.each(BODY, &range, |key, value| {
            let (seq, entry) = entry_of_row(&key, &value);
            self.tail.restore(seq, entry);
        });
        let after_received = self.received.last().map_or(0, |seq| seq + 1);
        self.tail.skip_to(self.cursor.next_seq.max(after_received));
    }

    fn load_inbound(&mut self, rows: &mut impl RowSource) {
        let range = self.prefix.all_inbound(self.meta.incarnation);
        self.next_generation = self.cursor.next_generation;
        rows.each(META, &range, |key, value| {
            let id = key
                .last_chunk::<2>()
                .unwrap_or_else(|| damaged("inbound key"));
            let inbound = readable(Inbound::decode(value));
            self.next_generation = self.next_generation.max(inbound.generation + 1);
            self.inbound.insert(u16::from_be_bytes(*id), inbound);
        });
    }

    /// Number of active subscriptions. Counts the rows on the first call only.
    pub(crate) fn count_subscriptions(&mut self, rows: &Rows<'_>) -> u32 {
        if let Some(count) = self.subscriptions {
            return count;
        }
        let range = self.prefix.all_subscriptions(self.meta.incarnation);
        let found = rows.range(SUB, range.start(), range.end(), Direction::Forward);
        let stand = found.filter(|(_, value)| {
            let row = readable(SubscriptionRow::decode(value.clone()));
            !row.is_leaving
        });
        let count = u32::try_from(stand.count()).unwrap_or(u32::MAX);
        self.subscriptions = Some(count);
        count
    }

    /// The lowest inbound generation that is not released. Lower ones are never repeated.
    pub(crate) fn floor(&self) -> u64 {
        let open = self.inbound.values().map(|inbound| inbound.generation);
        open.min().unwrap_or(self.next_generation)
    }

    /// See [`Cursor::is_indexed`].
    pub(super) fn is_indexed(&self) -> bool {
        self.cursor.is_indexed
    }

    pub(super) fn has_no_cursor(&self) -> bool {
        self.cursor == Cursor::start()
    }

    pub(super) fn set_indexed(&mut self, rows: &mut Rows<'_>, is_indexed: bool) {
        if is_indexed != self.cursor.is_indexed {
            self.put_cursor(
                rows,
                Cursor {
                    is_indexed,
                    ..self.cursor.clone()
                },
            );
        }
    }

    pub(crate) fn write_meta(&self, rows: &mut Rows<'_>) {
        rows.put(META, self.prefix.meta(), self.meta.encode());
    }

    pub(crate) fn write_deadline(&self, rows: &mut Rows<'_>) {
        rows.put(DEADLINE, self.prefix.due_session(), self.deadline.encode());
    }

    /// Writes the cursor if it is outdated.
    pub(crate) fn note_progress(&mut self, rows: &mut Rows<'_>) {
        if self.is_cursor_outdated() {
            self.write_cursor(rows);
        }
    }

    /// Whether the next numbers can no longer be derived from other rows, or scans would meet many deleted entries.
    pub(super) fn is_cursor_outdated(&self) -> bool {
        let next_seq = self.tail.next_seq();
        let newest = next_seq.saturating_sub(1);
        let newest_has_row = self.tail.get(newest).is_some() || self.received.contains(&newest);
        let says_seq = newest_has_row || self.cursor.next_seq == next_seq;
        let newest_generation = self.next_generation.saturating_sub(1);
        let says_generation = self.cursor.next_generation == self.next_generation
            || self
                .inbound
                .values()
                .any(|inbound| inbound.generation == newest_generation);
        let lags = self.first_seq().saturating_sub(self.cursor.first_seq) >= CURSOR_LAG;
        !says_seq || !says_generation || lags
    }

    /// Writes the cursor if it has changed.
    pub(crate) fn write_cursor(&mut self, rows: &mut Rows<'_>) {
        let mut first_block = self.cursor.first_block;
        if self.cursor.is_indexed {
            let lowest = self.index.as_ref().and_then(|it| it.first_block());
            first_block = Block::of(self.first_seq()).min(lowest.unwrap_or(u64::MAX));
        }
        let cursor = Cursor {
            first_block,
            first_seq: self.first_seq(),
            next_seq: self.tail.next_seq(),
            next_generation: self.next_generation,
            ..self.cursor.clone()
        };
        self.put_cursor(rows, cursor);
    }

    /// The number of the latest rollback after which the session was reconciled.
    pub(crate) fn rollback(&self) -> u64 {
        self.cursor.rollback
    }

    /// Records that the session was reconciled after a rollback. Leaves out the next entry numbers: the client may hold
    /// the packet identifiers of lost QoS 2 messages, and would take new messages with these identifiers for repetitions.
    /// The subscriptions do not tell whether it does, because a QoS 2 subscription may be lost too.
    pub(crate) fn note_rollback(&mut self, rows: &mut Rows<'_>, rollback: u64) {
        let mut skipped_from = self.cursor.skipped_from.clone();
        skipped_from.push(self.tail.next_seq());
        self.tail.skip_to(self.tail.next_seq() + Cursor::SKIPPED);
        skipped_from.retain(|from| *from > self.first_seq());
        let cursor = Cursor {
            first_seq: self.first_seq(),
            next_seq: self.tail.next_seq(),
            next_generation: self.next_generation,
            rollback,
            skipped_from,
            ..self.cursor
        };
        self.put_cursor(rows, cursor);
    }

    fn put_cursor(&mut self, rows: &mut Rows<'_>, cursor: Cursor) {
        if cursor != self.cursor {
            rows.put(
                META,
                self.prefix.cursor(self.meta.incarnation),
                cursor.encode(),
            );
            self.cursor = cursor;
        }
    }

    /// Approximate memory use in bytes.
    pub(crate) fn weight(&self) -> usize {
        const IN_A_TREE: usize = 48;
        size_of::<Self>()
            + 2 * self.prefix.as_bytes().len()
            + size_of_val(&self.meta.certificates[..])
            + self.tail.slots() * 4
            + self.index.as_ref().map_or(0, |it| it.weight())
            + (self.received.len() + self.inbound.len()) * IN_A_TREE
    }
}

/// The number and the summary of the entry in a row.
pub(super) fn entry_of_row(key: &[u8], value: &Bytes) -> (u64, Summary) {
    let entry = Summary {
        qos: Entry::peek_qos(value).unwrap_or_else(|| damaged("entry")),
        weight: EntryRow::peek_len(value) as u64,
        is_shared: EntryRow::peek_shared(value).is_some(),
        is_movable: Entry::peek_movable(value),
    };
    (
        number_at_end(key).unwrap_or_else(|| damaged("entry key")),
        entry,
    )
}

/// Returns the decoded row. Panics if the row is damaged, which stops the range: continuing would
/// lose the row's data.
pub(super) fn readable<T>(read: Result<T, RecordError>) -> T {
    read.unwrap_or_else(|error| panic!("a stored row of a persistent session is damaged: {error}"))
}

pub(super) fn damaged<T>(what: &str) -> T {
    panic!("a stored row of a persistent session is damaged: {what}")
}
