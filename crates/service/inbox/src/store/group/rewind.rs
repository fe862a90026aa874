//! Moves the two ends of a [history](super::history): a rewind lets its newest entries wait again, and a trim deletes its
//! oldest ones. Both work lane by lane, which keeps the order, so no member has to stop.

use std::convert::Infallible;

use bifrust_model::Hlc;
use bifrust_planted::{planted, ranges::Fault};

use super::{Amount, Checkpoint, GroupReply, Position, RewindProgress, Trim, Work};
use crate::schema::{EntryId, GROUP};
use crate::store::head::readable;
use crate::store::wire::Row;

/// No request is under way for this long. A time that is further ahead comes from a wrong clock.
const LATE_MAX_MS: u64 = 300_000;

impl Work<'_, '_> {
    pub(super) fn rewind(&mut self, to_ms: u64, stamp: u64) -> GroupReply {
        let last = self.queue.head.history.rewind;
        let is_after_wrong_clock = Hlc(last.stamp).millis() > Hlc(stamp).millis() + LATE_MAX_MS;
        let is_new = stamp > last.stamp || is_after_wrong_clock || planted(Fault::RewindsRepeated);
        if !self.queue.head.keeps_history()
            || !is_new && stamp < last.stamp
            || is_new && last.next_lane.is_some()
        {
            return GroupReply::Refused;
        }
        if is_new {
            self.queue.head.history.rewind = RewindProgress {
                stamp,
                to_ms,
                next_lane: Some(0),
                messages: 0,
            };
            self.lower_checkpoints(to_ms);
        }
        self.continue_rewind();
        let progress = self.queue.head.history.rewind;
        GroupReply::Counted {
            messages: progress.messages,
            more: progress.next_lane.is_some(),
        }
    }

    /// Rewound messages are unfinished again, so they stay for the whole period after their second end.
    fn lower_checkpoints(&mut self, to_ms: u64) {
        let key = self.queue.prefix.checkpoints();
        if let Some(row) = self.rows.get(GROUP, &key) {
            let mut all = readable(Vec::<Checkpoint>::from_row(row));
            for checkpoint in &mut all {
                checkpoint.finished_before_ms = checkpoint.finished_before_ms.min(to_ms);
            }
            self.rows.put(GROUP, key, all.to_row());
        }
    }

    pub(super) fn continue_rewind(&mut self) {
        let RewindProgress {
            to_ms,
            next_lane: Some(from),
            ..
        } = self.queue.head.history.rewind
        else {
            return;
        };
        for lane in self
            .lanes_with_history()
            .into_iter()
            .filter(|it| *it >= from)
        {
            if !self.has_budget() {
                self.queue.head.history.rewind.next_lane = Some(lane);
                return;
            }
            self.queue.head.history.rewind.messages += self.rewind_lane(lane, to_ms);
        }
        self.queue.head.history.rewind.next_lane = None;
    }

    /// Returns the number of entries that wait again.
    fn rewind_lane(&mut self, number: u16, to_ms: u64) -> u64 {
        let to = self.find_kept(
            number,
            to_ms + u64::from(planted(Fault::RewindsShort)) * 500,
        );
        let lane = self.queue.change_lane(number);
        let first = lane.row.first_position();
        let back = Amount::between(to, first);
        if back.messages == 0 {
            return 0;
        }
        // These come again in their order, with the entries around them.
        let returned = Vec::from_iter(
            lane.returned
                .range(to.number..)
                .map(|(entry, row)| (*entry, row.bytes)),
        );
        for (entry, bytes) in returned {
            self.unlist(
                EntryId {
                    lane: number,
                    number: entry,
                },
                bytes.into(),
                0,
            );
            self.queue.subtract(1, bytes.into());
        }
        let row = &mut self.queue.change_lane(number).row;
        (row.first, row.published_ms, row.expires_ms) = (to.number, 0, Some(0));
        row.messages += back.messages;
        row.bytes += back.bytes;
        if let Some(history) = row.history_mut() {
            (history.first_offset, history.rewound_end) =
                (to.offset, history.rewound_end.max(first));
        }
        self.queue.head.messages += back.messages;
        self.queue.head.bytes += back.bytes;
        self.queue.change_history(number);
        self.queue.list_lane(number);
        back.messages
    }

    pub(super) fn trim(&mut self, trim: Trim) -> GroupReply {
        // The lanes can have messages that are newer than the command, whose time is 0 if its node has just started.
        let newest_ms = self
            .queue
            .lanes
            .values()
            .filter_map(|it| Some(it.row.history()?.newest_ms + 1));
        let is_plausible = |ms: &u64| self.now_ms == 0 || *ms < self.now_ms + LATE_MAX_MS;
        let now_ms = newest_ms.filter(is_plausible).fold(self.now_ms, u64::max);
        let head = &mut self.queue.head;
        let rewind = head.history.rewind;
        if !head.keeps_history() || rewind.stamp != trim.rewind || rewind.next_lane.is_some() {
            return GroupReply::Refused;
        }
        // Before the first lane is cut, because the others may follow in later commands.
        let since_ms = trim.before_ms.min(now_ms);
        if since_ms > head.history.since_ms {
            (head.history.since_ms, head.history.cut_by) = (since_ms, Some(trim.cause));
        }
        if let Some(checkpoints) = trim.checkpoints {
            self.rows
                .put(GROUP, self.queue.prefix.checkpoints(), checkpoints.to_row());
        }
        let mut lanes = self
            .lanes_with_history()
            .into_iter()
            .filter(|it| *it >= trim.from_lane && trim.before_ms > 0);
        while self.budget > 0
            && let Some(lane) = lanes.next()
        {
            self.trim_lane(lane, trim.before_ms);
        }
        GroupReply::Advanced {
            messages: 0,
            next_lane: lanes.next(),
        }
    }

    fn trim_lane(&mut self, number: u16, before_ms: u64) {
        let to = self.find_kept(number, before_ms);
        let kept = self
            .queue
            .lanes
            .get(&number)
            .and_then(|lane| lane.row.kept_range());
        if let Some(from) = kept
            .map(|it| it.start.number)
            .filter(|from| *from < to.number)
        {
            let row = &mut self.queue.change_lane(number).row;
            row.add_garbage(from, to.number);
            row.history_mut()
                .into_iter()
                .for_each(|it| it.kept = Some(to));
            self.queue.change_history(number);
            self.plan(0);
        }
    }

    fn find_kept(&mut self, lane: u16, from_ms: u64) -> Position {
        let row = self
            .queue
            .lanes
            .get(&lane)
            .map(|it| it.row.clone())
            .unwrap_or_default();
        let Ok(position) = row.find_kept(from_ms, |number| {
            let found = self.seek(EntryId { lane, number });
            Ok::<_, Infallible>(found.map(|it| (it.id.number, it.value)))
        });
        position
    }
}
