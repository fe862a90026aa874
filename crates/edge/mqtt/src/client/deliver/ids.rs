//! Entries of a persistent session whose packet identifier another message has. That is an entry of a long queue from
//! 65,535 numbers earlier, or the loan of a group.
//!
//! A client that acknowledges in order (MQTT-4.6.0-2) frees the identifier next, so the entry waits as for a full window. A
//! client that has passed the other message over may never free it. An entry of QoS 1 then takes a spare identifier.
//! An entry of QoS 2 cannot, because the client would get it twice if a later connection repeated it with its own one.
//! An entry of a dormant subscription may keep its identifier for a day, so the later entry gets a reserved one.

use std::num::NonZeroU64;

use bifrust_model::{EventKind, Qos};
use bifrust_mqtt_codec::ReasonCode;

use crate::client::{Client, Connected};
use crate::connection::ending::Ending;
use crate::context::timer::Timer;
use crate::mailbox::Completion;
use crate::session::window::{packet_id, stand_in};

/// Milliseconds that an entry waits for the packet identifier of a message that the client has passed over.
const BLOCKED_MS: u64 = 60_000;

/// Spare identifiers are those of numbers this far ahead: earlier entries have finished with them, and later ones are far from
/// needing them.
const SPARE_AHEAD: u64 = 49_152;

/// Number of identifiers that are tried as spare ones.
const SPARES_TRIED: u64 = 64;

impl Client<'_, Connected> {
    /// The number under which the next entry enters the window; `None` if the entry has to wait.
    #[inline]
    pub(super) fn number_in_flight(&mut self, seq: u64, qos: Qos) -> Option<u64> {
        if qos == Qos::AtMostOnce {
            return Some(seq);
        }
        let lacks_id = if !self.state.window.has_room(seq) {
            self.state.window.lacks_id(seq)
        } else if self.state.loans_leave_room(seq, 1) {
            return Some(seq);
        } else {
            self.state.seats_mut().is_some_and(|seats| {
                seats.vacate(packet_id(seq));
                seats.has_flight(packet_id(seq))
            })
        };
        if !lacks_id {
            return None;
        }
        let spare = self.spare_number(seq, qos);
        if spare.is_none() {
            self.wait_for_id(seq);
        }
        spare
    }

    #[cold]
    fn spare_number(&self, seq: u64, qos: Qos) -> Option<u64> {
        let (state, persistent) = (&*self.state, self.state.persistent.as_ref()?);
        if qos != Qos::AtLeastOnce || !self.is_id_passed_over(seq) || !state.window.takes_stand_in()
        {
            return None;
        }
        let mut ahead = seq + SPARE_AHEAD..seq + SPARE_AHEAD + SPARES_TRIED;
        let spare = ahead.find(|it| {
            state.window.has_room(*it)
                && state.loans_leave_room(*it, 1)
                && !persistent.has_passed_id_of(*it, qos)
        })?;
        Some(stand_in(seq, packet_id(spare)))
    }

    /// Whether the client has passed over the message that has the packet identifier of this entry.
    fn is_id_passed_over(&self, seq: u64) -> bool {
        let (state, id) = (&*self.state, packet_id(seq));
        state.seats().is_some_and(|seats| seats.has_flight(id))
            || (state.persistent.as_ref())
                .is_some_and(|it| state.window.awaits_before(id, it.finished))
    }

    /// Reserves an identifier for the next entry, whose own one also belongs to an entry of a dormant subscription.
    #[cold]
    pub(super) fn reserve_id(&mut self, seq: u64) {
        self.wait_for_id(seq);
        let Some(persistent) = &mut self.state.persistent else {
            return;
        };
        // The other entry may have expired or been dropped, which only the queue can tell.
        if persistent.note_reread(true) {
            return self.rewind();
        }
        let edge = self.cx.edge.clone();
        let inbox = &edge.services.inbox;
        if self.state.window.in_flight() > 0
            || !persistent.may_reserve()
            || !inbox.can_reserve_ids()
        {
            return;
        }
        let sent_before = inbox.sent_before(&persistent.session);
        if let Some(reserved) = persistent.reserve(seq, sent_before) {
            let done = self.cx.reply(self.id, Completion::Marked);
            inbox.reserve_id(&persistent.session, reserved, done);
        }
    }

    fn wait_for_id(&mut self, seq: u64) {
        if let Some(persistent) = &mut self.state.persistent
            && persistent.blocked.is_none()
        {
            persistent.blocked = NonZeroU64::new(seq);
            self.cx
                .wheel
                .arm(self.cx.now_ms + BLOCKED_MS, self.id, Timer::Blocked);
        }
    }

    /// Ends a connection whose next entry still waits for a message that the client has passed over. The next connection
    /// gets that message again.
    pub(crate) fn check_blocked(&mut self) -> Result<(), Ending> {
        let Some(persistent) = &mut self.state.persistent else {
            return Ok(());
        };
        let (blocked, seq) = (persistent.blocked.take(), persistent.first_unsent());
        persistent.note_reread(false);
        let (is_blocked, id) = (blocked == NonZeroU64::new(seq), packet_id(seq));
        // A reservation waits for all messages in flight.
        let reserves =
            (persistent.front()).is_some_and(|it| persistent.has_passed_id_of(seq, it.qos));
        let awaited = (self.state.window.oldest().filter(|_| reserves)).unwrap_or(seq);
        if is_blocked && self.is_id_passed_over(awaited) {
            let why = format!(
                "the client has not acknowledged packet {}, for which later messages wait",
                packet_id(awaited)
            );
            return Err(Ending::of(
                EventKind::Overflowed,
                ReasonCode::QUOTA_EXCEEDED,
                why,
            ));
        }
        let window = &self.state.window;
        if is_blocked
            && window.has_id(id)
            && u64::from(window.in_flight()) < SPARE_AHEAD
            && let Some(persistent) = &mut self.state.persistent
        {
            // The messages between the two are gone, so the client may have finished them on an earlier connection.
            persistent.finished = persistent.finished.max(seq);
        }
        self.mark_dirty();
        Ok(())
    }
}
