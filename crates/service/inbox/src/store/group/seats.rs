//! A seat from its first connection to the end of its loans.

use bifrust_model::Qos;
use bifrust_planted::{planted, ranges::Fault};
use bifrust_session_dict::ConnectionRef;

use super::{Cause, LoanRow, SeatRow, Work};
use crate::schema::GROUP;
use crate::store::wire::Row;
use crate::{EarlierLoan, Leave, Report, SeatRef, SeatReply};

/// Milliseconds for which a member may be away before other members get its QoS 1 messages and its lanes.
const ABSENCE_MS: u64 = 10_000;

impl Work<'_, '_> {
    pub(super) fn join(
        &mut self,
        seat: SeatRef,
        connection: ConnectionRef,
        is_persistent: bool,
    ) -> SeatReply {
        let known = self
            .find_seat(&seat)
            .map(|(number, row)| (number, row.turn, row.connection));
        let row = SeatRow {
            key: seat.key,
            turn: seat.turn,
            connection: Some(connection),
            is_persistent,
            offer: None,
            first_own_loan: self.queue.head.next_loan,
            withheld_from: 0,
            lapses_ms: None,
        };
        let number = match known {
            Some((number, turn, Some(_))) if turn == seat.turn => return self.joined(number),
            Some((_, turn, _)) if turn >= seat.turn => return SeatReply::Fenced,
            Some((number, turn, _)) => {
                self.change_seat(number, |earlier| *earlier = row);
                self.resume_loans(number, turn.epoch < seat.turn.epoch);
                number
            }
            None => {
                let number = self.queue.head.next_seat;
                self.queue.head.next_seat += 1;
                self.queue.add_seat(number, row);
                number
            }
        };
        self.begin_lapse(number);
        self.joined(number)
    }

    /// A message of QoS 0 is never sent again. One of QoS 1 comes back to the new connection.
    fn resume_loans(&mut self, seat: u64, is_new_connection: bool) {
        if is_new_connection {
            self.blame_without_safeguards(seat);
        }
        for (number, loan) in self.loans_of(seat) {
            if loan.qos == Qos::AtMostOnce {
                self.drop_loan(number, Cause::Unfinished);
            }
        }
    }

    fn joined(&self, seat: u64) -> SeatReply {
        let earlier = self
            .loans_of(seat)
            .into_iter()
            .map(|(number, loan)| EarlierLoan {
                number,
                packet_id: loan.packet_id,
                is_received: loan.is_received,
            });
        SeatReply::Joined {
            earlier: earlier.collect(),
            next_loan: self.queue.head.next_loan,
        }
    }

    pub(super) fn report(&mut self, seat: &SeatRef, report: Report) -> SeatReply {
        let (number, before) = match self.find_seat(seat) {
            Some((_, row)) if row.turn > seat.turn => return SeatReply::Fenced,
            Some((_, row)) if row.turn.epoch < seat.turn.epoch => return SeatReply::Gone,
            Some((_, row)) if row.connection.is_none() => return SeatReply::Fenced,
            Some((number, row)) => (number, (row.turn, row.offer)),
            None => return SeatReply::Gone,
        };
        self.settle(number, &report.outcomes);
        if before.0 < seat.turn {
            self.recall(number, report.recall_from);
            self.change_seat(number, |row| {
                if row.offer.map(|it| it.rights) != report.offer.map(|it| it.rights) {
                    row.withheld_from = 0;
                }
                (row.turn, row.offer) = (seat.turn, report.offer);
                row.lapses_ms = row.lapses_ms.filter(|_| report.offer.is_none());
            });
            if before.1.is_some() && report.offer.is_none() {
                self.begin_lapse(number);
            } else if before.1.is_none() && report.offer.is_some() {
                self.lapse_due();
            }
        }
        if let Some(after) = report.push_after {
            self.push_again(number, after);
        }
        self.lend();
        let loans = self
            .queue
            .seats
            .get(&number)
            .map(|seat| seat.loans.numbers_from(0).rev());
        let is_pushed = |number: &u64| {
            self.queue
                .loans
                .get(*number)
                .is_some_and(|loan| !loan.is_received)
        };
        SeatReply::Reported {
            last_loan: loans
                .and_then(|mut loans| loans.find(is_pushed))
                .unwrap_or(0),
            next_loan: self.queue.head.next_loan,
        }
    }

    pub(super) fn leave(&mut self, seat: &SeatRef, leave: Leave) -> SeatReply {
        let Some((number, row)) = self.find_seat(seat).filter(|(_, row)| row.turn < seat.turn)
        else {
            return SeatReply::Gone;
        };
        let is_own = row.turn.epoch == seat.turn.epoch;
        if is_own {
            self.settle(number, &leave.outcomes);
            self.recall(number, leave.recall_from);
        }
        let failure = leave.failure.filter(|_| is_own && self.has_safeguards);
        if let Some(failure) = failure {
            self.blame(number, failure, leave.recall_from.unwrap_or(0));
        }
        self.change_seat(number, |row| row.turn = seat.turn);
        self.vacate(number, leave.ends_session);
        if failure.is_some_and(|it| it.has_timed_out) {
            self.demote(&seat.key.client);
            // The other members have waited long enough.
            let now_ms = self.now_ms;
            self.change_seat(number, |row| row.lapses_ms = Some(now_ms));
            self.lapse_due();
        }
        SeatReply::Gone
    }

