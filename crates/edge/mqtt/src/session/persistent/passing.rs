//! Passes over the entries of dormant subscriptions, and returns to them later. They keep their places in the queue, so
//! reading the queue again sends them in order.

use std::collections::{BTreeMap, BTreeSet};

use bifrust_inbox::{Delivery, Skipped};
use bifrust_model::Qos;

use super::reserved::{Progress, Reservation};
use super::{Persistent, READY_LOW, READY_MAX};
use crate::session::window::packet_id;

#[derive(Default)]
pub(super) struct Passing {
    /// The first entry that was passed over since the last rewind.
    first: Option<u64>,
    /// The number of entries that were passed or skipped since then.
    count: usize,
    /// The packet identifiers of the entries passed since then, each with whether the client may hold it for a QoS 2 exchange.
    ids: BTreeMap<u16, bool>,
    /// The entries behind `first` that fetches have left out.
    skipped: Skipped,
    /// Whether entries were passed or skipped since the last fetch began.
    has_just_passed: bool,
    /// Whether `ids` were read again lately, for an entry that has one of them.
    has_reread: bool,
    pub(super) reservation: Option<Reservation>,
    /// Passed entries without the mark "held": an earlier connection may have sent them, or they were just released.
    pub(super) unheld: BTreeSet<u64>,
    /// The marks that are being stored, in ascending order.
    marks: Vec<(u64, bool)>,
    /// Whether the fetch that is under way began before a rewind.
    is_fetch_stale: bool,
}

impl Passing {
    /// Estimated memory in bytes.
    pub(super) fn bytes(&self) -> usize {
        (self.unheld.len() + self.marks.len() + self.ids.len()) * 16 + self.skipped.bytes()
    }

    /// Whether the client may hold the packet identifier of this number for a passed entry; `None` if no passed entry has it.
    pub(super) fn may_client_hold(&self, number: u64) -> Option<bool> {
        let id = packet_id(number);
        if (self.reservation)
            .is_some_and(|it| it.progress == Progress::Passed && it.id.packet_id == id)
        {
            return Some(true);
        }
        // Skipped entries are held, so they were never sent.
        let skipped = self.skipped.has_id_of(number).then_some(false);
        self.ids.get(&id).copied().or(skipped)
    }
}

impl Persistent {
    /// Leaves the next entry in the queue.
    pub(crate) fn pass(&mut self) {
        // No socket or window limits how many entries are passed in one turn.
        self.reset_page();
        if let Some(delivery) = self.pop() {
            let passing = self.passing.get_or_insert_default();
            passing.first.get_or_insert(delivery.seq);
            passing.count += 1;
            passing.has_just_passed = true;
            if delivery.qos > Qos::AtMostOnce {
                let may_hold = passing.ids.entry(packet_id(delivery.seq)).or_default();
                *may_hold |= delivery.qos == Qos::ExactlyOnce && !delivery.is_held;
            }
            passing
                .unheld
                .extend((!delivery.is_held).then_some(delivery.seq));
        }
    }

    /// The number of entries that this connection has left in the queue. Some may have expired or been dropped since.
    pub(crate) fn passed(&self) -> usize {
        self.passing.as_ref().map_or(0, |it| it.count)
    }

    /// Whether the next fetch should leave out held entries. A passed entry always precedes them, so a rewind returns to
    /// them too.
    pub(super) fn wants_to_skip(&self) -> bool {
        self.passing
            .as_ref()
            .is_some_and(|it| it.has_just_passed && it.first.is_some())
            && self.end.saturating_sub(self.next) > READY_MAX as u64
            && !self.is_reserved_due()
    }

    /// Whether the fetch that has just begun may leave out held entries.
    pub(crate) fn start_skipping(&mut self) -> bool {
        let skips = self.wants_to_skip();
        if let Some(passing) = &mut self.passing {
            passing.has_just_passed = false;
        }
        skips
    }

