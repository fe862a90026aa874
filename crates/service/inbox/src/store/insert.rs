//! Adds messages to queues. This writes one row per session and message.

use std::sync::Arc;

use bifrust_kv::Rows;
use bifrust_model::{ClientId, Message, Qos, SessionKey, TenantNumber, Topic};
use bifrust_planted::{planted, ranges::Fault};

use super::command::{Bounds, Insert, InsertMoved, InsertRetained, Keyed, Target};
use super::entry_values::EntryValues;
use super::head::{Head, readable};
use super::heads::{Heads, Named};
use super::purge::Budget;
use super::queue::Summary;
use super::tidy::keep_waiting;
use super::usage_counters::Queued;
use super::{Effect, Overflow, Reply, limits, pages};
use crate::Delivery;
use crate::schema::{BODY, EntryHeader, EntryRow, META, Seen, SeenWills};

/// Number of new QoS 2 publishers of a session after which records that are no longer needed are
/// deleted.
const PUBLISHERS_BETWEEN_TIDIES: u32 = 256;

/// Queues one message for many sessions. Skips sessions that have ended.
pub(super) fn apply(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    mut command: Insert,
    effects: &mut Vec<Effect>,
) -> Reply {
    let mut values = EntryValues::new(&command.message, command.targets.len());
    if command.is_stored_once.0 && command.targets.len() > 1 {
        sort_by_key(&mut command.targets);
        values.share_payload();
    }
    effects.reserve(command.targets.len());
    // The session of the previous target, if it has just accepted the key. Further copies for this
    // session are then accepted too.
    let mut taking: Option<ClientId> = None;
    let (mut refusing, mut members) = (Vec::new(), Vec::new());
    let mut budget = Budget::new();
    for mut target in command.targets {
        let named = Named {
            tenant: command.tenant,
            client: &target.client,
        };
        let found = heads
            .find(rows, named)
            .filter(|head| head.meta.incarnation == target.incarnation);
        let Some(head) = found else {
            // Its own subscriptions ended with the session, but a group goes on.
            effects.extend(target.header.group.map(|group| Effect::MemberEnded {
                member: SessionKey {
                    tenant: command.tenant,
                    client: target.client,
                },
                incarnation: target.incarnation,
                group,
                message: command.message.clone(),
            }));
            continue;
        };
        let copy = (&*command.message, target.header.qos);
        let mut bounds = limits::for_message(head, command.bounds, copy, command.key);
        let has_reserve = std::mem::take(&mut target.header.has_reserve);
        if has_reserve {
            bounds = limits::with_reserve(bounds);
        }
        budget.allow_step();
        let mut place = Place {
            budget: &mut budget,
            tenant: command.tenant,
            client: &target.client,
            bounds,
            head,
        };
        let is_next_copy = taking.as_ref() == Some(&target.client);
        let is_taken = is_next_copy && !planted(Fault::SecondCopiesRefused);
        let key = command.key.filter(|_| !is_taken);
        let header = target.header;
        let before = Queued::of(place.head);
        let has_taken = place.insert(rows, header, key, &mut values, effects);
        // A queue that takes messages beyond its limits must not report itself full because of expired ones.
        place.purge(
            rows,
            |it| limits::is_full(it, command.bounds),
            &mut values,
            effects,
        );
        let after = Queued::of(place.head);
        if limits::refuses(place.head, command.bounds) {
            refusing.push((target.client.clone(), target.incarnation));
        }
        if has_reserve && limits::is_full(place.head, command.bounds) {
            members.push((target.client.clone(), target.incarnation));
        }
        heads.change(command.tenant).queue(before, after);
        if !is_next_copy {
            taking = has_taken.then_some(target.client);
        }
    }
    values.finish(rows);
    Reply::of_insert(refusing, members)
}

/// Sorts targets like the keys of their rows. The copies for one session keep their order.
pub(crate) fn sort_by_key(targets: &mut [Target]) {
    targets.sort_by(|one, other| one.client.as_str().cmp(other.client.as_str()));
}