    /// Returns loans that the seat's connection has not sent. The connection cannot know which loans an earlier one has sent.
    fn recall(&mut self, seat: u64, from: Option<u64>) {
        let (Some(seat), Some(from)) = (self.queue.seats.get(&seat), from) else {
            return;
        };
        for number in Vec::from_iter(seat.loans.numbers_from(from.max(seat.row.first_own_loan))) {
            self.return_loan(number);
        }
    }

    /// Takes the connection from a seat. All its loans count as sent.
    pub(super) fn vacate(&mut self, seat: u64, ends_session: bool) {
        self.change_seat(seat, |row| (row.connection, row.offer) = (None, None));
        if ends_session {
            self.blame_without_safeguards(seat);
            for (number, loan) in self.loans_of(seat) {
                self.give_up(number, &loan, true);
            }
        }
        if !self.remove_if_unused(seat) {
            self.begin_lapse(seat);
        }
    }

    /// Ends a loan whose message an absent member may have. A QoS 2 message must reach no other member (MQTT-4.8.2-5),
    /// so it stays with the seat until the session ends.
    fn give_up(&mut self, number: u64, loan: &LoanRow, ends_session: bool) {
        match loan.qos {
            Qos::ExactlyOnce if !planted(Fault::SentLoansReturned) && !ends_session => {}
            Qos::ExactlyOnce if !planted(Fault::SentLoansReturned) || loan.is_received => {
                self.end_bound_loan(number, loan);
            }
            Qos::AtMostOnce => self.drop_loan(number, Cause::Unfinished),
            _ => self.return_loan(number),
        }
    }

    fn begin_lapse(&mut self, seat: u64) {
        let at_ms = self.now_ms + ABSENCE_MS;
        self.change_seat(seat, |row| row.lapses_ms = Some(at_ms));
        self.plan(at_ms);
    }

    /// Lets the seats lapse whose time has come. While no member takes messages, absent ones keep their loans, so that
    /// a session that resumes gets them with their packet identifiers (MQTT-4.4.0-1).
    pub(super) fn lapse_due(&mut self) {
        if !self
            .queue
            .seats
            .values()
            .any(|seat| seat.row.offer.is_some())
        {
            return;
        }
        let lapses = self
            .queue
            .seats
            .iter()
            .filter_map(|(number, seat)| Some((*number, seat.row.lapses_ms?)));
        for (seat, at_ms) in Vec::from_iter(lapses) {
            if at_ms > self.now_ms {
                self.plan(at_ms);
            } else {
                self.lapse(seat);
            }
        }
    }

    /// Lets other members go on, after a seat has had no offer for a while. A connected client may still be working on
    /// its messages, so it keeps them.
    fn lapse(&mut self, seat: u64) {
        self.change_seat(seat, |row| row.lapses_ms = None);
        let is_absent = self
            .queue
            .seats
            .get(&seat)
            .is_some_and(|seat| seat.row.connection.is_none());
        if is_absent {
            self.blame_without_safeguards(seat);
        }
        for (number, loan) in self.loans_of(seat) {
            if loan.holds_lane {
                self.change_loan(
                    number,
                    LoanRow {
                        holds_lane: false,
                        ..loan
                    },
                );
            }
            if is_absent {
                self.give_up(number, &loan, false);
            }
        }
        self.remove_if_unused(seat);
    }

    /// Deletes a seat that has neither an offer nor loans. Returns whether the seat is gone.
    pub(super) fn remove_if_unused(&mut self, number: u64) -> bool {
        let seat = self.queue.seats.get(&number);
        if seat.is_some_and(|seat| seat.row.offer.is_some() || !seat.loans.is_empty()) {
            return false;
        }
        if let Some(seat) = self.queue.seats.remove(&number) {
            self.queue.seat_numbers.remove(&seat.row.key);
            self.rows.delete(GROUP, self.queue.prefix.seat(number));
        }
        true
    }

    pub(super) fn change_seat(&mut self, number: u64, change: impl FnOnce(&mut SeatRow)) {
        let Some(seat) = self.queue.seats.get_mut(&number) else {
            return;
        };
        let was_member = seat.row.offer.is_some();
        change(&mut seat.row);
        self.rows
            .put(GROUP, self.queue.prefix.seat(number), seat.row.to_row());
        if seat.row.offer.is_some() != was_member {
            self.queue.assign_lanes();
        }
        self.queue.list_seat(number);
    }

    fn find_seat(&self, seat: &SeatRef) -> Option<(u64, &SeatRow)> {
        let number = *self.queue.seat_numbers.get(&seat.key)?;
        Some((number, &self.queue.seats.get(&number)?.row))
    }

    pub(super) fn loans_of(&self, seat: u64) -> Vec<(u64, LoanRow)> {
        let numbers = self
            .queue
            .seats
            .get(&seat)
            .into_iter()
            .flat_map(|seat| seat.loans.numbers_from(0));
        numbers
            .filter_map(|number| Some((number, *self.queue.loans.get(number)?)))
            .collect()
    }
}
