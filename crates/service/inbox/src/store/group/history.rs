//! The finished messages that a partition keeps, so that an operator can rewind it.
//!
//! ```text
//!  trimmed | history, loans and returned entries | rewound | never lent |
//!         kept                                 first    rewound_end    next
//! ```
//!
//! Finishing an entry from `kept` on leaves its row, and only a trim deletes that row. Each entry has the lane's running
//! total of bytes and a time that never falls within the lane. So bisection finds a time, and a subtraction gives the
//! size between two positions.

use std::collections::BTreeMap;
use std::ops::Range;

use bifrust_model::Hlc;

use super::queue::{Lane, Queue};
use super::{EntryValue, GroupEffect, LaneRow, Work};
use crate::HistoryCut;
use crate::schema::{EntryId, GROUP};

/// A number of messages with their size in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

impl Amount {
    /// Zero if `end` is not behind `start`.
    pub(super) fn between(start: Position, end: Position) -> Self {
        Self {
            messages: end.number.saturating_sub(start.number),
            bytes: end.offset.saturating_sub(start.offset),
        }
    }

    fn of_one(bytes: u32) -> Self {
        Self {
            messages: 1,
            bytes: bytes.into(),
        }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            messages: self.messages + other.messages,
            bytes: self.bytes + other.bytes,
        }
    }

    /// Never below zero, because the salvage of damaged data can leave totals too low.
    fn minus(self, other: Self) -> Self {
        Self {
            messages: self.messages.saturating_sub(other.messages),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }
}

/// The place before an entry of a lane.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) number: u64,
    /// The bytes of all earlier entries since the lane has had a history.
    pub(crate) offset: u64,
}

/// What the row of an entry has in a lane with a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeptPlace {
    /// See [`Position::offset`].
    pub(crate) offset: u64,
    /// The time of the publish, or of the previous entry if that is later. Stamps that are out of order thus make a rewind
    /// repeat too much, and never too little.
    pub(crate) at_ms: u64,
}

/// The history of a lane.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LaneHistory {
    /// `None` after the group has stopped keeping, until the lane's rewound entries and loans are finished.
    pub(crate) kept: Option<Position>,
    /// The offsets of [`LaneRow::first`], unless the lane is empty, and of [`LaneRow::next`].
    pub(crate) first_offset: u64,
    pub(crate) next_offset: u64,
    /// [`KeptPlace::at_ms`] of the last entry.
    pub(crate) newest_ms: u64,
    /// The waiting entries before this position are rewound.
    pub(crate) rewound_end: Position,
}

/// The history of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HistoryHead {
    /// The finished entries of all lanes. A [gap](super::Sweep::gaps_end) counts, although it has no row.
    pub(crate) kept: Amount,
    /// The rewound entries that still wait.
    pub(crate) rewound: Amount,
    /// See [`GroupHistory::since_ms`](crate::GroupHistory::since_ms).
    pub(crate) since_ms: u64,
    pub(crate) cut_by: Option<HistoryCut>,
    pub(crate) rewind: RewindProgress,
}

/// The latest rewind of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RewindProgress {
    pub(crate) stamp: u64,
    pub(crate) to_ms: u64,
    /// The lanes from this one on are not rewound yet; `None` when all are.
    pub(crate) next_lane: Option<u16>,
    /// The messages that wait again so far.
    pub(crate) messages: u64,
}

/// At `at_ms`, the partition had finished all messages from before `finished_before_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub(crate) at_ms: u64,
    pub(crate) finished_before_ms: u64,
}

/// What memory has about a lane with a history. It follows from the rows.
#[derive(Debug, Default)]
pub(super) struct LaneLedger {
    /// The entries that are lent or returned, each with its number of copies and its bytes. After a rewind, an entry can be
    /// lent twice.
    open: BTreeMap<u64, (u32, u32)>,
    open_total: Amount,
    /// The lane's part of [`HistoryHead::kept`] and of [`HistoryHead::rewound`].
    counted: (Amount, Amount),
    is_stale: bool,
}

impl LaneLedger {
    pub(super) fn is_open(&self, number: u64) -> bool {
        self.open.contains_key(&number)
    }

    /// Reads only the entries outside the range, which are few.
    fn open_within(&self, numbers: Range<u64>) -> Amount {
        let outside = self
            .open
            .range(..numbers.start)
            .chain(self.open.range(numbers.end..));
        outside.fold(self.open_total, |sum, (_, (_, bytes))| {
            sum.minus(Amount::of_one(*bytes))
        })
    }
}

