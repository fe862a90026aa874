//! Measures how long acknowledgements and deliveries take. Only some messages are timed, because reading the clock
//! for each would slow it down.

use std::time::{Duration, Instant};

use bifrust_model::Message;
use bifrust_plugin_api::Meters;

use super::Context;
use crate::id::ConnectionId;
use crate::metrics::Durations;
use crate::session::acks::Acks;

/// Maximum number of publishes that are timed at once.
const TIMED_MAX: usize = 32;

/// The histograms, and the publishes that are being timed.
pub(crate) struct Times {
    acknowledgement: Durations,
    delivery: Durations,
    /// The connection, the token of the acknowledgement, and the start.
    timed: Vec<(ConnectionId, u64, Instant)>,
}

impl Times {
    pub(crate) fn new(meters: &dyn Meters) -> Self {
        Self {
            acknowledgement: Durations::new(
                meters,
                "bifrust_publish_ack_seconds",
                "Time from reading a PUBLISH to its PUBACK or PUBREC, for a sample of the messages.",
            ),
            delivery: Durations::new(
                meters,
                "bifrust_delivery_seconds",
                "Time from accepting a message to sending it to a subscriber, in whole milliseconds, for a sample of the messages without RETAIN.",
            ),
            timed: Vec::new(),
        }
    }

    #[cold]
    pub(crate) fn start(&mut self, id: ConnectionId, token: u64, now: Instant) {
        if self.timed.len() < TIMED_MAX {
            self.timed.push((id, token, now));
        }
    }

    #[inline]
    pub(crate) fn is_timing(&self, id: ConnectionId) -> bool {
        self.timed.iter().any(|(of, ..)| *of == id)
    }

    /// The connection has ended, so its acknowledgements will not be sent.
    pub(crate) fn forget(&mut self, id: ConnectionId) {
        self.timed.retain(|(of, ..)| *of != id);
    }
}

impl Context {
    /// Records the timed publishes of a connection whose acknowledgements have been sent.
    #[cold]
    pub(crate) fn time_acknowledgements(&mut self, id: ConnectionId, acks: &Acks) {
        let is_sent = |(of, token, _): &mut (ConnectionId, u64, Instant)| {
            *of == id && acks.get(*token).is_none()
        };
        let now = self.edge.time.now();
        for (_, _, start) in self.times.timed.extract_if(.., is_sent) {
            self.times.acknowledgement.record(now - start);
        }
    }

    /// Records the delivery of a message. One with RETAIN may come from the store, where it can be of any age.
    #[cold]
    pub(crate) fn time_delivery(&self, message: &Message) {
        if !message.retain {
            let now_ms = self.edge.services.clock.now_ms();
            let age_ms = now_ms.saturating_sub(message.stamp.millis());
            self.times.delivery.record(Duration::from_millis(age_ms));
        }
    }
}
