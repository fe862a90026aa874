//! An entry that overtakes an entry of a dormant subscription with the same packet identifier.
//!
//! A client keeps the identifier of a QoS 2 message across connections, and could take either message for a repetition of
//! the other. So the queue stores a [`ReservedId`] before the later entry is sent, and every connection sends that entry
//! before all others. This keeps the order of each topic, because all earlier entries were finished or passed at the time of the
//! reservation. A session has one reservation at a time.

use bifrust_inbox::{Delivery, ReservedId};

use super::Persistent;
use crate::session::window::{SPAN, packet_id, stand_in};

#[derive(Clone, Copy)]
pub(super) struct Reservation {
    pub(super) id: ReservedId,
    pub(super) progress: Progress,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// The entry is the first loaded one, or the next fetch reads only this entry.
    Due,
    /// The entry's own subscription is dormant. A rewind makes the entry due again.
    Passed,
    /// The entry is in the window, or finished.
    Sent,
}

impl Persistent {
    fn reservation(&self) -> Option<Reservation> {
        self.passing.as_ref()?.reservation
    }

    pub(super) fn reserved(&self, progress: Progress) -> Option<ReservedId> {
        let reservation = self.reservation().filter(|it| it.progress == progress);
        reservation.map(|it| it.id)
    }

    /// Whether the first loaded entry has a reserved identifier.
    #[inline]
    pub(crate) fn is_reserved_due(&self) -> bool {
        self.reserved(Progress::Due).is_some()
    }

    /// Takes over the reservation of an earlier connection. `is_released` if that one has stored the entry's PUBREC.
    pub(crate) fn resume_reserved(&mut self, id: ReservedId, is_released: bool) {
        let progress = if is_released {
            Progress::Sent
        } else {
            Progress::Due
        };
        self.passing.get_or_insert_default().reservation = Some(Reservation { id, progress });
    }

    /// The number of an entry in the window, unless the entry has a spare identifier.
    pub(crate) fn number_of(&self, seq: u64) -> u64 {
        match self.reservation().map(|it| it.id) {
            Some(id) if id.seq == seq && id.packet_id != packet_id(seq) => {
                stand_in(seq, id.packet_id)
            }
            _ => seq,
        }
    }

    /// The nearest number up to that of an unsent entry which has the entry's reserved identifier.
    pub(super) fn reserved_number(&self) -> Option<u64> {
        let Reservation { id, progress } = self.reservation()?;
        let back = (u64::from(packet_id(id.seq)) + SPAN - u64::from(id.packet_id)) % SPAN;
        (progress != Progress::Sent).then_some(id.seq.saturating_sub(back))
    }

    /// Whether the next entry may get a reservation, provided that the window is empty.
    pub(crate) fn may_reserve(&self) -> bool {
        !self.is_fetching && self.reserved(Progress::Passed).is_none()
    }

    /// Reserves an identifier that the client cannot hold for the next entry, `seq`. The window must be empty, and earlier
    /// connections have sent nothing from `sent_before` on. Nothing is sent until [`Self::take_marked`].
    pub(crate) fn reserve(&mut self, seq: u64, sent_before: u64) -> Option<ReservedId> {
        let passing = self.passing.as_mut()?;
        // No later entry can have used the identifier of a passed entry without a reservation.
        let is_free = |number: &u64| match passing.may_client_hold(*number) {
            Some(may_hold) => !may_hold,
            None => *number + SPAN >= sent_before,
        };
        let number = (seq.saturating_sub(SPAN) + 1..=seq).rev().find(is_free)?;
        let id = ReservedId {
            seq,
            packet_id: packet_id(number),
        };
        passing.reservation = Some(Reservation {
            id,
            progress: Progress::Due,
        });
        self.start_marking(vec![(seq, false)]);
        Some(id)
    }

    /// Takes the result of the fetch for the entry that is due. `next` is the position behind that page.
    pub(super) fn take_reserved(&mut self, seq: u64, page: Vec<Delivery>, next: u64, more: bool) {
        let found = page.into_iter().find(|it| it.seq == seq);
        self.is_behind |= more || next > seq;
        match found {
            Some(delivery) => self.push(delivery),
            None if next > seq => self.passing.get_or_insert_default().reservation = None,
            None => {}
        }
    }

    /// Takes the entry that is due. Unlike with [`Self::pop`], earlier entries may still be unsent.
    pub(crate) fn pop_reserved(&mut self, is_passed: bool) -> Option<Delivery> {
        let passing = self.passing.as_mut()?;
        let reservation = passing.reservation.as_mut()?;
        let delivery = self.ready.pop_front()?;
        reservation.progress = if is_passed {
            Progress::Passed
        } else {
            Progress::Sent
        };
        passing.unheld.remove(&delivery.seq);
        self.loan.give_back(&delivery.message);
        self.has_sent = true;
        Some(delivery)
    }
}
