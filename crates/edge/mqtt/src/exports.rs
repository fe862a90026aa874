//! What the server reports for export to other systems, besides its events.

mod deliveries;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bifrust_model::{ClientInfo, Event, Qos, TopicFilter};
use bifrust_mqtt_codec::ReasonCode;

pub use self::deliveries::{Delivery, DeliveryStep, DeliveryTenants, Pushed};

/// The receivers of reports. Nothing is made for one that is `None`.
#[derive(Clone, Default)]
pub struct Exports {
    /// Gets the activities of clients.
    pub activities: Option<Arc<dyn ActivitySink>>,
    /// The tenants for which the activities include [`Activity::Delivery`].
    pub deliveries: DeliveryTenants,
    /// Gets the spans of sampled requests.
    pub spans: Option<Arc<dyn SpanSink>>,
}

/// What an event means for a client, where its kind does not say so. Many kinds can end a connection, some of them only
/// at times, and one `SUB_ACKED` covers several filters.
#[derive(Clone, Copy, Debug)]
pub enum Activity<'a> {
    /// A CONNECT was refused.
    Refused {
        /// Whether the client had been authenticated. If not, the event names what it claimed.
        is_authenticated: bool,
    },
    /// A CONNECT was accepted.
    Connected,
    /// A connection that had been accepted has ended.
    Disconnected,
    /// A subscription was granted with this QoS.
    Subscribed(&'a TopicFilter, Qos),
    /// An existing subscription was removed on request.
    Unsubscribed(&'a TopicFilter),
    /// A message was pushed to the client, or the client has acknowledged one.
    Delivery(Delivery<'a>),
}

/// Receives activities. Must not block.
pub trait ActivitySink: Send + Sync {
    /// Receives an activity with the event that it belongs to. `epoch` is the number of the client's connection, if it
    /// has one. It increases with each connection of the client, on whichever node.
    fn accept(&self, activity: Activity<'_>, epoch: Option<u64>, event: &Event);
}

/// Receives spans. Must not block.
pub trait SpanSink: Send + Sync {
    /// One in this many requests without a `traceparent` gets a span; 0 for none.
    fn one_in(&self) -> u32;

    /// Maximum number of spans of one tenant per second.
    fn per_second_max(&self) -> u32;

    /// Counts a sampled request that gets no span, because its tenant has reached that maximum.
    fn count_limited(&self);

    /// Receives a span that has ended.
    fn accept(&self, span: Span);
}

/// A packet that the server answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// CONNECT.
    Connect,
    /// PUBLISH of QoS 1 or 2.
    Publish {
        /// Its QoS.
        qos: Qos,
        /// Size of its payload.
        payload_bytes: usize,
    },
    /// SUBSCRIBE.
    Subscribe,
    /// UNSUBSCRIBE.
    Unsubscribe,
}

/// The time from reading a request to its answer.
#[derive(Clone, Debug)]
pub struct Span {
    /// The request.
    pub request: Request,
    /// The client's span, if the request names one.
    pub parent: Option<TraceParent>,
    /// The client, if known. For a refused CONNECT, this is what the client claimed.
    pub client: Option<Arc<ClientInfo>>,
    /// The topic name, or the first topic filter. Cut after 256 bytes.
    pub topic: Option<Box<str>>,
    /// When the request was read.
    pub start: SystemTime,
    /// The time until the answer.
    pub duration: Duration,
    /// The answer's reason code; of several, the first error. `None` if the connection ended without an answer.
    pub reason: Option<ReasonCode>,
}

/// The value of the user property `traceparent` (W3C Trace Context).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceParent {
    /// The id of the trace.
    pub trace_id: u128,
    /// The id of the sender's span.
    pub span_id: u64,
    /// Whether the sender records the trace.
    pub is_sampled: bool,
}

impl TraceParent {
    /// Reads the first `traceparent` among user properties; `None` if there is none, or it is invalid.
    pub(crate) fn find<'a>(mut pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Option<Self> {
        Self::parse(pairs.find(|(name, _)| *name == "traceparent")?.1)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('-');
        let mut number = |digits: usize| {
            let is_hex = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
            let is_valid = |field: &&str| field.len() == digits && field.bytes().all(is_hex);
            u128::from_str_radix(fields.next().filter(is_valid)?, 16).ok()
        };
        let (version, trace_id) = (number(2)?, number(32)?);
        let (span_id, flags) = (u64::try_from(number(16)?).ok()?, number(2)?);
        // Later versions may add fields.
        let is_complete = version > 0 || fields.next().is_none();
        (version != 0xff && is_complete && trace_id != 0 && span_id != 0).then_some(Self {
            trace_id,
            span_id,
            is_sampled: flags & 1 == 1,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const VALID: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    #[test]
    fn an_invalid_traceparent_is_ignored() {
        for (part, wrong) in [
            ("00-", "ff-"),
            ("0af", "0AF"),
            ("0af", "+af"),
            ("0af7651916cd43dd8448eb211c80319c", &"0".repeat(32)),
            ("b7ad6b7169203331", &"0".repeat(16)),
            ("-01", "-01-more"),
            ("-01", ""),
        ] {
            let text = VALID.replacen(part, wrong, 1);
            assert_eq!(TraceParent::parse(&text), None, "{text}");
        }
        let later_version = VALID.replacen("00-", "01-", 1) + "-more";
        assert!(TraceParent::parse(&later_version).is_some());
    }

    proptest! {
        #[test]
        fn a_traceparent_is_read_as_written(trace_id in 1_u128.., span_id in 1_u64.., flags: u8) {
            let text = format!("00-{trace_id:032x}-{span_id:016x}-{flags:02x}");
            let expected = TraceParent { trace_id, span_id, is_sampled: flags % 2 == 1 };
            prop_assert_eq!(TraceParent::parse(&text), Some(expected));
        }

        #[test]
        fn a_foreign_character_makes_it_invalid(at in 0..VALID.len(), foreign in "[^0-9a-f-]") {
            let mut text = VALID.to_owned();
            text.replace_range(at..=at, &foreign);
            prop_assert_eq!(TraceParent::parse(&text), None);
        }
    }
}
