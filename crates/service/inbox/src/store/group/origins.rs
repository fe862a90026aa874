//! Keeps each message in the [history](super::history) once, at the place of its publish, and only while it is not set aside.
//!
//! A message that is set aside leaves a gap, and remembers that place as its *origin*. A requeue puts it at the end of its
//! lane. When a member has finished it there, it moves back into the gap. So a rewind can repeat every row that it finds.

use super::entries::Found;
use super::{EntryNote, EntryValue, KeptPlace, Sweep, Work};
use crate::schema::{EntryId, GROUP_ENTRY};
use crate::store::AtEnd;
use crate::store::wire::Row;

/// A place of a message in the history of its ordinary lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) number: u64,
    pub(crate) place: KeptPlace,
}

impl Found {
    /// The place of this entry, if its lane has a history.
    fn as_origin(&self) -> Option<Box<Origin>> {
        let (number, place) = (self.id.number, self.value.kept_place()?);
        Some(Box::new(Origin { number, place }))
    }
}

impl Work<'_, '_> {
    /// Handles an entry that is about to be withheld. Its row stays in the history, so that a rewind undoes its purge.
    pub(super) fn note_origin(&self, found: &mut Found) {
        if self.tracks_origins {
            found.value.origin = found.as_origin().or_else(|| found.value.origin.take());
        }
        found.value.returns = found.value.returns.with_origin(false);
    }

    /// Handles an entry that is about to be set aside.
    pub(super) fn leave_history(&mut self, found: &mut Found) {
        if !self.tracks_origins {
            return;
        }
        let (own, earlier) = (found.as_origin(), found.value.origin.take());
        // A withheld entry has no place of its own.
        if let Some(row) = own.as_ref().or(earlier.as_ref()) {
            self.make_gap(EntryId {
                lane: found.value.home,
                number: row.number,
            });
        }
        found.value.origin = earlier.or(own);
    }

    /// Moves a requeued entry whose loan has ended back to its origin, unless a trim has passed that place.
    #[cold]
    pub(super) fn return_to_origin(&mut self, id: EntryId) {
        // After a rewind, the entry may wait or be lent once more. The end of that loan moves it.
        if !self.is_kept(id) || self.queue.waits_again(id) || self.is_still_lent(id) {
            return;
        }
        let Some(value) = self.read(id) else { return };
        let Some(Origin { number, place }) = value.origin.as_deref().copied() else {
            return;
        };
        let origin = EntryId { number, ..id };
        if self.is_kept(origin) {
            let row = EntryValue {
                note: AtEnd(Some(EntryNote::Kept(place))),
                ..EntryValue::new(value.home, value.message)
            };
            let key = self.queue.prefix.entry(origin);
            self.rows.put(GROUP_ENTRY, key, row.to_row());
            self.make_gap(id);
        }
    }

    fn is_kept(&self, id: EntryId) -> bool {
        let lane = self.queue.lanes.get(&id.lane);
        let kept = lane.and_then(|it| it.row.history()?.kept);
        kept.is_some_and(|it| it.number <= id.number)
    }

    /// Deletes a row of the history, unless another member has its message. The totals count a gap until it is trimmed.
    fn make_gap(&mut self, id: EntryId) {
        if !self.is_kept(id) || self.is_still_lent(id) {
            return;
        }
        self.rows.delete(GROUP_ENTRY, self.queue.prefix.entry(id));
        let extension = self.queue.change_lane(id.lane).row.extend();
        // No pass has read the lane, so any entry may have expired.
        let sweep = extension.sweep.get_or_insert_with(|| Sweep {
            expires_ms: Some(0),
            ..Sweep::default()
        });
        sweep.gaps_end = sweep.gaps_end.max(id.number + 1);
    }
}
