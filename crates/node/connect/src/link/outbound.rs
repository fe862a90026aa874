//! A batch of messages on its way to a broker, until each is accepted or refused.
//!
//! MQTT 3 refuses a message by closing the connection, and so do many brokers for a packet that they dislike. Sending the
//! batch again would block the route for ever. So after two such ends its messages go one at a time, and one that ends
//! three connections on its own counts as refused.

#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use bifrust_model::control_character;
use bifrust_mqtt_codec::{
    Ack, ForwardProperties, ForwardProperty, PacketId, PublishHead, Qos, ReasonCode, Version,
    encode_publish,
};
use bytes::{Bytes, BytesMut};
use bytestring::ByteString;

use super::echoes::Echoes;
use super::failure::{Failure, explained};
use crate::backoff::Backoff;

/// No further message is encoded while this many bytes wait for the socket.
const OUTPUT_BYTES: usize = 128 << 10;

/// An end of the connection can be due to a message only this soon after the last progress.
const BLAME_WITHIN: Duration = Duration::from_secs(2);
const ENDS_UNTIL_SINGLY: u8 = 2;
const ENDS_UNTIL_REFUSED: u8 = 3;

/// 0x80 and 0x83 do not say whether the message or the broker is at fault. This many attempts take about 80 s.
const UNEXPLAINED_MAX: u8 = 20;

/// The highest packet identifier is reserved for SUBSCRIBE.
const IDS: usize = u16::MAX as usize - 1;

/// A link with a rate limit makes up for this much delay of its timer, and for no longer pause.
const PACE_SLACK: Duration = Duration::from_millis(5);

/// A message to publish.
#[derive(Clone, Debug)]
pub(crate) struct Outgoing {
    pub(crate) topic: ByteString,
    pub(crate) payload: Bytes,
    /// QoS 1; otherwise 0.
    pub(crate) is_acknowledged: bool,
    pub(crate) retain: bool,
    pub(crate) expires: Option<Instant>,
    /// Set if the message is dropped unless the connection has lasted since this time.
    pub(crate) perishable_since: Option<Instant>,
    /// In their encoded form. MQTT 3 leaves them out.
    pub(crate) properties: Bytes,
}

