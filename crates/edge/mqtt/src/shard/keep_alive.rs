//! Ends a client that was silent for one and a half times its keep alive (MQTT-3.1.2-22).

use super::Shard;
use super::timer::Timer;
use crate::connection::{Ending, Pause, Phase};
use crate::mailbox::Seat;

impl Shard {
    pub(super) fn check_keep_alive(&mut self, seat: Seat) {
        let (now_ms, due_ms) = (self.now_ms, self.keep_alive_due(seat));
        let Some(connection) = self.connection(seat).filter(|_| due_ms.is_some()) else {
            return;
        };
        if connection.pauses.has(Pause::Output) {
            self.press(seat);
        } else if connection.pauses.is_empty() && due_ms <= Some(now_ms) {
            // A packet may have arrived since the worker last asked the kernel.
            self.read_last(seat);
        }
        match self.keep_alive_due(seat) {
            Some(due_ms) if due_ms > now_ms => self.wheel.arm(due_ms, seat, Timer::KeepAlive),
            Some(_) => self.end(seat, Ending::idle()),
            None => {}
        }
    }

    /// When the client will have been silent for too long; `None` if it is not connected any more.
    fn keep_alive_due(&mut self, seat: Seat) -> Option<u64> {
        let now_ms = self.now_ms;
        let connection = self.connection(seat)?;
        let allowed_ms = u64::from(connection.keep_alive) * 1500;
        matches!(connection.phase, Phase::Serving(_))
            .then(|| connection.alive_ms(now_ms) + allowed_ms)
    }
}
