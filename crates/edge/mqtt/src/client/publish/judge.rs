//! Whether a client may publish a message: checks the topic, the tenant's settings and the
//! permission.

use bifrust_model::{EventKind, Qos, Settings, Topic, TopicError, control_character};
use bifrust_mqtt_codec::{Publish, ReasonCode};
use bifrust_plugin_api::{Action, Answer};
use bytestring::ByteString;

use super::refuse::Refusal;
use crate::client::{Client, Connected};
use crate::connection::ending::{Ending, protocol_error};
use crate::convert::model_qos;
use crate::habits::foreign_topic;
use crate::hints::{control_character_in, refusal_of};
use crate::mailbox::{Completion, PublishStep};
use crate::publication::{is_bridge_state, is_reserved};
use crate::refusals::{Sender, short};
use crate::session::{LastTopic, Session};

/// The result of the checks.
pub(super) enum Verdict {
    Allowed(Topic),
    /// The permission answer will arrive later.
    Asked(Topic),
    Refused(Refusal),
    /// The connection state of a bridge: acknowledged, but delivered to no client.
    BridgeState,
}

impl Client<'_, Connected> {
    /// Checks topic, permission and payload format.
    pub(super) fn judge(
        &mut self,
        publish: &Publish,
        qos: Qos,
        settings: &Settings,
    ) -> Result<Verdict, Ending> {
        let listener = self.connection.listener;
        let topic = match topic_of(self.state, &publish.topic, settings) {
            Ok(topic) => topic,
            Err(error @ (TopicError::Empty | TopicError::Wildcard | TopicError::Nul)) => {
                // MQTT-3.3.2-2.
                return Err(Ending::of(
                    EventKind::InvalidTopic,
                    ReasonCode::TOPIC_NAME_INVALID,
                    format!("not a topic name: {error}"),
                ));
            }
            Err(_) if is_bridge_state(&publish.topic) => return Ok(Verdict::BridgeState),
            Err(error) => {
                let detail = format!("{error}: {:?}", short(&publish.topic));
                return Ok(Verdict::Refused(Refusal::no_topic(Some(detail))));
            }
        };
        if is_reserved(topic.as_str()) {
            if is_bridge_state(topic.as_str()) {
                return Ok(Verdict::BridgeState);
            }
            return Ok(Verdict::Refused(Refusal::forbidden(topic)));
        }
        if (self.state.last_topic.is_none() || !publish.properties.forward.is_empty())
            && let Some(refusal) = self.judge_characters(&topic, &publish.properties.forward)
        {
            return Ok(Verdict::Refused(refusal));
        }
        if let Some(advice) = foreign_topic(topic.as_str()) {
            let edge = &self.cx.edge;
            if edge.habits(listener).refuses_topic(topic.as_str()) {
                return Ok(Verdict::Refused(Refusal {
                    topic: Some(topic),
                    ..Refusal::no_topic(None)
                }));
            }
            (edge.refusals).advise(
                self.cx.now_ms,
                Sender::of(&self.state.client),
                topic.as_str(),
                advice,
            );
        }
        let says_utf8 = publish.properties.payload_format_utf8 == Some(true);
        if says_utf8
            && settings.payload_format_validation_enabled
            && std::str::from_utf8(&publish.payload).is_err()
        {
            let (reason, event) = (
                ReasonCode::PAYLOAD_FORMAT_INVALID,
                EventKind::ProtocolViolation,
            );
            return Ok(Verdict::Refused(Refusal::new(reason, event, topic)));
        }
        let bypass = settings.by_pass_perm_check_error;
        Ok(self.permit(topic, qos, publish.retain, bypass))
    }

    /// Refuses a message with a control character, if the tenant has the setting for that.
    #[inline(never)]
    fn judge_characters(&mut self, topic: &Topic, properties: &[u8]) -> Option<Refusal> {
        let (place, character, reason, event) = match control_character(topic.as_str()) {
            Some(it) => (
                "the topic",
                it,
                ReasonCode::TOPIC_NAME_INVALID,
                EventKind::InvalidTopic,
            ),
            None => {
                let it = control_character_in(properties)?;
                (
                    "a property",
                    it,
                    ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR,
                    EventKind::ProtocolViolation,
                )
            }
        };
        let registry = &self.cx.edge.services.registry;
        if !registry.setting(self.state.tenant.number, |it| it.refuse_control_characters) {
            self.hint(topic.as_str());
            return None;
        }
        Some(Refusal {
            detail: Some(refusal_of(place, character)),
            ..Refusal::new(reason, event, topic.clone())
        })
    }

    /// Checks the permission. The session remembers the answer for the last topic.
    fn permit(&mut self, topic: Topic, qos: Qos, retain: bool, bypass: bool) -> Verdict {
        let services = &self.cx.edge.services;
        let version = services.auth.version();
        if (self.state.last_topic.as_ref())
            .is_some_and(|last_topic| last_topic.permits(version, qos, retain))
        {
            return Verdict::Allowed(topic);
        }
        let action = Action::Publish {
            topic: topic.as_str(),
            qos,
            retain,
        };
        match services.session_access(self.state, action) {
            Answer::Now(access) => {
                if matches!(access, Ok(true))
                    && (self.state.grant()).is_none_or(|grant| grant.permissions.are_fixed())
                    && let Some(last_topic) = &mut self.state.last_topic
                {
                    last_topic.permit(version, qos, retain);
                }
                if self.is_granted(access, bypass) {
                    Verdict::Allowed(topic)
                } else {
                    let (services, session) = (&self.cx.edge.services, &self.state);
                    let why = services.missing_rule(&session.client, session.grant(), action);
                    Verdict::Refused(Refusal {
                        detail: why.map(str::to_owned),
                        ..Refusal::forbidden(topic)
                    })
                }
            }
            Answer::Later(later) => {
                // The number that the publish will get in the pipeline.
                let number = self.state.inbound.next_number();
                self.cx.ask(self.id, later, move |access| {
                    Completion::Step(number, PublishStep::Access(access))
                });
                Verdict::Asked(topic)
            }
        }
    }
}

