//! Purges the messages of a partition, and requeues those that are set aside.

use std::ops::Range;

use super::entries::size_of;
use super::rows::{SET_ASIDE, WITHHELD};
use super::{Cause, GroupReply, Returns, Work};
use crate::Purged;
use crate::schema::{EntryId, GROUP};

/// Maximum number of purges of a lane whose rows are not deleted yet.
const PURGES_MAX: usize = 16;

impl Work<'_, '_> {
    pub(super) fn purge(&mut self, which: Purged) -> GroupReply {
        let is_chosen = |lane: &u16| (*lane == SET_ASIDE) == (which == Purged::SetAside);
        let has_much_garbage = self
            .queue
            .lanes
            .values()
            .any(|lane| lane.row.garbage.len() >= PURGES_MAX);
        if has_much_garbage || self.queue.head.history.rewind.next_lane.is_some() {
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

    /// Empties a lane at once, whatever its length. Later commands delete the rows, unless the history has them. Returns the
    /// number of messages.
    pub(super) fn purge_lane(&mut self, number: u16) -> u64 {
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
        match row.history().and_then(|it| it.kept) {
            Some(kept) if kept.number <= first => {}
            kept => row.add_garbage(first, kept.map_or(row.next, |it| it.number)),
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
            self.queue.close_entry(id);
            self.delete_entry(id, row.bytes);
        }
        self.queue.change_history(number);
        self.queue.list_lane(number);
        self.plan(0);
        waiting
    }

    /// Reads the entries one by one, so this also works in a lane without a history. A lane's first newer entry ends its
    /// purge, so stamps that are out of order make it purge too little, and never too much.
    pub(super) fn purge_before(&mut self, before_ms: u64, from_lane: u16) -> GroupReply {
        if self.queue.head.history.rewind.next_lane.is_some() {
            return GroupReply::Refused;
        }
        let lanes = self
            .queue
            .lanes
            .keys()
            .copied()
            .filter(|it| (from_lane..SET_ASIDE).contains(it));
        let mut messages = 0;
        let next_lane = Vec::from_iter(lanes).into_iter().find(|lane| {
            while self.budget > 0 {
                match self.oldest(*lane) {
                    Some(found) if found.value.message.stamp.millis() < before_ms => {
                        self.take(&found);
                        self.delete_entry(found.id, size_of(&found.value.message));
                        messages += 1;
                    }
                    None if self.budget == 0 => break,
                    _ => return false,
                }
            }
            true
        });
        self.note_drops(Cause::Purged, messages);
        GroupReply::Advanced {
            messages,
            next_lane,
        }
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
            (messages, from) = (messages + 1, found.id.number + 1);
            found.value.returns = Returns::default().with_origin(found.value.origin.is_some());
            self.move_to(found.value.home, found);
        }
        GroupReply::Counted {
            messages,
            more: true,
        }
    }

    /// Whether the row of a purged or trimmed entry has to stay, because the entry is lent or has come back.
    pub(super) fn is_still_lent(&self, id: EntryId) -> bool {
        match id.lane {
            WITHHELD => self.queue.lent_withheld.contains(&id.number),
            lane => {
                self.queue.has_history
                    && self
                        .queue
                        .lanes
                        .get(&lane)
                        .is_some_and(|it| it.ledger.is_open(id.number))
            }
        }
    }
}
