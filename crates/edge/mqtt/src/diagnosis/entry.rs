//! One thing that happened to a client or a message.

use std::net::SocketAddr;

use bifrust_model::{ClientInfo, Event, EventKind, Message, Qos, TenantName};

use super::Subject;

/// Maximum length of each text of an entry, in bytes.
const TEXT_MAX: usize = 256;

/// Number of bytes that an entry keeps of a payload.
const PAYLOAD_MAX: usize = 64;

/// What happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// A CONNECT was accepted.
    Connected,
    /// A CONNECT was refused.
    Refused,
    /// A connection ended.
    Disconnected,
    /// A persistent session ended while its client was not connected.
    SessionEnded,
    /// A filter of a SUBSCRIBE was answered.
    Subscribed,
    /// A filter of an UNSUBSCRIBE was answered.
    Unsubscribed,
    /// A message arrived from its publisher.
    Published,
    /// The broker sent a publisher PUBACK, PUBREC or PUBCOMP.
    Answered,
    /// A message was written to a receiver's connection.
    Delivered,
    /// The client sent PUBACK, PUBREC, PUBREL or PUBCOMP.
    Acknowledged,
    /// The client sent PINGREQ.
    Pinged,
    /// A will was published.
    Will,
    /// A publish or a subscription was refused.
    Denied,
    /// A message did not reach a receiver.
    Dropped,
    /// Other trouble, which the event names.
    Problem,
    /// A control character was accepted, because `RefuseControlCharacters` is off.
    Hint,
}

impl Step {
    /// The step for an event that neither begins nor ends a connection.
    pub(crate) fn of(kind: EventKind) -> Self {
        use EventKind as Kind;
        match kind {
            Kind::PubActionDisallow
            | Kind::SubActionDisallow
            | Kind::InvalidTopic
            | Kind::InvalidTopicFilter
            | Kind::ProtocolViolation
            | Kind::OutOfTenantResource
            | Kind::TooLargeSubscription
            | Kind::TooLargeUnsubscription => Self::Denied,
            Kind::Qos0Dropped
            | Kind::Qos1Dropped
            | Kind::Qos2Dropped
            | Kind::Qos0DistError
            | Kind::Qos1DistError
            | Kind::Qos2DistError
            | Kind::Overflowed
            | Kind::OversizePacketDropped
            | Kind::GroupFanoutThrottled
            | Kind::PersistentFanoutThrottled
            | Kind::PersistentFanoutBytesThrottled => Self::Dropped,
            Kind::MqttSessionStop => Self::SessionEnded,
            Kind::WillDisted => Self::Will,
            _ => Self::Problem,
        }
    }
}

/// An entry of a trace or of the history. Its texts are cut after 256 bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Milliseconds since 1970 by the node's wall clock.
    pub at_ms: u64,
    /// What happened.
    pub step: Step,
    /// The event that the node reported for it.
    pub event: Option<EventKind>,
    /// The client identifier. For a refused CONNECT, this and the user are what the client claimed.
    pub client: Option<String>,
    /// The client's user.
    pub user: Option<String>,
    /// The client's address.
    pub peer: Option<SocketAddr>,
    /// The topic name or filter.
    pub topic: Option<String>,
    /// The complete filter of the group that has lost the messages.
    pub group: Option<String>,
    /// The QoS of the message or subscription.
    pub qos: Option<Qos>,
    /// The RETAIN flag of the message.
    pub retain: bool,
    /// The packet identifier.
    pub packet_id: Option<u16>,
    /// The size of the payload in bytes, and its first 64 bytes.
    pub payload: Option<(usize, Vec<u8>)>,
    /// The MQTT 5 reason code, also if the client has an older version.
    pub reason: Option<u8>,
    /// Why messages were dropped, as the label `reason` of `bifrust_messages_dropped` names it.
    pub drop_reason: Option<&'static str>,
    /// Further details as text.
    pub detail: String,
    /// What the tenant may read, if `detail` is only for the operator.
    pub told: Option<String>,
}

/// The reader of an entry, or the starter of a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Manages all tenants.
    Operator,
    /// Has a key of one tenant.
    Tenant,
}

impl Entry {
    pub(crate) fn new(step: Step) -> Self {
        Self {
            at_ms: 0,
            step,
            event: None,
            client: None,
            user: None,
            peer: None,
            topic: None,
            group: None,
            qos: None,
            retain: false,
            packet_id: None,
            payload: None,
            reason: None,
            drop_reason: None,
            detail: String::new(),
            told: None,
        }
    }

    /// Removes what the audience may not read. The errors of providers and the reasons of methods can name servers,
    /// keys of the config and other tenants.
    #[must_use]
    pub fn for_audience(mut self, audience: Audience) -> Self {
        let is_of_provider = matches!(
            self.event,
            Some(EventKind::AuthError | EventKind::AccessControlError)
        );
        if audience == Audience::Tenant && (is_of_provider || self.told.is_some()) {
            self.detail = self.told.clone().unwrap_or_default();
        }
        self
    }

    pub(crate) fn of_client(step: Step, client: &ClientInfo) -> Self {
        Self {
            client: Some(client.client.as_str().into()),
            user: client.user.as_deref().map(Into::into),
            peer: client.peer,
            ..Self::new(step)
        }
    }

    pub(crate) fn of_event(event: &Event) -> Self {
        let step = Step::of(event.kind);
        let entry = match &event.client {
            Some(client) => Self::of_client(step, client),
            None => Self::new(step),
        };
        Self {
            event: Some(event.kind),
            topic: event.topic.as_ref().map(|topic| topic.as_str().into()),
            reason: event.reason,
            detail: event.detail.clone(),
            ..entry
        }
    }

    pub(crate) fn with_message(self, message: &Message) -> Self {
        Self {
            topic: Some(message.topic.as_str().into()),
            qos: Some(message.qos),
            retain: message.retain,
            ..self.with_payload(&message.payload)
        }
    }

    pub(crate) fn with_payload(self, payload: &[u8]) -> Self {
        let start = payload[..payload.len().min(PAYLOAD_MAX)].to_vec();
        Self {
            payload: Some((payload.len(), start)),
            ..self
        }
    }

    pub(super) fn subject<'a>(&'a self, tenant: &'a TenantName) -> Subject<'a> {
        Subject {
            tenant,
            client: self.client.as_deref(),
            topic: self.topic.as_deref(),
        }
    }

    pub(super) fn shorten(&mut self) {
        let texts = [
            &mut self.client,
            &mut self.user,
            &mut self.topic,
            &mut self.group,
            &mut self.told,
        ];
        for text in texts.into_iter().flatten().chain([&mut self.detail]) {
            text.truncate(shortened(text).len());
            text.shrink_to_fit();
        }
    }

    /// Approximate memory use in bytes.
    pub(super) fn bytes(&self) -> usize {
        let texts = [
            &self.client,
            &self.user,
            &self.topic,
            &self.group,
            &self.told,
        ];
        let texts: usize = texts.into_iter().flatten().map(String::len).sum();
        let payload = self.payload.as_ref().map_or(0, |(_, start)| start.len());
        size_of::<Self>() + texts + payload + self.detail.len()
    }
}

/// The part of a text that an entry keeps.
pub(super) fn shortened(text: &str) -> &str {
    let ends = (0..=text.len().min(TEXT_MAX)).rev();
    let mut starts = ends.filter_map(|end| text.get(..end));
    starts.next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_texts_are_cut_between_characters() {
        assert_eq!(shortened("short"), "short");
        assert_eq!(shortened(&"€".repeat(100)), "€".repeat(85));
    }
}
