//! Keeps track of which seat can be lent a message, and from which lane.
//!
//! In a queue with an order, each lane belongs to one member. A lane changes its member only when the loans of the
//! previous one have ended, so two members never work on one lane.

use bifrust_planted::{planted, ranges::Fault};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::queue::{Queue, Seat};
use super::rows::LANES;
use crate::Offer;

impl Queue {
    /// Updates the seat's place among those that are [ready](Queue::ready).
    pub(super) fn list_seat(&mut self, number: u64) {
        let is_ordered = self.is_ordered();
        let Some(seat) = self.seats.get_mut(&number) else {
            return;
        };
        let is_ready = seat.has_room() && !(is_ordered && seat.lanes.is_empty());
        let place = is_ready.then_some(seat.loans.len());
        let before = std::mem::replace(&mut seat.listed, place);
        let position = |loans| self.ready.partition_point(|it| *it < (loans, number));
        match (
            before.map(position),
            place.map(|loans| (position(loans), (loans, number))),
        ) {
            // Only the seats between the old and the new place move, which are few while all have about as many loans.
            (Some(from), Some((to, entry))) => {
                self.ready[from] = entry;
                if from < to {
                    self.ready[from..to].rotate_left(1);
                } else {
                    self.ready[to..=from].rotate_right(1);
                }
            }
            (Some(from), None) => drop(self.ready.remove(from)),
            (None, Some((to, entry))) => self.ready.insert(to, entry),
            (None, None) => {}
        }
    }

    /// Updates the lane's place among the lanes of its member.
    pub(super) fn list_lane(&mut self, number: u16) {
        if !self.is_ordered() || number >= LANES {
            return;
        }
        let owner = (self.waiting_in(number) > 0)
            .then(|| self.owner_of(number))
            .flatten();
        let Some(lane) = self.lanes.get_mut(&number) else {
            return;
        };
        let is_free =
            |owner: &u64| lane.holds == 0 || lane.holder == *owner || planted(Fault::LanesShared);
        let place = owner
            .filter(is_free)
            .map(|owner| (owner, lane.row.last_loan));
        let before = std::mem::replace(&mut lane.listed, place);
        if before == place {
            return;
        }
        for (listing, is_added) in [(before, false), (place, true)] {
            if let Some((owner, last_loan)) = listing
                && let Some(seat) = self.seats.get_mut(&owner)
            {
                if is_added {
                    seat.lanes.insert((last_loan, number));
                } else {
                    seat.lanes.remove(&(last_loan, number));
                }
                self.list_seat(owner);
            }
        }
    }

    /// Builds the indexes anew, after the queue has got another order.
    pub(super) fn reorder(&mut self) {
        self.lanes.values_mut().for_each(|lane| lane.listed = None);
        self.seats.values_mut().for_each(|seat| seat.lanes.clear());
        self.assign_lanes();
        for seat in Vec::from_iter(self.seats.keys().copied()) {
            self.list_seat(seat);
        }
    }

    /// Divides the lanes anew, after the members have changed.
    pub(super) fn assign_lanes(&mut self) {
        if self.declaration().options.ack_timeout_seconds > 0 {
            self.suspend_demoted();
        }
        self.lanes.values_mut().for_each(|lane| lane.owner = None);
        for lane in Vec::from_iter(self.lanes.keys().copied()) {
            self.list_lane(lane);
        }
    }

    /// The member that gets the messages of a lane, if the group has one.
    pub(super) fn owner_of(&mut self, number: u16) -> Option<u64> {
        let lane = self.lanes.entry(number).or_default();
        if lane.owner.is_some() {
            return lane.owner;
        }
        let preferred = Some(lane.row.preferred)
            .filter(|it| self.seats.get(it).is_some_and(|it| it.offer().is_some()));
        let owner = preferred.or_else(|| self.best_member(number, |_| true));
        self.lanes.get_mut(&number)?.owner = owner;
        owner
    }

    /// The member with the highest hash for a lane, among those that `may` accepts. When a member joins or leaves, the
    /// lanes of the others stay theirs (rendezvous hashing).
    pub(super) fn best_member(&self, lane: u16, may: impl Fn(&Offer) -> bool) -> Option<u64> {
        let rank =
            |seat: &Seat| xxh3_64_with_seed(seat.row.key.client.as_str().as_bytes(), lane.into());
        let members = self
            .seats
            .iter()
            .filter(|(_, seat)| seat.offer().is_some_and(&may));
        members
            .max_by_key(|(_, seat)| rank(seat))
            .map(|(number, _)| *number)
    }

    /// The seat for the next message: of those with the fewest loans, the next one in turn.
    pub(super) fn next_seat(&self) -> Option<u64> {
        let &(loans, first) = self.ready.first()?;
        let later = (self.ready).partition_point(|it| *it <= (loans, self.head.last_seat));
        let next = self.ready.get(later).filter(|it| it.0 == loans);
        Some(next.map_or(first, |(_, seat)| *seat))
    }
}
