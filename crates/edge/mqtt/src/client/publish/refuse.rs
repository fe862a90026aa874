//! Refused publishes, and how their clients are told.

use bifrust_model::{EventKind, ForbiddenPublish, Message, Qos, Topic};
use bifrust_mqtt_codec::ReasonCode;

use crate::client::{Client, WithSession, explain};
use crate::connection::ending::Ending;
use crate::metrics::Drop;
use crate::refusals::Sender;

/// Why a publish is refused.
pub(super) struct Refusal {
    pub(super) reason: ReasonCode,
    pub(super) event: EventKind,
    pub(super) topic: Option<Topic>,
    /// Replaces the general words for `reason`.
    pub(super) detail: Option<String>,
}

impl Refusal {
    pub(super) fn new(reason: ReasonCode, event: EventKind, topic: Topic) -> Self {
        Self {
            reason,
            event,
            topic: Some(topic),
            detail: None,
        }
    }

    pub(super) fn forbidden(topic: Topic) -> Self {
        Self::new(
            ReasonCode::NOT_AUTHORIZED,
            EventKind::PubActionDisallow,
            topic,
        )
    }

    /// The topic exceeds a limit.
    pub(super) fn no_topic(detail: Option<String>) -> Self {
        Self {
            reason: ReasonCode::TOPIC_NAME_INVALID,
            event: EventKind::InvalidTopic,
            topic: None,
            detail,
        }
    }

    /// The message is larger than the durable stores or the links between nodes accept.
    pub(super) fn too_large(topic: Topic) -> Self {
        // PUBACK has no reason "packet too large". "Quota exceeded" is the closest one.
        Self::new(
            ReasonCode::QUOTA_EXCEEDED,
            EventKind::ResourceThrottled,
            topic,
        )
    }
}

impl<P: WithSession> Client<'_, P> {
    /// Answers a refused publish.
    pub(super) fn refuse_publish(
        &mut self,
        token: Option<u64>,
        packet_id: u16,
        qos: Qos,
        refusal: Refusal,
    ) -> Result<(), Ending> {
        let Refusal {
            reason,
            event,
            topic,
            detail,
        } = refusal;
        let why =
            (detail.as_deref()).unwrap_or_else(|| explain::publish(reason).unwrap_or_default());
        self.emit_drop(event, Drop::Refused, |event| {
            let event = event.reason(reason.0).detail(why);
            match &topic {
                Some(topic) => event.topic(topic),
                None => event,
            }
        });
        self.log_refused(topic.as_ref().map_or("", Topic::as_str), reason, why);
        let is_v5 = self.connection.is_v5();
        if !is_v5 {
            // v3 cannot refuse a publish: the connection is closed, or the publish is acknowledged
            // although it was dropped, if the tenant's settings say so.
            let settings = self.state.tenant.settings.load();
            let is_forbidden = reason == ReasonCode::NOT_AUTHORIZED;
            if !is_forbidden || settings.forbidden_publish_v3 == ForbiddenPublish::Close {
                let event = if is_forbidden {
                    EventKind::NoPubPermission
                } else {
                    EventKind::ProtocolViolation
                };
                self.give_up(token);
                return Err(Ending::of(event, reason, "publish refused").told());
            }
        } else if qos == Qos::AtMostOnce && reason == ReasonCode::PAYLOAD_FORMAT_INVALID {
            return Err(Ending::violation(reason, "payload is not UTF-8").told());
        }
        let Some(token) = token else {
            return Ok(());
        };
        if is_v5 {
            self.answer_failure(token, packet_id, qos, reason);
            return Ok(());
        }
        if qos == Qos::ExactlyOnce {
            self.state.inbound.routed(packet_id);
        }
        self.answer(token, ReasonCode::SUCCESS);
        Ok(())
    }

    /// Writes a log line about a refused publish, with the reason that the client may be told.
    pub(super) fn log_refused_publish(&mut self, topic: Option<&Topic>, reason: ReasonCode) {
        let why = explain::publish(reason).unwrap_or_default();
        self.log_refused(topic.map_or("", Topic::as_str), reason, why);
    }

    pub(super) fn log_refused(&mut self, topic: &str, reason: ReasonCode, why: &str) {
        let (edge, now_ms) = (&self.cx.edge, self.cx.now_ms);
        let sender = Sender::of(&self.state.client);
        edge.refusals.publish(now_ms, sender, topic, reason, why);
    }

    /// Reports a refused publish to a v5 client.
    pub(super) fn answer_failure(
        &mut self,
        token: u64,
        packet_id: u16,
        qos: Qos,
        reason: ReasonCode,
    ) {
        if qos == Qos::ExactlyOnce {
            // MQTT-4.3.3-9: a PUBREC with an error ends the exchange, which an earlier connection
            // may have started.
            return self.end_exchange(token, packet_id, reason);
        }
        self.answer(token, reason);
    }

    /// Refuses a message that is too large to be stored or sent to another node. No subscriber gets it.
    pub(super) fn refuse_durable(&mut self, token: Option<u64>, packet_id: u16, message: &Message) {
        let refusal = Refusal::too_large(message.topic.clone());
        if let Err(ending) = self.refuse_publish(token, packet_id, message.qos, refusal) {
            self.close_later(ending);
        }
    }

    /// Reports a QoS 0 message that is too large for durable stores. Its client gets no answer, and
    /// only the durable receivers miss it.
    pub(super) fn publish_oversize(&mut self, message: &Message) {
        self.emit_drop(EventKind::ResourceThrottled, Drop::Oversize, |event| {
            event
                .topic(&message.topic)
                .detail("the message is too large to be stored")
        });
    }

    /// Gives up the acknowledgement of a publish that ends its connection.
    pub(super) fn give_up(&mut self, token: Option<u64>) {
        if let Some(token) = token {
            self.state.acks.give_up(token);
        }
    }
}
