//! Keeps the messages in flight and in the socket few enough that PINGRESP reaches a slow client in time, unless a burst has
//! no other place.

use bifrust_inbox::Delivery;
use bifrust_model::{Message, Qos};
use bifrust_transport::Transport;

use crate::client::{Client, Connected};
use crate::context::timer::{STEP_MS, Timer};
use crate::session::flight_limit::{LOOK_MS, Look};
use crate::session::seats::MEMBER_WINDOW;

/// Messages of QoS 0 that take longer than this many milliseconds to fill a queue are no burst. Their client is too slow for
/// them, and would lose some anyway.
const BURST_MS: u64 = 5_000;

impl Client<'_, Connected> {
    /// To be called after each flush.
    #[inline]
    pub(in crate::client) fn follow_pace(&mut self) {
        let state = &mut *self.state;
        let (own, shares) = (state.window.in_flight(), &state.shares);
        let in_flight = || own + shares.as_ref().map_or(0, |it| it.seats.in_flight());
        if state.window.limit.begins_looks(in_flight) {
            self.arm_look();
        }
        if let Some(transport) = &self.connection.transport
            && transport.has_long_queue()
            && self.state.queue.is_empty()
        {
            transport.shorten_queue();
        }
    }

    fn arm_look(&mut self) {
        // The wheel rounds up to its next step.
        let due_ms = self.cx.now_ms + LOOK_MS - STEP_MS / 2;
        self.cx.wheel.arm(due_ms, self.id, Timer::Window);
    }

    /// Handles [`Timer::Window`].
    pub(in crate::client) fn look_at_window(&mut self) {
        let (window, seats) = (&self.state.window, self.state.seats());
        let look = Look {
            in_flight: window.in_flight() + seats.map_or(0, |it| it.in_flight()),
            awaits_client: self.connection.is_caught_up()
                && !self.connection.pauses.has_ours()
                && !window.is_storing(),
            // A member that hangs must not take the jobs of the others, unless an operator has allowed that many.
            unanswered_max: match seats.filter(|_| window.limit.max() == u16::MAX) {
                Some(seats) => seats.widest_declared().max(MEMBER_WINDOW),
                None => u16::MAX,
            },
        };
        let before = window.limit.get();
        if self.state.window.limit.look(look) {
            self.arm_look();
        }
        if self.state.window.limit.get() != before {
            self.mark_dirty();
        }
    }

    /// Makes way for those messages of a push that wait in memory.
    #[cold]
    pub(super) fn make_way_for_push(&mut self, deliveries: &[Delivery]) {
        let messages = || deliveries.iter().filter(|it| it.seq == 0);
        let Some(last) = messages().next_back() else {
            return;
        };
        let weight = messages().map(|it| it.message.weight() as u64).sum();
        let tenant = &self.state.tenant;
        if !(self.state.queue).has_room(messages().count(), weight, &tenant.settings.load())
            || self.cx.memory.queues.room(tenant.number).is_scarce()
        {
            self.make_way(&last.message, Qos::AtMostOnce);
        }
    }

    /// Moves queued messages into the window and the socket, because the queue is short of room for this one.
    #[cold]
    pub(super) fn make_way(&mut self, message: &Message, qos: Qos) {
        let front = self.state.queue.front();
        let (next_qos, oldest) = front.map_or((qos, message.stamp), |it| (it.qos, it.body.stamp));
        if next_qos > Qos::AtMostOnce && self.state.own_places() == 0 {
            self.state.window.limit.open();
        }
        if !self.state.has_window_for(next_qos, 1) {
            return;
        }
        if !self.connection.is_write_blocked {
            self.flush_connection();
        }
        let is_burst = message.stamp.millis().saturating_sub(oldest.millis()) <= BURST_MS;
        if self.connection.is_write_blocked
            && (is_burst || qos > Qos::AtMostOnce)
            && (self.connection.transport.as_ref()).is_some_and(Transport::lengthen_queue)
        {
            self.connection.is_write_blocked = false;
            self.flush_connection();
        }
    }
}
