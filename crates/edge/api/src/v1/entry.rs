//! Entries of traces and of the history of trouble, as the API shows them and nodes exchange them.

use std::time::{Duration, UNIX_EPOCH};

use bifrust_model::NodeId;
use bifrust_mqtt::{Audience, Entry, Step};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_text::time::format_millis;

use crate::types::{Happening, PayloadEncoding, Trouble};

/// The audience of a request between nodes.
pub(super) fn audience(is_of_tenant: bool) -> Audience {
    if is_of_tenant {
        Audience::Tenant
    } else {
        Audience::Operator
    }
}

pub(super) fn happening_of(entry: Entry, node: NodeId, audience: Audience) -> Happening {
    let entry = entry.for_audience(audience);
    let payload = entry.payload.as_ref();
    let start = payload.map(|(bytes, start)| PayloadEncoding::encode(whole(start, *bytes)));
    let (payload_start, payload_encoding) = start.unzip();
    let reason = |code| match (entry.step, ReasonCode(code)) {
        (Step::Subscribed, ReasonCode::GRANTED_QOS_0) => "granted QoS 0".to_owned(),
        (_, code) => code.name().to_owned(),
    };
    Happening {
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
        drop_reason: entry.drop_reason.map(str::to_owned),
        client_id: entry.client,
        user: entry.user.filter(|user| !user.is_empty()),
        topic: entry.topic,
        detail: Some(entry.detail).filter(|detail| !detail.is_empty()),
    }
}

pub(super) fn trouble_of(
    trouble: bifrust_mqtt::Trouble,
    node: NodeId,
    audience: Audience,
) -> Trouble {
    Trouble {
        last: happening_of(trouble.last, node, audience),
        first_at: time(trouble.first_ms),
        count: trouble.count,
    }
}

/// What the entries of one cause have in common.
pub(super) fn cause_of(entry: &Happening) -> impl Ord + use<> {
    let (step, event) = (entry.step.clone(), entry.event.clone());
    (step, event, entry.reason_code, entry.drop_reason.clone())
}

/// Milliseconds since 1970 in the form of RFC 3339, always with the same length.
pub(super) fn time(ms: u64) -> String {
    format_millis(UNIX_EPOCH + Duration::from_millis(ms))
}

/// The start of a payload of `bytes` bytes, without a last character that the cut has divided.
pub(super) fn whole(start: &[u8], bytes: usize) -> &[u8] {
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
        Step::Hint => "hint",
    }
}
