//! The rules of an MQTT client, without a socket or a clock.
//!
//! A link stops reading while its flow is behind, and then sees no PUBACK either. That flow may in turn wait for what the
//! link publishes: it makes room in a full session. So a link that has a batch reads on after a while, and skips the
//! messages. It has not acknowledged them, so the next connection gets them again.

#[cfg(test)]
mod tests;

use std::num::NonZeroU16;
use std::time::{Duration, Instant};

use bifrust_mqtt_codec::origin::REQUEST;
use bifrust_mqtt_codec::{
    Ack, Connack, Connect, DecodeError, Disconnect, Frame, Packet, PacketId, PacketType, Publish,
    Qos, ReasonCode, Suback, Subscribe, Subscription, UserProperties, Version, Will, decode_owned,
    encode, peek,
};
use bytes::{Buf as _, Bytes, BytesMut};

use super::inbound::Inbound;
use super::outbound::{Allowed, Outbound, is_about_message};
use crate::config::Broker;
use crate::message::Message;
use crate::status::Notice;

/// A broker that answers PINGREQ and no message for this long gets a new connection.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);

/// How long a batch waits for answers that are behind unread messages.
const SKIP_AFTER: Duration = Duration::from_secs(5);

/// The session of a link that only publishes has to outlive a reconnect: BifRust keeps the order of repeated messages for
/// persistent sessions.
const PUBLISHER_EXPIRY_SECONDS: u32 = 300;

/// Messages in flight to a broker of MQTT 3, which announces no limit. Some end the connection above 100.
const IN_FLIGHT_V3: usize = 100;

/// What a link is for.
#[derive(Clone, Debug, Default)]
pub(crate) struct Role {
    pub(crate) client_id: String,
    pub(crate) subscriptions: Vec<Subscription>,
    /// Number of messages that the broker may send without an acknowledgement.
    pub(crate) receive_max: u16,
    pub(crate) will: Option<Will>,
    /// Whether it connects only when it first has something to publish.
    pub(crate) is_lazy: bool,
}

/// Why a connection has ended.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) why: String,
    /// Whether this is how a broker may refuse a message.
    pub(super) may_be_refusal: bool,
}

impl Failure {
    pub(super) fn new(why: impl Into<String>) -> Self {
        Self {
            why: why.into(),
            may_be_refusal: false,
        }
    }

    pub(super) fn closed() -> Self {
        Self {
            why: "the broker closed the connection".to_owned(),
            may_be_refusal: true,
        }
    }
}

/// A reason code with its name, and the beginning of the broker's explanation.
pub(super) fn explained(reason: ReasonCode, text: Option<&str>) -> String {
    let text = text
        .map(|text| format!(": {text:.200}"))
        .unwrap_or_default();
    format!("{} ({:#04X}){text}", reason.name(), reason.0)
}

/// The state of a connection whose CONNECT was accepted.
struct Accepted {
    allowed: Allowed,
    has_origin: bool,
    awaits_suback: bool,
    /// A PINGRESP shows that the connection lasts. Before it, its end says nothing about a message.
    awaits_pingresp: bool,
    reading: Reading,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reading {
    Normal,
    /// Since this time there has been a batch, and no room to read.
    Blocked(Instant),
    Skipping,
    /// All messages before the skipped ones are acknowledged. Nothing more is published.
    CaughtUp,
}

impl Accepted {
    fn skips(&self) -> bool {
        matches!(self.reading, Reading::Skipping | Reading::CaughtUp)
    }
}

pub(super) struct Session {
    connect: Connect,
    role: Role,
    bridge_users: Option<Vec<String>>,
    pub(super) inbound: Inbound,
    pub(super) outbound: Outbound,
    /// What the operator should know.
    pub(super) notices: Vec<Notice>,
    out: BytesMut,
    /// The number of the latest connection.
    connection: u64,
    accepted: Option<Accepted>,
    /// Set once the broker has granted the subscriptions; whether they ask for origins.
    subscribed: Option<bool>,
    keep_alive: Duration,
    heard: Instant,
    pinged: Instant,
    /// Whether the latest output has messages.
    is_writing_messages: bool,
}

impl Session {
    pub(super) fn new(broker: &Broker, role: Role, now: Instant) -> Self {
        let mut connect = Connect::new(broker.version, role.client_id.as_str());
        connect.clean_start = false;
        connect.is_bridge = broker.is_bridge;
        connect.keep_alive = broker.keep_alive;
        connect.user_name = broker.user.as_deref().map(Into::into);
        connect.password = broker.password.clone().map(Into::into);
        connect.will = role.will.clone().map(Box::new);
        let is_subscriber = !role.subscriptions.is_empty();
        connect.properties.session_expiry = Some(if is_subscriber {
            u32::MAX
        } else {
            PUBLISHER_EXPIRY_SECONDS
        });
        connect.properties.receive_maximum = NonZeroU16::new(role.receive_max);
        Self {
            connect,
            role,
            bridge_users: broker.bridge_users.clone(),
            inbound: Inbound::default(),
            outbound: Outbound::default(),
            notices: Vec::new(),
            out: BytesMut::new(),
            connection: 0,
            accepted: None,
            subscribed: None,
            keep_alive: Duration::ZERO,
            heard: now,
            pinged: now,
            is_writing_messages: false,
        }
    }

