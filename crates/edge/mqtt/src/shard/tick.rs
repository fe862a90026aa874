//! What a shard does four times a second: its timers, its sweeps and its figures.

use super::Shard;
use crate::connection::ending::Ending;
use crate::connection::{Pause, Phase};
use crate::context::timer::{STEP_MS, Timer};
use crate::id::Seat;

impl Shard {
    fn check_keep_alive(&mut self, seat: Seat) {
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

    pub(crate) fn tick(&mut self) {
        let due_ms = self.ticked_ms + STEP_MS;
        self.refresh_clock();
        self.ticked_ms = self.now_ms;
        let mut due = Vec::new();
        if !self.standstill.holds(due_ms, self.now_ms) {
            self.wheel.advance(self.now_ms, &mut due);
        }
        for (seat, timer) in due {
            self.handle_timer(seat, timer);
        }
        if !self.edge.services.lease.is_held() && !self.is_stopping {
            self.end_cut_off();
        }
        self.follow_settings();
        self.follow_standings();
        self.follow_limits();
        self.follow_auth();
        self.follow_balancer();
        self.follow_drain();
        self.follow_traces();
        self.retry_unreached();
        self.end_doomed();
        self.resume_publishers();
        self.metrics.publish();
        self.measure_queues();
        self.repeats.advance(self.now_ms);
        self.tallies.publish();
        if self.id == 0 {
            self.edge.refusals.advance(self.now_ms);
            self.edge.services.diagnosis.advance_log();
            self.edge.services.dist.tidy(self.now_ms);
        }
    }

    fn handle_timer(&mut self, seat: Seat, timer: Timer) {
        if timer == Timer::Route {
            return self.retry_route(seat.slot as usize);
        }
        let Some(connection) = self.connection(seat) else {
            return;
        };
        match timer {
            Timer::Connect => self.check_connect(seat),
            Timer::KeepAlive => self.check_keep_alive(seat),
            Timer::Exchange => self.check_exchange(seat),
            Timer::Expiry => self.check_expiry(seat),
            Timer::Publish => self.check_answers(seat),
            Timer::Linger if matches!(connection.phase, Phase::Closing(_)) => {
                self.leave_socket(seat)
            }
            Timer::Linger => self.end(seat, Ending::lost("the client no longer reads")),
            Timer::Hold => self.check_holds(seat),
            Timer::Leave => self.leave_at_last(seat),
            Timer::Stall => self.check_stall(seat),
            Timer::Press => self.press(seat),
            Timer::Rate => {
                self.resume(seat, Pause::Rate);
                self.mark_dirty(seat.slot);
            }
            Timer::Quota => self.check_pause(seat),
            Timer::Room => self.retry_room(seat),
            Timer::Retry => {
                connection.is_retrying = false;
                if matches!(connection.phase, Phase::Closing(_)) {
                    self.retry_detach(seat);
                } else {
                    self.retry_scans(seat);
                    self.mark_dirty(seat.slot);
                }
            }
            Timer::Route => {}
        }
    }
}