impl LaneRow {
    pub(super) fn next_position(&self) -> Position {
        Position {
            number: self.next,
            offset: self.history().map_or(0, |it| it.next_offset),
        }
    }

    pub(super) fn first_position(&self) -> Position {
        match self.history() {
            Some(history) if self.first < self.next => Position {
                number: self.first,
                offset: history.first_offset,
            },
            _ => self.next_position(),
        }
    }

    /// The positions between which the lane has finished entries; `None` if it has none.
    pub(super) fn kept_range(&self) -> Option<Range<Position>> {
        let kept = self.history()?.kept.filter(|it| it.number < self.first)?;
        Some(kept..self.first_position())
    }

    /// Gives the next entry of the lane its place. `keeps` says whether the partition keeps a history now.
    pub(super) fn place_next(
        &mut self,
        keeps: bool,
        bytes: u64,
        published_ms: u64,
    ) -> Option<KeptPlace> {
        let (kept, is_empty) = (Some(self.next_position()), self.first == self.next);
        if keeps {
            self.extend().history.get_or_insert_with(|| LaneHistory {
                kept,
                ..LaneHistory::default()
            });
        }
        let history = self.history_mut()?;
        let place = KeptPlace {
            offset: history.next_offset,
            at_ms: history.newest_ms.max(published_ms),
        };
        if is_empty {
            history.first_offset = place.offset;
        }
        (history.next_offset, history.newest_ms) = (place.offset + bytes, place.at_ms);
        Some(place)
    }

    /// The position of the first finished entry from this time on, or `first` if there is none. `seek` reads the lane's
    /// first entry from a number on, because expiry and salvage leave gaps.
    pub(super) fn find_kept<E>(
        &self,
        from_ms: u64,
        mut seek: impl FnMut(u64) -> Result<Option<(u64, EntryValue)>, E>,
    ) -> Result<Position, E> {
        let mut found = self.first_position();
        let has_later = self.history().is_some_and(|it| it.newest_ms >= from_ms);
        let Some(kept) = self.kept_range().filter(|_| has_later) else {
            return Ok(found);
        };
        let (mut low, mut high) = (kept.start.number, kept.end.number);
        while low < high {
            let middle = low + (high - low) / 2;
            let entry = seek(middle)?.filter(|(number, _)| *number < high);
            match entry.and_then(|(number, value)| Some((number, value.kept_place()?))) {
                Some((number, place)) if place.at_ms < from_ms => low = number + 1,
                Some((number, KeptPlace { offset, .. })) => {
                    (found, high) = (Position { number, offset }, middle)
                }
                None => high = middle,
            }
        }
        Ok(found)
    }
}

impl Lane {
    /// The lane's kept and rewound entries.
    fn history_amounts(&self) -> (Amount, Amount) {
        let Some(history) = self.row.history().filter(|it| it.kept.is_some()) else {
            return Default::default();
        };
        let kept = self.row.kept_range().map(|Range { start, end }| {
            Amount::between(start, end).minus(self.ledger.open_within(start.number..end.number))
        });
        (
            kept.unwrap_or_default(),
            Amount::between(self.row.first_position(), history.rewound_end),
        )
    }
}

impl Queue {
    /// A lane with a history whose amounts are about to change.
    pub(super) fn change_history(&mut self, number: u16) -> Option<&mut Lane> {
        let lane = self
            .lanes
            .get_mut(&number)
            .filter(|it| it.row.history().is_some())?;
        if !std::mem::replace(&mut lane.ledger.is_stale, true) {
            self.stale_histories.push(number);
        }
        Some(lane)
    }

    /// Records a loan or a return of an entry.
    #[inline]
    pub(super) fn open_entry(&mut self, id: EntryId, bytes: u32) {
        if self.has_history
            && let Some(Lane { ledger, .. }) = self.change_history(id.lane)
        {
            let (copies, _) = ledger.open.entry(id.number).or_insert((0, bytes));
            *copies += 1;
            if *copies == 1 {
                ledger.open_total = ledger.open_total.plus(Amount::of_one(bytes));
            }
        }
    }

    /// Undoes [`Self::open_entry`].
    #[inline]
    pub(super) fn close_entry(&mut self, id: EntryId) {
        if self.has_history
            && let Some(Lane { ledger, .. }) = self.change_history(id.lane)
            && let Some((copies, bytes)) = ledger.open.get_mut(&id.number)
        {
            *copies -= 1;
            if *copies == 0 {
                ledger.open_total = ledger.open_total.minus(Amount::of_one(*bytes));
                ledger.open.remove(&id.number);
            }
        }
    }

