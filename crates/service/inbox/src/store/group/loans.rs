//! The ways in which a loan ends.

use bifrust_model::Qos;

use super::entries::Found;
use super::rows::WITHHELD;
use super::{Cause, GroupEffect, LoanRow, ReturnedRow, Work};
use crate::Outcomes;
use crate::schema::GROUP_ENTRY;
use crate::store::wire::Row;

impl Work<'_, '_> {
    /// Applies a connection's outcomes. Those of loans that have already ended are repetitions.
    pub(super) fn settle(&mut self, seat: u64, outcomes: &Outcomes) {
        let open = |work: &Self, number: &u64| {
            work.queue
                .loans
                .get(*number)
                .copied()
                .filter(|loan| loan.seat == seat)
        };
        for number in &outcomes.received {
            if let Some(loan) =
                open(self, number).filter(|it| it.qos == Qos::ExactlyOnce && !it.is_received)
            {
                self.queue.head.lent = self.queue.head.lent.saturating_sub(1);
                self.change_loan(
                    *number,
                    LoanRow {
                        is_received: true,
                        holds_lane: false,
                        bytes: 0,
                        ..loan
                    },
                );
                self.finish_entry(&loan);
            }
        }
        for number in &outcomes.done {
            if open(self, number).is_some() {
                self.finish_loan(*number);
            }
        }
        for number in &outcomes.withheld {
            if open(self, number).is_some_and(|loan| !loan.is_received) {
                self.withhold(*number);
            }
        }
        for (number, code) in &outcomes.refused {
            if let Some(loan) = open(self, number).filter(|loan| !loan.is_received) {
                self.refuse(*number, loan, *code);
            }
        }
    }

    pub(super) fn change_loan(&mut self, number: u64, loan: LoanRow) {
        self.queue.remove_loan(number);
        self.queue.add_loan(number, loan);
    }

    /// Deletes a loan. Returns it if it still has an entry, which is then in no lane.
    fn end_loan(&mut self, number: u64) -> Option<LoanRow> {
        let loan = self.queue.remove_loan(number)?;

        self.queue.head.lent = self
            .queue
            .head
            .lent
            .saturating_sub(u64::from(!loan.is_received));
        Some(loan).filter(|loan| !loan.is_received)
    }

    /// Deletes a loan with its entry. Returns whether there was an entry.
    pub(super) fn finish_loan(&mut self, number: u64) -> bool {
        let loan = self.end_loan(number);
        loan.map(|loan| self.finish_entry(&loan)).is_some()
    }

    #[inline]
    fn finish_entry(&mut self, loan: &LoanRow) {
        if loan.returns.has_origin() {
            self.return_to_origin(loan.entry);
        }
        self.delete_entry(loan.entry, loan.bytes);
    }

    /// Ends a loan whose message no other member may get.
    pub(super) fn drop_loan(&mut self, number: u64, cause: Cause) {
        let loan = self
            .queue
            .loans
            .get(number)
            .filter(|loan| !loan.is_received)
            .copied();
        let value = loan.and_then(|loan| self.read(loan.entry));
        match (self.finish_loan(number), value) {
            (true, Some(value)) => self.note(GroupEffect::dropped(self.key, cause, &value.message)),
            (true, None) => self.note_drops(Cause::Damaged, 1),
            (false, _) => {}
        }
    }

    /// Ends a loan, and reads its entry to write it elsewhere.
    pub(super) fn take_back(&mut self, number: u64) -> Option<Found> {
        let loan = self.end_loan(number)?;
        let Some(mut value) = self.read(loan.entry) else {
            self.delete_entry(loan.entry, loan.bytes);
            self.note_drops(Cause::Damaged, 1);
            return None;
        };
        value.returns = loan.returns;
        Some(Found {
            id: loan.entry,
            value,
        })
    }

    /// Gives the message of a loan back to the queue.
    pub(super) fn return_loan(&mut self, number: u64) {
        if self
            .queue
            .loans
            .get(number)
            .is_some_and(|loan| loan.entry.lane == WITHHELD)
        {
            // At the end of the lane, because seats may have passed its place while it was lent.
            if let Some(found) = self.take_back(number) {
                self.move_to(WITHHELD, found);
            }
        } else if let Some(LoanRow {
            entry,
            bytes,
            returns,
            ..
        }) = self.end_loan(number)
        {
            self.put_back(entry, ReturnedRow { bytes, returns });
        }
    }

    /// Keeps a message that its member may not get for the other members. In a queue with an order, another member takes
    /// the whole lane, unless all have found the message forbidden.
    fn withhold(&mut self, number: u64) {
        let seat = self
            .queue
            .loans
            .get(number)
            .and_then(|loan| self.queue.seats.get(&loan.seat));
        let rights = seat
            .and_then(|seat| seat.row.offer)
            .map(|offer| offer.rights);
        let Some(mut found) = self.take_back(number) else {
            return;
        };
        let forbidden = &mut found.value.withheld_from;
        // Only the rights of present members matter, so the list does not grow with each deploy.
        forbidden.retain(|it| {
            self.queue
                .seats
                .values()
                .any(|seat| seat.row.offer.is_some_and(|offer| offer.rights == *it))
        });
        forbidden.extend(rights.filter(|it| !forbidden.contains(it)));
        let keeps_order = self.queue.is_ordered() && found.id.lane != WITHHELD;
        let other = keeps_order.then(|| {
            self.queue
                .best_member(found.id.lane, |offer| !forbidden.contains(&offer.rights))
        });
        match other.flatten() {
            // Without an offer, the member has lost its whole subscription, which says nothing about this message.
            other if other.is_some() || rights.is_none() && found.id.lane != WITHHELD => {
                self.rows.put(
                    GROUP_ENTRY,
                    self.queue.prefix.entry(found.id),
                    found.value.to_row(),
                );
                if rights.is_some() {
                    let lane = self.queue.change_lane(found.id.lane);
                    (lane.row.preferred, lane.owner) = (other.unwrap_or(0), None);
                }
                let (bytes, returns) = (
                    super::entries::size_of(&found.value.message),
                    found.value.returns,
                );
                self.put_back(found.id, ReturnedRow { bytes, returns });
            }
            _ => {
                self.note_origin(&mut found);
                self.move_to(WITHHELD, found);
            }
        }
    }
}