impl Outgoing {
    /// Names a character for which a broker may refuse the message (MQTT 5, 1.5.4).
    fn flaw(&self, has_properties: bool) -> Option<String> {
        let in_properties = || {
            ForwardProperties::new(&self.properties).find_map(|property| match property {
                ForwardProperty::ContentType(text) | ForwardProperty::ResponseTopic(text) => {
                    control_character(text)
                }
                ForwardProperty::UserProperty(name, value) => {
                    control_character(name).or_else(|| control_character(value))
                }
                ForwardProperty::PayloadFormatUtf8(_) | ForwardProperty::CorrelationData(_) => None,
            })
        };
        let (place, character) = match control_character(&self.topic) {
            Some(character) => ("the topic", character),
            None if has_properties => ("a property", in_properties()?),
            None => return None,
        };
        Some(format!(
            "{place} has the control character U+{:04X}",
            u32::from(character)
        ))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Accepted,
    /// Accepted, and the broker says that it has no receiver.
    NoSubscribers,
    /// It was sent with QoS 0.
    Sent,
    /// It is perishable, and the link was not connected.
    Dropped,
    /// Its expiry interval ended before it could be sent.
    Expired,
    /// It is larger than the broker's Maximum Packet Size, which has this many bytes.
    TooLarge(usize),
    Refused(String),
}

impl Outcome {
    /// Why the broker has not taken the message.
    pub(crate) fn refusal(&self) -> Option<String> {
        match self {
            Self::Accepted | Self::NoSubscribers | Self::Sent | Self::Dropped | Self::Expired => {
                None
            }
            Self::TooLarge(max) => Some(format!("the broker takes packets of at most {max} bytes")),
            Self::Refused(why) => Some(why.clone()),
        }
    }
}

/// What CONNACK allows.
#[derive(Clone, Copy, Debug)]
pub(super) struct Allowed {
    pub(super) version: Version,
    pub(super) in_flight: usize,
    pub(super) packet_bytes: usize,
    pub(super) retain: bool,
    /// False if the broker has only QoS 0.
    pub(super) has_qos_1: bool,
    /// When the connection began.
    pub(super) since: Instant,
    /// Minimum time between two messages.
    pub(super) interval: Duration,
}

struct Item {
    message: Outgoing,
    outcome: Option<Outcome>,
    is_in_flight: bool,
    /// Whether an earlier connection has sent it and got no answer.
    is_duplicate: bool,
    /// Connections that ended while it was the only message in flight.
    ends: u8,
    /// Refusals with 0x80 or 0x83.
    unexplained: u8,
}

#[derive(Default)]
pub(super) struct Outbound {
    items: Vec<Item>,
    has_batch: bool,
    /// Number of items without an outcome, and of those that are in flight.
    open: usize,
    in_flight: usize,
    /// The index of the next item to send.
    next: usize,
    /// The packet identifier of the first item, minus one.
    first_id: usize,
    /// Items below this index are sent one at a time.
    singly_below: usize,
    /// Connections that may have ended because of this batch.
    ends: u8,
    /// Set after a refusal that may pass. Until a message is accepted again, only the oldest one is sent.
    refused: Option<Refused>,
    /// Whether a connection has ended with messages in flight, and none has got an outcome since.
    is_repeating: bool,
    /// When a message was last sent or answered.
    progress: Option<Instant>,
    /// Set if the broker sends published messages back.
    pub(super) echoes: Option<Echoes>,
    /// When the rate limit allows the next message.
    paced_until: Option<Instant>,
    finished: u64,
}

struct Refused {
    why: String,
    backoff: Backoff,
    /// When to try again; `None` during the attempt.
    until: Option<Instant>,
}

impl Outbound {
    pub(super) fn begin(&mut self, batch: Vec<Outgoing>) {
        debug_assert!(!self.has_batch && batch.len() <= super::BATCH_MAX);
        let item = |message| Item {
            message,
            outcome: None,
            is_in_flight: false,
            is_duplicate: false,
            ends: 0,
            unexplained: 0,
        };
        self.items = batch.into_iter().map(item).collect();
        (self.has_batch, self.open) = (true, self.items.len());
    }

    pub(super) fn has_batch(&self) -> bool {
        self.has_batch
    }

    pub(super) fn is_complete(&self) -> bool {
        self.has_batch && self.open == 0
    }

    /// Ends the batch if each message has its outcome.
    pub(super) fn finish(&mut self) -> Option<Vec<Outcome>> {
        if !self.is_complete() {
            return None;
        }
        let first_id = (self.first_id + self.items.len()) % IDS;
        let next = Self {
            first_id,
            finished: self.finished,
            paced_until: self.paced_until,
            echoes: self.echoes.take(),
            ..Self::default()
        };
        let items = std::mem::replace(self, next).items;
        Some(items.into_iter().filter_map(|item| item.outcome).collect())
    }

    /// Number of messages that have ever got an outcome.
    pub(super) fn finished(&self) -> u64 {
        self.finished
    }

    /// Why the broker takes no messages at present.
    pub(super) fn refusal(&self) -> Option<&str> {
        self.refused.as_ref().map(|refused| &*refused.why)
    }

    pub(super) fn is_repeating(&self) -> bool {
        self.is_repeating
    }

    /// Since when messages have been in flight without any progress.
    pub(super) fn waits_since(&self) -> Option<Instant> {
        self.progress.filter(|_| self.in_flight > 0)
    }

    /// When the rate limit lets a waiting message go.
    pub(super) fn paced_until(&self, now: Instant) -> Option<Instant> {
        self.paced_until
            .filter(|at| *at > now && self.next < self.items.len())
    }

    /// Drops the perishable messages, because there is no connection.
    pub(super) fn drop_perishable(&mut self) {
        for at in 0..self.items.len() {
            let item = &self.items[at];
            if item.outcome.is_none() && item.message.perishable_since.is_some() {
                self.settle(at, Outcome::Dropped);
            }
        }
    }

