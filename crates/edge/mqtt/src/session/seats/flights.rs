//! The exchange of packets for each loan, from its arrival until the partition has stored its end.

use std::collections::VecDeque;

use bifrust_inbox::{EarlierLoan, Loan, Outcomes};
use bifrust_model::Qos;

use super::{SeatId, Seats};
use crate::session::window::{Pubrec, WrongAck};

/// A loan with a packet identifier.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flight {
    /// A seat that is gone has left its messages in flight to the client, and stores nothing about them.
    pub(super) seat: SeatId,
    pub(super) number: u64,
    /// The value of [`Seats::sent`] when the loan was sent.
    pub(super) place: u32,
    progress: Progress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Unsent,
    AwaitPuback,
    AwaitPubrec,
    /// PUBREC is being stored; PUBREL follows.
    Receiving,
    AwaitPubcomp,
    /// The end is being stored. The identifier stays in use, because a crash would bring the loan back.
    Finishing,
}

/// A packet of the client that ends a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Acknowledgement {
    Puback,
    /// A PUBREC with an error. No other member gets the message (MQTT-4.8.2-6).
    Refusal,
    Pubcomp,
}

impl Flight {
    pub(super) fn unsent(seat: SeatId, number: u64) -> Self {
        Self {
            seat,
            number,
            place: 0,
            progress: Progress::Unsent,
        }
    }

    /// Whether the message counts against the client's Receive Maximum.
    pub(super) fn is_in_flight(&self) -> bool {
        !matches!(self.progress, Progress::Unsent | Progress::Finishing)
    }

    pub(super) fn awaits_puback(&self) -> bool {
        self.progress == Progress::AwaitPuback
    }

    /// Whether the client may still be working on the message.
    pub(super) fn is_unanswered(&self) -> bool {
        self.awaits_puback() || self.progress == Progress::AwaitPubrec
    }

    /// Whether the next packet of the exchange has to come from the client.
    pub(super) fn awaits_client(&self) -> bool {
        self.is_unanswered() || self.progress == Progress::AwaitPubcomp
    }
}

impl Seats {
    /// Whether a loan has this packet identifier.
    pub(crate) fn has_flight(&self, id: u16) -> bool {
        self.flights.contains_key(&id)
    }

    /// Whether the client has yet to complete the exchange of a loan with QoS 2.
    pub(crate) fn has_open_qos2(&self) -> bool {
        (self.flights.values()).any(|it| it.is_in_flight() && !it.awaits_puback())
    }

    /// Reserves the identifiers of an earlier connection's loans. Returns those whose PUBREL has to be repeated.
    pub(super) fn add_earlier(&mut self, seat: SeatId, earlier: &[EarlierLoan]) -> Vec<u16> {
        for loan in earlier {
            let replaced = self
                .flights
                .insert(loan.packet_id, Flight::unsent(seat, loan.number));
            self.in_flight -= u32::from(replaced.is_some_and(|it| it.is_in_flight()));
        }
        let received = Vec::from_iter(
            earlier
                .iter()
                .filter(|loan| loan.is_received)
                .map(|loan| loan.packet_id),
        );
        for id in &received {
            self.advance(*id, Progress::AwaitPubcomp);
        }
        self.seats
            .entry(seat)
            .and_modify(|seat| seat.loans += received.len() as u32);
        received
    }

    /// Takes a seat's next unsent loan. The caller then says what has become of it.
    pub(crate) fn pop(&mut self, seat: SeatId, now_ms: u64) -> Option<Loan> {
        let seat = self.seats.get_mut(&seat)?;
        let loan = seat.unsent.pop_front()?;
        (seat.handled, seat.progress_ms) = (loan.number, now_ms);
        seat.loans += 1;
        seat.is_refused = false;
        // The identifier will come back with another message.
        self.asked.take_if(|(id, _)| *id == loan.packet_id);
        if seat.unsent.is_empty() {
            seat.unsent.shrink_to(0);
        }
        self.memory.give_back(&loan.message);
        Some(loan)
    }

