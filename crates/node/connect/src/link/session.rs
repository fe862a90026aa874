//! The rules of an MQTT client, without a socket or a clock.
//!
//! A link stops reading while its flow is behind, and then sees no PUBACK either. That flow may in turn wait for what the
//! link publishes: it makes room in a full session. So a link that has a batch reads on after a while, and skips the
//! messages. It has not acknowledged them, so the next connection gets them again.

mod connack;
#[cfg(test)]
mod tests;

use std::num::NonZeroU16;
use std::time::{Duration, Instant};

use bifrust_mqtt_codec::origin::REQUEST;
use bifrust_mqtt_codec::{
    Ack, Connect, DecodeError, Disconnect, Packet, PacketId, PacketType, Qos, ReasonCode,
    Subscribe, Subscription, UserProperties, Version, Will, decode_owned, encode, peek,
};
use bytes::{Buf as _, Bytes, BytesMut};

use super::failure::{Failure, disconnected};
use super::inbound::Inbound;
use super::outbound::{Allowed, Outbound, Outgoing};
use super::salvage::{salvage, salvage_puback};
use super::subscriptions::Subscriptions;
use crate::config::{Broker, Secret};
use crate::message::Message;
use crate::status::Notice;

/// A broker that answers PINGREQ and no message for this long gets a new connection.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);

/// How long a batch waits for answers that are behind unread messages.
const SKIP_AFTER: Duration = Duration::from_secs(5);

/// The session of a link that only publishes has to outlive a reconnect: BifRust keeps the order of repeated messages for
/// persistent sessions.
const PUBLISHER_EXPIRY_SECONDS: u32 = 300;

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
    /// Whether each connection has a new session, which ends with it.
    pub(crate) is_clean: bool,
    /// Whether the session outlives its connections without limit, although the link subscribes to nothing.
    pub(crate) reads_queue: bool,
    /// Whether the route asks for retained messages itself. Over MQTT 3, the link then subscribes only for a new session.
    pub(crate) copies_retained: bool,
    /// Whether it takes no messages from a broker that does not add their origin.
    pub(crate) needs_origin: bool,
    /// Follows the reason in the log and in readiness while the broker takes no messages.
    pub(crate) advice: String,
    /// A filter that matches no message, and that the broker may refuse.
    pub(crate) idle_filter: Option<String>,
}

/// The state of a connection whose CONNECT was accepted.
struct Accepted {
    allowed: Allowed,
    has_origin: bool,
    is_session_present: bool,
    /// `None` if the broker has not lowered the session expiry.
    expiry_seconds: Option<u32>,
    /// Whether its first SUBSCRIBE has made the broker send all retained messages.
    has_copies: bool,
    /// Whether the first subscriptions of this connection have yet to be granted.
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
    password: Option<Secret>,
    role: Role,
    bridge_users: Option<Vec<String>>,
    accepts_qos_0: bool,
    publish_interval: Duration,
    pub(super) subscriptions: Subscriptions,
    /// Whether a broker of MQTT 3 has granted only QoS 0, which is its only way to tell its maximum.
    is_downgraded: bool,
    pub(super) inbound: Inbound,
    pub(super) outbound: Outbound,
    /// What the operator should know.
    pub(super) notices: Vec<Notice>,
    out: BytesMut,
    /// The number of the latest connection.
    connection: u64,
    accepted: Option<Accepted>,
    /// The number of the connection with which the broker's present session began, or with which this process found it.
    session_since: Option<u64>,
    /// Number of skipped messages that the broker sends again if it keeps the session.
    skipped: usize,
    keep_alive: Duration,
    heard: Instant,
    pinged: Instant,
    /// Whether DISCONNECT is to end the session.
    pub(super) ends_session: bool,
    /// Whether the latest output has messages.
    is_writing_messages: bool,
}

