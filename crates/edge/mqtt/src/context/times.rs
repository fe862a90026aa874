//! Measures how long acknowledgements and deliveries take. Only some messages are timed, because reading the clock
//! for each would slow it down.

use std::time::{Duration, Instant};

use ahash::RandomState;
use bifrust_model::{Message, Qos};
use bifrust_mqtt_codec::PacketId;
use bifrust_plugin_api::Meters;
use hashbrown::HashMap;

use super::Context;
use crate::id::{ConnectionId, CounterId};
use crate::metrics::Durations;
use crate::session::Session;
use crate::session::acks::Acks;

/// Maximum number of publishes that are timed at once.
const TIMED_MAX: usize = 32;

/// The histograms, and the messages that are being timed.
pub(crate) struct Times {
    acknowledgement: Durations,
    delivery: Durations,
    /// The connection, the token of the acknowledgement, the QoS and the start.
    timed: Vec<(ConnectionId, u64, Qos, Instant)>,
    /// When the message was sent whose acknowledgement is timed. A subscriber has at most one such message, so a subscriber
    /// that never answers keeps no other from being timed.
    sent: HashMap<ConnectionId, Instant, RandomState>,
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
            sent: HashMap::default(),
        }
    }

    #[inline]
    pub(crate) fn is_timing(&self, id: ConnectionId) -> bool {
        self.timed.iter().any(|(of, ..)| *of == id)
    }

    /// The connection has ended, so its acknowledgements will not be sent.
    pub(crate) fn forget(&mut self, id: ConnectionId) {
        self.timed.retain(|(of, ..)| *of != id);
        self.sent.remove(&id);
    }
}

impl Context {
    /// Begins to time a publish of QoS 1 or 2, whose acknowledgement has this token.
    #[cold]
    pub(crate) fn time_publish(&mut self, id: ConnectionId, token: u64, qos: Qos) {
        if self.observers.times.timed.len() < TIMED_MAX {
            (self.observers.times.timed).push((id, token, qos, self.edge.time.now()));
        }
    }

    /// Records the timed publishes of a connection whose acknowledgements have been sent.
    #[cold]
    pub(crate) fn time_acknowledgements(
        &mut self,
        id: ConnectionId,
        counter: CounterId,
        acks: &Acks,
    ) {
        let is_sent = |(of, token, ..): &mut (ConnectionId, u64, Qos, Instant)| {
            *of == id && acks.get(*token).is_none()
        };
        let now = self.edge.time.now();
        for (_, _, qos, start) in self.observers.times.timed.extract_if(.., is_sent) {
            self.observers.times.acknowledgement.record(now - start);
            let (at, units) = (histogram_of(qos), Durations::units(now - start));
            (self.usage_counters.get(counter)).count(|it| it.publish_acks[at].record(units));
        }
    }

    /// Records the delivery of a message, and begins to time the subscriber's acknowledgement if there is a `packet_id`.
    #[cold]
    pub(crate) fn time_delivery(
        &mut self,
        id: ConnectionId,
        session: &mut Session,
        message: &Message,
        packet_id: Option<PacketId>,
    ) {
        // A message with RETAIN may come from the store, where it can be of any age.
        if !message.retain {
            let now_ms = self.edge.services.clock.now_ms();
            let age_ms = now_ms.saturating_sub(message.stamp.millis());
            self.observers
                .times
                .delivery
                .record(Duration::from_millis(age_ms));
        }
        if let Some(packet_id) = packet_id
            && session.window.begin_timing(packet_id.get())
        {
            self.observers.times.sent.insert(id, self.edge.time.now());
        }
    }

    /// Records that a subscriber has acknowledged its timed message completely.
    #[cold]
    pub(crate) fn time_confirmation(&mut self, id: ConnectionId, counter: CounterId, qos: Qos) {
        if let Some(sent) = self.observers.times.sent.remove(&id) {
            let (at, units) = (
                histogram_of(qos),
                Durations::units(self.edge.time.now() - sent),
            );
            (self.usage_counters.get(counter)).count(|it| it.delivery_acks[at].record(units));
        }
    }
}

/// The index of a tenant's histogram for QoS 1 or 2.
fn histogram_of(qos: Qos) -> usize {
    usize::from(qos == Qos::ExactlyOnce)
}