    /// Withholds the loans of QoS 0 and 1 behind a seat's next loan, which has QoS 2 and waits for the client's right. Other
    /// members can then get them.
    pub(crate) fn release_behind_bound(&mut self, id: SeatId) {
        let Some(seat) = self.seats.get_mut(&id) else {
            return;
        };
        let is_free =
            |loan: &Loan| loan.qos < Qos::ExactlyOnce && loan.number < seat.first_own_loan;
        if !seat.unsent.iter().any(is_free) {
            return;
        }
        let (free, bound): (VecDeque<_>, _) = std::mem::take(&mut seat.unsent)
            .into_iter()
            .partition(is_free);
        seat.unsent = bound;
        seat.loans += free.len() as u32;
        for loan in free {
            self.memory.give_back(&loan.message);
            self.withhold(loan.packet_id);
        }
    }

    /// Keeps a seat's next loan until the client subscribes or connects again.
    pub(crate) fn refuse(&mut self, seat: SeatId) {
        self.seats
            .entry(seat)
            .and_modify(|seat| seat.is_refused = true);
    }

    /// Records that the message was written to the socket.
    pub(crate) fn sent(&mut self, seat: SeatId, loan: &Loan) {
        if self.has_had_suspect
            && let Some(group) = self
                .seats
                .get(&seat)
                .and_then(|seat| self.groups.get_mut(&seat.key.filter))
        {
            group.has_sent_suspect = loan.is_suspect;
        }
        self.is_starved = false;
        match loan.qos {
            Qos::AtMostOnce => self.finish(loan.packet_id),
            Qos::AtLeastOnce => self.advance(loan.packet_id, Progress::AwaitPuback),
            Qos::ExactlyOnce => self.advance(loan.packet_id, Progress::AwaitPubrec),
        }
    }

    /// Ends a loan for good.
    pub(crate) fn finish(&mut self, id: u16) {
        self.note(id, Progress::Finishing, |it, number| it.done.push(number));
    }

    /// Ends a loan whose message the client may not get, but other members may.
    pub(crate) fn withhold(&mut self, id: u16) {
        self.note(id, Progress::Finishing, |it, number| {
            it.withheld.push(number)
        });
    }

    /// Continues a QoS 2 exchange as if the client had received the message, so that PUBREL frees its identifier.
    pub(crate) fn release(&mut self, id: u16) {
        self.note(id, Progress::Receiving, |it, number| {
            it.received.push(number)
        });
    }

    /// Handles a packet that ends a delivery. Returns whether it is the first such packet for the loan. With the
    /// reason code of an `error`, the partition decides what becomes of the message.
    pub(crate) fn acknowledge(
        &mut self,
        id: u16,
        packet: Acknowledgement,
        error: Option<u8>,
    ) -> Result<bool, WrongAck> {
        match (self.flights.get(&id).map(|it| it.progress), packet) {
            (Some(Progress::AwaitPuback), Acknowledgement::Puback)
            | (Some(Progress::AwaitPubrec), Acknowledgement::Refusal)
            | (Some(Progress::AwaitPubcomp), Acknowledgement::Pubcomp) => {
                self.has_acknowledged = true;
                match error {
                    None => self.finish(id),
                    Some(code) => self.note(id, Progress::Finishing, |it, number| {
                        it.refused.push((number, code))
                    }),
                }
                Ok(true)
            }
            // The packet is repeated, or belongs to an earlier connection. An unsent message is still sent.
            (None | Some(Progress::Unsent | Progress::Finishing), _) => Ok(false),
            _ => Err(WrongAck),
        }
    }

