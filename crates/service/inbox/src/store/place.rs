//! Adds a message to the queue of one session, and makes room for it.

use std::sync::Arc;

use bifrust_kv::Rows;
use bifrust_model::{ClientId, Message, Qos, SessionKey, TenantNumber, Topic};

use super::command::{Bounds, Keyed};
use super::entry_values::EntryValues;
use super::head::Head;
use super::purge::Budget;
use super::queue::Summary;
use super::taken::Taken;
use super::usage_counters::Queued;
use super::{Effect, Overflow, Reply, limits, pages};
use crate::Delivery;
use crate::schema::{BODY, EntryHeader, EntryRow};

/// Number of new QoS 2 publishers of a session after which records that are no longer needed are
/// deleted.
const PUBLISHERS_BETWEEN_TIDIES: u32 = 256;

/// Adds to the previous effect if it can, so that a broadcast to many offline sessions has only one.
pub(super) fn note_unqueued(tenant: TenantNumber, effects: &mut Vec<Effect>) {
    match effects.last_mut() {
        Some(Effect::Unqueued { tenant: of, copies }) if *of == tenant => *copies += 1,
        _ => effects.push(Effect::Unqueued { tenant, copies: 1 }),
    }
}

/// A session that gets a message.
pub(super) struct Place<'a> {
    pub(super) tenant: TenantNumber,
    pub(super) client: &'a ClientId,
    pub(super) head: &'a mut Head,
    pub(super) budget: &'a mut Budget,
    pub(super) bounds: Bounds,
    /// Whether the oldest entry makes room for a new message of QoS 1 or 2.
    pub(super) drops_oldest: bool,
}

/// Whether an entry of this size would exceed a limit that somebody has chosen.
#[inline]
fn exceeds(head: &Head, bounds: &Bounds, bytes: usize) -> bool {
    head.messages() >= bounds.messages || head.bytes().saturating_add(bytes as u64) > bounds.bytes
}