impl Session {
    pub(super) fn new(broker: &Broker, role: Role, now: Instant) -> Self {
        let mut connect = Connect::new(broker.version, role.client_id.as_str());
        connect.clean_start = role.is_clean;
        connect.is_bridge = broker.is_bridge;
        connect.keep_alive = broker.keep_alive;
        connect.user_name = broker.user.as_deref().map(Into::into);
        connect.will = role.will.clone().map(Box::new);
        if let Some(will) = connect.will.as_mut().filter(|_| broker.accepts_qos_0) {
            will.qos = Qos::AtMostOnce; // A broker refuses a CONNECT whose will has a higher QoS than it allows.
        }
        connect.properties.session_expiry = Some(if role.is_clean {
            0
        } else if role.reads_queue || !role.subscriptions.is_empty() {
            u32::MAX
        } else {
            PUBLISHER_EXPIRY_SECONDS
        });
        connect.properties.receive_maximum = NonZeroU16::new(role.receive_max);
        Self {
            connect,
            password: broker.password.clone(),
            subscriptions: Subscriptions::new(role.subscriptions.clone(), role.idle_filter.clone()),
            role,
            accepts_qos_0: broker.accepts_qos_0,
            publish_interval: broker.publish_interval,
            is_downgraded: false,
            bridge_users: broker.bridge_users.clone(),
            inbound: Inbound::default(),
            outbound: Outbound::default(),
            notices: Vec::new(),
            out: BytesMut::new(),
            connection: 0,
            accepted: None,
            session_since: None,
            skipped: 0,
            keep_alive: Duration::ZERO,
            heard: now,
            pinged: now,
            ends_session: false,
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
        self.connect.password = self.password.as_ref().map(|it| it.current().into());
        self.write(&Packet::Connect(Box::new(self.connect.clone())));
    }

    /// The connection has ended, or could not be opened.
    pub(super) fn end(&mut self, failure: &Failure, now: Instant) {
        self.accepted = None;
        self.out.clear();
        self.subscriptions.cancel();
        self.outbound.disconnect(failure, now);
    }

    /// The number of the connection, once it can be used.
    pub(super) fn working(&self) -> Option<u64> {
        let accepted = self.accepted.as_ref()?;
        (!accepted.awaits_suback && !accepted.awaits_pingresp).then_some(self.connection)
    }

    /// Whether the present connection has found a session, and so may get queued messages.
    pub(super) fn is_session_present(&self) -> bool {
        self.accepted
            .as_ref()
            .is_some_and(|it| it.is_session_present)
    }

    pub(super) fn expiry_seconds(&self) -> Option<u32> {
        self.accepted.as_ref()?.expiry_seconds
    }

    /// Why the broker takes no messages at present.
    pub(super) fn refusal(&self) -> Option<String> {
        Some(format!("{}{}", self.outbound.refusal()?, self.role.advice))
    }

    pub(super) fn connected_at(&self) -> Option<Instant> {
        self.accepted.as_ref().map(|it| it.allowed.since)
    }

    /// When the present connection got all retained messages without being asked to.
    pub(super) fn copied_at(&self) -> Option<Instant> {
        let accepted = self.accepted.as_ref()?;
        accepted.has_copies.then_some(accepted.allowed.since)
    }

    /// Whether a later connection has resumed the session of the one that delivered this message.
    pub(super) fn delivers_again(&self, message: &Message) -> bool {
        let resumed = self.session_since.filter(|_| self.accepted.is_some());
        (message.receipt.zip(resumed))
            .is_some_and(|((by, _), since)| (since..self.connection).contains(&by))
    }

    /// Begins to publish a batch.
    pub(super) fn publish(&mut self, batch: Vec<Outgoing>) {
        self.outbound.begin(batch);
        if self.accepted.is_none() {
            self.outbound.drop_perishable();
        }
    }

    fn has_echoes(&self) -> bool {
        self.connect.version != Version::V5
            && !self.connect.is_bridge
            && !self.subscriptions.is_empty()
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
        // The flow of a bridge may also wait for this link's SUBACK, before it passes a retained message on.
        let needs_answer =
            self.outbound.has_batch() || self.role.copies_retained && self.working().is_none();
        let is_blocked = !self.inbound.has_room() && needs_answer;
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
        self.subscribe(now);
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
    pub(super) fn acknowledge<'a>(&mut self, batch: impl IntoIterator<Item = &'a Message>) {
        for message in batch {
            self.inbound.finish();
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
            && self.inbound.is_finished()
        {
            accepted.reading = Reading::CaughtUp;
        }
    }

    /// The last bytes of a connection. Its will is to be sent, because that says that the route is down.
    pub(super) fn disconnect(&mut self) -> BytesMut {
        match (&self.role.will, self.connect.version) {
            (None, _) => {
                let mut disconnect = Disconnect::with_reason(ReasonCode::NORMAL_DISCONNECTION);
                if self.ends_session {
                    disconnect.properties.get_or_insert_default().session_expiry = Some(0);
                }
                self.write(&Packet::Disconnect(disconnect));
            }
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
                Err(error) if frame.packet_type() == Some(PacketType::Puback) => {
                    let ack = salvage_puback(&body).ok_or_else(|| invalid(error))?;
                    self.handle(Packet::Puback(ack), now)?;
                }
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
        } else if message.receipt.is_some() {
            self.skipped += 1;
        } else {
            self.notices.push(Notice::MessagesLost(1));
        }
    }

    fn handle(&mut self, packet: Packet, now: Instant) -> Result<(), Failure> {
        match (packet, &mut self.accepted) {
            (Packet::Connack(connack), None) => self.accept(connack, now)?,
            (Packet::Publish(publish), Some(accepted)) => {
                let mut message = Message::new(publish, self.connection, accepted.has_origin, now);
                if let Some(users) = &self.bridge_users {
                    message.keep_first_origin_from(users);
                }
                let echoes = self.outbound.echoes.as_mut();
                message.is_echo =
                    echoes.is_some_and(|it| it.take(&message.topic, &message.payload, now));
                self.receive(message);
            }
            (Packet::Puback(ack), Some(_)) => self.outbound.acknowledge(&ack, now),
            (Packet::Pubrel(ack), Some(_)) => {
                self.write(&Packet::Pubcomp(Ack::success(ack.packet_id)))
            }
            (Packet::Pingresp, Some(accepted)) => accepted.awaits_pingresp = false,
            (Packet::Suback(suback), Some(accepted)) => {
                let is_downgraded = self.subscriptions.answer(&suback, now)?;
                accepted.awaits_suback &= self.subscriptions.is_busy();
                self.is_downgraded |= is_downgraded && self.connect.version != Version::V5;
                accepted.allowed.has_qos_1 &= !self.is_downgraded;
                if is_downgraded {
                    self.fall_back_to_qos_0()?;
                }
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

    /// Writes the next SUBSCRIBE, if one is due.
    fn subscribe(&mut self, now: Instant) {
        let Some(accepted) = &self.accepted else {
            return;
        };
        let request = accepted.has_origin.then_some(REQUEST);
        if let Some(subscriptions) = self.subscriptions.next(self.connect.version, now) {
            self.write(&Packet::Subscribe(Subscribe {
                packet_id: PacketId::new(u16::MAX).expect("it is not zero"),
                subscriptions,
                subscription_id: None,
                user_properties: UserProperties::from_pairs(request).unwrap_or_default(),
            }));
        }
    }
}
