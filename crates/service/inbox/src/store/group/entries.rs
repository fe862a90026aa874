//! Adds entries to lanes, and takes them out.

use bifrust_model::{Expiry, Message};
use bifrust_planted::{planted, ranges::Fault};
use bifrust_storage::Direction;

use super::rows::{LANES, SET_ASIDE, WITHHELD};
use super::{Cause, EntryNote, EntryValue, GroupEffect, ReturnedRow, Work};
use crate::schema::{EntryId, GROUP, GROUP_ENTRY, message_len};
use crate::store::head::{damaged, readable};
use crate::store::wire::Row;

/// An entry that is read from its lane.
pub(super) struct Found {
    pub(super) id: EntryId,
    pub(super) value: EntryValue,
}

/// The bytes that a message counts for.
pub(super) fn size_of(message: &Message) -> u32 {
    u32::try_from(message_len(message)).unwrap_or(u32::MAX)
}

impl Work<'_, '_> {
    /// Writes an entry at the end of a lane. The caller updates the totals of the partition.
    pub(super) fn append(&mut self, lane: u16, value: &mut EntryValue) -> EntryId {
        let (message, keeps) = (
            &value.message,
            lane < LANES && self.queue.head.keeps_history(),
        );
        let row = &mut self.queue.change_lane(lane).row;
        let id = EntryId {
            lane,
            number: row.next,
        };
        let is_first = row.messages == 0;
        if is_first {
            (row.published_ms, row.expires_ms) = (message.stamp.millis(), None);
        }
        row.expires_ms = row.expires_ms.into_iter().chain(message.expires_ms()).min();
        let (bytes, mut place) = (u64::from(size_of(message)), None);
        if keeps || row.extension.0.is_some() {
            place = row.place_next(keeps, bytes, message.stamp.millis());
            let (extension, expires_ms) = (row.extend(), message.expires_ms());
            (extension.sweep.iter_mut()).for_each(|it| it.note(expires_ms));
            let lasting = &mut extension.lasting_from.0;
            if keeps && self.tracks_origins {
                lasting.get_or_insert(id.number);
            }
            if expires_ms.is_some() {
                *lasting = lasting.and(Some(id.number + 1));
            }
        }
        row.next += 1;
        row.messages += 1;
        row.bytes += bytes;
        if lane != SET_ASIDE {
            value.note.0 = place.map(EntryNote::Kept);
        }
        self.queue.has_history |= keeps;
        let key = self.queue.prefix.entry(id);
        if lane < LANES && !keeps && !self.queue.seats.is_empty() {
            // The numbers of a lane are never used again, so the row is new.
            self.rows.put_brief(GROUP_ENTRY, key, value.to_row());
        } else {
            self.rows.put(GROUP_ENTRY, key, value.to_row());
        }
        self.queue.list_lane(lane);
        id
    }

    /// Reads an entry; `None` if the salvage of damaged data has lost it.
    pub(super) fn read(&mut self, id: EntryId) -> Option<EntryValue> {
        if let Some((_, value)) = self.inserted.take_if(|(inserted, _)| *inserted == id) {
            return Some(value);
        }
        let row = self.rows.get(GROUP_ENTRY, &self.queue.prefix.entry(id));
        self.spend(row.as_ref().map_or(0, |row| row.len()));
        Some(readable(EntryValue::from_row(row?)))
    }

    /// Reads the first entry of a lane from this one on, whether it waits or not.
    pub(super) fn seek(&mut self, from: EntryId) -> Option<Found> {
        let range = self.queue.prefix.entries_from(from);
        let row = self
            .rows
            .range(GROUP_ENTRY, range.start(), range.end(), Direction::Forward)
            .next();
        self.spend(row.as_ref().map_or(0, |(_, row)| row.len()));
        row.map(|(key, row)| Found {
            id: EntryId::at_end(&key).unwrap_or_else(|| damaged("key of an entry")),
            value: readable(EntryValue::from_row(row)),
        })
    }

    /// Reads the next entry of an ordinary lane. Entries that have come back are the first.
    pub(super) fn peek(&mut self, lane: u16) -> Option<Found> {
        while self.queue.waiting_in(lane) > 0 {
            let state = self.queue.lanes.get(&lane)?;
            let returned = state
                .returned
                .first_key_value()
                .map(|(number, row)| (*number, *row));
            let id = EntryId {
                lane,
                number: returned.map_or(state.row.first, |(number, _)| number),
            };

            if let Some(mut value) = self.read(id) {
                value.returns = returned.map_or(value.returns, |(_, row)| row.returns);
                return Some(Found { id, value });
            }
            let row = &self.queue.lanes.get(&lane)?.row;
            if returned.is_none() && row.may_begin_with_gap() {
                self.skip_gap(lane);
                continue;
            }
            let bytes = returned.map_or_else(
                || row.bytes / row.messages.max(1),
                |(_, row)| row.bytes.into(),
            );
            self.unlist(id, bytes, 0);
            self.queue.subtract(1, bytes);
            self.note_drops(Cause::Damaged, 1);
            if !self.has_budget() {
                break;
            }
        }
        None
    }

