//! Adds a published message to a partition, within its limits.

use std::sync::Arc;

use bifrust_model::{ClientId, Message};
use bifrust_planted::{planted, ranges::Fault};
use bytes::Bytes;

use super::entries::size_of;
use super::rows::{LANES, SET_ASIDE, WITHHELD};
use super::{Cause, EntryValue, GroupEffect, GroupInsert, GroupReply, Work};
use crate::schema::{GROUP, Seen, SeenWills};
use crate::store::head::readable;
use crate::store::{Keyed, PublisherRecord, QUEUE_BYTES_AT_QUOTA, Room};

/// Number of new publishers after which the leader looks for records that are no longer needed.
const PUBLISHERS_BETWEEN_CHECKS: u32 = 256;

/// Wills of a publisher that are remembered. A client has at most this many wills that wait.
const WILLS_MAX: usize = 64;

impl Work<'_, '_> {
    pub(super) fn insert(&mut self, insert: GroupInsert) -> GroupReply {
        let GroupInsert {
            message,
            key,
            hash,
            is_beyond_quota,
            room,
        } = insert;
        let room = room.as_deref();
        let record = key.map(|key| self.record_with(&message.publisher, key));
        if matches!(record, Some(None)) && !planted(Fault::MessagesTakenAgain) {
            return self.fullness(room);
        }
        let (lane, bytes, is_closed) = (
            self.lane_of(hash),
            u64::from(size_of(&message)),
            self.queue.head.declared.is_closed,
        );
        // The publisher's node refuses later messages. This one is stored, so its acknowledgement is true even if the
        // reply is lost.
        let is_awaited = self.queue.declaration().refuses_publishers
            && key.is_none_or(|it| it.key.will().is_none());
        let is_bound_by_room = !is_awaited || room.is_some_and(|it| it.binds(&message));
        let has_room = is_closed
            || (!is_bound_by_room || self.finds_room(lane, bytes, room))
                && (self.make_room(lane, bytes, is_beyond_quota)
                    || is_awaited
                    || self.is_below_share(lane, bytes));
        if !has_room || is_beyond_quota && self.queue.head.bytes > QUEUE_BYTES_AT_QUOTA {
            self.note(GroupEffect::dropped(self.key, Cause::Full, &message));
            return self.fullness(room);
        }
        if let Some((key, value, is_new)) = record.flatten() {
            self.rows.put(GROUP, key, value);
            self.count_publisher(is_new);
        }
        if is_closed {
            self.note(GroupEffect::Bypassed(self.key.clone(), message));
        } else {
            self.add(lane, message);
        }
        self.fullness(room)
    }

    pub(super) fn lane_of(&self, hash: u32) -> u16 {
        if self.queue.is_ordered() {
            (hash % u32::from(LANES)) as u16
        } else {
            0
        }
    }

    pub(super) fn add(&mut self, lane: u16, message: Arc<Message>) {
        self.queue.head.messages += 1;
        self.queue.head.bytes += u64::from(size_of(&message));
        let mut value = EntryValue::new(lane, message);
        self.inserted = Some((self.append(lane, &mut value), value));
    }

    fn fullness(&self, room: Option<&Room>) -> GroupReply {
        if (self.queue.head).refuses_publishers(room, || self.has_connection()) {
            GroupReply::Full
        } else {
            GroupReply::Done
        }
    }

    fn fits(&self, bytes: u64) -> bool {
        let (head, declaration) = (&self.queue.head, self.queue.declaration());
        let limits = head.limits();
        // A message may be larger than one partition's part of the limit.
        let bytes_max = if head.messages == 0 {
            declaration.bytes
        } else {
            limits.1
        };
        head.messages < limits.0 && head.bytes + bytes <= bytes_max
    }

    /// Returns whether the partition has room for a message. Expired messages make room first, and then those that no
    /// member takes, unless the group would rather refuse publishers, or the message would be dropped all the same.
    fn make_room(&mut self, lane: u16, bytes: u64, is_beyond_quota: bool) -> bool {
        if self.fits(bytes) {
            return true;
        }
        self.expire(lane);
        if self.has_safeguards && !self.fits(bytes) {
            // The rest of the budget is for displacing and for lending.
            self.sweep(self.budget / 2, |work| work.fits(bytes));
        }
        if self.queue.declaration().refuses_publishers
            || is_beyond_quota && self.queue.head.bytes > QUEUE_BYTES_AT_QUOTA
            || !self.fits_by_displacing(bytes)
        {
            return self.fits(bytes);
        }
        for lane in [WITHHELD, SET_ASIDE] {
            while !self.fits(bytes)
                && self.budget > 0
                && let Some(found) = self.oldest(lane)
            {
                self.discard(&found, Cause::Displaced);
            }
        }
        // A rewound message takes its room along, so dropping until the new one fits could drop all of them.
        let mut freed = 0;
        while self.queue.declaration().options.drops_oldest
            && !self.fits(bytes)
            && freed < bytes.max(1)
            && self.budget > 0
            && let Some(found) = self.lane_to_shorten(lane).and_then(|it| self.peek(it))
        {
            freed += u64::from(size_of(&found.value.message));
            self.discard(&found, Cause::Oldest);
        }
        // If the budget has ended first, the next inserts displace the rest.
        true
    }

