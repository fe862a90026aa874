//! Passes each timer of a connection to its handler.

use super::{Client, patience};
use crate::connection::closing::LINGER_MS;
use crate::connection::ending::Ending;
use crate::connection::{Pause, Phase};
use crate::context::timer::Timer;

impl Client<'_> {
    /// Handles a timer that concerns this connection alone.
    pub(crate) fn handle_timer(&mut self, timer: Timer) -> Result<(), Ending> {
        let is_closing = self.connection.is_closing();
        match timer {
            Timer::Connect => self.handshake().check_connect()?,
            Timer::KeepAlive => self.check_keep_alive()?,
            Timer::Exchange => self.handshake().check_exchange()?,
            Timer::Expiry => self.handshake().check_expiry()?,
            Timer::Publish => self.check_answers()?,
            Timer::Unread => patience::check_unread(self),
            Timer::Linger if is_closing => self.leave_socket(),
            // Its last packets still count, also if the broker has made them wait. `Timer::LastRead` ends this.
            Timer::Linger if !self.connection.pauses.is_empty() || self.connection.is_woken => {
                let due_ms = self.cx.now_ms + LINGER_MS;
                self.cx.wheel.arm(due_ms, self.id, Timer::Linger);
            }
            Timer::Linger => return Err(Ending::lost("the client no longer reads")),
            Timer::LastRead if is_closing => {}
            Timer::LastRead => return Err(Ending::lost("the client no longer reads")),
            Timer::Stall => self.check_stall(),
            Timer::Press => self.press(),
            Timer::Rate => {
                self.resume(Pause::Rate);
                self.mark_dirty();
            }
            Timer::Quota => self.check_pause(),
            Timer::Room => self.subscribing().retry_room()?,
            Timer::Balance => self.delivering().look_at_member(),
            Timer::Retry => {
                self.connection.is_retrying = false;
                if is_closing {
                    self.retry_detach();
                } else {
                    self.delivering().retry_scans();
                    self.mark_dirty();
                }
            }
            // These can route messages, or belong to no connection.
            Timer::Hold | Timer::Leave | Timer::Route => {}
        }
        Ok(())
    }

    /// Whether the keep alive has run out, unless a packet has arrived since the worker last asked the kernel.
    pub(crate) fn seems_silent(&self) -> bool {
        let is_due = |due_ms| due_ms <= self.cx.now_ms;
        self.connection.pauses.is_empty() && self.keep_alive_due().is_some_and(is_due)
    }

    /// Ends a client that was silent for one and a half times its keep alive (MQTT-3.1.2-22).
    fn check_keep_alive(&mut self) -> Result<(), Ending> {
        if self.connection.pauses.has(Pause::Output) {
            self.press();
        }
        match self.keep_alive_due() {
            Some(due_ms) if due_ms > self.cx.now_ms => {
                self.cx.wheel.arm(due_ms, self.id, Timer::KeepAlive)
            }
            Some(_) => return Err(Ending::idle()),
            None => {}
        }
        Ok(())
    }

    /// When the client will have been silent for too long; `None` if it is not connected any more.
    fn keep_alive_due(&self) -> Option<u64> {
        let allowed_ms = u64::from(self.connection.keep_alive) * 1500;
        matches!(self.connection.phase, Phase::Serving(_))
            .then(|| self.connection.alive_ms(self.cx.now_ms) + allowed_ms)
    }
}
