//! Passes each timer of a connection to its handler.

use super::{Client, Connected, connect};
use crate::connection::closing::{Closing, LINGER_MS};
use crate::connection::connecting::Connecting;
use crate::connection::ending::Ending;
use crate::connection::{Pause, Phase};
use crate::context::timer::Timer;

impl Client<'_, Phase> {
    /// Handles a timer that concerns this connection alone.
    pub(crate) fn handle_timer(&mut self, timer: Timer) -> Result<(), Ending> {
        match timer {
            Timer::Stall => self.check_stall(),
            Timer::Press => self.press(),
            Timer::Rate => {
                self.resume(Pause::Rate);
                self.mark_dirty();
            }
            Timer::Quota => self.check_pause(),
            _ if let Some(mut client) = self.in_phase::<Closing>() => client.handle_timer(timer),
            // The client's last packets still count, also if the broker has made them wait. `Timer::LastRead` ends this.
            Timer::Linger if !self.connection.pauses.is_empty() || self.connection.is_woken => {
                let due_ms = self.cx.now_ms + LINGER_MS;
                self.cx.wheel.arm(due_ms, self.id, Timer::Linger);
            }
            Timer::Linger | Timer::LastRead => {
                return Err(Ending::lost("the client no longer reads"));
            }
            _ if let Some(mut client) = self.in_phase::<Connected>() => {
                client.handle_timer(timer)?
            }
            Timer::Connect => match self.in_phase::<Connecting>() {
                Some(mut client) => client.check_connect()?,
                None => return Err(connect::timeout()),
            },
            _ => {}
        }
        Ok(())
    }
}

impl Client<'_, Connected> {
    fn handle_timer(&mut self, timer: Timer) -> Result<(), Ending> {
        match timer {
            Timer::KeepAlive => self.check_keep_alive()?,
            Timer::Exchange => self.check_exchange()?,
            Timer::Expiry => self.check_expiry()?,
            Timer::Publish => self.check_answers()?,
            Timer::Unread => self.check_unread(),
            Timer::Room => self.retry_room()?,
            Timer::Repeat => self.check_reading()?,
            Timer::Deferral => self.check_deferral(),
            Timer::Balance => self.look_at_member(),
            Timer::Window => self.look_at_window(),
            Timer::Seats => self.tick_seats(),
            Timer::MemberWait => self.check_member_waits()?,
            Timer::Dormancy => self.check_dormancy()?,
            Timer::Blocked => self.check_blocked()?,
            Timer::Marked => self.close_if_exchanged()?,
            Timer::Retry => {
                self.connection.is_retrying = false;
                self.retry_scans();
                self.mark_dirty();
            }
            // The caller handles these timers in every phase.
            Timer::Stall | Timer::Press | Timer::Rate | Timer::Quota => {}
            Timer::Linger | Timer::LastRead => {}
            // CONNACK was sent in time.
            Timer::Connect => {}
            // The shard handles these timers, because they can route messages or belong to no connection.
            Timer::Hold | Timer::Leave | Timer::Route => {}
        }
        Ok(())
    }

    /// Whether the keep alive has run out, unless a packet has arrived since the worker last asked the kernel.
    pub(crate) fn seems_silent(&self) -> bool {
        self.connection.pauses.is_empty() && self.keep_alive_due() <= self.cx.now_ms
    }

    /// Ends a client that was silent for one and a half times its keep alive (MQTT-3.1.2-22).
    fn check_keep_alive(&mut self) -> Result<(), Ending> {
        if self.connection.pauses.has(Pause::Output) {
            self.press();
        }
        let due_ms = self.keep_alive_due();
        if due_ms <= self.cx.now_ms {
            return Err(Ending::idle());
        }
        self.cx.wheel.arm(due_ms, self.id, Timer::KeepAlive);
        Ok(())
    }

    /// When the client will have been silent for too long.
    fn keep_alive_due(&self) -> u64 {
        self.connection.alive_ms(self.cx.now_ms) + u64::from(self.connection.keep_alive) * 1500
    }
}

impl Client<'_, Closing> {
    fn handle_timer(&mut self, timer: Timer) {
        match timer {
            Timer::Linger => self.leave_socket(),
            Timer::Retry => self.retry_detach(),
            // Timers cannot be cancelled, so those of earlier phases still fire.
            _ => {}
        }
    }
}
