//! Messages, published and retained.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How a payload is written in JSON: `text` is the payload itself, which must be UTF-8.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum PayloadEncoding {
    #[default]
    Text,
    Base64,
}

/// The MQTT 5 properties that subscribers get with a message.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct MessageProperties {
    /// Whether the payload is declared to be UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_is_utf8: Option<bool>,
    /// Describes the payload, for example `application/json`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The topic for a response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_topic: Option<String>,
    /// Identifies the request in a response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub correlation_data_base64: Option<String>,
    /// In their order; a name may repeat.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub user_properties: Vec<UserProperty>,
}

/// A name and its value.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserProperty {
    pub name: String,
    pub value: String,
}

/// A message to publish or to retain.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMessage {
    /// The topic name, without wildcards.
    #[schema(min_length = 1, example = "sensors/1")]
    pub topic: String,
    /// With `retain`, an empty payload deletes the topic's retained message.
    #[serde(default)]
    pub payload: String,
    #[serde(default)]
    pub payload_encoding: PayloadEncoding,
    /// The highest QoS with which subscribers get the message.
    #[serde(default)]
    #[schema(maximum = 2)]
    pub qos: u8,
    /// Whether the message also becomes the topic's retained message.
    #[serde(default)]
    pub retain: bool,
    /// After this time, the message is no longer delivered.
    #[schema(maximum = 4_294_967_295_u32)]
    pub expiry_seconds: Option<u32>,
    #[serde(default)]
    pub properties: MessageProperties,
}

/// A retained message without its content.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RetainedTopic {
    pub topic: String,
    pub qos: u8,
    pub payload_bytes: usize,
    /// The client identifier of the publisher; `$api` for this API.
    pub publisher: String,
    #[schema(format = DateTime)]
    pub published_at: String,
    /// The time until the message expires; null if it never does.
    pub expiry_seconds: Option<u32>,
}

/// A retained message.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RetainedMessage {
    #[serde(flatten)]
    pub head: RetainedTopic,
    pub payload: String,
    pub payload_encoding: PayloadEncoding,
    pub properties: MessageProperties,
}

/// How many retained messages match a filter.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct CountedRetained {
    pub count: u64,
    /// False if the count has ended after 5 s. More messages may match then.
    pub is_complete: bool,
}

/// The outcome of a deletion.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct DeletedRetained {
    /// The number of deleted messages.
    pub deleted: u64,
}

impl PayloadEncoding {
    /// The payload as text if it is UTF-8, else in base64.
    pub fn encode(payload: &[u8]) -> (String, Self) {
        match std::str::from_utf8(payload) {
            Ok(text) => (text.to_owned(), Self::Text),
            Err(_) => (BASE64_STANDARD.encode(payload), Self::Base64),
        }
    }
}