    /// Whether a rewind has made a copy of an entry that is no longer lent, and that copy waits. A copy that is lent does not
    /// count, because its member may have got it before the rewind.
    pub(super) fn waits_again(&self, id: EntryId) -> bool {
        self.has_history
            && self.lanes.get(&id.lane).is_some_and(|lane| {
                lane.row.history().is_some()
                    && (id.number >= lane.row.first || lane.returned.contains_key(&id.number))
            })
    }

    /// Whether the row of a finished entry has to stay.
    #[inline]
    pub(super) fn needs_row(&self, id: EntryId) -> bool {
        let kept = || self.lanes.get(&id.lane)?.row.history()?.kept;
        self.has_history
            && (kept().is_some_and(|it| it.number <= id.number)
                || self.waits_again(id)
                || self
                    .lanes
                    .get(&id.lane)
                    .is_some_and(|it| it.ledger.is_open(id.number)))
    }

    /// Gives the lanes that were just read their amounts, which the head has already.
    pub(super) fn load_history_amounts(&mut self) {
        self.stale_histories.clear();
        for lane in self.lanes.values_mut() {
            (lane.ledger.counted, lane.ledger.is_stale) = (lane.history_amounts(), false);
        }
    }

    fn recount_history(&mut self) {
        for number in std::mem::take(&mut self.stale_histories) {
            if let Some(lane) = self.lanes.get_mut(&number) {
                let (now, head) = (lane.history_amounts(), &mut self.head.history);
                let before = std::mem::replace(&mut lane.ledger.counted, now);
                lane.ledger.is_stale = false;
                head.kept = head.kept.minus(before.0).plus(now.0);
                head.rewound = head.rewound.minus(before.1).plus(now.1);
            }
        }
    }
}

impl Work<'_, '_> {
    /// Updates the head after a command, and tells the leader if the history has grown beyond its limit.
    #[inline]
    pub(super) fn count_history(&mut self) {
        if self.queue.stale_histories.is_empty() {
            return;
        }
        let before = self.queue.head.history.kept.bytes;
        self.queue.recount_history();
        let head = &self.queue.head;
        if head.history.kept.bytes > before.max(head.history_bytes_max()) {
            self.note(GroupEffect::TrimDue(self.key.clone()));
        }
    }

    /// Keeps the entries from the next one on. `is_new` if the partition begins with this command.
    pub(super) fn start_keeping(&mut self, is_new: bool) {
        for number in self.lanes_with_history() {
            let row = &mut self.queue.change_lane(number).row;
            let kept = Some(row.next_position());
            row.history_mut().into_iter().for_each(|it| it.kept = kept);
            self.queue.change_history(number);
        }
        let head = &mut self.queue.head;
        // A partition that is added to a group has missed nothing.
        if !is_new || self.key.number == 0 {
            head.history.since_ms = self.now_ms.max(Hlc(head.declared.changed).millis());
        }
    }

    /// Deletes the history.
    pub(super) fn stop_keeping(&mut self) {
        for number in self.lanes_with_history() {
            let row = &mut self.queue.change_lane(number).row;
            if let Some(kept) = row.kept_range() {
                row.add_garbage(kept.start.number, kept.end.number);
            }
            row.history_mut().into_iter().for_each(|it| it.kept = None);
            self.queue.change_history(number);
        }
        self.queue.recount_history();
        self.queue.head.history = HistoryHead::default();
        self.rows.delete(GROUP, self.queue.prefix.checkpoints());
        self.plan(0);
    }

    /// Frees a lane of the cost of a history that has ended, once no entry depends on it.
    pub(super) fn drop_ended_history(&mut self, number: u16) {
        let has_ended = |lane: &Lane| {
            lane.row.history().is_some_and(|it| it.kept.is_none()) && lane.waiting() == 0
        };
        let is_lent = || {
            self.queue
                .loans
                .entries_from(0)
                .any(|(_, loan)| loan.entry.lane == number)
        };
        if self
            .queue
            .lanes
            .get(&number)
            .is_some_and(|lane| has_ended(lane))
            && !is_lent()
        {
            self.queue.change_lane(number).row.extend().history = None;
        }
    }

    pub(super) fn lanes_with_history(&self) -> Vec<u16> {
        let lanes = self
            .queue
            .lanes
            .iter()
            .filter(|(_, lane)| lane.row.history().is_some());
        lanes.map(|(number, _)| *number).collect()
    }
}
