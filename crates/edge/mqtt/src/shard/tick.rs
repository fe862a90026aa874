//! What a shard does four times a second: its timers, its sweeps and its figures.

use super::Shard;
use crate::client::Connected;
use crate::connection::Phase;
use crate::connection::closing::{Closing, Leaving};
use crate::context::timer::{STEP_MS, Timer};
use crate::id::ConnectionId;

/// Maximum number of timers that one turn handles. Clients that connected together have theirs at the same tick.
const TIMERS_PER_TURN: usize = 512;

impl Shard {
    pub(super) fn tick(&mut self) {
        let cx = &mut self.cx;
        let due_ms = cx.ticked_ms + STEP_MS;
        cx.refresh_clock();
        cx.ticked_ms = cx.now_ms;
        if cx.edge.services.registry.weights().is_contended() {
            cx.scheduler.note_others(cx.now_ms);
        }
        cx.progress.look(&cx.edge.services, cx.now_ms);
        if !cx.standstill.holds(due_ms, cx.now_ms) {
            cx.wheel.advance(cx.now_ms, &mut self.due_timers);
        }
        self.handle_due_timers();
        self.sweeper().follow_changes();
        self.cx.follow_traces();
        self.fanout().retry_unreached();
        self.fanout().release_acknowledgements();
        self.fanout().close_marked();
        self.sweeper().resume_publishers(true);
        self.follow_memory_pressure();
        self.fanout().review_outflow();
        let cx = &mut self.cx;
        cx.metrics.publish();
        cx.usage_counters
            .measure(&mut self.connections, cx.memory.has_messages());
        cx.memory.tidy();
        self.transit.advance(cx.now_ms);
        cx.usage_counters.publish();
        // A burst competes with other tenants until it is stored, although its clients send nothing more.
        for (tenant, rows) in cx.stores.backlogs.long() {
            cx.edge.services.usage.account(tenant).note_work(rows);
        }
        if cx.shard == 0 {
            cx.edge.refusals.advance(cx.now_ms);
            cx.edge.services.diagnosis.advance(&cx.edge.services.events);
            (cx.edge.services.dist).tidy(cx.now_ms, cx.edge.mailboxes.connections());
        }
    }

    fn follow_memory_pressure(&mut self) {
        let restrictions = self.cx.edge.services.memory.restrictions();
        self.cx.throttle.tick(restrictions);
        self.cx.buffers.tick(restrictions);
        self.fanout().measure_buffers();
        for id in std::mem::take(&mut self.cx.throttle.waiting) {
            if let Some(mut client) = self.fanout().in_flow::<Connected>(id) {
                client.check_memory_pause();
            }
        }
    }

    /// Whether a tick has left work for the next turns.
    pub(super) fn is_tick_unfinished(&self) -> bool {
        !self.due_timers.is_empty() || self.sweeps.is_unfinished() || self.cx.buffers.is_in_pass()
    }

    /// Does the next piece of that work.
    pub(super) fn continue_tick(&mut self) {
        self.handle_due_timers();
        self.sweeper().go_on();
        self.fanout().measure_buffers();
        self.fanout().close_marked();
    }

    fn handle_due_timers(&mut self) {
        for _ in 0..TIMERS_PER_TURN {
            let Some((id, timer)) = self.due_timers.pop_front() else {
                return self.due_timers.shrink_to(TIMERS_PER_TURN);
            };
            self.handle_timer(id, timer);
        }
    }

    fn handle_timer(&mut self, id: ConnectionId, timer: Timer) {
        match timer {
            Timer::Route => return self.cx.retry_route(id.slot as usize),
            _ if self.connections.get(id).is_none() => return,
            Timer::Leave => {
                let mut fanout = self.fanout();
                if fanout
                    .client::<Closing>(id)
                    .is_some_and(|mut it| !it.extend_leaving())
                {
                    fanout.leave_at_last(id);
                }
                return;
            }
            Timer::Hold => {
                let mut fanout = self.fanout();
                let checked = match fanout.client::<Connected>(id) {
                    Some(mut client) => Some(client.check_holds()),
                    None => fanout.client::<Leaving>(id).map(|mut it| it.check_holds()),
                };
                if let Some(Err(ending)) = checked {
                    fanout.close(id, &ending);
                    // The client's next CONNECT would wait for these publishes.
                    fanout.leave_at_last(id);
                }
                return;
            }
            Timer::LastRead => self.reader().read_last(id),
            Timer::KeepAlive
                if (self.fanout().client::<Connected>(id)).is_some_and(|it| it.seems_silent()) =>
            {
                self.reader().read_now(id);
            }
            _ => {}
        }
        self.fanout()
            .serve::<Phase>(id, |client| client.handle_timer(timer));
    }
}