/// Queues retained messages for one session, in order, until the queue is full.
pub(super) fn retained(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: InsertRetained,
    effects: &mut Vec<Effect>,
) -> Reply {
    let owned = heads.owned(rows, &command.session, command.epoch);
    let Some(head) = owned else {
        return Reply::Fenced;
    };
    let place = Place {
        budget: &mut Budget::new(),
        tenant: command.session.tenant,
        client: &command.session.client,
        bounds: limits::of_session(head, command.bounds),
        head,
    };
    let (reply, before, after) = place.fill(rows, command.messages, effects);
    heads.change(command.session.tenant).queue(before, after);
    reply
}

/// Queues messages of another member of their group, in order, until the queue is half full. The other half is left for
/// new messages.
pub(super) fn moved(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: InsertMoved,
    effects: &mut Vec<Effect>,
) -> Reply {
    let head = heads.get(rows, &command.session);
    let is_connected = |head: &&mut Head| {
        head.meta.incarnation == command.incarnation && head.meta.owner.is_some()
    };
    let Some(head) = head.filter(is_connected) else {
        return Reply::Fenced;
    };
    let mut bounds = limits::of_session(head, command.bounds);
    let first = command.messages.first();
    let first = first.map_or(0, |(header, message)| header.value_len(message) as u64);
    bounds.messages = bounds.messages.div_ceil(2);
    bounds.drops_held = false;
    bounds.bytes = bounds.bytes.min(first.max(bounds.bytes / 2));
    let place = Place {
        budget: &mut Budget::new(),
        tenant: command.session.tenant,
        client: &command.session.client,
        bounds,
        head,
    };
    let (reply, before, after) = place.fill(rows, command.messages, effects);
    heads.change(command.session.tenant).queue(before, after);
    reply
}

/// The record of what a session has accepted from a publisher.
enum Taken {
    Publishes(Seen),
    Wills(SeenWills),
}

impl Taken {
    fn is_new(&self) -> bool {
        match self {
            Self::Publishes(seen) => seen.is_new(),
            Self::Wills(seen) => seen.connections.is_empty(),
        }
    }

    fn contains(&self, generation: u64) -> bool {
        match self {
            Self::Publishes(seen) => seen.contains(generation),
            Self::Wills(seen) => seen.connections.contains(&generation),
        }
    }
}

/// A session that gets a message.
struct Place<'a> {
    tenant: TenantNumber,
    client: &'a ClientId,
    head: &'a mut Head,
    budget: &'a mut Budget,
    bounds: Bounds,
}

