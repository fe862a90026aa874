//! Messages as JSON, for HTTP and PostgreSQL. The properties have the names of the broker's API.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bifrust_mqtt_codec::ForwardProperty;
use serde::Serialize;

use super::Message;

#[derive(Default, Serialize)]
pub(crate) struct Properties<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_is_utf8: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_topic: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    correlation_data_base64: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    user_properties: Vec<UserProperty<'a>>,
}

#[derive(Serialize)]
struct UserProperty<'a> {
    name: &'a str,
    value: &'a str,
}

impl<'a> Properties<'a> {
    /// `None` if the message has none.
    pub(crate) fn of(message: &'a Message) -> Option<Self> {
        let mut all: Option<Self> = None;
        for property in message.own_properties() {
            let all = all.get_or_insert_default();
            match property {
                ForwardProperty::PayloadFormatUtf8(is_utf8) => all.payload_is_utf8 = Some(is_utf8),
                ForwardProperty::ContentType(text) => all.content_type = Some(text),
                ForwardProperty::ResponseTopic(topic) => all.response_topic = Some(topic),
                ForwardProperty::CorrelationData(data) => {
                    all.correlation_data_base64 = Some(STANDARD.encode(data))
                }
                ForwardProperty::UserProperty(name, value) => {
                    all.user_properties.push(UserProperty { name, value })
                }
            }
        }
        all
    }
}

/// A whole message.
#[derive(Serialize)]
pub(crate) struct Document<'a> {
    id: Option<&'a str>,
    time: Option<&'a str>,
    client_id: Option<&'a str>,
    user: Option<&'a str>,
    topic: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
    qos: u8,
    retain: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    properties: Option<Properties<'a>>,
}

impl<'a> Document<'a> {
    pub(crate) fn of(message: &'a Message, topic: &'a str) -> Self {
        let (origin, payload) = (message.origin(), str::from_utf8(&message.payload).ok());
        Self {
            id: origin.id,
            time: origin.time,
            client_id: origin.client_id,
            user: origin.user,
            topic,
            payload,
            payload_base64: payload.is_none().then(|| STANDARD.encode(&message.payload)),
            qos: message.qos as u8,
            retain: message.retain,
            properties: Properties::of(message),
        }
    }
}