    pub(crate) fn pubrec(&mut self, id: u16) -> Result<Pubrec, WrongAck> {
        let Some(flight) = self.flights.get(&id).copied() else {
            return Ok(Pubrec::Unknown);
        };
        Ok(match flight.progress {
            Progress::AwaitPubrec if !self.seats.contains_key(&flight.seat) => {
                self.advance(id, Progress::AwaitPubcomp);
                Pubrec::Repeated
            }
            Progress::AwaitPubrec => {
                self.has_acknowledged = true;
                self.release(id);
                Pubrec::New(flight.number)
            }
            Progress::AwaitPubcomp => Pubrec::Repeated,
            Progress::Unsent | Progress::Receiving => Pubrec::Pending,
            Progress::Finishing => Pubrec::Unknown,
            Progress::AwaitPuback => return Err(WrongAck),
        })
    }

    /// Advances a loan, and adds it to one of its seat's lists for the next report.
    fn note(&mut self, id: u16, progress: Progress, add: impl FnOnce(&mut Outcomes, u64)) {
        self.advance(id, progress);
        let Some(flight) = self.flights.get(&id) else {
            return;
        };
        match self.seats.get_mut(&flight.seat) {
            Some(seat) => {
                add(&mut seat.outcomes, flight.number);
                seat.noted.push((flight.number, id));
            }
            None => drop(self.flights.remove(&id)),
        }
    }

    fn advance(&mut self, id: u16, progress: Progress) {
        let Some(flight) = self.flights.get_mut(&id) else {
            return;
        };
        let before = flight.is_in_flight();
        flight.progress = progress;
        let change = i32::from(flight.is_in_flight()) - i32::from(before);
        if change > 0 {
            (flight.place, self.sent) = (self.sent, self.sent.wrapping_add(1));
        }
        self.in_flight = self.in_flight.saturating_add_signed(change);
        if let Some(group) = self
            .seats
            .get(&flight.seat)
            .and_then(|seat| self.groups.get_mut(&seat.key.filter))
        {
            group.in_flight = group.in_flight.saturating_add_signed(change);
        }
    }

    /// Frees the identifiers of loans whose end is stored. Returns those for which PUBREL can be sent, in order.
    pub(super) fn take_stored(&mut self, id: SeatId, stored: &Outcomes) -> Vec<u16> {
        let Some(seat) = self.seats.get_mut(&id) else {
            return Vec::new();
        };
        seat.loans = seat
            .loans
            .saturating_sub((stored.len() - stored.received.len()) as u32);
        let noted = Vec::from_iter(seat.noted.drain(..stored.len()));
        let mut released = Vec::new();
        for (number, packet_id) in noted {
            match self
                .flights
                .get(&packet_id)
                .filter(|it| (it.seat, it.number) == (id, number))
                .map(|it| it.progress)
            {
                Some(Progress::Receiving) => {
                    self.advance(packet_id, Progress::AwaitPubcomp);
                    released.push(packet_id);
                }
                Some(Progress::Finishing) => drop(self.flights.remove(&packet_id)),
                _ => {}
            }
        }
        released
    }

    /// Removes a seat that its partition does not have. Returns the identifiers for which PUBREL can be sent.
    pub(super) fn remove_seat(&mut self, id: SeatId) -> Vec<u16> {
        let Some(seat) = self.seats.remove(&id) else {
            return Vec::new();
        };
        seat.unsent
            .iter()
            .for_each(|loan| self.memory.give_back(&loan.message));
        self.paused.retain(|paused| *paused != id);
        self.flights
            .retain(|_, flight| flight.seat != id || flight.is_in_flight());
        let (mut released, mut left) = (Vec::new(), 0);
        for (packet_id, flight) in self
            .flights
            .iter_mut()
            .filter(|(_, flight)| flight.seat == id)
        {
            left += 1;
            if flight.progress == Progress::Receiving {
                flight.progress = Progress::AwaitPubcomp;
                released.push((flight.number, *packet_id));
            }
        }
        if let Some(group) = self.groups.get_mut(&seat.key.filter) {
            group.in_flight = group.in_flight.saturating_sub(left);
        }
        released.sort_unstable();
        released
            .into_iter()
            .map(|(_, packet_id)| packet_id)
            .collect()
    }
}
