//! Entries of traces and of the history of trouble, as the API shows them and nodes exchange them.

use std::time::{Duration, UNIX_EPOCH};

use bifrust_model::NodeId;
use bifrust_mqtt::{Audience, Entry, Step};
use bifrust_mqtt_codec::ReasonCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::messages::PayloadEncoding;

/// One thing that happened to a client or a message. Texts are cut after 256 bytes; members without a value are left out.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(super) struct Happening {
    /// By the clock of the node.
    #[schema(format = DateTime, required)]
    pub(super) at: String,
    /// The node on which it happened.
    #[schema(required)]
    pub(super) node: String,
    /// `connected`, `refused`, `disconnected`, `session_ended`, `subscribed`, `unsubscribed`, `published`, `answered`
    /// (the broker acknowledged), `delivered`, `acknowledged` (the client did), `pinged`, `will`, `denied`, `dropped` or
    /// `problem`.
    #[schema(required)]
    pub(super) step: String,
    /// The type of the event that the node reported for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) event: Option<String>,
    /// For `refused`, this and `user` are what the client claimed.
    #[serde(skip_serializing_if = "Option::is_none")]
    client_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) user: Option<String>,
    /// The client's address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) address: Option<String>,
    /// A topic name, or the filter of a subscription.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    qos: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retain: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    packet_id: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_bytes: Option<usize>,
    /// The first 64 bytes of the payload. Only traces have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_start: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_encoding: Option<PayloadEncoding>,
    /// The MQTT 5 reason code, also for a client of an older version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reason_code: Option<u8>,
    /// The name of the reason code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) detail: Option<String>,
}

/// The audience of a request between nodes.
pub(super) fn audience(is_of_tenant: bool) -> Audience {
    if is_of_tenant {
        Audience::Tenant
    } else {
        Audience::Operator
    }
}

impl Happening {
    pub(super) fn of(entry: Entry, node: NodeId, audience: Audience) -> Self {
        let entry = entry.for_audience(audience);
        let payload = entry.payload.as_ref();
        let start = payload.map(|(bytes, start)| PayloadEncoding::encode(whole(start, *bytes)));
        let (payload_start, payload_encoding) = start.unzip();
        let reason = |code| match (entry.step, ReasonCode(code)) {
            (Step::Subscribed, ReasonCode::GRANTED_QOS_0) => "granted QoS 0".to_owned(),
            (_, code) => code.name().to_owned(),
        };
        Self {
            at: time(entry.at_ms),
            node: node.to_string(),
            step: name(entry.step).to_owned(),
            event: entry.event.map(|kind| kind.name().to_owned()),
            address: entry.peer.map(|peer| peer.to_string()),
            qos: entry.qos.map(|qos| qos.level()),
            retain: entry.qos.map(|_| entry.retain),
            packet_id: entry.packet_id,
            payload_bytes: payload.map(|(bytes, _)| *bytes),
            payload_start,
            payload_encoding,
            reason_code: entry.reason,
            reason: entry.reason.map(reason),
            client_id: entry.client,
            user: entry.user.filter(|user| !user.is_empty()),
            topic: entry.topic,
            detail: Some(entry.detail).filter(|detail| !detail.is_empty()),
        }
    }
}

/// Milliseconds since 1970 in the form of RFC 3339, always with the same length.
pub(super) fn time(ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
}

/// The start of a payload of `bytes` bytes, without a last character that the cut has divided.
fn whole(start: &[u8], bytes: usize) -> &[u8] {
    match std::str::from_utf8(start) {
        Err(error) if error.error_len().is_none() && start.len() < bytes => {
            &start[..error.valid_up_to()]
        }
        _ => start,
    }
}

fn name(step: Step) -> &'static str {
    match step {
        Step::Connected => "connected",
        Step::Refused => "refused",
        Step::Disconnected => "disconnected",
        Step::SessionEnded => "session_ended",
        Step::Subscribed => "subscribed",
        Step::Unsubscribed => "unsubscribed",
        Step::Published => "published",
        Step::Answered => "answered",
        Step::Delivered => "delivered",
        Step::Acknowledged => "acknowledged",
        Step::Pinged => "pinged",
        Step::Will => "will",
        Step::Denied => "denied",
        Step::Dropped => "dropped",
        Step::Problem => "problem",
    }
}
