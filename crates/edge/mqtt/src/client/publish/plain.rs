//! The publisher's side of the [shortcut](crate::fanout): a publish that needs no decision.

use bifrust_channel::publishes::Plain;
use bifrust_dist::LiveTarget;
use bifrust_model::Qos;
use bifrust_mqtt_codec::{PlainPublish, ReasonCode};

use super::judge::allows_qos;
use crate::client::ack::short;
use crate::client::{Client, Connected};
use crate::convert::model_qos;
use crate::session::LastTopic;
use crate::session::acks::{AckKind, Answer};
use crate::session::rate::RateCheck;

impl Client<'_, Connected> {
    /// Whether [`Self::handle_publish`] would route a publish without RETAIN and properties to this topic at once, and
    /// only count it.
    #[inline]
    pub(crate) fn accepts_at_once(&mut self, last_topic: &LastTopic, qos: Qos) -> bool {
        let services = &self.cx.edge.services;
        if self.connection.rate.is_some()
            || self.connection.rate_check != RateCheck::Afterwards
            || self
                .cx
                .usage_counters
                .limits_messages(self.connection.counter)
            || self
                .cx
                .usage_counters
                .limits_copies(self.connection.counter)
        {
            return false;
        }
        // No will holds this topic back (guarantee C10): it has cached receivers only after a publish to it was routed.
        last_topic.current_match(&services.dist, qos).is_some()
            && last_topic.permits(services.auth.version(), qos, false)
            && self.state.inbound.is_clear()
            && (qos == Qos::AtMostOnce
                || self.state.acks.is_empty()
                    && self.state.may_publish_more()
                    && allows_qos(&self.state.tenant.settings.load(), qos))
    }

    /// Adds such a publish of QoS 0 to those for another node. Returns false if it needs an origin, or has to wait.
    #[inline]
    pub(crate) fn forward_plain(&mut self, to: &LiveTarget, topic: &str, payload: &[u8]) -> bool {
        if self.state.records_origin {
            return false;
        }
        let plain = Plain {
            stamp: self.cx.stamp_arrival(),
            publisher: &self.state.client.client,
            topic,
            payload,
        };
        self.cx.forward_plain(self.state.tenant.number, to, &plain)
    }

    /// Counts such a publish after its delivery, and writes its PUBACK if it needs one.
    #[inline]
    pub(crate) fn acknowledge_plain(&mut self, publish: &PlainPublish<'_>) {
        self.count_publish(model_qos(publish.qos));
        let Some(packet_id) = publish.packet_id else {
            return;
        };
        let answer = Answer {
            packet_id: packet_id.get(),
            kind: AckKind::Puback,
            reason: ReasonCode::SUCCESS,
        };
        self.lend_buffer();
        let max = self.state.client_packet_max;
        if let Some((bytes, len)) = short(&answer, self.connection.is_v5(), max) {
            self.connection.out.tail.extend_from_slice(&bytes[..len]);
        }
        self.mark_dirty();
    }
}