    /// A part of a message has reached the network.
    pub(super) fn note_progress(&mut self, now: Instant) {
        self.progress = Some(now);
    }

    /// Encodes the messages that may be sent now. Returns whether there were any.
    pub(super) fn send(&mut self, allowed: Allowed, now: Instant, out: &mut BytesMut) -> bool {
        if let Some(refused) = &mut self.refused
            && let Some(until) = refused.until
        {
            if now < until || self.in_flight > 0 {
                return false;
            }
            (refused.until, self.next) = (None, 0);
        }
        let before = out.len();
        while self.next < self.items.len() && out.len() < OUTPUT_BYTES {
            if self.items[self.next].outcome.is_none() {
                let is_singly =
                    self.refused.is_some() || (1..=self.singly_below).contains(&self.next);
                if self.in_flight >= if is_singly { 1 } else { allowed.in_flight } {
                    break;
                }
                if self.paced_until > Some(now) {
                    break;
                }
                self.progress = Some(now);
                let start = out.len();
                let outcome = self.encode(self.next, allowed, now, out);
                let Item {
                    message,
                    is_duplicate,
                    ..
                } = &self.items[self.next];
                if let Some(echoes) = self
                    .echoes
                    .as_mut()
                    .filter(|_| out.len() > start && !is_duplicate)
                {
                    echoes.expect(&message.topic, &message.payload, now);
                }
                if out.len() > start && !allowed.interval.is_zero() {
                    let due = self.paced_until.filter(|at| now - *at < PACE_SLACK);
                    self.paced_until = Some(due.unwrap_or(now) + allowed.interval);
                }
                match outcome {
                    Some(outcome) => self.settle(self.next, outcome),
                    None => {
                        self.items[self.next].is_in_flight = true;
                        self.in_flight += 1;
                    }
                }
            }
            self.next += 1;
        }
        out.len() > before
    }

    /// Returns the outcome of a message that gets no acknowledgement.
    fn encode(
        &self,
        at: usize,
        allowed: Allowed,
        now: Instant,
        out: &mut BytesMut,
    ) -> Option<Outcome> {
        let Item {
            message,
            is_duplicate,
            ..
        } = &self.items[at];
        if message
            .perishable_since
            .is_some_and(|at| at < allowed.since)
        {
            return Some(Outcome::Dropped);
        }
        let left = message
            .expires
            .map(|end| end.saturating_duration_since(now));
        if left.is_some_and(|left| left.is_zero()) {
            return Some(Outcome::Expired);
        }
        if message.retain && !allowed.retain {
            return Some(Outcome::Refused(
                "the broker takes no retained messages (a bridge can set keep_retain = false)"
                    .to_owned(),
            ));
        }
        let id = PacketId::new(((self.first_id + at) % IDS + 1) as u16)
            .filter(|_| message.is_acknowledged && allowed.has_qos_1);
        if id.is_none()
            && let Some(flaw) = message.flaw(allowed.version == Version::V5)
        {
            return Some(Outcome::Refused(format!(
                "{flaw}, for which a broker may drop a message of QoS 0 without a word"
            )));
        }
        let qos = if id.is_some() {
            Qos::AtLeastOnce
        } else {
            Qos::AtMostOnce
        };
        let head = PublishHead {
            forward: &message.properties,
            message_expiry: left.map(|left| left.as_secs_f64().ceil() as u32),
            ..PublishHead::new(allowed.version, qos, message.retain, &message.topic)
        };
        if head
            .packet_len(message.payload.len())
            .is_ok_and(|len| len > allowed.packet_bytes)
        {
            return Some(Outcome::TooLarge(allowed.packet_bytes));
        }
        match encode_publish(
            &head,
            *is_duplicate && id.is_some(),
            id,
            &message.payload,
            out,
        ) {
            Ok(()) => id.is_none().then_some(Outcome::Sent),
            Err(error) => Some(Outcome::Refused(format!(
                "MQTT cannot carry the message: {error}"
            ))),
        }
    }

    fn settle(&mut self, at: usize, outcome: Outcome) {
        self.items[at].outcome = Some(outcome);
        self.is_repeating = false;
        self.open -= 1;
        self.finished += 1;
    }

