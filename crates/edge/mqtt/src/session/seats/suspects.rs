//! Finds the message that ends a member. The end of a connection counts against the oldest message of each group, and such
//! a *suspect* is then sent alone, so that its next failure can have no other cause.

use std::collections::BTreeMap;

use bifrust_inbox::{Blame, Failure, Leave, Loan, PartitionKey};
use bifrust_model::TopicFilter;

use super::flights::Flight;
use super::groups::Group;
use super::{Seat, SeatId, Seats};

/// How a connection has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    /// The broker or an operator has ended it.
    ByBroker,
    /// The client has left on purpose.
    Orderly,
    /// The client has crashed, hung or lost its network, or has reported an error.
    Failed,
}

impl Seat {
    /// Whether the seat's next loan is a suspect that can be sent once the group has nothing in flight.
    pub(super) fn has_suspect_next(&self) -> bool {
        !self.is_refused && self.unsent.front().is_some_and(|loan| loan.is_suspect)
    }
}

impl Seats {
    /// Whether a suspect of the group is in flight, or is next.
    pub(super) fn isolates(&self, filter: &TopicFilter, group: &Group) -> bool {
        let has_suspect = |seat: &Seat| seat.has_suspect_next() && seat.key.filter == *filter;
        self.has_had_suspect
            && (group.has_sent_suspect && group.in_flight > 0
                || self.seats.values().any(has_suspect))
    }

    /// Whether the loan may be sent without being beside a suspect, and without keeping one waiting.
    #[inline]
    pub(super) fn keeps_suspects_alone(
        &self,
        filter: &TopicFilter,
        group: &Group,
        loan: &Loan,
    ) -> bool {
        !self.has_had_suspect
            || if loan.is_suspect {
                group.in_flight == 0
            } else {
                !self.isolates(filter, group)
            }
    }

    /// Whether a seat's next loan is a suspect that waits for earlier loans. Recalled, it would bounce between busy members.
    pub(super) fn awaits_solitude(&self, id: SeatId) -> bool {
        let seat = self.seats.get(&id).filter(|seat| seat.has_suspect_next());
        seat.and_then(|seat| self.groups.get(&seat.key.filter))
            .is_some_and(|group| group.in_flight > 0)
    }

    /// For each group, the chosen loan that was sent first, and the number of chosen loans.
    pub(super) fn oldest_flights(
        &self,
        is_chosen: impl Fn(&Flight) -> bool,
    ) -> BTreeMap<TopicFilter, (Flight, u32)> {
        let older = |(one, count): (Flight, u32), (other, more): (Flight, u32)| {
            let is_older = self.sent.wrapping_sub(one.place) > self.sent.wrapping_sub(other.place);
            (if is_older { one } else { other }, count + more)
        };
        let mut of_seats = BTreeMap::new();
        for flight in self.flights.values().filter(|it| is_chosen(it)) {
            of_seats
                .entry(flight.seat)
                .and_modify(|it| *it = older(*it, (*flight, 1)))
                .or_insert((*flight, 1));
        }
        let mut of_groups = BTreeMap::new();
        for (seat, oldest) in of_seats
            .into_iter()
            .filter_map(|(id, it)| Some((self.seats.get(&id)?, it)))
        {
            of_groups
                .entry(seat.key.filter.clone())
                .and_modify(|it| *it = older(*it, oldest))
                .or_insert(oldest);
        }
        of_groups
    }

    /// The last requests of a connection that has ended, each with its serial number.
    pub(crate) fn leave_all(
        &mut self,
        ends_session: bool,
        departure: Departure,
    ) -> Vec<(PartitionKey, u64, Leave)> {
        // A client that disconnects in its error handler would otherwise get the same message for ever.
        let has_failed = departure == Departure::Failed
            || departure == Departure::Orderly && !self.has_acknowledged;
        let oldest = self.oldest_flights(Flight::is_unanswered);
        let leave = |(id, seat): (SeatId, Seat)| {
            let has_timed_out = self
                .groups
                .get(&seat.key.filter)
                .is_some_and(|it| it.clock.has_timed_out);
            let own = oldest
                .get(&seat.key.filter)
                .filter(|(flight, _)| flight.seat == id && flight.awaits_puback());
            let blame = own.map(|(flight, count)| Blame {
                loan: flight.number,
                is_alone: *count == 1,
            });
            let failure = (has_failed || has_timed_out).then_some(Failure {
                has_timed_out,
                blame,
            });
            (
                seat.key.clone(),
                self.serial + 1,
                seat.leave(ends_session, failure),
            )
        };
        std::mem::take(&mut self.seats)
            .into_iter()
            .map(leave)
            .collect()
    }
}
