//! An event in a queue, and its JSON form, which is the same for all sinks.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bifrust_model::{ClientId, ClientInfo, Event, EventKind, NodeRef, Protocol, Qos, TenantName};
use bifrust_mqtt::{Activity, Delivery, EventType};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_text::time::format_millis;
use serde::Serialize;

use crate::queue::Queued;

/// Bytes that an event counts besides its texts. This covers the rest of it, both in memory and as JSON.
const OVERHEAD_BYTES: usize = 512;

/// Bytes that the event of a delivery counts in addition, for its further fields.
const DELIVERY_BYTES: usize = 96;

/// Maximum length of the client identifier and of the user name that a refused client has claimed, in bytes.
const CLAIMED_NAME_MAX: usize = 256;

/// Maximum length of the detail of its event, which may quote these names, in bytes.
const CLAIMED_DETAIL_MAX: usize = 1024;

/// An event as it is reported.
#[derive(Clone, Copy)]
pub(crate) struct Report<'a> {
    pub(crate) event: &'a Event,
    pub(crate) activity: Option<Activity<'a>>,
    /// The number of the client's connection.
    pub(crate) epoch: Option<u64>,
}

impl Report<'_> {
    pub(crate) fn event_type(&self) -> EventType {
        (self.activity).map_or(EventType::Kind(self.event.kind), EventType::of)
    }

    pub(crate) fn delivery(&self) -> Option<Delivery<'_>> {
        match self.activity {
            Some(Activity::Delivery(delivery)) => Some(delivery),
            _ => None,
        }
    }

    /// The topic name or filter.
    pub(crate) fn topic(&self) -> Option<&str> {
        match self.activity {
            Some(Activity::Subscribed(filter, _) | Activity::Unsubscribed(filter)) => {
                Some(filter.as_str())
            }
            Some(Activity::Delivery(delivery)) => delivery.message.map(|it| &*it.topic),
            _ => self.event.topic.as_ref().map(|topic| topic.as_str()),
        }
    }

    /// Whether the names in the event may be no more than the claims of a client that is not authenticated.
    pub(crate) fn is_claimed(&self) -> bool {
        match self.activity {
            Some(Activity::Refused { is_authenticated }) => !is_authenticated,
            Some(_) => false,
            // Only the events of connections that were never accepted have an address of their own.
            None => self.event.peer.is_some(),
        }
    }

    /// The text, cut after `bytes_max` if the event has only claims.
    fn limited<'t>(&self, text: &'t str, bytes_max: usize) -> &'t str {
        if self.is_claimed() {
            &text[..text.floor_char_boundary(bytes_max)]
        } else {
            text
        }
    }

    fn detail(&self) -> &str {
        self.limited(&self.event.detail, CLAIMED_DETAIL_MAX)
    }

    fn client(&self) -> Option<Arc<ClientInfo>> {
        let client = self.event.client.as_ref()?;
        if !self.is_claimed() {
            return Some(client.clone());
        }
        let cut = |name| self.limited(name, CLAIMED_NAME_MAX);
        Some(Arc::new({
            let mut changed = ClientInfo::clone(client);
            changed.client = ClientId::new(cut(client.client.as_str())).ok()?;
            changed.user = client.user.as_deref().map(|user| cut(user).into());
            changed
        }))
    }

    /// The size that counts against the limits of queues and batches.
    pub(crate) fn bytes(&self) -> usize {
        let client = self.event.client.as_deref();
        let names = [
            client.map(|client| client.client.as_str()),
            client.and_then(|client| client.user.as_deref()),
        ];
        let names = (names.into_iter().flatten()).map(|name| self.limited(name, CLAIMED_NAME_MAX));
        let texts = names.chain(self.topic()).chain([self.detail()]);
        let of_delivery = self.delivery().map_or(0, |delivery| {
            DELIVERY_BYTES
                + delivery
                    .message
                    .map_or(0, |it| escaped_len(it.publisher.as_str()))
        });
        OVERHEAD_BYTES + of_delivery + texts.map(escaped_len).sum::<usize>()
    }

    pub(crate) fn to_record(self) -> Record {
        let event = self.event;
        Record {
            event_type: self.event_type(),
            kind: event.kind,
            at_ms: event.at.millis(),
            tenant: event.tenant.clone(),
            client: self.client(),
            epoch: self.epoch,
            peer: event.peer,
            topic: self.topic().map(Into::into),
            qos: match self.activity {
                Some(Activity::Subscribed(_, qos)) => Some(qos),
                Some(Activity::Delivery(delivery)) => Some(delivery.step.qos()),
                _ => None,
            },
            delivery: self.delivery().map(|it| Box::new(DeliveryFields::of(it))),
            reason: event.reason.map(ReasonCode),
            detail: self.detail().into(),
            sink: None,
        }
    }
}

