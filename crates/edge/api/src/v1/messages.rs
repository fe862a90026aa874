//! Publishes messages.

use axum::http::StatusCode;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bifrust_mqtt::{Draft, Unpublished};
use bifrust_mqtt_codec::{ForwardBuilder, ForwardProperties, ForwardProperty};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::routes;

use crate::extract::{Json, OfTenant, Running};
use crate::handler::Routes;
use crate::parse::qos_of;
use crate::problem::Problem;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(publish_message))
}

/// How a payload is written in JSON: `text` is the payload itself, which must be UTF-8.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum PayloadEncoding {
    #[default]
    Text,
    Base64,
}

impl PayloadEncoding {
    /// The payload as text if it is UTF-8, else in base64.
    pub(super) fn encode(payload: &[u8]) -> (String, Self) {
        match std::str::from_utf8(payload) {
            Ok(text) => (text.to_owned(), Self::Text),
            Err(_) => (BASE64_STANDARD.encode(payload), Self::Base64),
        }
    }
}

/// The MQTT 5 properties that subscribers get with a message.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct MessageProperties {
    /// Whether the payload is declared to be UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_is_utf8: Option<bool>,
    /// Describes the payload, for example `application/json`.
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    /// The topic for a response.
    #[serde(skip_serializing_if = "Option::is_none")]
    response_topic: Option<String>,
    /// Identifies the request in a response.
    #[serde(skip_serializing_if = "Option::is_none")]
    correlation_data_base64: Option<String>,
    /// In their order; a name may repeat.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    user_properties: Vec<UserProperty>,
}

/// A name and its value.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct UserProperty {
    name: String,
    value: String,
}

impl MessageProperties {
    pub(super) fn decode(encoded: &[u8]) -> Self {
        let mut all = Self::default();
        for property in ForwardProperties::new(encoded) {
            match property {
                ForwardProperty::PayloadFormatUtf8(is_utf8) => all.payload_is_utf8 = Some(is_utf8),
                ForwardProperty::ContentType(text) => all.content_type = Some(text.into()),
                ForwardProperty::ResponseTopic(topic) => all.response_topic = Some(topic.into()),
                ForwardProperty::CorrelationData(data) => {
                    all.correlation_data_base64 = Some(BASE64_STANDARD.encode(data));
                }
                ForwardProperty::UserProperty(name, value) => {
                    let (name, value) = (name.into(), value.into());
                    all.user_properties.push(UserProperty { name, value });
                }
            }
        }
        all
    }

    fn encode(&self) -> Result<Bytes, Problem> {
        let data = self.correlation_data_base64.as_deref();
        let data = (data.map(|data| from_base64("correlation_data_base64", data))).transpose()?;
        let mut builder = ForwardBuilder::new();
        if let Some(is_utf8) = self.payload_is_utf8 {
            builder = builder.payload_format_utf8(is_utf8);
        }
        if let Some(text) = &self.content_type {
            builder = builder.content_type(text);
        }
        if let Some(topic) = &self.response_topic {
            builder = builder.response_topic(topic);
        }
        if let Some(data) = &data {
            builder = builder.correlation_data(data);
        }
        for UserProperty { name, value } in &self.user_properties {
            builder = builder.user_property(name, value);
        }
        (builder.build()).map_err(|error| Problem::invalid(format!("properties: {error}")))
    }
}

fn from_base64(member: &str, text: &str) -> Result<Vec<u8>, Problem> {
    let invalid = |error| Problem::invalid(format!("{member} is not base64 with padding: {error}"));
    BASE64_STANDARD.decode(text).map_err(invalid)
}

/// A message to publish or to retain.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewMessage {
    /// The topic name, without wildcards.
    #[schema(min_length = 1, example = "sensors/1")]
    topic: String,
    /// With `retain`, an empty payload deletes the topic's retained message.
    #[serde(default)]
    payload: String,
    #[serde(default)]
    payload_encoding: PayloadEncoding,
    /// The highest QoS with which subscribers get the message.
    #[serde(default)]
    #[schema(maximum = 2)]
    qos: u8,
    /// Whether the message also becomes the topic's retained message.
    #[serde(default)]
    retain: bool,
    /// After this time, the message is no longer delivered.
    #[schema(maximum = 4_294_967_295_u32)]
    expiry_seconds: Option<u32>,
    #[serde(default)]
    properties: MessageProperties,
}

impl NewMessage {
    pub(super) fn draft(self) -> Result<Draft, Problem> {
        let payload = match self.payload_encoding {
            PayloadEncoding::Text => self.payload.into_bytes(),
            PayloadEncoding::Base64 => from_base64("payload", &self.payload)?,
        };
        Ok(Draft {
            topic: self.topic,
            payload: payload.into(),
            qos: qos_of(self.qos)?,
            retain: self.retain,
            expiry_seconds: self.expiry_seconds,
            properties: self.properties.encode()?,
        })
    }
}

impl From<Unpublished> for Problem {
    fn from(error: Unpublished) -> Self {
        let status = match error {
            Unpublished::Topic(_)
            | Unpublished::Reserved
            | Unpublished::NotUtf8
            | Unpublished::ResponseTopic => StatusCode::BAD_REQUEST,
            Unpublished::Qos(_) | Unpublished::RetainDisabled => StatusCode::CONFLICT,
            Unpublished::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            Unpublished::Crowded | Unpublished::Quota(_) => StatusCode::TOO_MANY_REQUESTS,
            Unpublished::Refused(_) | Unpublished::Unknown => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error.to_string())
    }
}

/// The outcome of a publish.
#[derive(Serialize, ToSchema)]
struct Published {
    /// Whether any subscription matched the topic.
    has_subscribers: bool,
}

/// Publish a message
///
/// Success means what PUBACK means: persistent sessions have the message on disk, and connected clients have it in their
/// queues. The tenant's settings and limits apply as for a client; the topic rules of its users do not. A tenant that
/// does not exist is created, unless `tenants.must_exist` is set.
#[utoipa::path(post, path = "/v1/tenants/{tenant}/messages", tag = "messages", security(("key" = ["operator"])),
    request_body = NewMessage,
    responses(
        (status = 200, description = "The message is published", body = Published),
        (status = 409, description = "The tenant is suspended, or its settings forbid the QoS or retained messages"),
        (status = 413, description = "The message is larger than the tenant allows"),
        (status = 429, description = "The tenant's subscribers lag or a quota is used up; nothing was published"),
        (status = 503, description = "A store refused the message or did not confirm it; the detail says which")))]
async fn publish_message(
    Running(broker): Running,
    OfTenant(name): OfTenant,
    Json(message): Json<NewMessage>,
) -> Result<Json<Published>, Problem> {
    let draft = message.draft()?;
    let tenant = broker.tenant_for_writing(&name).await?;
    let has_subscribers = broker.publish(tenant, draft).await?;
    Ok(Json(Published { has_subscribers }))
}
