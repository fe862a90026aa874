//! Deletes expired entries that wait behind an unexpired one, when a partition needs their room.
//!
//! A pass reads a whole lane, in as many commands as that takes. The next pass waits until an entry has expired, and for a
//! time that grows with the entries that have stayed, so a queue that is always full spends little on passes.

use bifrust_model::Expiry;
use bifrust_storage::Direction;

use super::entries::{Found, size_of};
use super::{Amount, Cause, EntryValue, LaneRow, Position, WORK_BYTES, Work};
use crate::schema::{EntryId, GROUP_ENTRY};
use crate::store::head::{damaged, readable};
use crate::store::wire::Row;

/// The pause after a pass has a millisecond for this many entries that have stayed.
const ENTRIES_PER_PAUSE_MS: u64 = 20;

/// The part of a command's budget that is read before the room is checked again.
const STEP: usize = 64;

/// What a lane knows about its expired entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sweep {
    /// No entry that a pass has read, or that was added since, expires before this time. `None` if none expires.
    pub(crate) expires_ms: Option<u64>,
    /// The next pass does not begin before this time.
    pub(crate) paused_until_ms: u64,
    /// Entries below this number may be missing, because they have expired or [left the history](super::origins).
    pub(crate) gaps_end: u64,
    pub(crate) pass: Option<SweepPass>,
}

/// A pass that is under way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SweepPass {
    /// The entries from this number on are not read yet.
    pub(crate) next: u64,
    pub(crate) stayed: u64,
}

impl Sweep {
    pub(super) fn note(&mut self, expires_ms: Option<u64>) {
        self.expires_ms = self.expires_ms.into_iter().chain(expires_ms).min();
    }
}

impl LaneRow {
    /// From when on a pass may find an expired entry.
    pub(super) fn sweep_due_ms(&self) -> Option<u64> {
        match self.sweep() {
            _ if self.messages == 0 => None,
            Some(Sweep {
                pass: None,
                expires_ms,
                paused_until_ms,
                ..
            }) => expires_ms.map(|it| it.max(*paused_until_ms)),
            _ => Some(0),
        }
    }

    /// Whether a missing row at `first` can be a gap.
    pub(super) fn may_begin_with_gap(&self) -> bool {
        self.sweep().is_some_and(|it| self.first < it.gaps_end)
    }
}

impl Work<'_, '_> {
    /// Sweeps the lanes that are due, until `is_done` or until the budget has fallen to `reserve`.
    pub(super) fn sweep(&mut self, reserve: usize, is_done: impl Fn(&Self) -> bool) {
        let is_due = |row: &LaneRow| row.sweep_due_ms().is_some_and(|at_ms| at_ms <= self.now_ms);
        let due = self
            .queue
            .lanes
            .iter()
            .filter(|(_, lane)| is_due(&lane.row));
        for lane in Vec::from_iter(due.map(|(number, _)| *number)) {
            loop {
                if self.budget <= reserve || is_done(self) {
                    return self.plan(0);
                }
                if !self.sweep_step(lane) {
                    break;
                }
            }
        }
    }

    /// Returns whether the pass goes on.
    fn sweep_step(&mut self, lane: u16) -> bool {
        let row = &mut self.queue.change_lane(lane).row;
        // A rewind counts its entries by subtraction, so a gap among them would be counted.
        let start = row
            .first
            .max(row.history().map_or(0, |it| it.rewound_end.number));
        let mut sweep = row.sweep().copied().unwrap_or_default();
        if sweep.pass.is_none() {
            sweep.expires_ms = None;
        }
        let mut pass = sweep.pass.unwrap_or_default();
        let (entries, is_last) = self.read_step(EntryId {
            lane,
            number: pass.next.max(start),
        });
        for found in entries {
            let (id, message) = (found.id, &found.value.message);
            pass.next = id.number + 1;
            if message.expiry(self.now_ms) != Expiry::Expired || self.is_still_lent(id) {
                sweep.note(message.expires_ms());
                pass.stayed += 1;
                continue;
            }
            let published_ms = self.queue.change_lane(lane).row.published_ms;
            self.take(&found);
            self.queue.change_lane(lane).row.published_ms = published_ms;
            self.rows.delete(GROUP_ENTRY, self.queue.prefix.entry(id));
            self.queue.subtract(1, size_of(message).into());
            self.expired += 1;
            sweep.gaps_end = sweep.gaps_end.max(pass.next);
        }
        sweep.pass = (!is_last).then_some(pass);
        sweep.paused_until_ms = self.now_ms + pass.stayed / ENTRIES_PER_PAUSE_MS;
        self.queue.change_lane(lane).row.extend().sweep = Some(sweep);
        !is_last
    }

    /// Reads some entries from this one on. The flag says whether they are the last of their lane.
    fn read_step(&mut self, from: EntryId) -> (Vec<Found>, bool) {
        let (range, mut entries, mut work) = (self.queue.prefix.entries_from(from), Vec::new(), 1);
        for (key, row) in
            self.rows
                .range(GROUP_ENTRY, range.start(), range.end(), Direction::Forward)
        {
            work += 1 + row.len() / WORK_BYTES;
            let id = EntryId::at_end(&key).unwrap_or_else(|| damaged("key of an entry"));
            entries.push(Found {
                id,
                value: readable(EntryValue::from_row(row)),
            });
            if work > STEP {
                break;
            }
        }
        self.budget = self.budget.saturating_sub(work);
        (entries, work <= STEP)
    }

    /// Moves the cursor of an ordinary lane past a gap.
    pub(super) fn skip_gap(&mut self, lane: u16) {
        let number = self.queue.change_lane(lane).row.first;
        let found = self.seek(EntryId { lane, number });
        let row = &mut self.queue.change_lane(lane).row;
        let first = row.first_position();
        let to = found.as_ref().map_or_else(
            || row.next_position(),
            |it| Position {
                number: it.id.number,
                offset: it
                    .value
                    .kept_place()
                    .map_or(first.offset, |place| place.offset),
            },
        );
        let rewound_end = row.history().map(|it| it.rewound_end).unwrap_or_default();
        let counted = Amount::between(first, to.min(rewound_end));
        row.first = to.number;
        row.messages = row.messages.saturating_sub(counted.messages);
        row.bytes = row.bytes.saturating_sub(counted.bytes);
        row.history_mut()
            .into_iter()
            .for_each(|it| it.first_offset = to.offset);
        let is_empty = found.is_none() || row.messages == 0;
        self.queue.subtract(counted.messages, counted.bytes);
        if is_empty {
            self.write_off(lane);
        }
        self.queue.change_history(lane);
        self.queue.list_lane(lane);
    }

    /// Corrects the totals of a lane whose remaining rows the salvage of damaged data has lost.
    pub(super) fn write_off(&mut self, lane: u16) {
        let row = &mut self.queue.change_lane(lane).row;
        let (messages, bytes) = (
            std::mem::take(&mut row.messages),
            std::mem::take(&mut row.bytes),
        );
        row.first = row.next;
        self.queue.subtract(messages, bytes);
        self.note_drops(Cause::Damaged, messages);
    }
}