    /// Reads the first entry from this number on that is not lent, in a lane that entries leave in any order.
    pub(super) fn search(&mut self, lane: u16, from: u64) -> Option<Found> {
        let first = self
            .queue
            .lanes
            .get(&lane)
            .filter(|it| it.row.messages > 0)?
            .row
            .first;
        let mut number = from.max(first);
        // Without reading their rows, which can be large.
        let is_lent = |number: &u64| lane == WITHHELD && self.queue.lent_withheld.contains(number);
        let found = loop {
            number = (number..).find(|number| !is_lent(number))?;
            let range = self.queue.prefix.entries_from(EntryId { lane, number });
            let Some((key, row)) = self
                .rows
                .range(GROUP_ENTRY, range.start(), range.end(), Direction::Forward)
                .next()
            else {
                break None;
            };
            let id = EntryId::at_end(&key).unwrap_or_else(|| damaged("key of an entry"));
            if !is_lent(&id.number) {
                break Some((id, row));
            }
            number = id.number;
        };
        let Some((id, row)) = found else {
            if from <= first {
                self.write_off(lane);
            }
            return None;
        };
        if from <= first && id.number > first {
            self.queue.change_lane(lane).row.first = id.number;
        }
        self.spend(row.len());
        Some(Found {
            id,
            value: readable(EntryValue::from_row(row)),
        })
    }

    /// Reads the oldest entry of any lane.
    pub(super) fn oldest(&mut self, lane: u16) -> Option<Found> {
        if lane < LANES {
            self.peek(lane)
        } else {
            self.search(lane, 0)
        }
    }

    /// Takes an entry out of its lane. Its row and its part of the partition's totals stay.
    pub(super) fn take(&mut self, found: &Found) {
        let message = &found.value.message;
        let bytes = u64::from(size_of(message));
        self.pass_kept(found, bytes);
        self.unlist(found.id, bytes, message.stamp.millis());
    }

    /// Moves the offset of a lane's first entry behind an entry that is about to be taken.
    #[inline]
    pub(super) fn pass_kept(&mut self, found: &Found, bytes: u64) {
        if let Some(place) = found.value.kept_place() {
            let row = &mut self.queue.change_lane(found.id.lane).row;
            if row.first == found.id.number {
                row.history_mut()
                    .into_iter()
                    .for_each(|it| it.first_offset = place.offset + bytes);
            }
        }
    }

    pub(super) fn unlist(&mut self, id: EntryId, bytes: u64, published_ms: u64) {
        let lane = self.queue.change_lane(id.lane);
        if lane.returned.remove(&id.number).is_some() {
            self.queue.head.returned = self.queue.head.returned.saturating_sub(1);
            self.rows.delete(GROUP, self.queue.prefix.returned(id));
            self.queue.close_entry(id);
        } else {
            let row = &mut lane.row;
            row.messages = row.messages.saturating_sub(1);
            row.bytes = row.bytes.saturating_sub(bytes);
            row.published_ms = published_ms;
            row.first += u64::from(row.first == id.number);
            if row.messages == 0 {
                (row.first, row.bytes) = (row.next, 0);
            }
            if row.extension.0.is_some() {
                self.queue.change_history(id.lane);
            }
        }
        self.queue.list_lane(id.lane);
    }

    /// Puts an entry of an ordinary lane back, before those that were never lent.
    pub(super) fn put_back(&mut self, id: EntryId, row: ReturnedRow) {
        if self.queue.waits_again(id) {
            return self.queue.subtract(1, row.bytes.into());
        }
        self.queue.open_entry(id, row.bytes);
        self.rows
            .put(GROUP, self.queue.prefix.returned(id), row.to_row());
        self.queue.head.returned += 1;
        let lane = self.queue.change_lane(id.lane);
        lane.returned.insert(id.number, row);
        // Reading the entry would cost more than one needless look at the lane.
        lane.row.expires_ms = Some(0);
        self.queue.list_lane(id.lane);
    }

    /// Writes an entry that is in no lane to the end of a lane.
    pub(super) fn move_to(&mut self, lane: u16, mut found: Found) {
        self.release_row(found.id);
        self.append(lane, &mut found.value);
    }

    /// Deletes an entry that is in no lane.
    pub(super) fn delete_entry(&mut self, id: EntryId, bytes: u32) {
        self.release_row(id);
        self.queue.subtract(1, bytes.into());
    }

    #[inline]
    fn release_row(&mut self, id: EntryId) {
        if !self.queue.needs_row(id) && !planted(Fault::FinishedRowsStay) {
            self.rows.delete(GROUP_ENTRY, self.queue.prefix.entry(id));
        }
    }

    /// Deletes an entry from its lane.
    pub(super) fn discard(&mut self, found: &Found, cause: Cause) {
        self.take(found);
        self.delete_entry(found.id, size_of(&found.value.message));
        match cause {
            Cause::Expired => self.expired += 1,
            _ => self.note(GroupEffect::dropped(self.key, cause, &found.value.message)),
        }
    }

    /// Deletes an entry from its lane if it has expired. Returns whether it had.
    pub(super) fn discard_expired(&mut self, found: &Found) -> bool {
        let is_expired = found.value.message.expiry(self.now_ms) == Expiry::Expired;
        if is_expired {
            self.discard(found, Cause::Expired);
        }
        is_expired
    }

    /// Deletes the expired entries at the front of a lane. Those behind an unexpired one need a [sweep](super::sweep).
    pub(super) fn expire(&mut self, lane: u16) {
        let row = self.queue.lanes.get(&lane).map(|lane| &lane.row);
        if row
            .and_then(|row| row.expires_ms)
            .is_none_or(|at_ms| at_ms > self.now_ms)
        {
            return;
        }
        while self.has_budget() {
            let oldest = self.oldest(lane);
            if !oldest
                .as_ref()
                .is_some_and(|found| self.discard_expired(found))
            {
                self.queue.change_lane(lane).row.expires_ms =
                    oldest.and_then(|it| it.value.message.expires_ms());
                return;
            }
        }
    }
}
