//! Holds a new connection's publishes back until the wills of the client's earlier connections are sent (guarantee C10).
//!
//! Only publishes to the topic of such a will are held. They wait in the pipeline, so the connection is still read.

use bifrust_inbox::EarlierWill;
use bifrust_model::EventKind;
use bifrust_mqtt_codec::ReasonCode;

use crate::connection::ending::Ending;
use crate::context::timer::Timer;
use crate::id::Seat;
use crate::mailbox::Completion;
use crate::session::inbound::Stage;
use crate::shard::Shard;

impl Shard {
    /// Starts the holds of a session that was just opened.
    pub(crate) fn hold_for_wills(&mut self, seat: Seat, wills: Vec<EarlierWill>) {
        if wills.is_empty() && !self.holds.0.contains_key(&seat) {
            return;
        }
        let Some(session) = self.session(seat) else {
            return;
        };
        session.inbound.has_holds = true;
        let (key, me) = (session.key(), self.reference(seat));
        for will in &wills {
            let (tenant, epoch) = (key.tenant, will.epoch);
            let done = self.reply(seat, move |()| Completion::HoldEnded(tenant, Some(epoch)));
            self.edge.services.inbox.await_will(&key, epoch, me, done);
        }
        self.holds.0.entry(seat).or_default().wills = wills;
    }

    /// Continues with a publish of a session that has holds, unless one of them covers its topic.
    pub(super) fn hold_or_prepare(&mut self, seat: Seat, number: u64) {
        let connection = self.connections.get_mut(seat.slot as usize);
        let session = connection.and_then(|connection| connection.publisher());
        let Some(waiting) = session.and_then(|session| session.inbound.get(number)) else {
            return;
        };
        let held = self.holds.0.get_mut(&seat);
        let Some(held) = held.filter(|held| held.covers(&waiting.publication.message.topic)) else {
            return self.prepare_unheld(seat, number);
        };
        waiting.stage = Stage::Will;
        if !std::mem::replace(&mut held.is_timed, true) {
            let due = self.now_ms + self.publish_timeout_ms();
            self.wheel.arm(due, seat, Timer::Hold);
        }
    }

    /// Ends the hold for the will with this epoch, or without one the hold behind the mail.
    pub(crate) fn end_hold(&mut self, seat: Seat, epoch: Option<u64>) {
        let Some(held) = self.holds.0.get_mut(&seat) else {
            return;
        };
        held.wills.retain(|will| Some(will.epoch) != epoch);
        held.is_behind_mail &= epoch.is_some();
        let has_holds = held.is_behind_mail || !held.wills.is_empty();
        if !has_holds {
            self.holds.remove(seat);
        }
        let edge = self.edge.clone();
        let Some(session) = self.publisher(seat) else {
            return;
        };
        session.inbound.has_holds = has_holds;
        for number in session.inbound.numbers() {
            let waiting = (self.publisher(seat)).and_then(|session| session.inbound.get(number));
            let Some(waiting) =
                waiting.filter(|it| matches!(it.stage, Stage::Will | Stage::Access))
            else {
                continue;
            };
            // The will may have got its stamp after this message, and would then stay the retained one. A publish that
            // waits for its permission gets a new stamp too, so that it stays behind the held ones.
            waiting.publication.message.stamp = edge.services.clock.stamp();
            if waiting.stage == Stage::Will {
                self.prepare(seat, number);
            }
        }
    }

    /// Ends the connection if a publish is still held after `publish_timeout`. The publish is dropped and reported.
    pub(crate) fn check_holds(&mut self, seat: Seat) {
        let Some(held) = self.holds.0.get_mut(&seat) else {
            return;
        };
        held.is_timed = false;
        let Some(session) = self.publisher(seat) else {
            return;
        };
        let mut numbers = session.inbound.numbers();
        if numbers.any(|at| (session.inbound.get(at)).is_some_and(|it| it.stage == Stage::Will)) {
            let why = "a publish waited too long for the will of the client's previous connection";
            let ending = Ending::of(EventKind::ServerBusy, ReasonCode::SERVER_BUSY, why);
            self.end(seat, ending);
            // The client's next CONNECT would wait for these publishes.
            self.leave_at_last(seat);
        }
    }
}
