//! Holds a new connection's publishes back until the wills of the client's earlier connections are sent (guarantee C10).
//!
//! Only publishes to the topic of such a will are held. They wait in the pipeline, so the connection is still read.

use ahash::RandomState;
use bifrust_inbox::EarlierWill;
use bifrust_model::{EventKind, SessionKey, TenantNumber, Topic};
use bifrust_mqtt_codec::ReasonCode;
use hashbrown::HashMap;

use crate::connection::Ending;
use crate::fault::{ClusterFault, planted_in_cluster};
use crate::mailbox::{Completion, Mail, Seat};
use crate::session::inbound::Stage;
use crate::shard::Shard;
use crate::shard::timer::Timer;

/// The connections of a shard that have holds. Kept apart from the sessions, because a hold mostly lasts milliseconds.
#[derive(Default)]
pub(crate) struct Holds(HashMap<Seat, Held, RandomState>);

/// What the publishes of one connection wait for.
#[derive(Default)]
struct Held {
    wills: Vec<EarlierWill>,
    /// Whether publishes of the tenant waited in the shard's mail at the connect. Any of them may be a will of this client.
    is_behind_mail: bool,
    is_timed: bool,
}

impl Held {
    fn covers(&self, topic: &Topic) -> bool {
        let is_covered = self.is_behind_mail || self.wills.iter().any(|will| will.topic == *topic);
        is_covered && !planted_in_cluster(ClusterFault::EarlierWillIgnored)
    }
}

impl Holds {
    fn remove(&mut self, seat: Seat) -> Option<Held> {
        let held = self.0.remove(&seat)?;
        if self.0.is_empty() {
            self.0.shrink_to_fit();
        }
        Some(held)
    }
}

impl Shard {
    /// Holds all publishes of a client that is being connected, until the shard handles the returned mail.
    pub(crate) fn hold_behind_mail(&mut self, to: Seat, tenant: TenantNumber) -> Mail {
        self.holds.0.entry(to).or_default().is_behind_mail = true;
        Mail::Completed {
            to,
            what: Completion::HoldEnded(tenant, None),
            ticket: Default::default(),
        }
    }

    /// Starts the holds of a session that was just opened.
    pub(in crate::connection) fn hold_for_wills(&mut self, seat: Seat, wills: Vec<EarlierWill>) {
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

    /// Forgets the holds of a connection that releases its session.
    pub(in crate::connection) fn drop_holds(&mut self, seat: Seat, key: &SessionKey) {
        let me = self.reference(seat);
        for will in self.holds.remove(seat).unwrap_or_default().wills {
            (self.edge.services.inbox).stop_awaiting_will(key, will.epoch, me);
        }
    }
}
