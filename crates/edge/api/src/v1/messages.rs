//! Publishes messages.

use axum::http::StatusCode;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bifrust_management::parse::qos_of;
use bifrust_mqtt::{Draft, Unpublished};
use bifrust_mqtt_codec::{ForwardBuilder, ForwardProperties, ForwardProperty};
use bytes::Bytes;
use serde::Serialize;
use utoipa::ToSchema;

use crate::extract::{Json, OfKnownTenant, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{MessageProperties, NewMessage, PayloadEncoding, UserProperty};

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(publish_message))
}

pub(super) fn decode_properties(encoded: &[u8]) -> MessageProperties {
    let mut all = MessageProperties::default();
    for property in ForwardProperties::new(bifrust_mqtt_codec::origin::split(encoded).1) {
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

fn encode_properties(properties: &MessageProperties) -> Result<Bytes, Problem> {
    let data = properties.correlation_data_base64.as_deref();
    let data = (data.map(|data| from_base64("correlation_data_base64", data))).transpose()?;
    let mut builder = ForwardBuilder::new();
    if let Some(is_utf8) = properties.payload_is_utf8 {
        builder = builder.payload_format_utf8(is_utf8);
    }
    if let Some(text) = &properties.content_type {
        builder = builder.content_type(text);
    }
    if let Some(topic) = &properties.response_topic {
        builder = builder.response_topic(topic);
    }
    if let Some(data) = &data {
        builder = builder.correlation_data(data);
    }
    for UserProperty { name, value } in &properties.user_properties {
        builder = builder.user_property(name, value);
    }
    (builder.build()).map_err(|error| Problem::invalid(format!("properties: {error}")))
}

fn from_base64(member: &str, text: &str) -> Result<Vec<u8>, Problem> {
    let invalid = |error| Problem::invalid(format!("{member} is not base64 with padding: {error}"));
    BASE64_STANDARD.decode(text).map_err(invalid)
}

pub(super) fn draft_of(message: NewMessage) -> Result<Draft, Problem> {
    let payload = match message.payload_encoding {
        PayloadEncoding::Text => message.payload.into_bytes(),
        PayloadEncoding::Base64 => from_base64("payload", &message.payload)?,
    };
    Ok(Draft {
        topic: message.topic,
        payload: payload.into(),
        qos: qos_of(message.qos)?,
        retain: message.retain,
        expiry_seconds: message.expiry_seconds,
        properties: encode_properties(&message.properties)?,
    })
}

impl From<Unpublished> for Problem {
    fn from(error: Unpublished) -> Self {
        let status = match error {
            Unpublished::Topic(_)
            | Unpublished::Reserved
            | Unpublished::NotUtf8
            | Unpublished::ControlCharacter(_)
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
/// queues. The tenant's settings and limits apply as for a client; the topic rules of its users do not. The tenant must
/// exist, unless it is the default tenant or the users file names it.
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
    OfKnownTenant(name): OfKnownTenant,
    Json(message): Json<NewMessage>,
) -> Result<Json<Published>, Problem> {
    let draft = draft_of(message)?;
    let tenant = broker.tenant_for_writing(&name).await?;
    let has_subscribers = broker.publish(tenant, draft).await?;
    Ok(Json(Published { has_subscribers }))
}
