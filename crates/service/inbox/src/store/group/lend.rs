//! Lends waiting messages to the seats that have room.

use bifrust_planted::{planted, ranges::Fault};

use super::entries::{Found, size_of};
use super::rows::WITHHELD;
use super::{LoanRow, Work};
use crate::Loan;

/// Maximum number of loans and returned entries of a partition, because each takes memory on every replica.
const OPEN_MAX: usize = 131_072;

impl Work<'_, '_> {
    /// Lends until no seat with room has a message waiting for it.
    pub(super) fn lend(&mut self) {
        if self.queue.declaration().options.is_paused {
            return;
        }
        self.lend_withheld();
        while let Some(seat) = self.queue.next_seat() {
            let lanes = self.queue.seats.get(&seat).map(|seat| &seat.lanes);
            let lane = lanes
                .and_then(|lanes| lanes.first())
                .map_or(0, |(_, lane)| *lane);
            let Some(state) = self
                .queue
                .lanes
                .get(&lane)
                .filter(|lane| lane.waiting() > 0)
            else {
                return;
            };
            // A returned entry is already counted as open.
            let is_limited = state.returned.is_empty()
                && !self.queue.loans.is_empty()
                && self.is_at_open_limit();
            if is_limited || !self.has_budget() {
                return;
            }
            if let Some(found) = self.peek(lane).filter(|found| !self.discard_expired(found)) {
                self.lend_to(seat, found);
            }
        }
    }

    fn is_at_open_limit(&self) -> bool {
        self.queue.loans.len() + self.queue.head.returned as usize >= OPEN_MAX
    }

    /// Each seat goes through the withheld entries once, and leaves out those that it has found forbidden.
    fn lend_withheld(&mut self) {
        let mut passing = Vec::new();
        if self.queue.waiting_in(WITHHELD) > 0 {
            passing.extend(self.queue.seats.keys());
        }
        while !passing.is_empty() {
            passing.retain(|seat| self.pass_withheld(*seat));
        }
    }

    /// Takes a seat past one withheld entry. Returns whether the seat may go on.
    fn pass_withheld(&mut self, number: u64) -> bool {
        let end = self
            .queue
            .lanes
            .get(&WITHHELD)
            .map_or(0, |lane| lane.row.next);
        let seat = self
            .queue
            .seats
            .get(&number)
            .filter(|seat| seat.has_room() && seat.row.withheld_from < end);
        let Some((from, Some(offer))) = seat.map(|seat| (seat.row.withheld_from, seat.row.offer))
        else {
            return false;
        };
        if self.is_at_open_limit() || !self.has_budget() {
            return false;
        }
        let found = self.search(WITHHELD, from);
        self.change_seat(number, |seat| {
            seat.withheld_from = found.as_ref().map_or(end, |it| it.id.number + 1)
        });
        if let Some(found) = found
            && !self.discard_expired(&found)
            && !found.value.withheld_from.contains(&offer.rights)
        {
            self.lend_to(number, found);
        }
        true
    }

    fn lend_to(&mut self, seat_number: u64, found: Found) {
        let Some((seat, Some(offer))) = self
            .queue
            .seats
            .get(&seat_number)
            .map(|seat| (seat, seat.row.offer))
        else {
            return;
        };
        let number = self.queue.head.next_loan;
        // Consecutive loans get different identifiers, so a client's late duplicate of an acknowledgement ends no new loan.
        let ids = (number..).map(|at| {
            offer
                .ids
                .first
                .wrapping_add((at % u64::from(offer.ids.len)) as u16)
        });
        let is_free = |id: &u16| !seat.packet_ids.contains(id);
        let packet_id = ids
            .take(offer.ids.len.into())
            .find(is_free)
            .expect("a seat with room has a free identifier");
        let previous = seat.loans.last().unwrap_or(0);
        let (message, entry) = (found.value.message.clone(), found.id);
        let loan = LoanRow {
            seat: seat_number,
            entry,
            packet_id,
            qos: message.qos.min(offer.qos),
            bytes: size_of(&message),
            returns: found.value.returns,
            is_received: false,
            holds_lane: self.queue.is_ordered() && entry.lane != WITHHELD,
        };
        self.queue.change_lane(entry.lane).row.last_loan = number;
        self.pass_kept(&found, loan.bytes.into());
        self.unlist(entry, loan.bytes.into(), message.stamp.millis());
        let head = &mut self.queue.head;
        (head.next_loan, head.last_seat, head.lent) = (number + 1, seat_number, head.lent + 1);
        self.queue.add_loan(number, loan);

        let (qos, is_suspect) = (loan.qos, self.is_suspect(&loan));
        self.push(
            seat_number,
            Loan {
                number,
                previous,
                packet_id,
                qos,
                is_suspect,
                message,
            },
        );
    }

    fn push(&mut self, seat: u64, loan: Loan) {
        match self.pushes.binary_search_by_key(&seat, |(seat, _)| *seat) {
            Ok(at) => self.pushes[at].1.push(loan),
            Err(at) => self.pushes.insert(at, (seat, vec![loan])),
        }
    }

    /// Pushes a seat's loans after this number again. The seat's offer has bounded their size.
    pub(super) fn push_again(&mut self, seat: u64, after: u64) {
        let loans = self
            .queue
            .seats
            .get(&seat)
            .map(|seat| seat.loans.numbers_from(after.saturating_add(1)));
        let mut previous = 0;
        for number in Vec::from_iter(loans.into_iter().flatten()) {
            let Some(loan) = self
                .queue
                .loans
                .get(number)
                .copied()
                .filter(|loan| !loan.is_received)
            else {
                continue;
            };
            let Some(value) = self.read(loan.entry) else {
                self.drop_loan(number, super::Cause::Damaged);
                continue;
            };
            let packet_id = loan.packet_id ^ u16::from(planted(Fault::LoanIdsChanged));
            let loan = Loan {
                number,
                previous,
                packet_id,
                qos: loan.qos,
                is_suspect: self.is_suspect(&loan),
                message: value.message,
            };
            self.push(seat, loan);
            previous = number;
        }
    }
}