    /// Records what a fetch has left out. Call this before [`Self::take_fetched`].
    pub(crate) fn take_skipped(&mut self, skipped: &Skipped) {
        if let Some(passing) = self.passing.as_mut().filter(|it| !it.is_fetch_stale) {
            passing.skipped.merge(skipped);
            passing.count += skipped.count;
            // An ordinary fetch gets further if held entries are far apart.
            passing.has_just_passed = skipped.count >= READY_LOW;
        }
    }

    /// Whether the entry `seq` needs a [reservation](super::reserved), because a passed one has its packet identifier. A
    /// client keeps no identifier of a QoS 1 message.
    pub(crate) fn has_passed_id_of(&self, seq: u64, qos: Qos) -> bool {
        let passed = self.passing.as_ref().and_then(|it| it.may_client_hold(seq));
        passed.is_some_and(|may_hold| qos == Qos::ExactlyOnce || may_hold && qos > Qos::AtMostOnce)
    }

    /// Records whether the passed entries were read again lately. Returns false if that was already recorded.
    pub(crate) fn note_reread(&mut self, has_reread: bool) -> bool {
        self.passing
            .as_mut()
            .is_some_and(|it| std::mem::replace(&mut it.has_reread, has_reread) != has_reread)
    }

    /// Reads the queue again from the first entry that was passed over. Returns false if there is none.
    pub(crate) fn rewind(&mut self) -> bool {
        let mut first = None;
        let unsent = self.first_unsent();
        let Some(passing) = &mut self.passing else {
            return false;
        };
        if let Some(reservation) = &mut passing.reservation
            && reservation.progress == Progress::Passed
        {
            (reservation.progress, first) = (Progress::Due, Some(unsent));
        }
        let Some(first) = passing.first.take().or(first) else {
            return false;
        };
        passing.count = 0;
        passing.ids.clear();
        passing.skipped = Skipped::default();
        passing.is_fetch_stale = self.is_fetching;
        for delivery in self.ready.drain(..) {
            self.loan.give_back(&delivery.message);
        }
        (self.next, self.is_behind) = (first, true);
        true
    }

    pub(super) fn take_stale_fetch(&mut self) -> bool {
        let is_stale = self
            .passing
            .as_mut()
            .is_some_and(|it| std::mem::take(&mut it.is_fetch_stale));
        self.is_behind |= is_stale;
        is_stale
    }

    /// False if a fetch after a rewind has found an entry that this connection has already sent or dropped, or that has a
    /// fetch of its own.
    pub(super) fn is_unsent(&self, delivery: &Delivery) -> bool {
        let is_new = delivery.seq >= self.sent_before || delivery.is_held;
        let Some(passing) = &self.passing else {
            return is_new;
        };
        (passing.reservation).is_none_or(|it| it.id.seq != delivery.seq)
            && (is_new || passing.unheld.contains(&delivery.seq))
    }

    /// The first loaded entries, as many as one command may mark.
    pub(crate) fn loaded(&self) -> impl Iterator<Item = &Delivery> {
        self.ready.iter().take(READY_MAX)
    }

    /// Whether marks are being stored. No entry is sent or fetched meanwhile.
    pub(crate) fn is_marking(&self) -> bool {
        self.passing.as_ref().is_some_and(|it| !it.marks.is_empty())
    }

    pub(crate) fn start_marking(&mut self, marks: Vec<(u64, bool)>) {
        self.passing.get_or_insert_default().marks = marks;
    }

    /// Applies the stored marks to the loaded entries, and drops those that are `gone` from the queue.
    pub(crate) fn take_marked(&mut self, gone: &[u64]) {
        let passing = self.passing.get_or_insert_default();
        for (seq, is_held) in std::mem::take(&mut passing.marks) {
            let is_gone = gone.binary_search(&seq).is_ok();
            passing
                .reservation
                .take_if(|it| is_gone && it.id.seq == seq);
            if is_held || is_gone {
                passing.unheld.remove(&seq);
            } else {
                passing.unheld.insert(seq);
            }
            let Ok(at) = self.ready.binary_search_by_key(&seq, |it| it.seq) else {
                continue;
            };
            self.ready[at].is_held = is_held;
            if is_gone && let Some(delivery) = self.ready.remove(at) {
                self.loan.give_back(&delivery.message);
            }
        }
    }
}
