//! Dormant subscriptions, and the entries that are held for them.
//!
//! A held entry keeps its place in the queue. Its mark says that the entry was never sent, so it may expire or be
//! dropped. The mark is no permission check: the connection judges each entry, and corrects the mark before it sends
//! the entry or passes over it. Only entries that the stored subscriptions prove dormant are [skipped](super::skipping).

use bifrust_kv::Rows;
use bifrust_model::{Topic, TopicFilter};
use bifrust_storage::Direction;
use bytes::Bytes;

use super::command::{Hold, ReserveId, SetDormant};
use super::head::{Head, readable};
use super::heads::Heads;
use super::{Effect, Reply, subscribe};
use crate::schema::{Block, Prefix, SUB, SubscriptionRow};

/// With more subscriptions, an insert does not compare them with its topic, and leaves the mark to the connection.
/// Commands depend on this number.
pub(super) const COMPARED_MAX: usize = 256;

pub(super) fn set(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: &SetDormant,
    effects: &mut Vec<Effect>,
) -> Reply {
    let Some(head) = heads.owned(rows, &command.session, command.epoch) else {
        return Reply::Fenced;
    };
    let mut change = 0;
    for filter in &command.filters {
        if let Some(mut row) = subscribe::find(head, rows, filter)
            && !row.is_leaving
            && row.dormant != command.mark
        {
            change += i32::from(command.mark.is_some()) - i32::from(row.dormant.is_some());
            row.dormant = command.mark;
            subscribe::put(head, rows, filter, row);
        }
    }
    head.note_subscriptions(rows, change);
    if change < 0 {
        head.close_if_lost(rows);
        head.remind_of_loss(|| command.session.clone(), effects);
    }
    Reply::Done
}

pub(super) fn hold(heads: &mut Heads, rows: &mut Rows<'_>, command: &Hold) -> Reply {
    let Some(head) = heads.owned(rows, &command.session, command.epoch) else {
        return Reply::Fenced;
    };
    // Released entries come before those in flight, so the window no longer tells what was sent.
    head.raise_sent_before(rows, command.sent_before);
    let mut gone = Vec::new();
    for &(seq, is_held) in &command.marks {
        match head.entry(rows, seq) {
            Some(_) => head.change_block(rows, Block::of(seq), |it| it.set_held(seq, is_held)),
            None => gone.push(seq),
        }
    }
    // After a request with an unknown outcome, the connection's subscriptions can differ from the stored ones.
    if let Some(last) = command.marks.iter().filter(|it| it.1).map(|it| it.0).max() {
        head.doubt_marks(rows, last.saturating_add(1));
    }
    Reply::Gone(gone)
}

/// A late repetition finds its entry finished, so it cannot replace a later reservation.
pub(super) fn reserve_id(heads: &mut Heads, rows: &mut Rows<'_>, command: &ReserveId) -> Reply {
    let Some(head) = heads.owned(rows, &command.session, command.epoch) else {
        return Reply::Fenced;
    };
    let seq = command.reserved.seq;
    if head.entry(rows, seq).is_none() {
        return Reply::Gone(vec![seq]);
    }
    head.meta.reserved = Some(command.reserved);
    head.meta.sent_before = head.meta.sent_before.max(seq + 1);
    head.write_meta(rows);
    Reply::Gone(Vec::new())
}

impl Head {
    /// Records a change of subscriptions that has added this many dormant ones.
    pub(super) fn note_subscriptions(&mut self, rows: &mut Rows<'_>, dormant: i32) {
        if let Some(index) = &mut self.index {
            index.filters = None;
        }
        if dormant == 0 {
            return;
        }
        let count = self.dormant_count().saturating_add_signed(dormant);
        if count == 0 {
            // The next estimate no longer allows for entries that the connection has passed over.
            self.raise_sent_before(rows, self.sent_before(rows));
        }
        self.change_root(rows, |root| root.dormant = count);
        if dormant < 0 {
            self.doubt_marks(rows, self.tail.next_seq());
        }
    }

    /// Records that held entries below this number may no longer belong only to dormant subscriptions.
    pub(super) fn doubt_marks(&mut self, rows: &mut Rows<'_>, before: u64) {
        if self.index.is_some() {
            self.change_root(rows, |root| root.exact_from = root.exact_from.max(before));
        }
    }

    pub(super) fn dormant_count(&self) -> u32 {
        self.index.as_ref().map_or(0, |it| it.root.dormant)
    }

    fn raise_sent_before(&mut self, rows: &mut Rows<'_>, seq: u64) {
        if seq > self.meta.sent_before {
            self.meta.sent_before = seq;
            self.write_meta(rows);
        }
    }

    /// Whether dormant subscriptions match the topic, and no others do.
    pub(super) fn is_dormant_topic(&mut self, rows: &Rows<'_>, topic: &Topic) -> bool {
        let Some(index) = self.index.as_mut().filter(|it| it.root.dormant > 0) else {
            return false;
        };
        let read = || read_filters(rows, &self.prefix, self.meta.incarnation);
        is_only_dormant(index.filters.get_or_insert_with(read), topic)
    }
}

/// Whether some of the filters match the topic, and all of these are dormant.
pub(super) fn is_only_dormant(filters: &[(TopicFilter, bool)], topic: &Topic) -> bool {
    let mut matching = filters
        .iter()
        .filter(|(it, _)| it.matches(topic.as_str()))
        .peekable();
    matching.peek().is_some() && matching.all(|(_, is_dormant)| *is_dormant)
}

/// Returns no filters if there are too many.
fn read_filters(rows: &Rows<'_>, prefix: &Prefix, incarnation: u64) -> Vec<(TopicFilter, bool)> {
    let range = prefix.all_subscriptions(incarnation);
    let found = rows.range(SUB, range.start(), range.end(), Direction::Forward);
    let filters = found.filter_map(|(key, value)| {
        let row = readable(SubscriptionRow::decode(value));
        // A copy, because a slice would keep the engine's whole block in memory.
        let filter = prefix.filter_of(&Bytes::copy_from_slice(&key))?;
        (!row.is_leaving).then_some((filter, row.dormant.is_some()))
    });
    let filters: Vec<_> = filters.take(COMPARED_MAX + 1).collect();
    if filters.len() > COMPARED_MAX {
        return Vec::new();
    }
    filters
}
