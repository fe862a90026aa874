//! What operators do to a partition: declare, purge, requeue and delete.

use std::ops::Range;

use super::rows::{SET_ASIDE, WITHHELD};
use super::{Cause, Declared, GroupEffect, GroupReply, Work};
use crate::schema::{EntryId, GROUP};
use crate::{Declaration, LoanPush, Purged};

/// Maximum number of purges of a lane whose rows are not deleted yet.
const PURGES_MAX: usize = 16;

impl Work<'_, '_> {
    pub(super) fn declare(&mut self, declaration: Declaration, stamp: u64) -> GroupReply {
        let before = self.queue.head.declared;
        if !before.is_deleted && !before.declaration.allows(&declaration) {
            return GroupReply::Refused;
        }
        let changed = stamp.max(before.changed + 1);
        let created = if before.is_deleted {
            changed
        } else {
            before.created
        };
        self.follow(Declared {
            declaration,
            created,
            changed,
            is_deleted: false,
            is_closed: false,
        })
    }

    pub(super) fn delete(&mut self, stamp: u64) -> GroupReply {
        let before = self.queue.head.declared;
        if before.is_deleted {
            return GroupReply::Missing;
        }
        self.follow(Declared {
            changed: stamp.max(before.changed + 1),
            is_deleted: true,
            is_closed: false,
            ..before
        })
    }

    pub(super) fn follow(&mut self, declared: Declared) -> GroupReply {
        let before = self.queue.head.declared;
        if declared.changed > before.changed {
            // The partition may have missed the deletion of an earlier group.
            if !before.is_deleted && (declared.is_deleted || declared.created != before.created) {
                if !declared.is_deleted {
                    self.wake_members();
                }
                self.clear();
            }
            let (head, new) = (&mut self.queue.head, declared.declaration);
            // When members leave, the others need time for the backlog.
            head.kept_limits = if new.is_automatic && head.messages > 0 {
                head.limits()
            } else {
                (0, 0)
            };
            head.declared = declared;
            if new.order != before.declaration.order {
                self.queue.reorder();
            }
            let is_only_resized = new.is_automatic
                && (before.created, before.is_deleted, before.is_closed)
                    == (declared.created, declared.is_deleted, declared.is_closed);
            if !is_only_resized {
                self.note(GroupEffect::Declared(self.key.clone()));
            }
        }
        GroupReply::Done
    }

    /// Has the connected members report, so that they notice the loss of their seats. The new queue may have the route of
    /// the old one, and then no change of a route tells them.
    fn wake_members(&mut self) {
        for seat in self.queue.seats.values() {
            if let Some(to) = seat.row.connection {
                let push = LoanPush {
                    partition: self.key.clone(),
                    to,
                    epoch: seat.row.turn.epoch,
                    loans: Vec::new(),
                    has_backlog: false,
                };
                self.effects.push(GroupEffect::Lent(push).into());
            }
        }
    }

    /// Deletes all messages and seats.
    fn clear(&mut self) {
        let mut count = 0;
        for number in Vec::from_iter(self.queue.loans.numbers_from(0)) {
            count += u64::from(self.finish_loan(number));
        }
        for lane in Vec::from_iter(self.queue.lanes.keys().copied()) {
            count += self.purge_lane(lane);
        }
        for seat in Vec::from_iter(self.queue.seats.keys().copied()) {
            self.vacate(seat, true);
        }
        let head = &mut self.queue.head;
        (
            head.messages,
            head.bytes,
            head.restored_from,
            head.kept_until_ms,
        ) = (0, 0, 0, 0);
        let cause = if head.declared.is_closed {
            Cause::Abandoned
        } else {
            Cause::Deleted
        };
        self.note_drops(cause, count);
        self.plan(0);
    }

    pub(super) fn purge(&mut self, which: Purged) -> GroupReply {
        let is_chosen = |lane: &u16| (*lane == SET_ASIDE) == (which == Purged::SetAside);
        if self
            .queue
            .lanes
            .values()
            .any(|lane| lane.row.garbage.len() >= PURGES_MAX)
        {
            return GroupReply::Refused;
        }
        let lanes = Vec::from_iter(self.queue.lanes.keys().copied().filter(is_chosen));
        let messages = lanes.into_iter().map(|lane| self.purge_lane(lane)).sum();
        self.note_drops(Cause::Purged, messages);
        GroupReply::Counted {
            messages,
            more: false,
        }
    }

    /// Empties a lane at once, whatever its length. Later commands delete the rows. Returns the number of messages.
    fn purge_lane(&mut self, number: u16) -> u64 {
        let waiting = self.queue.waiting_in(number);
        if waiting == 0 {
            return 0;
        }
        let lane = self.queue.change_lane(number);
        let (returned, row) = (std::mem::take(&mut lane.returned), &mut lane.row);
        let (messages, bytes) = (
            std::mem::take(&mut row.messages),
            std::mem::take(&mut row.bytes),
        );
        let first = std::mem::replace(&mut row.first, row.next);
        match row.garbage.last_mut() {
            Some((_, end)) if *end == first => *end = row.next,
            _ => row.garbage.push((first, row.next)),
        }
        self.queue.subtract(messages, bytes);
        self.queue.head.returned = self
            .queue
            .head
            .returned
            .saturating_sub(returned.len() as u64);
        for (entry, row) in returned {
            let id = EntryId {
                lane: number,
                number: entry,
            };
            self.rows.delete(GROUP, self.queue.prefix.returned(id));
            self.delete_entry(id, row.bytes);
        }
        self.queue.list_lane(number);
        self.plan(0);
        waiting
    }

    /// Moves set-aside messages to the end of their lanes.
    pub(super) fn requeue(&mut self, numbers: Range<u64>) -> GroupReply {
        let (mut messages, mut from) = (0, numbers.start);
        while self.budget > 0 {
            let Some(mut found) = self
                .search(SET_ASIDE, from)
                .filter(|it| it.id.number < numbers.end)
            else {
                return GroupReply::Counted {
                    messages,
                    more: false,
                };
            };
            self.take(&found);
            found.value.returns = 0;
            self.move_to(found.value.home, &found);
            (messages, from) = (messages + 1, found.id.number + 1);
        }
        GroupReply::Counted {
            messages,
            more: true,
        }
    }

    /// Whether a purged entry's row has to stay, because the entry was lent before the purge.
    pub(super) fn is_still_lent(&self, id: EntryId) -> bool {
        id.lane == WITHHELD && self.queue.lent_withheld.contains(&id.number)
    }
}