    /// Handles a PUBACK. One for a message that is not in flight is ignored.
    pub(super) fn acknowledge(&mut self, ack: &Ack, now: Instant) {
        let at = (usize::from(ack.packet_id.get()) - 1 + IDS - self.first_id) % IDS;
        let Some(item) = self.items.get_mut(at).filter(|item| item.is_in_flight) else {
            return;
        };
        (item.is_in_flight, item.is_duplicate) = (false, false);
        self.in_flight -= 1;
        self.progress = Some(now);
        let why = || {
            let text = ack
                .properties
                .as_ref()
                .and_then(|it| it.reason_string.as_deref());
            format!(
                "the broker refused the message: {}",
                explained(ack.reason, text)
            )
        };
        let outcome = match ack.reason {
            ReasonCode::NO_MATCHING_SUBSCRIBERS => Outcome::NoSubscribers,
            reason if !reason.is_error() => Outcome::Accepted,
            reason if is_about_message(reason) => Outcome::Refused(why()),
            reason => {
                let is_unexplained = matches!(
                    reason,
                    ReasonCode::UNSPECIFIED_ERROR | ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR
                );
                // Further attempts would only hold up the route.
                if is_unexplained && self.items[at].message.flaw(true).is_some() {
                    self.refused.take_if(|refused| refused.until.is_none());
                    return self.settle(at, Outcome::Refused(why()));
                }
                self.items[at].unexplained += u8::from(is_unexplained);
                if self.items[at].unexplained == UNEXPLAINED_MAX {
                    // The others stay held back: if the broker is at fault, they must not fail all at once.
                    let why = format!("{}, {UNEXPLAINED_MAX} times", why());
                    self.settle(at, Outcome::Refused(why));
                }
                let first = || Refused {
                    why: why(),
                    backoff: Backoff::default(),
                    until: None,
                };
                let refused = self.refused.get_or_insert_with(first);
                refused
                    .until
                    .get_or_insert_with(|| now + refused.backoff.next());
                return;
            }
        };
        self.refused.take_if(|refused| refused.until.is_none());
        self.settle(at, outcome);
    }

    /// The connection has ended. The next one sends what has no outcome again, in order (MQTT-4.6.0-1).
    pub(super) fn disconnect(&mut self, failure: &Failure, now: Instant) {
        self.is_repeating |= self.in_flight > 0;
        let is_recent = self
            .waits_since()
            .is_some_and(|since| now - since < BLAME_WITHIN);
        if failure.may_be_refusal && is_recent {
            self.blame(&failure.why);
        }
        self.drop_perishable();
        for item in self.items.iter_mut().filter(|item| item.is_in_flight) {
            (item.is_in_flight, item.is_duplicate) = (false, true);
        }
        (self.in_flight, self.next) = (0, 0);
    }

    fn blame(&mut self, why: &str) {
        self.ends = self.ends.saturating_add(1);
        if self.ends >= ENDS_UNTIL_SINGLY {
            self.singly_below = self.singly_below.max(self.next);
        }
        let alone = self.items.iter().position(|item| item.is_in_flight);
        let Some(at) = alone.filter(|_| self.in_flight == 1) else {
            return;
        };
        self.items[at].ends += 1;
        if self.items[at].ends == ENDS_UNTIL_REFUSED {
            let why = format!("{why}, {ENDS_UNTIL_REFUSED} times right after this message");
            self.settle(at, Outcome::Refused(why));
        }
    }
}

/// Whether a reason code of PUBACK or DISCONNECT says that the message may be at fault.
pub(super) fn is_about_message(reason: ReasonCode) -> bool {
    matches!(
        reason,
        ReasonCode::MALFORMED_PACKET
            | ReasonCode::PROTOCOL_ERROR
            | ReasonCode::NOT_AUTHORIZED
            | ReasonCode::TOPIC_NAME_INVALID
            | ReasonCode::PACKET_TOO_LARGE
            | ReasonCode::PAYLOAD_FORMAT_INVALID
            | ReasonCode::RETAIN_NOT_SUPPORTED
    )
}
