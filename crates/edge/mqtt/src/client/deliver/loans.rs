//! Sends a member the messages that the queues of its groups have lent it.

use std::sync::Arc;

use bifrust_inbox::{Loan, LoanPush};
use bifrust_model::Qos;
use bifrust_mqtt_codec::PacketId;
use bifrust_plugin_api::{Access, Action, Answer};

use super::outflow::claim;
use crate::client::{Client, Connected};
use crate::connection::encode::Unsent;
use crate::context::outflow::{Feed, detach_from_page};
use crate::context::scheduler::DELIVERY_WORK;
use crate::mailbox::Completion;
use crate::session::charge::is_large;
use crate::session::seats::{Front, SeatId};

/// Bytes of unsent loans that a member keeps while the memory for queues is half full.
const UNSENT_BYTES: usize = 128 << 10;

/// What happens to the next loan of a seat.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Send,
    Wait,
    /// The client may not get the message.
    Forbidden,
}

impl Client<'_, Connected> {
    /// Takes loans that have become durable, as far as there is memory for them.
    pub(crate) fn lent(&mut self, mut push: LoanPush) {
        let refused = self.claim_loans(&mut push);
        let Some(seats) = self.state.seats_mut() else {
            return;
        };
        let partition = refused.then(|| push.partition.clone());
        if !(refused && push.loans.is_empty()) {
            seats.take_push(push, self.cx.now_ms);
        }
        self.mark_dirty();
        if let Some(partition) = partition {
            // The recall takes all unsent loans, so those that have memory go out first.
            self.fill_loans();
            if let Some(seats) = self.state.seats_mut() {
                seats.turn_down(&partition);
            }
        }
    }

    /// Ends a push before the first loan that finds no room. Returns whether there is one.
    fn claim_loans(&mut self, push: &mut LoanPush) -> bool {
        if push.loans.iter().any(|it| is_large(&it.message)) {
            (push.loans.iter_mut()).for_each(|it| detach_from_page(Arc::make_mut(&mut it.message)));
        }
        let asker = self.asker();
        let Some(mut bytes_left) = self.state.seats().map(|it| it.room_below(UNSENT_BYTES)) else {
            return false;
        };
        let is_refused = |loan: &mut Loan| {
            let has_room = bytes_left > 0;
            bytes_left = bytes_left.saturating_sub(loan.message.weight());
            !(has_room && claim(self.cx, asker, Feed::Groups, &mut loan.message))
        };
        let Some(at) = push.loans.iter_mut().position(is_refused) else {
            return false;
        };
        let refused = &push.loans[at].message;
        if is_large(refused) {
            (self.cx.memory.outflow).wait_for(asker, Feed::Groups, refused.weight());
        }
        push.loans.truncate(at);
        true
    }

    /// Whether a member that has turned down a large loan still waits for the memory to take it.
    pub(in crate::client) fn awaits_room_for_loan(&mut self) -> bool {
        let (asker, outflow) = (self.asker(), &mut self.cx.memory.outflow);
        if !outflow.lacks_room_for_loan(asker.id) {
            return false;
        }
        let has_room = self.connection.is_caught_up()
            && self.state.free_places() > 0
            && outflow.may_read(asker, Feed::Groups, false);
        if has_room {
            outflow.reserve_for_loan(asker);
        }
        !has_room
    }

    /// Writes loans while the window and the socket have room.
    #[inline]
    pub(super) fn fill_loans(&mut self) {
        let mut seat = None;
        while let Some(next) = self
            .state
            .seats()
            .and_then(|seats| seats.next_with_unsent(seat))
        {
            while self.send_loan(next) {}
            seat = Some(next);
        }
    }

    /// Handles a seat's next loan. Returns whether the seat may go on.
    fn send_loan(&mut self, seat: SeatId) -> bool {
        if self.state.awaits_review() || self.state.awaits_removal() {
            return false;
        }
        let Some(mut front) = self.state.seats().and_then(|seats| seats.front(seat)) else {
            return false;
        };
        // Also a loan of an earlier connection can be newer than the UNSUBACK: its seat kept its offer when its node failed.
        let is_after_backlog = !front.is_bound()
            && front
                .backlog
                .is_some_and(|backlog| front.loan.message.stamp > backlog.until);
        let needs_right = front.needs_right();
        if is_after_backlog || needs_right {
            if let Some(seats) = self.state.seats_mut().filter(|_| is_after_backlog) {
                seats.end_backlog(seat);
            }
            if needs_right {
                self.ask_for_right(seat);
            }
            match self.state.seats().and_then(|seats| seats.front(seat)) {
                Some(changed) => front = changed,
                None => return false,
            }
        }
        let verdict = self.judge_loan(&front);
        if verdict != Verdict::Send
            && front.is_bound()
            && front.lacks_right(self.state.is_dormant(front.filter))
        {
            self.state
                .seats_mut()
                .into_iter()
                .for_each(|seats| seats.release_behind_bound(seat));
            return false;
        }
        if verdict == Verdict::Wait {
            return false;
        }
        if verdict == Verdict::Forbidden && front.is_bound() {
            // The client has left the group, so the loan holds up no new message, and the right may return.
            if let Some(seats) = self.state.seats_mut() {
                seats.refuse(seat);
                seats.release_behind_bound(seat);
            }
            return false;
        }
        let options = front.options.or_else(|| front.backlog.map(|it| it.options));
        let (is_repeated, options) = (front.is_repeated, options.unwrap_or_default());
        let Some(loan) = self
            .state
            .seats_mut()
            .and_then(|seats| seats.pop(seat, self.cx.now_ms))
        else {
            return false;
        };
        self.cx.work += DELIVERY_WORK;
        let message = &loan.message;
        if verdict == Verdict::Forbidden || self.withholds(message) {
            self.skip_loan(&loan, is_repeated);
            return true;
        }
        let id = PacketId::new(loan.packet_id).filter(|_| loan.qos > Qos::AtMostOnce);
        let (retain, ids) = (
            message.retain && options.retain_as_published,
            options.id.map(u32::from),
        );
        let written = self.write_stored(message, loan.qos, retain, ids.as_slice(), is_repeated, id);
        // Another member may accept a larger packet.
        if written == Err(Unsent::Oversize) && !(is_repeated && loan.qos == Qos::ExactlyOnce) {
            self.skip_loan(&loan, is_repeated);
            return true;
        }
        self.drop_if_oversize(written, message, loan.qos);
        if let Some(scans) = self.state.scans.as_mut().filter(|_| message.retain) {
            scans.note_shared(&message.topic, message.stamp);
        }
        match self.state.seats_mut() {
            Some(seats) if written.is_ok() => seats.sent(seat, &loan),
            // The message has expired or is too large for the client.
            Some(seats) if is_repeated && loan.qos == Qos::ExactlyOnce => {
                seats.release(loan.packet_id)
            }
            Some(seats) => seats.finish(loan.packet_id),
            None => {}
        }
        true
    }

    fn judge_loan(&self, front: &Front<'_>) -> Verdict {
        let (loan, is_dormant) = (front.loan, self.state.is_dormant(front.filter));
        // The queue made this loan before it learned of a new SUBSCRIBE. The seat recalls it, and gets it with the new QoS.
        if !front.is_repeated
            && front
                .options
                .is_some_and(|it| loan.qos != loan.message.qos.min(it.qos))
        {
            return Verdict::Wait;
        }
        match (front.options.is_some() && !is_dormant, front.is_repeated) {
            (true, _) => {}
            (false, _) if front.needs_right() && !is_dormant => {
                match self.state.seats().and_then(|seats| seats.asked) {
                    Some((id, Some(true))) if id == loan.packet_id => {}
                    Some((id, Some(false))) if id == loan.packet_id => return Verdict::Forbidden,
                    _ => return Verdict::Wait,
                }
            }
            // The seat recalls the loan, or it stays with the seat until the client's right returns.
            (false, false) => return Verdict::Wait,
            (false, true) if front.is_bound() => return Verdict::Wait,
            (false, true) => return Verdict::Forbidden,
        }
        let window = &self.state.window;
        let has_place =
            front.has_room && self.state.free_places() > 0 && !window.has_id(loan.packet_id);
        if self.connection.has_room() && (has_place || loan.qos == Qos::AtMostOnce) {
            Verdict::Send
        } else {
            Verdict::Wait
        }
    }

    /// Asks whether the client may get the next loan, if that is from a group that it has left.
    fn ask_for_right(&mut self, seat: SeatId) {
        let Some((front, asked)) = self
            .state
            .seats()
            .and_then(|seats| Some((seats.front(seat)?, seats.asked)))
        else {
            return;
        };
        let (id, message) = (front.loan.packet_id, &front.loan.message);
        if !front.needs_right()
            || asked.is_some_and(|(asked, answer)| asked == id || answer.is_none())
        {
            return;
        }
        let action = Action::Subscribe {
            filter: message.topic.as_str(),
            qos: message.qos,
        };
        let (services, qos) = (
            &self.cx.edge.services,
            front.backlog.map_or(front.loan.qos, |it| it.options.qos),
        );
        let answer = match services.session_may_join(self.state, front.filter, qos) {
            true => services.session_access(self.state, action),
            false => Answer::Now(Ok(false)),
        };
        self.state
            .seats_mut()
            .into_iter()
            .for_each(|seats| seats.asked = Some((id, None)));
        match answer {
            Answer::Now(access) => self.loan_judged(id, &access),
            Answer::Later(answer) => self.cx.ask(self.id, answer, move |access| {
                Completion::LoanJudged(id, access)
            }),
        }
    }

    pub(crate) fn loan_judged(&mut self, id: u16, access: &Access) {
        match (self.state.seats_mut(), access) {
            (Some(seats), Ok(is_allowed)) => seats.asked = Some((id, Some(*is_allowed))),
            (Some(seats), Err(_)) => seats.ask_later(),
            (None, _) => {}
        }
    }

    /// Gives back a message that the client may not get. If the client may have it with QoS 2, no other member may get it.
    fn skip_loan(&mut self, loan: &Loan, is_repeated: bool) {
        let is_bound = is_repeated && loan.qos == Qos::ExactlyOnce;
        if is_bound {
            self.report_forbidden(&loan.message, loan.qos);
        }
        match self.state.seats_mut() {
            Some(seats) if is_bound => seats.release(loan.packet_id),
            Some(seats) => seats.withhold(loan.packet_id),
            None => {}
        }
    }
}