impl Place<'_> {
    /// Queues messages until one finds no room. Also returns what the queue had before and after.
    fn fill(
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

    /// Adds to the previous effect if it can, so that a broadcast to many offline sessions has only one.
    fn note_unqueued(&self, effects: &mut Vec<Effect>) {
        match effects.last_mut() {
            Some(Effect::Unqueued { tenant, copies }) if *tenant == self.tenant => *copies += 1,
            _ => effects.push(Effect::Unqueued {
                tenant: self.tenant,
                copies: 1,
            }),
        }
    }

    /// Queues or delivers the message. Returns whether the session has newly accepted the key.
    fn insert(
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
            self.note_unqueued(effects);
            return false;
        }
        let publisher = &message.publisher;
        let taken = key.map(|keyed| self.taken(rows, publisher, keyed));
        if let (Some(taken), Some(keyed)) = (&taken, key)
            && taken.contains(keyed.key.generation)
            && !planted(Fault::MessagesTakenAgain)
        {
            return false;
        }
        let len = header.value_len(message);
        if !is_unqueued && !self.make_room(rows, (header.qos, len), values, effects) {
            // The newest entry may have been dropped. Its number must not be used again after a restart.
            self.head.note_progress(rows);
            let topic = Some(message.topic.clone());
            self.overflow(header.qos, Overflow::Newest, topic, effects);
            return false;
        }
        let has_taken = key.is_some();
        if let (Some(taken), Some(keyed)) = (taken, key) {
            if taken.is_new() {
                self.note_publisher(effects);
            }
            self.note_taken(rows, publisher, keyed, taken);
        }
        if is_unqueued {
            self.deliver((0, false), header, message, effects);
            return has_taken;
        }
        self.append(rows, (header, len), values, effects);
        has_taken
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
        if header.group.is_some() {
            self.note_group_entry(&header, effects);
        }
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
            // The leader's survey may have passed the session before the last insert of an earlier version arrived.
            effects.push(Effect::IndexDue(self.session()));
        }
    }

    /// Reports an absent member that gets a message which another member could take.
    fn note_group_entry(&mut self, header: &EntryHeader, effects: &mut Vec<Effect>) {
        self.head.may_have_group_entries = true;
        if self.head.meta.owner.is_none() && !self.head.is_absence_reported && header.is_movable() {
            self.head.is_absence_reported = true;
            effects.push(Effect::MemberAbsent {
                has_just_left: false,
                session: self.session(),
                incarnation: self.head.meta.incarnation,
            });
        }
    }

    /// Reads what this session has accepted from the publisher.
    fn taken(&self, rows: &Rows<'_>, publisher: &ClientId, keyed: Keyed) -> Taken {
        let (prefix, incarnation) = (&self.head.prefix, self.head.meta.incarnation);
        if keyed.key.will().is_some() {
            let row = rows.get(META, &prefix.seen_wills(incarnation, publisher));
            return Taken::Wills(
                row.map(|value| readable(SeenWills::decode(value)))
                    .unwrap_or_default(),
            );
        }
        // A new session of the publisher starts without a record, because its old session can no
        // longer publish.
        let row = rows.get(META, &prefix.seen(incarnation, publisher));
        let seen = row.map(|value| readable(Seen::decode(value)));
        let seen = seen.filter(|seen| seen.session() == keyed.key.session);
        Taken::Publishes(seen.unwrap_or_else(|| Seen::new(keyed.key.session)))
    }

    /// Records that a publish or a will was accepted.
    fn note_taken(&self, rows: &mut Rows<'_>, publisher: &ClientId, keyed: Keyed, taken: Taken) {
        let (prefix, incarnation) = (&self.head.prefix, self.head.meta.incarnation);
        let generation = keyed.key.generation;
        match taken {
            Taken::Publishes(mut seen) => {
                seen.raise_floor(keyed.floor.min(generation));
                seen.note(generation);
                rows.put(META, prefix.seen(incarnation, publisher), seen.encode());
            }
            Taken::Wills(mut seen) => {
                keep_waiting(rows, self.tenant, publisher, &mut seen);
                seen.connections.push(generation);
                let row = prefix.seen_wills(incarnation, publisher);
                rows.put(META, row, seen.encode());
            }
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
    fn purge(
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
    /// message may also remove old ones, if the tenant allows it. A message that will be held removes only expired entries.
    fn make_room(
        &mut self,
        rows: &mut Rows<'_>,
        (qos, bytes): (Qos, usize),
        values: &mut EntryValues<'_>,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let bounds = self.bounds;
        let is_full = |head: &Head| {
            head.messages() >= bounds.messages
                || head.bytes().saturating_add(bytes as u64) > bounds.bytes
        };
        if !is_full(self.head) {
            return true;
        }
        self.purge(rows, is_full, values, effects);
        self.budget.allow_step();
        let may_drop = bytes as u64 <= bounds.bytes
            && !self.head.is_dormant_topic(rows, &values.message.topic);
        let bytes_before = self.head.bytes();
        while may_drop && is_full(self.head) {
            if bounds.drops_held
                && self.budget.is_left()
                && let Some(seq) = self.head.oldest_held(rows)
            {
                self.drop_entry(rows, seq, Overflow::Held, values, effects);
            } else if qos == Qos::AtMostOnce
                && bounds.drops_oldest_qos0
                && let Some(seq) = self.head.oldest_qos0(rows)
            {
                // A queue far above a lowered limit shrinks by a limited step with each new message.
                let has_shrunk = self.head.bytes() + bytes as u64 <= bytes_before;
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

    fn drop_entry(
        &mut self,
        rows: &mut Rows<'_>,
        seq: u64,
        lost: Overflow,
        values: &mut EntryValues<'_>,
        effects: &mut Vec<Effect>,
    ) {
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