/// The topic; it shares its memory with the previous publish if both have the same topic. A topic with a control character
/// leaves the session without a last topic, so that each of its messages is judged.
fn topic_of(
    session: &mut Session,
    name: &ByteString,
    settings: &Settings,
) -> Result<Topic, TopicError> {
    if let Some(last_topic) = &session.last_topic
        && last_topic.topic.as_bytestring() == name
    {
        return Ok(last_topic.topic.clone());
    }
    // Copied, because the given name keeps the memory of a whole packet alive.
    let topic = Topic::within(ByteString::from(&**name), &settings.topic_limits())?;
    session.last_topic = control_character(name).is_none().then(|| {
        Box::new(LastTopic {
            topic: topic.clone(),
            access: (0, 0),
            matched: None,
            local: None,
        })
    });
    Ok(topic)
}

/// Checks that depend on the tenant's settings and the standard, but not on the topic.
pub(super) fn check_features(
    publish: &Publish,
    settings: &Settings,
    is_v5: bool,
) -> Result<(), Ending> {
    // A v3 CONNACK cannot tell bridges that a QoS or RETAIN is not available.
    let is_exempt = || !is_v5 && is_bridge_state(&publish.topic);
    let properties = &publish.properties;
    if !properties.subscription_ids.is_empty() {
        // MQTT-3.3.4-6.
        return Err(protocol_error("a subscription identifier from a client"));
    }
    if !allows_qos(settings, model_qos(publish.qos)) && !is_exempt() {
        // MQTT-3.2.2-11.
        return Err(Ending::violation(
            ReasonCode::QOS_NOT_SUPPORTED,
            "QoS above the maximum (MaximumQoS)",
        ));
    }
    if publish.retain && !settings.retain_enabled && !is_exempt() {
        // MQTT-3.2.2-14.
        return Err(Ending::violation(
            ReasonCode::RETAIN_NOT_SUPPORTED,
            "retained messages are not available (RetainEnabled)",
        ));
    }
    if let Some(topic) = &properties.response_topic
        && topic.contains(['+', '#'])
    {
        // MQTT-3.3.2-14.
        return Err(protocol_error("a wildcard in the response topic"));
    }
    Ok(())
}

/// Whether the tenant's clients may publish at this QoS.
#[inline]
pub(super) fn allows_qos(settings: &Settings, qos: Qos) -> bool {
    u32::from(qos.level()) <= settings.maximum_qos
}
