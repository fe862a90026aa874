//! Lets telemetry, and acknowledgements that delay no message, wait for the [beat](crate::session::beat) of their tenant.

use std::time::Duration;

use bifrust_model::Qos;
use bifrust_mqtt_codec::Publish;

use super::{Client, Connected, WithSession};
use crate::convert::model_qos;

impl Client<'_, Connected> {
    /// Applies the tenant's setting `TelemetryBeatMilliseconds`. A single node has no commit rounds to save.
    pub(crate) fn follow_beat(&mut self) {
        let (edge, tenant) = (&self.cx.edge, self.state.tenant.number);
        if edge.services.others.is_some() && !edge.config.is_low_latency {
            let period_ms = edge
                .services
                .registry
                .setting(tenant, |it| it.telemetry_beat_ms);
            let beat = &mut self.state.inbound.beat;
            beat.set(period_ms.unwrap_or(0), self.cx.now_ms);
        }
    }

    /// Decides whether an accepted publish is telemetry.
    #[inline]
    pub(super) fn classify_publish(&mut self, publish: &Publish) {
        let inbound = &mut self.state.inbound;
        if inbound.beat.is_on() {
            // The decision would also apply to earlier publishes in the pipeline.
            let may_wait = inbound.is_clear()
                && model_qos(publish.qos) != Qos::ExactlyOnce
                && publish.properties.response_topic.is_none();
            inbound.beat.note_publish(may_wait, self.cx.now_ms);
        }
    }

    /// Moves messages into the connection's buffer, and ends the silence if there is something to write.
    pub(super) fn fill_on_beat(&mut self) {
        self.fill();
        if self.connection.pending() > 0 {
            self.state.inbound.beat.note_activity(self.cx.now_ms);
        }
    }
}

impl<P: WithSession> Client<'_, P> {
    /// The time until the next beat, if the tenant has one and the command `may_wait`.
    #[inline]
    pub(super) fn until_beat(&self, may_wait: bool) -> Option<Duration> {
        let beat = self.state.inbound.beat;
        if !(may_wait && beat.is_on()) {
            return None;
        }
        beat.wait(self.cx.edge.services.clock.now_ms())
    }
}
