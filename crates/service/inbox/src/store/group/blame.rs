//! Counts the failures of members against messages, and sets the messages aside that cause them.

use bifrust_model::Qos;
use bifrust_planted::{planted, ranges::Fault};

use super::rows::SET_ASIDE;
use super::{Cause, EntryNote, GroupEffect, LoanRow, Work};
use crate::store::AtEnd;
use crate::{AsideNote, AsideReason, Failure};

impl Work<'_, '_> {
    /// Counts the failure of a connection that has sent the loans below `sent_before`. A message that fails beside others
    /// may be innocent, so it only becomes a suspect, which the next connection sends alone.
    pub(super) fn blame(&mut self, seat: u64, failure: Failure, sent_before: u64) {
        let Some(max) = self.queue.declaration().max_returns else {
            return;
        };
        for (number, loan) in self.loans_of(seat) {
            if number >= sent_before || loan.qos != Qos::AtLeastOnce {
                continue;
            }
            let blame = failure.blame.filter(|it| it.loan == number);
            let returns = match blame {
                Some(_) => loan.returns.with_blame(),
                None => loan.returns.beside_failure(),
            };
            self.change_loan(number, LoanRow { returns, ..loan });
            if returns.blamed() > max
                && blame.is_some_and(|it| it.is_alone || planted(Fault::BystandersSetAside))
            {
                self.set_aside(
                    number,
                    Some(match failure.has_timed_out {
                        true => AsideReason::TimedOut,
                        false => AsideReason::ConnectionEnded,
                    }),
                );
            }
        }
    }

    /// The rule of old log entries: each end of a connection counts against the oldest loan in each partition.
    pub(super) fn blame_without_safeguards(&mut self, seat: u64) {
        if self.has_safeguards {
            return;
        }
        let oldest = self
            .loans_of(seat)
            .into_iter()
            .find(|(_, loan)| loan.qos != Qos::AtMostOnce && !loan.is_received);
        if let Some((number, loan)) = oldest.filter(|(_, loan)| loan.qos == Qos::AtLeastOnce) {
            let returns = loan.returns.with_blame();
            self.change_loan(number, LoanRow { returns, ..loan });
            if self
                .queue
                .declaration()
                .max_returns
                .is_some_and(|max| returns.blamed() > max)
            {
                self.set_aside(number, None);
            }
        }
    }

    /// Ends a loan that its member has answered with an error. No member may get the message again (MQTT-4.8.2-6).
    pub(super) fn refuse(&mut self, number: u64, loan: LoanRow, code: u8) {
        if planted(Fault::RefusedLoansReturned) {
            self.return_loan(number);
        } else if self.queue.declaration().options.sets_aside_refused {
            self.change_loan(
                number,
                LoanRow {
                    returns: loan.returns.with_blame(),
                    ..loan
                },
            );
            self.set_aside(number, Some(AsideReason::Refused(code)));
        } else {
            self.drop_loan(number, Cause::Refused);
        }
    }

    /// Ends a QoS 2 loan whose session has ended. No other member may get the message (MQTT-4.8.2-5).
    pub(super) fn end_bound_loan(&mut self, number: u64, loan: &LoanRow) {
        // The time limit ends clean sessions, and must not destroy their messages.
        let options = self.queue.declaration().options;
        if !loan.is_received && (options.sets_aside_refused || options.ack_timeout_seconds > 0) {
            self.change_loan(
                number,
                LoanRow {
                    returns: loan.returns.with_blame(),
                    ..*loan
                },
            );
            return self.set_aside(number, Some(AsideReason::SessionEnded));
        }
        let cause = match self.queue.seats.get(&loan.seat) {
            Some(seat) if !seat.row.is_persistent => Cause::TransientEnded,
            _ => Cause::Unfinished,
        };
        self.drop_loan(number, cause);
    }

    /// `reason` is `None` for old log entries, which write no note.
    fn set_aside(&mut self, number: u64, reason: Option<AsideReason>) {
        let seat = self
            .queue
            .loans
            .get(number)
            .and_then(|loan| self.queue.seats.get(&loan.seat));
        let note = reason.zip(seat).map(|(reason, seat)| AsideNote {
            reason,
            member: seat.row.key.client.clone(),
            at_ms: self.now_ms,
        });
        if let Some(mut found) = self.take_back(number) {
            self.leave_history(&mut found);
            found.value.note = AtEnd(note.map(|it| EntryNote::Aside(Box::new(it))));
            self.move_to(SET_ASIDE, found);
            self.note(GroupEffect::SetAside);
        }
    }

    /// Whether a connection has to send the message of this loan alone.
    #[inline]
    pub(super) fn is_suspect(&self, loan: &LoanRow) -> bool {
        loan.returns.is_suspect()
            && self.has_safeguards
            && self.queue.declaration().max_returns.is_some()
    }
}