    /// Whether it should have a connection.
    pub(super) fn is_needed(&self) -> bool {
        !self.role.is_lazy || self.connection > 0 || self.outbound.has_batch()
    }

    /// A connection is open.
    pub(super) fn begin(&mut self, now: Instant) {
        self.connection += 1;
        self.keep_alive = Duration::from_secs(self.connect.keep_alive.into());
        (self.heard, self.pinged) = (now, now);
        self.write(&Packet::Connect(Box::new(self.connect.clone())));
    }

    /// The connection has ended, or could not be opened.
    pub(super) fn end(&mut self, failure: &Failure, now: Instant) {
        self.accepted = None;
        self.out.clear();
        self.outbound.disconnect(failure, now);
    }

    /// The number of the connection, once it can be used.
    pub(super) fn working(&self) -> Option<u64> {
        let accepted = self.accepted.as_ref()?;
        (!accepted.awaits_suback && !accepted.awaits_pingresp).then_some(self.connection)
    }

    pub(super) fn may_read(&self) -> bool {
        self.accepted.as_ref().is_none_or(Accepted::skips) || self.inbound.has_room()
    }

    /// The last bytes of a connection that has to end, so that the broker sends the skipped messages again.
    pub(super) fn renew(&mut self) -> Option<BytesMut> {
        let is_caught_up = self.accepted.as_ref()?.reading == Reading::CaughtUp;
        // A large message on a slow network would otherwise begin again and again.
        (is_caught_up && self.outbound.waits_since().is_none()).then(|| self.disconnect())
    }

    fn watch_reading(&mut self, now: Instant) {
        let is_blocked = !self.inbound.has_room() && self.outbound.has_batch();
        let Some(accepted) = self.accepted.as_mut().filter(|it| !it.skips()) else {
            return;
        };
        accepted.reading = match accepted.reading {
            _ if !is_blocked => Reading::Normal,
            Reading::Blocked(since) if now - since >= SKIP_AFTER => Reading::Skipping,
            Reading::Normal => Reading::Blocked(now),
            same => same,
        };
    }

    fn write(&mut self, packet: &Packet) {
        encode(packet, self.connect.version, &mut self.out)
            .expect("the config's texts were checked");
    }

    /// The bytes to send now.
    pub(super) fn output(&mut self, now: Instant) -> BytesMut {
        if self.accepted.is_some() && now - self.pinged >= self.keep_alive / 2 {
            self.pinged = now;
            self.write(&Packet::Pingreq);
        }
        let allowed = self
            .working()
            .and(self.accepted.as_ref())
            .filter(|it| it.reading != Reading::CaughtUp)
            .map(|it| it.allowed);
        self.is_writing_messages =
            allowed.is_some_and(|it| self.outbound.send(it, now, &mut self.out));
        std::mem::take(&mut self.out)
    }

    /// The kernel has taken a part of the output. On a slow network, a large message takes longer than any deadline.
    pub(super) fn note_written(&mut self, now: Instant) {
        if self.is_writing_messages {
            self.outbound.note_progress(now);
            if now - self.pinged > self.keep_alive / 2 {
                self.heard = now; // PINGREQ waits behind the message.
            }
        }
    }

    pub(super) fn check_deadlines(&mut self, now: Instant) -> Result<(), Failure> {
        if !self.may_read() {
            // The answers are among the unread bytes.
            self.heard = now;
            self.outbound.note_progress(now);
        }
        self.watch_reading(now);
        if now - self.heard > self.keep_alive {
            return Err(Failure::new(format!(
                "the broker has sent nothing for {} s",
                self.keep_alive.as_secs()
            )));
        }
        if self
            .outbound
            .waits_since()
            .is_some_and(|since| now - since > ANSWER_WITHIN)
        {
            return Err(Failure::new(format!(
                "the broker has acknowledged nothing for {} s",
                ANSWER_WITHIN.as_secs()
            )));
        }
        Ok(())
    }