impl Place<'_> {
    /// Queues messages until one finds no room. Also returns what the queue had before and after.
    pub(super) fn fill(
        mut self,
        rows: &mut Rows<'_>,
        messages: Vec<(EntryHeader, Arc<Message>)>,
        effects: &mut Vec<Effect>,
    ) -> (Reply, Queued, Queued) {
        let before = Queued::of(self.head);
        let mut taken = 0;
        for (header, message) in messages {
            let values = &mut EntryValues::new(&message, 1);
            let entry = (header.qos, header.value_len(&message));
            if header.qos > Qos::AtMostOnce && !self.make_room(rows, entry, values, effects) {
                break;
            }
            self.insert(rows, header, None, values, effects);
            taken += 1;
        }
        let end = self.head.tail.next_seq();
        (Reply::Taken { taken, end }, before, Queued::of(self.head))
    }

    /// Queues or delivers the message. Returns whether the session has newly accepted the key.
    pub(super) fn insert(
        &mut self,
        rows: &mut Rows<'_>,
        header: EntryHeader,
        key: Option<Keyed>,
        values: &mut EntryValues<'_>,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let message = values.message;
        let is_unqueued = header.qos == Qos::AtMostOnce && self.head.meta.owner.is_some();
        if header.qos == Qos::AtMostOnce && !is_unqueued && !self.bounds.queues_qos0 {
            note_unqueued(self.tenant, effects);
            return false;
        }
        let publisher = &message.publisher;
        let session = (&self.head.prefix, self.head.meta.incarnation);
        let taken = key.map(|keyed| Taken::read(rows, session, publisher, keyed));
        if taken.as_ref().is_some_and(Taken::has_message) {
            return false;
        }
        let len = header.value_len(message);
        if !is_unqueued && !self.make_room(rows, (header.qos, len), values, effects) {
            // The newest entry may have been dropped. Its number must not be used again after a restart.
            self.head.note_progress(rows);
            let topic = Some(message.topic.clone());
            self.overflow(header.qos, Overflow::Newest, topic, effects);
            if header.qos > Qos::AtMostOnce && !self.is_loss_chosen(len) {
                let is_held = self.head.is_dormant_topic(rows, &message.topic);
                self.mark(rows, is_held, effects);
            }
            return false;
        }
        let has_taken = key.is_some();
        if let Some(taken) = taken {
            if taken.is_new() {
                self.note_publisher(effects);
            }
            taken.write(rows, self.tenant, publisher);
        }
        if is_unqueued {
            self.deliver((0, false), header, message, effects);
            return has_taken;
        }
        self.append(rows, (header, len), values, effects);
        has_taken
    }

    /// Whether somebody has chosen that the queue, which has no room for an entry of this size, loses a message.
    fn is_loss_chosen(&self, bytes: usize) -> bool {
        self.head.meta.limits.drops_oldest || exceeds(self.head, &self.bounds, bytes)
    }

    fn mark(&mut self, rows: &mut Rows<'_>, is_held: bool, effects: &mut Vec<Effect>) {
        let (now_ms, session) = (self.bounds.now_ms.unwrap_or(0), self.session());
        (self.head).mark_full(rows, (now_ms, is_held), session, effects);
    }

    /// Writes an entry of this length, for which the queue has room.
    fn append(
        &mut self,
        rows: &mut Rows<'_>,
        (header, len): (EntryHeader, usize),
        values: &mut EntryValues<'_>,
        effects: &mut Vec<Effect>,
    ) {
        let (message, is_indexed) = (values.message, self.bounds.now_ms.is_some());
        if is_indexed {
            self.head.skip_used_ids(rows);
        }
        let has_old_entries = !self.head.is_indexed() && self.head.messages() > 0;
        self.head
            .set_indexed(rows, self.bounds.long_from.is_some() && !has_old_entries);
        let seq = self.head.tail.push(Summary {
            qos: header.qos,
            weight: len as u64,
            is_shared: values.is_sharing(),
            is_movable: header.is_movable(),
        });
        let is_held = self.head.is_dormant_topic(rows, &message.topic);
        let expires_ms = message.expires_ms().filter(|_| is_indexed);
        if let Some(at_ms) = self.head.index_entry(rows, seq, expires_ms, is_held) {
            let session = self.session();
            effects.push(Effect::PurgeDue { session, at_ms });
        }
        let row = self.head.prefix.entry(self.head.meta.incarnation, seq);
        let is_connected = self.head.meta.owner.is_some();
        let value = values.get(&header, &row, is_connected);
        if is_connected {
            // The numbers of a queue are never used again, so the row is new.
            rows.put_brief(BODY, row, value);
            self.deliver((seq, is_held), header, message, effects);
        } else {
            rows.put(BODY, row, value);
        }
        self.limit_tail(rows, seq, effects);
    }

    /// Keeps the tail short after it has got the entry `seq`.
    fn limit_tail(&mut self, rows: &mut Rows<'_>, seq: u64, effects: &mut Vec<Effect>) {
        let Some(long_from) = self.bounds.long_from else {
            return;
        };
        if self.head.is_indexed() {
            if self.head.shorten_tail(rows, long_from) {
                effects.push(Effect::BecameLong(self.session()));
            }
        } else if self.head.tail_reaches(long_from)
            && seq.is_multiple_of(pages::step_of(long_from).into())
        {
            // The leader's survey may have passed the session before an old log entry added an entry without an index.
            effects.push(Effect::IndexDue(self.session()));
        }
    }

    /// Counts a new publisher. After many of them, schedules a check for records that are no longer
    /// needed.
    fn note_publisher(&mut self, effects: &mut Vec<Effect>) {
        self.head.new_publishers += 1;
        if self.head.new_publishers >= PUBLISHERS_BETWEEN_TIDIES {
            self.head.new_publishers = 0;
            effects.push(Effect::TidyDue {
                session: self.session(),
                incarnation: self.head.meta.incarnation,
            });
        }
    }

    /// Deletes expired entries while room `is_needed`.
    pub(super) fn purge(
        &mut self,
        rows: &mut Rows<'_>,
        is_needed: impl Fn(&Head) -> bool,
        values: &mut EntryValues<'_>,
        effects: &mut Vec<Effect>,
    ) {
        let Some(now_ms) = self.bounds.now_ms else {
            return;
        };
        let release = |rows: &mut Rows<'_>, key: &_, value| values.release(rows, key, value);
        let messages = self
            .head
            .purge(rows, now_ms, self.budget, is_needed, release);
        if messages > 0 {
            let session = self.session();
            effects.push(Effect::Expired { session, messages });
        }
    }

    /// Returns whether the queue has room for an entry. Expired entries make room first, and then held ones. A new QoS 0
    /// message may also remove old ones of QoS 0 if the tenant allows it, and another message any old ones if the session
    /// does. A message that will be held removes only expired entries.
    fn make_room(
        &mut self,
        rows: &mut Rows<'_>,
        (qos, bytes): (Qos, usize),
        values: &mut EntryValues<'_>,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let bounds = self.bounds.clone();
        let is_full =
            |head: &Head| exceeds(head, &bounds, bytes) || limits::lacks_room(head, &bounds);
        if !is_full(self.head) {
            return true;
        }
        self.purge(rows, is_full, values, effects);
        self.budget.allow_step();
        let may_drop = bytes as u64 <= bounds.bytes
            && !self.head.is_dormant_topic(rows, &values.message.topic);
        let bytes_before = self.head.bytes();
        while may_drop && is_full(self.head) {
            let has_shrunk = self.head.bytes() + bytes as u64 <= bytes_before;
            // The queue keeps its size, so that one message does not pay for a room that has shrunk.
            if has_shrunk && !exceeds(self.head, &bounds, bytes) {
                return true;
            }
            if bounds.drops_held
                && self.budget.is_left()
                && let Some(seq) = self.head.oldest_held(rows)
            {
                let is_chosen = self.is_loss_chosen(bytes);
                let dropped = self.drop_entry(rows, seq, Overflow::Held, values, effects);
                if dropped > Qos::AtMostOnce && !is_chosen {
                    self.mark(rows, true, effects);
                }
            } else if let Some(seq) = self.oldest_to_drop(rows, qos) {
                // A queue far above a lowered limit shrinks by a limited step with each new message.
                if bounds.long_from.is_some() && has_shrunk && !self.budget.is_left() {
                    return true;
                }
                self.drop_entry(rows, seq, Overflow::Oldest, values, effects);
            } else {
                break;
            }
        }
        !is_full(self.head)
    }

    /// The entry that may make room for a new message of this QoS.
    fn oldest_to_drop(&mut self, rows: &Rows<'_>, qos: Qos) -> Option<u64> {
        match qos {
            Qos::AtMostOnce if self.bounds.drops_oldest_qos0 => self.head.oldest_qos0(rows),
            Qos::AtLeastOnce | Qos::ExactlyOnce if self.drops_oldest => {
                self.head.oldest_droppable(rows)
            }
            _ => None,
        }
    }

    /// Returns the QoS of the entry.
    fn drop_entry(
        &mut self,
        rows: &mut Rows<'_>,
        seq: u64,
        lost: Overflow,
        values: &mut EntryValues<'_>,
        effects: &mut Vec<Effect>,
    ) -> Qos {
        let row = self.head.prefix.entry(self.head.meta.incarnation, seq);
        // The row is deleted in any case, so a damaged one must not stop the range.
        let value = rows.get(BODY, &row).unwrap_or_default();
        let topic = EntryRow::decode(value.clone()).ok();
        let topic = topic.map(|row| row.entry.message.topic.clone());
        let qos = self
            .head
            .entry(rows, seq)
            .map_or(Qos::AtMostOnce, |it| it.qos);
        self.budget.spend(value.len());
        values.release(rows, &row, value);
        self.head.delete_entry(rows, seq, row);
        if lost == Overflow::Held || self.bounds.long_from.is_some() {
            self.head.note_progress(rows);
        }
        self.overflow(qos, lost, topic, effects);
        qos
    }

    fn deliver(
        &self,
        (seq, is_held): (u64, bool),
        header: EntryHeader,
        message: &Arc<Message>,
        effects: &mut Vec<Effect>,
    ) {
        let Some(to) = self.head.meta.owner else {
            return;
        };
        effects.push(Effect::Deliver {
            session: self.session(),
            to,
            epoch: self.head.meta.epoch,
            delivery: Delivery {
                seq,
                qos: header.qos,
                retain: header.retain,
                source: header.source(),
                subscription_ids: header.ids,
                message: message.clone(),
                possibly_sent: false,
                is_held,
                has_own_limits: self.head.meta.limits != Default::default(),
            },
        });
    }

    fn overflow(&self, qos: Qos, lost: Overflow, topic: Option<Topic>, effects: &mut Vec<Effect>) {
        effects.push(Effect::Overflowed {
            session: self.session(),
            qos,
            lost,
            topic,
        });
    }

    fn session(&self) -> SessionKey {
        SessionKey {
            tenant: self.tenant,
            client: self.client.clone(),
        }
    }
}
