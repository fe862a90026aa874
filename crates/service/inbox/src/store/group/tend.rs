//! What the leader has a partition do without a client: absent and demoted members, expiry, the rest of a rewind,
//! and the rows of purged messages.

use bifrust_storage::Direction;

use super::{GroupEffect, GroupReply, Work};
use crate::schema::{EntryId, GROUP, GROUP_ENTRY, KeyRange};
use crate::{LoanPush, SeatKey};

/// Rows that are deleted for each unit of the budget, because deleting needs no read.
const DELETES_PER_UNIT: u64 = 2;

impl Work<'_, '_> {
    pub(super) fn tend(&mut self, lost: &[(SeatKey, u64)], ended: &[SeatKey]) -> GroupReply {
        let lost = lost.iter().map(|(key, epoch)| (key, Some(*epoch)));
        for (key, epoch) in lost.chain(ended.iter().map(|key| (key, None))) {
            let number = self.queue.seat_numbers.get(key).copied();
            let Some((number, seat)) =
                number.and_then(|it| Some((it, &self.queue.seats.get(&it)?.row)))
            else {
                continue;
            };
            match (epoch, seat.connection) {
                (Some(epoch), Some(to)) if epoch == seat.turn.epoch => {
                    // The node may only have paused. An idle member sends nothing, and would never notice the loss of its seat.
                    let (ends_session, partition) = (!seat.is_persistent, self.key.clone());
                    self.note(GroupEffect::Lent(LoanPush {
                        partition,
                        to,
                        epoch,
                        loans: Vec::new(),
                        has_backlog: false,
                    }));
                    self.vacate(number, ends_session);
                    // A node counts as lost only after longer than a member may be absent.
                    let now_ms = self.now_ms;
                    self.change_seat(number, |row| row.lapses_ms = Some(now_ms));
                }
                (None, None) => self.vacate(number, true),
                _ => {}
            }
        }
        self.lapse_due();
        self.end_demotions(self.now_ms);
        self.continue_rewind();
        // First, so that members do not wait for a long cleanup.
        self.lend();
        for lane in Vec::from_iter(self.queue.lanes.keys().copied()) {
            self.expire(lane);
            self.delete_garbage(lane);
            self.drop_ended_history(lane);
        }
        if self.has_safeguards && self.queue.head.is_nearly_full() {
            self.sweep(0, |_| false);
        }
        if self.queue.head.declared.is_deleted && self.has_budget() {
            self.delete_rest();
        }
        GroupReply::Done
    }

    fn delete_garbage(&mut self, lane: u16) {
        while let Some(&(first, end)) = self
            .queue
            .lanes
            .get(&lane)
            .and_then(|it| it.row.garbage.first())
            && self.has_budget()
        {
            let next = end.min(first.saturating_add(self.budget as u64 * DELETES_PER_UNIT));
            for id in (first..next).map(|number| EntryId { lane, number }) {
                if !self.is_still_lent(id) {
                    self.rows.delete(GROUP_ENTRY, self.queue.prefix.entry(id));
                }
            }
            self.budget -= (next - first).div_ceil(DELETES_PER_UNIT) as usize;
            let garbage = &mut self.queue.change_lane(lane).row.garbage;
            garbage[0].0 = next;
            garbage.retain(|(first, end)| first < end);
        }
    }

    /// Deletes the records of publishers, and then the last rows of a deleted partition. The rows of members go last and
    /// at once, because their totals must stay right for a queue that is created meanwhile.
    fn delete_rest(&mut self) {
        self.delete_rows(&self.queue.prefix.all_seen(), self.budget);
        if self.has_budget() {
            self.delete_rows(&self.queue.prefix.all_members(), usize::MAX);
            self.delete_rows(&self.queue.prefix.all_imports(), usize::MAX);
            self.queue.write_changes(self.rows);
            for lane in self.queue.lanes.keys() {
                self.rows.delete(GROUP, self.queue.prefix.lane(*lane));
            }
            self.rows.delete(GROUP, self.queue.prefix.head());
            self.queue.is_gone = true;
        }
    }

    fn delete_rows(&mut self, range: &KeyRange, most: usize) {
        let found = self
            .rows
            .range(GROUP, range.start(), range.end(), Direction::Forward);
        for (key, _) in Vec::from_iter(found.take(most)) {
            self.rows.delete(GROUP, key);
            self.spend(0);
        }
    }
}