    /// Acknowledges the messages that this connection has delivered. The broker sends the others again.
    pub(super) fn acknowledge(&mut self, batch: &[Message]) {
        for message in batch {
            if let Some((connection, id)) = message.receipt
                && connection == self.connection
                && self.accepted.is_some()
            {
                let packet = if message.qos == Qos::ExactlyOnce {
                    Packet::Pubrec
                } else {
                    Packet::Puback
                };
                self.write(&packet(Ack::success(id)));
            }
        }
        if let Some(accepted) = self.accepted.as_mut().filter(|it| it.skips())
            && self.inbound.is_empty()
        {
            accepted.reading = Reading::CaughtUp;
        }
    }

    /// The last bytes of a connection. Its will is to be sent, because that says that the route is down.
    pub(super) fn disconnect(&mut self) -> BytesMut {
        match (&self.role.will, self.connect.version) {
            (None, _) => self.write(&Packet::Disconnect(Disconnect::with_reason(
                ReasonCode::NORMAL_DISCONNECTION,
            ))),
            (Some(_), Version::V5) => self.write(&Packet::Disconnect(Disconnect::with_reason(
                ReasonCode::DISCONNECT_WITH_WILL,
            ))),
            (Some(_), _) => {}
        }
        std::mem::take(&mut self.out)
    }

    /// Handles and removes the complete packets in `input`.
    pub(super) fn read(&mut self, input: &mut BytesMut, now: Instant) -> Result<(), Failure> {
        self.heard = now;
        let is_connack = |first: &u8| PacketType::of(*first) == Some(PacketType::Connack);
        if self.accepted.is_none() && input.first().is_some_and(|first| !is_connack(first)) {
            return Err(Failure::new(
                "the answer to CONNECT is not MQTT; check scheme and port",
            ));
        }
        let invalid = |error: DecodeError| {
            Failure::new(format!("the broker sent an invalid packet: {error}"))
        };
        while let Some(frame) = peek(input).map_err(invalid)?
            && let Some(body) = input.get(frame.header_len..frame.total_len())
        {
            // A copy, because a slice would keep the whole buffer in memory while its message waits.
            let body = Bytes::copy_from_slice(body);
            input.advance(frame.total_len());
            match decode_owned(self.connect.version, frame.first, body.clone()) {
                Ok(packet) => self.handle(packet, now)?,
                Err(error) => {
                    let flaw = Some(format!("the broker delivered an invalid PUBLISH: {error}"));
                    let publish = salvage(frame, body).ok_or_else(|| invalid(error))?;
                    let mut message = Message::new(publish, self.connection, false, now);
                    message.flaw = flaw;
                    self.receive(message);
                }
            }
        }
        Ok(())
    }

    fn receive(&mut self, message: Message) {
        if !self.accepted.as_ref().is_some_and(Accepted::skips) {
            self.inbound.push(message);
        }
    }

    fn handle(&mut self, packet: Packet, now: Instant) -> Result<(), Failure> {
        match (packet, &mut self.accepted) {
            (Packet::Connack(connack), None) => self.accept(connack)?,
            (Packet::Publish(publish), Some(accepted)) => {
                let mut message = Message::new(publish, self.connection, accepted.has_origin, now);
                if let Some(users) = &self.bridge_users {
                    message.keep_first_origin_from(users);
                }
                self.receive(message);
            }
            (Packet::Puback(ack), Some(_)) => self.outbound.acknowledge(&ack, now),
            (Packet::Pubrel(ack), Some(_)) => {
                self.write(&Packet::Pubcomp(Ack::success(ack.packet_id)))
            }
            (Packet::Pingresp, Some(accepted)) => accepted.awaits_pingresp = false,
            (Packet::Suback(suback), Some(accepted)) => {
                check_granted(&suback, &self.role.subscriptions)?;
                accepted.awaits_suback = false;
                self.subscribed = Some(accepted.has_origin);
            }
            (Packet::Disconnect(disconnect), _) => return Err(disconnected(&disconnect)),
            (packet, _) => {
                return Err(Failure::new(format!(
                    "the broker sent an unexpected {}",
                    packet.packet_type()
                )));
            }
        }
        Ok(())
    }

