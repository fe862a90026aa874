//! What a partition does when the disk or the quota leave it no [room](Room).
//!
//! The members of an automatic queue are in other ranges, so the insert that drops a message cannot
//! [mark](crate::store::loss_mark) them. It counts the loss in the partition's head, and the leader marks the members until
//! it has caught up with that count.

use bifrust_planted::{planted, ranges::Fault};

use super::entries::size_of;
use super::rows::WITHHELD;
use super::{Cause, GroupEffect, GroupReply, Work};
use crate::store::Room;

/// Losses that no draining follows end the members' connections only after a pause of this many milliseconds.
const PAUSE_MS: u64 = 60_000;

/// Milliseconds between two rounds of marks while losses go on. Each round costs a command for each member.
const MARK_EVERY_MS: u64 = 1_000;

/// A partition that expects losses for more milliseconds than this has got the time from a wrong clock.
const EXPECTED_MAX_MS: u64 = 60_000;

/// The losses of a partition of an automatic queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Losses {
    pub(crate) counted: LossCount,
    /// The part of `counted` for which all members are marked.
    pub(crate) marked: LossCount,
    /// The time of the last loss that no draining has followed.
    pub(crate) last_ms: u64,
    /// Until this time, messages may leave the queue out without a command.
    pub(crate) until_ms: u64,
    /// Whether the partition takes no messages until it is below half of its room.
    pub(crate) is_draining: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LossCount {
    pub(crate) messages: u64,
    /// How often the connections of the members had to end.
    pub(crate) closings: u64,
}

impl Losses {
    /// Whether the members have yet to be marked.
    pub(crate) fn are_unmarked(&self) -> bool {
        self.counted != self.marked
    }

    /// Whether messages may leave the queue out after this time without a command.
    pub(crate) fn expects_more(&self, now_ms: u64) -> bool {
        (1..=EXPECTED_MAX_MS).contains(&self.until_ms.saturating_sub(now_ms))
    }
}

impl Work<'_, '_> {
    pub(super) fn has_connection(&self) -> bool {
        (self.queue.seats.values()).any(|seat| seat.row.connection.is_some())
    }

    fn lacks_room(&self, room: Option<&Room>) -> bool {
        self.queue.head.lacks_room(room, || self.has_connection())
    }

    /// Returns whether the room allows a message of this size. If not, the caller drops the message.
    #[inline]
    pub(super) fn finds_room(&mut self, lane: u16, bytes: u64, room: Option<&Room>) -> bool {
        if self.lacks_room(room) && !self.frees_room(lane, bytes, room) {
            self.note_full();
            return false;
        }
        self.end_draining();
        true
    }

    /// Expired messages make room first, and then withheld ones, unless the group would rather refuse publishers.
    #[cold]
    fn frees_room(&mut self, lane: u16, bytes: u64, room: Option<&Room>) -> bool {
        self.expire(lane);
        self.sweep(self.budget / 2, |work| !work.lacks_room(room));
        let declaration = *self.queue.declaration();
        // The queue keeps its size, so that one message does not pay for a room that has shrunk.
        let mut freed = 0;
        while !declaration.refuses_publishers
            && self.lacks_room(room)
            && freed < bytes
            && self.budget > 0
            && let Some(found) = self.oldest(WITHHELD)
        {
            freed += u64::from(size_of(&found.value.message));
            self.discard(&found, Cause::Displaced);
            self.note_missed();
        }
        while declaration.options.drops_oldest
            && self.lacks_room(room)
            && freed < bytes
            && self.budget > 0
            && let Some(found) = self.lane_to_shorten(lane).and_then(|it| self.peek(it))
        {
            freed += u64::from(size_of(&found.value.message));
            self.discard(&found, Cause::Oldest);
        }
        freed >= bytes || freed > 0 && declaration.options.drops_oldest || !self.lacks_room(room)
    }

    /// A new message is dropped for lack of room.
    fn note_full(&mut self) {
        let declaration = *self.queue.declaration();
        if declaration.refuses_publishers {
            self.note_missed();
        } else if declaration.is_automatic {
            let begins = !std::mem::replace(&mut self.queue.head.losses.is_draining, true);
            self.count_loss(1, begins);
        }
    }

    /// The members of an automatic queue miss a message, and the queue goes on.
    pub(super) fn note_missed(&mut self) -> GroupReply {
        if self.queue.declaration().is_automatic {
            let before_ms = std::mem::replace(&mut self.queue.head.losses.last_ms, self.now_ms);
            self.count_loss(
                1,
                before_ms == 0 || before_ms.abs_diff(self.now_ms) >= PAUSE_MS,
            );
        }
        GroupReply::Done
    }

    pub(super) fn note_left_out(&mut self, until_ms: u64) -> GroupReply {
        if self.queue.declaration().is_automatic {
            let losses = &mut self.queue.head.losses;
            if !losses.expects_more(until_ms) {
                losses.until_ms = until_ms;
            }
        }
        self.note_missed()
    }

    /// Lets the partition take messages again. Members that have connected meanwhile learn of the later losses now.
    #[inline]
    pub(super) fn end_draining(&mut self) {
        if std::mem::take(&mut self.queue.head.losses.is_draining) {
            self.count_loss(0, true);
        }
    }

    #[cold]
    fn count_loss(&mut self, messages: u64, closes: bool) {
        if planted(Fault::MembersUnmarked) {
            return;
        }
        let losses = &mut self.queue.head.losses;
        let is_planned = losses.are_unmarked();
        losses.counted.messages += messages;
        losses.counted.closings += u64::from(closes);
        if closes || !is_planned {
            self.plan_marks(0);
        }
    }

    /// The leader has marked all members for these losses.
    pub(super) fn members_marked(&mut self, count: LossCount) -> GroupReply {
        let Losses {
            counted, marked, ..
        } = &mut self.queue.head.losses;
        // The count may be from an earlier partition with this key.
        marked.messages = marked.messages.max(count.messages).min(counted.messages);
        marked.closings = marked.closings.max(count.closings).min(counted.closings);
        if marked != counted {
            self.plan_marks(self.now_ms + MARK_EVERY_MS);
        }
        GroupReply::Done
    }

    fn plan_marks(&mut self, at_ms: u64) {
        let key = self.key.clone();
        self.note(GroupEffect::MarksDue { key, at_ms });
    }
}