/// The length of a text in JSON, without its quotes.
fn escaped_len(text: &str) -> usize {
    let len = |byte: u8| match byte {
        b'"' | b'\\' | b'\x08' | b'\t' | b'\n' | b'\x0C' | b'\r' => 2,
        0..0x20 => 6,
        _ => 1,
    };
    text.bytes().map(len).sum()
}

/// The size of the texts that a client has chosen as its identity.
pub(crate) fn client_bytes(client: &ClientInfo) -> usize {
    client.client.as_str().len() + client.user.as_deref().map_or(0, str::len)
}

/// The version of MQTT as the standards write it.
pub(crate) fn version(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::V31 => "3.1",
        Protocol::V311 => "3.1.1",
        Protocol::V5 => "5.0",
    }
}

/// The fields that only the events of deliveries have.
#[derive(Serialize)]
struct DeliveryFields {
    #[serde(skip_serializing_if = "Option::is_none")]
    packet_id: Option<u16>,
    #[serde(flatten)]
    message: Option<MessageFields>,
}

#[derive(Serialize)]
struct MessageFields {
    publisher: Box<str>,
    payload_bytes: usize,
    retain: bool,
    dup: bool,
}

impl DeliveryFields {
    fn of(delivery: Delivery<'_>) -> Self {
        Self {
            packet_id: delivery.packet_id,
            message: delivery.message.map(|it| MessageFields {
                publisher: it.publisher.as_str().into(),
                payload_bytes: it.payload_bytes,
                retain: it.retain,
                dup: it.dup,
            }),
        }
    }
}

/// An event that waits in a queue.
pub(crate) struct Record {
    pub(crate) event_type: EventType,
    kind: EventKind,
    at_ms: u64,
    tenant: Option<TenantName>,
    client: Option<Arc<ClientInfo>>,
    epoch: Option<u64>,
    peer: Option<SocketAddr>,
    /// A copy: a `Topic` shares its memory with the payload, and would keep all of it.
    topic: Option<Box<str>>,
    qos: Option<Qos>,
    delivery: Option<Box<DeliveryFields>>,
    reason: Option<ReasonCode>,
    detail: Box<str>,
    /// The number of a tenant's sink, which has a stream of its own.
    pub(crate) sink: Option<u64>,
}

impl Record {
    /// Removes what is only for the operator: the errors of providers, and why they denied a client.
    pub(crate) fn hide_from_clients(&mut self) {
        if matches!(
            self.kind,
            EventKind::AuthError | EventKind::AccessControlError
        ) {
            self.detail = Box::default();
        }
    }
}

#[derive(Serialize)]
struct Json<'a> {
    #[serde(rename = "type")]
    event_type: &'static str,
    time: String,
    node: String,
    stream: String,
    seq: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    client: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    epoch: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    peer: Option<SocketAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    protocol: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    qos: Option<u8>,
    #[serde(flatten)]
    delivery: Option<&'a DeliveryFields>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason_code: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    #[serde(skip_serializing_if = "str::is_empty")]
    detail: &'a str,
}

/// Appends the event as one JSON object, without a line break.
pub(crate) fn write_json(event: &Queued<Record>, node: NodeRef, out: &mut Vec<u8>) {
    let (record, client) = (&event.item, event.item.client.as_deref());
    let time = UNIX_EPOCH + Duration::from_millis(record.at_ms);
    let has_cause = matches!(
        record.event_type,
        EventType::Refused | EventType::Disconnected
    );
    let json = Json {
        event_type: record.event_type.name(),
        time: format_millis(time),
        node: node.id.to_string(),
        stream: match (event.lane, record.sink) {
            (Some(tenant), Some(sink)) => {
                format!("{}-{}-{}-{sink}", node.id, node.incarnation.0, tenant.0)
            }
            (Some(tenant), None) => format!("{}-{}-{}", node.id, node.incarnation.0, tenant.0),
            (None, _) => format!("{}-{}", node.id, node.incarnation.0),
        },
        seq: event.seq,
        tenant: record.tenant.as_ref().map(TenantName::as_str),
        client: client.map(|client| client.client.as_str()),
        user: client.and_then(|client| client.user.as_deref()),
        // As text, because JavaScript rounds numbers of this size. With equal lengths, texts sort like numbers.
        epoch: record.epoch.map(|epoch| format!("{epoch:020}")),
        peer: client.and_then(|client| client.peer).or(record.peer),
        // The version of a client without a connection is not known.
        protocol: (client.filter(|client| client.peer.is_some()))
            .map(|client| version(client.protocol)),
        topic: record.topic.as_deref(),
        qos: record.qos.map(Qos::level),
        delivery: record.delivery.as_deref(),
        cause: has_cause.then(|| record.kind.name()),
        reason_code: record.reason.map(|reason| reason.0),
        reason: record.reason.map(ReasonCode::name),
        detail: &record.detail,
    };
    let _ = serde_json::to_writer(out, &json); // Texts and numbers in a Vec cannot fail.
}