    fn accept(&mut self, connack: Connack) -> Result<(), Failure> {
        let version = self.connect.version;
        let told = connack.properties.unwrap_or_default();
        if connack.reason.is_error() {
            let why = explained(connack.reason, told.reason_string.as_deref());
            let advice = match connack.reason {
                ReasonCode::UNSUPPORTED_PROTOCOL_VERSION => {
                    "; check the keys version and bridge_protocol"
                }
                _ => "",
            };
            return Err(Failure::new(format!(
                "the broker refused the client {:?}: {why}{advice}",
                self.role.client_id
            )));
        }
        if told.maximum_qos == Qos::AtMostOnce {
            return Err(Failure::new(
                "the broker allows only QoS 0, with which messages can get lost",
            ));
        }
        if let Some(seconds) = told.server_keep_alive.filter(|seconds| *seconds > 0) {
            self.keep_alive = Duration::from_secs(seconds.into());
        }
        let has_origin = told.user_properties.iter().any(|it| it == REQUEST);
        self.inbound.reconnect(connack.session_present);
        if !connack.session_present && self.subscribed.take().is_some() {
            self.notices.push(Notice::SessionLost);
        }
        // MQTT 3 sends all retained messages again after each SUBSCRIBE.
        let awaits_suback =
            !self.role.subscriptions.is_empty() && self.subscribed != Some(has_origin);
        if awaits_suback {
            self.notices.push(Notice::Subscribing {
                has_origin,
                expiry_seconds: told.session_expiry,
            });
            self.subscribe(has_origin);
        }
        self.write(&Packet::Pingreq);
        let unlimited = if version == Version::V5 {
            usize::from(u16::MAX)
        } else {
            IN_FLIGHT_V3
        };
        let allowed = Allowed {
            version,
            in_flight: told
                .receive_maximum
                .map_or(unlimited, |max| max.get().into()),
            packet_bytes: told
                .maximum_packet_size
                .map_or(usize::MAX, |max| max.get() as usize),
            retain: told.retain_available,
        };
        self.accepted = Some(Accepted {
            allowed,
            has_origin,
            awaits_suback,
            awaits_pingresp: true,
            reading: Reading::Normal,
        });
        Ok(())
    }

    /// Nothing is published until SUBACK, so any packet identifier is free.
    fn subscribe(&mut self, asks_origin: bool) {
        let request = asks_origin.then_some(REQUEST);
        self.write(&Packet::Subscribe(Subscribe {
            packet_id: PacketId::new(u16::MAX).expect("it is not zero"),
            subscriptions: self.role.subscriptions.clone(),
            subscription_id: None,
            user_properties: UserProperties::from_pairs(request).unwrap_or_default(),
        }));
    }
}

fn check_granted(suback: &Suback, subscriptions: &[Subscription]) -> Result<(), Failure> {
    let text = suback
        .properties
        .as_ref()
        .and_then(|it| it.reason_string.as_deref());
    for (at, subscription) in subscriptions.iter().enumerate() {
        let why = match suback.reasons.get(at).copied() {
            Some(ReasonCode::GRANTED_QOS_0) => {
                "it grants only QoS 0, with which messages can get lost".to_owned()
            }
            Some(reason) if !reason.is_error() => continue,
            reason => explained(reason.unwrap_or(ReasonCode::UNSPECIFIED_ERROR), text),
        };
        return Err(Failure::new(format!(
            "the broker refused the filter {:?}: {why}",
            &*subscription.filter
        )));
    }
    Ok(())
}

fn disconnected(disconnect: &Disconnect) -> Failure {
    let text = disconnect
        .properties
        .as_ref()
        .and_then(|it| it.reason_string.as_deref());
    let advice = match disconnect.reason {
        ReasonCode::SESSION_TAKEN_OVER => {
            "; if two processes run this route, set its key share and give each an --instance"
        }
        _ => "",
    };
    Failure {
        why: format!(
            "the broker ended the connection: {}{advice}",
            explained(disconnect.reason, text)
        ),
        may_be_refusal: is_about_message(disconnect.reason),
    }
}

/// Enough of an invalid PUBLISH to acknowledge it, with its body as the payload. Otherwise it would come again for ever.
fn salvage(frame: Frame, body: Bytes) -> Option<Publish> {
    let qos = Qos::from_u8(frame.first >> 1 & 3)
        .filter(|_| frame.packet_type() == Some(PacketType::Publish))?;
    let (len, rest) = body.split_first_chunk()?;
    let (topic, rest) = rest.split_at_checked(u16::from_be_bytes(*len).into())?;
    let packet_id = match qos {
        Qos::AtMostOnce => None,
        _ => Some(PacketId::new(u16::from_be_bytes(*rest.first_chunk()?))?),
    };
    let topic = String::from_utf8_lossy(topic).into_owned().into();
    Some(Publish {
        dup: false,
        qos,
        retain: false,
        topic,
        packet_id,
        payload: body,
        properties: Default::default(),
    })
}
