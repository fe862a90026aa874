//! What goes wrong.

use super::{Event, FAULTS_END, World};
use crate::sim::schedule::{MS, Micros, SECOND};

#[derive(Clone, Copy, Debug)]
pub(super) enum Disturbance {
    /// The connection of a lane breaks.
    Break(usize),
    /// A connection loses everything for a while, without notice.
    Silence(usize),
    PauseSender,
    PauseReceiver,
    RestartSender,
    RestartReceiver,
    /// The receiver loses the state of channels.
    Forget,
    /// The sender closes the channel and opens another one.
    Reopen,
    /// The sender gets a message of the other node, whether that can still be reached or not.
    Hear,
    /// Clocks continue at other rates.
    Bend,
    /// Other tenants have too much queued at the receiver.
    Crowd,
    /// The last one: from now on, no tenant has.
    Relieve,
}

impl World {
    /// Each world has faults of its own: many of one kind, or some of all.
    pub(super) fn plan_disturbances(&mut self) {
        let kinds = [
            Disturbance::Break(0),
            Disturbance::Break(1),
            Disturbance::Break(1),
            Disturbance::Silence(0),
            Disturbance::Silence(1),
            Disturbance::PauseSender,
            Disturbance::PauseReceiver,
            Disturbance::PauseReceiver,
            Disturbance::RestartSender,
            Disturbance::RestartReceiver,
            Disturbance::Forget,
            Disturbance::Reopen,
        ];
        let favourite = kinds[self.rng.usize(0..kinds.len())];
        for _ in 0..self.rng.usize(1..16) {
            let kind = if self.rng.bool() {
                favourite
            } else {
                kinds[self.rng.usize(0..kinds.len())]
            };
            let at = self.rng.u64(0..FAULTS_END);
            self.schedule.at(at, Event::Disturb(kind));
        }
        for second in 0..20 {
            let at = second * SECOND + self.rng.u64(0..SECOND);
            self.schedule.at(at, Event::Disturb(Disturbance::Bend));
            self.schedule.at(at, Event::Disturb(Disturbance::Crowd));
            let at = second * SECOND + self.rng.u64(0..SECOND);
            self.schedule.at(at, Event::Disturb(Disturbance::Hear));
        }
        self.schedule
            .at(FAULTS_END, Event::Disturb(Disturbance::Relieve));
    }

    pub(super) fn disturb(&mut self, disturbance: Disturbance) {
        let drift = self.terms.publishes.drift_percent;
        match disturbance {
            Disturbance::Break(lane) => {
                self.record.count("breaks");
                self.break_off(lane);
            }
            Disturbance::Silence(lane) => {
                let nap = self.nap();
                self.record.silent += nap;
                self.connections[lane].silent_until = self.now + nap;
                self.disturbed_until(self.now + nap);
            }
            Disturbance::PauseSender => {
                self.record.count("pauses");
                let nap = self.nap();
                self.pause_sender(nap);
                self.disturbed_until(self.a.paused_until);
            }
            Disturbance::PauseReceiver => {
                self.record.count("pauses");
                let nap = self.nap();
                self.record.silent += nap;
                self.b.paused_until = self.now + nap;
                self.disturbed_until(self.b.paused_until);
            }
            Disturbance::RestartSender => {
                self.record.count("restarts");
                self.a.paused_until = 0;
                self.break_off(0);
                self.break_off(1);
                self.record.is_forgotten = true;
                self.restart_sender();
            }
            Disturbance::RestartReceiver => {
                self.record.count("restarts");
                self.b.paused_until = 0;
                self.record.is_forgotten = true;
                self.b.incarnation += 1;
                self.b.forget(self.terms);
                self.break_off(0);
                self.break_off(1);
                let learns = self.now + self.rng.u64(10 * MS..5 * SECOND);
                self.schedule.at(learns, Event::Learn);
                self.disturbed_until(learns);
            }
            Disturbance::Forget => {
                self.record.is_forgotten = true;
                self.b.forget(self.terms);
                self.disturbed_until(self.now);
            }
            Disturbance::Reopen => {
                self.record.is_forgotten = true;
                self.disturbed_until(self.now);
                self.open();
            }
            Disturbance::Hear => self.hear(),
            Disturbance::Bend => {
                self.a.clock.bend(self.now, &mut self.rng, drift);
                self.b.clock.bend(self.now, &mut self.rng, drift);
            }
            Disturbance::Crowd => {
                self.b.crowded = (2..6).filter(|_| self.rng.u8(0..5) == 0).collect();
            }
            Disturbance::Relieve => self.b.crowded.clear(),
        }
    }

    /// A pause may begin during another one.
    fn pause_sender(&mut self, nap: Micros) {
        if self.a.paused_until <= self.now {
            self.a.paused_since = self.now;
        }
        self.a.paused_until = self.now + nap;
        self.record.paused += nap;
        let pause = self.a.paused_until - self.a.paused_since;
        self.record.longest_pause = self.record.longest_pause.max(pause);
    }

    /// The time for which a node or a network stands still.
    fn nap(&mut self) -> Micros {
        self.rng.u64(100 * MS..10 * SECOND)
    }

    fn disturbed_until(&mut self, until: Micros) {
        self.record.calm_since = self.record.calm_since.max(until);
    }

    fn break_off(&mut self, lane: usize) {
        self.disturbed_until(self.now);
        self.connections[lane].break_off(self.now);
        self.fail_requests(lane);
    }
}