    /// The new message's own lane, so that a busy publisher does not push out the messages of quiet ones. Otherwise the
    /// longest lane.
    pub(super) fn lane_to_shorten(&self, own: u16) -> Option<u16> {
        if self.queue.waiting_in(own) > 0 {
            return Some(own);
        }
        let longest = self
            .queue
            .lanes
            .range(..LANES)
            .max_by_key(|(_, lane)| lane.waiting());
        longest.map(|(number, _)| *number)
    }

    /// Whether a message would fit without those that may be dropped for it.
    fn fits_by_displacing(&self, bytes: u64) -> bool {
        let head = &self.queue.head;
        let (mut kept_messages, mut kept_bytes) = (head.messages, head.bytes);
        if self.queue.declaration().options.drops_oldest {
            (kept_messages, kept_bytes) = (
                head.lent,
                self.queue.seats.values().map(|it| it.bytes).sum(),
            );
        } else {
            for number in [WITHHELD, SET_ASIDE] {
                if let Some(lane) = self.queue.lanes.get(&number) {
                    kept_messages = kept_messages.saturating_sub(lane.row.messages);
                    kept_bytes = kept_bytes.saturating_sub(lane.row.bytes);
                }
            }
        }
        let (messages_max, bytes_max) = head.limits();
        kept_messages < messages_max && kept_bytes + bytes <= bytes_max
    }

    /// Whether the member of a lane has less waiting than its share of the limits. Such a lane gets messages up to twice
    /// the limits, so that the lanes of a stuck member do not take the room of all.
    fn is_below_share(&mut self, lane: u16, bytes: u64) -> bool {
        let (head, (messages_max, bytes_max)) = (self.queue.head, self.queue.head.limits());
        if !self.queue.is_ordered()
            || head.messages / 2 >= messages_max
            || (head.bytes + bytes) / 2 > bytes_max
        {
            return false;
        }
        let members = self
            .queue
            .seats
            .values()
            .filter(|seat| seat.offer().is_some())
            .count() as u64;
        let Some(owner) = self.queue.owner_of(lane).filter(|_| members > 1) else {
            return false;
        };
        // The owner of every lane with messages is known.
        let own = self
            .queue
            .lanes
            .values()
            .filter(|lane| lane.owner == Some(owner));
        let (messages, bytes) = own.fold((0, bytes), |sum, it| {
            (sum.0 + it.row.messages, sum.1 + it.row.bytes)
        });
        messages < messages_max / members && bytes <= bytes_max / members
    }

    /// The publisher's record with this publish added: its key, its value and whether it is new. `None` if the partition
    /// has already accepted the publish.
    fn record_with(
        &self,
        publisher: &ClientId,
        Keyed { key, floor }: Keyed,
    ) -> Option<(Bytes, Bytes, bool)> {
        let row_key = self.queue.prefix.seen(publisher, key.will().is_some());
        let row = self.rows.get(GROUP, &row_key);
        let is_new = row.is_none();
        if let Some(connection) = key.will() {
            let mut seen = row
                .map(|row| readable(SeenWills::decode(row)))
                .unwrap_or_default();
            if seen.connections.contains(&connection) {
                return None;
            }
            seen.connections
                .drain(..seen.connections.len().saturating_sub(WILLS_MAX));
            seen.connections.push(connection);
            return Some((row_key, seen.encode(), is_new));
        }
        let seen = row
            .map(|row| readable(Seen::decode(row)))
            .filter(|seen| seen.session() == key.session);
        let mut seen = seen.unwrap_or_else(|| Seen::new(key.session));
        if seen.contains(key.generation) {
            return None;
        }
        seen.raise_floor(floor.min(key.generation));
        seen.note(key.generation);
        Some((row_key, seen.encode(), is_new))
    }

    fn count_publisher(&mut self, is_new: bool) {
        self.queue.head.new_publishers += u32::from(is_new);
        if self.queue.head.new_publishers >= PUBLISHERS_BETWEEN_CHECKS {
            self.queue.head.new_publishers = 0;
            self.note(GroupEffect::ForgetDue(self.key.clone()));
        }
    }

    pub(super) fn forget(&mut self, records: &[PublisherRecord]) -> GroupReply {
        for record in records {
            let key = self
                .queue
                .prefix
                .seen(&record.publisher, record.is_of_wills);
            if self.rows.get(GROUP, &key).as_ref() == Some(&record.value) {
                self.rows.delete(GROUP, key);
            }
        }
        GroupReply::Done
    }
}
