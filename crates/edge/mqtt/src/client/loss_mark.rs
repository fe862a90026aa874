//! Tells a client that its persistent session has lost messages: ends its connection, so that it gets Session Present 0.

use std::num::NonZeroU64;

use bifrust_model::EventKind;
use bifrust_mqtt_codec::ReasonCode;

use super::{Client, Connected};
use crate::connection::ending::Ending;
use crate::context::timer::{STEP_MS, Timer};

/// Milliseconds for which the end waits for open QoS 2 exchanges. The client forgets them at Session Present 0, and would
/// lose their messages or get them twice.
const EXCHANGES_MS: u64 = 5_000;

impl Client<'_, Connected> {
    /// Begins to end the connection if its session was marked. The client gets no further messages.
    pub(super) fn look_for_mark(&mut self) {
        let inbox = &self.cx.edge.services.inbox;
        let persistent = self.state.persistent.as_mut();
        let Some(persistent) =
            persistent.filter(|it| it.closes_ms.is_none() && inbox.must_close(&it.session))
        else {
            return;
        };
        persistent.closes_ms = NonZeroU64::new(self.cx.now_ms + EXCHANGES_MS);
        // This answer never comes.
        persistent.recheck.get_or_insert_default().awaited += 1;
        if let Err(ending) = self.close_if_exchanged() {
            self.close_later(ending);
        }
    }

    /// Handles [`Timer::Marked`].
    pub(super) fn close_if_exchanged(&mut self) -> Result<(), Ending> {
        let session = &*self.state;
        let Some(closes_ms) = session.persistent.as_ref().and_then(|it| it.closes_ms) else {
            return Ok(());
        };
        let is_exchanging = session.window.has_open_qos2()
            || session.inbound.has_open_qos2()
            || session.seats().is_some_and(|it| it.has_open_qos2());
        if is_exchanging && self.cx.now_ms < closes_ms.get() {
            (self.cx.wheel).arm(self.cx.now_ms + STEP_MS / 2, self.id, Timer::Marked);
            return Ok(());
        }
        Err(Ending::of(
            EventKind::Overflowed,
            ReasonCode::QUOTA_EXCEEDED,
            "the session has lost messages, because a queue was full; connect again to get those that are queued",
        ))
    }
}
