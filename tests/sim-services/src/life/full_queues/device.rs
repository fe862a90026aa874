//! A device with a persistent session. It trusts Session Present, stays away, stalls, and loses CONNACKs.

use std::collections::BTreeSet;
use std::num::NonZeroU16;
use std::time::Duration;

use bifrust_mqtt_codec::{
    self as codec, Ack, Packet, PacketId, Qos, ReasonCode, Subscribe, Subscription,
    SubscriptionOptions, UserProperties, Version,
};
use bifrust_sim_kv::{Broken, World};

use super::ledger::{FILTERS, Ledger, TOPICS, qos_of};
use crate::life::link::Link;
use crate::life::tenants::User;
use crate::packet::{Published, payload, published};
use crate::program::Program;

/// Maximum number of publishes without an answer. They take the lowest free packet identifiers.
const WINDOW: u16 = 8;

/// The packet identifier of SUBSCRIBE.
const REQUEST_ID: u16 = u16::MAX;

/// How long a device waits for CONNACK.
const PATIENCE: Duration = Duration::from_secs(4);

/// Time between a refused SUBSCRIBE and the next.
const SUBSCRIBE_AFTER: Duration = Duration::from_millis(500);

/// The device that speaks MQTT 3.1.1.
const OLD_DEVICE: u8 = 4;

pub(super) struct Device {
    number: u8,
    link: Option<Link>,
    connected_at: Duration,
    /// When the device gives up a connection that has no CONNACK yet.
    gives_up_at: Duration,
    /// Until then the device neither connects, nor reads its socket.
    sleeps_until: Duration,
    /// When to send SUBSCRIBE; `None` once the subscriptions are granted.
    subscribes_at: Option<Duration>,
    /// Whether SUBSCRIBE was sent on this connection, and has no answer.
    is_subscribing: bool,
    /// The packet identifier, the message and the packet to repeat of each open publish, the oldest first.
    open: Vec<(PacketId, u32, Packet)>,
    /// The packet identifiers of the QoS 2 messages that the broker has not released.
    received: BTreeSet<u16>,
}

impl Device {
    pub(super) fn new(number: u8) -> Self {
        Self {
            number,
            link: None,
            connected_at: Duration::ZERO,
            gives_up_at: Duration::ZERO,
            sleeps_until: Duration::ZERO,
            subscribes_at: Some(Duration::ZERO),
            is_subscribing: false,
            open: Vec::new(),
            received: BTreeSet::new(),
        }
    }

    /// Connects anew, and subscribes whatever CONNACK says.
    pub(super) fn restart(&mut self) {
        self.reset();
        (self.sleeps_until, self.subscribes_at) = (Duration::ZERO, Some(Duration::ZERO));
        self.received.clear();
    }

    fn topics(&self) -> &'static [u8] {
        TOPICS[usize::from(self.number)]
    }

    fn send(&self, packet: &Packet) {
        self.link.iter().for_each(|link| link.send(packet));
    }

    /// Breaks the connection. What the device has not read is lost.
    fn reset(&mut self) {
        self.link.take().iter().for_each(Link::reset);
    }

    pub(super) fn step(
        &mut self,
        serving: &[&Program],
        ledger: &mut Ledger,
        world: &mut World,
    ) -> Result<(), Broken> {
        let now = world.now();
        if self.link.as_ref().is_some_and(|it| !it.is_accepted) && now >= self.gives_up_at {
            world.report(format!("device {} gives up", self.number));
            ledger.seen.abandoned += 1;
            self.reset();
        }
        if now < self.sleeps_until {
            return Ok(());
        }
        let Some(link) = &mut self.link else {
            self.connect(serving, world);
            return Ok(());
        };
        let (packets, has_ended) = link.read(world)?;
        for packet in packets {
            self.handle(packet, ledger, world)?;
        }
        if has_ended {
            world.report(format!("device {} is closed", self.number));
            self.reset();
        } else if self.link.as_ref().is_some_and(|it| it.is_accepted) {
            self.subscribe(now, ledger);
            if now < world.plan().quiet {
                self.act(ledger, world);
            }
        }
        Ok(())
    }

    fn connect(&mut self, serving: &[&Program], world: &mut World) {
        let version = match self.number {
            OLD_DEVICE => Version::V311,
            _ => Version::V5,
        };
        // The first digit puts the sessions between the keys at which ranges are split.
        let mut connect = codec::Connect::new(version, format!("{}-device", self.number));
        let user = User {
            tenant: 0,
            number: 0,
        };
        (connect.user_name, connect.clean_start) = (Some(user.to_string().into()), false);
        if version == Version::V5 {
            connect.properties.session_expiry = Some(u32::MAX);
            connect.properties.receive_maximum = NonZeroU16::new(world.random().u16(1..9));
        }
        self.link = Link::open(serving, connect, world);
        let now = world.now();
        (self.connected_at, self.gives_up_at) = (now, now + PATIENCE);
        self.is_subscribing = false;
        // The connection breaks at about the time of CONNACK, which the device never reads.
        if self.link.is_some()
            && now < world.plan().quiet + PATIENCE
            && world.random().u8(0..3) == 0
        {
            self.gives_up_at = now + Duration::from_millis(world.random().u64(0..200));
            self.sleeps_until = self.gives_up_at;
        }
    }

    fn subscribe(&mut self, now: Duration, ledger: &mut Ledger) {
        let is_due = self.subscribes_at.is_some_and(|at| at <= now);
        if !is_due || self.is_subscribing || self.topics().is_empty() {
            return;
        }
        self.is_subscribing = true;
        ledger.subscribe(self.number);
        let subscription = |topic: &u8| Subscription {
            filter: FILTERS[usize::from(*topic)].into(),
            options: SubscriptionOptions {
                qos: qos_of(self.number),
                ..SubscriptionOptions::default()
            },
        };
        self.send(&Packet::Subscribe(Subscribe {
            packet_id: PacketId::new(REQUEST_ID).expect("it is above 0"),
            subscriptions: self.topics().iter().map(subscription).collect(),
            subscription_id: None,
            user_properties: UserProperties::default(),
        }));
    }

    /// A device without topics publishes ten messages a second. The others sleep after about two seconds.
    fn act(&mut self, ledger: &mut Ledger, world: &mut World) {
        let dice = world.random().u8(0..120);
        let has_topics = !self.topics().is_empty();
        let publishes_below = if has_topics { 2 } else { 24 };
        // The exchange of the message stays open if the device then sleeps.
        if dice < publishes_below {
            self.publish(ledger, world);
        }
        if dice > 0 || !has_topics {
            return;
        }
        // All devices are back a moment after the last message, when only their marks can tell them of a loss.
        let last = world.plan().quiet + Duration::from_secs(1);
        let until = last.min(world.now() + Duration::from_millis(world.random().u64(0..5_000)));
        self.sleeps_until = until;
        let how = match world.random().u8(0..3) {
            0 => "stalls",
            1 => {
                self.reset();
                "loses its connection"
            }
            _ => {
                self.send(&Packet::Disconnect(codec::Disconnect::default()));
                self.link.take().iter().for_each(Link::close);
                "disconnects"
            }
        };
        world.report(format!("device {} {how} until {until:?}", self.number));
    }

    fn publish(&mut self, ledger: &mut Ledger, world: &mut World) {
        let mut ids = (1..=WINDOW).filter_map(PacketId::new);
        let Some(id) = ids.find(|id| self.open.iter().all(|it| it.0 != *id)) else {
            return;
        };
        let topic = world.random().u8(0..FILTERS.len() as u8);
        let qos = [Qos::AtLeastOnce, Qos::ExactlyOnce][world.random().usize(0..2)];
        let (device, number) = (self.number, ledger.publish(topic, qos));
        world.report(format!(
            "device {device} publishes {number} to topic {topic}: {qos:?}, id {id}"
        ));
        let mut packet = codec::Publish {
            dup: false,
            qos,
            retain: false,
            topic: format!("site/{topic}/state").into(),
            packet_id: Some(id),
            payload: payload(Published {
                publisher: 0,
                number,
            }),
            properties: codec::PublishProperties::default(),
        };
        self.send(&Packet::Publish(packet.clone()));
        packet.dup = true;
        self.open.push((id, number, Packet::Publish(packet)));
    }

    fn handle(
        &mut self,
        packet: Packet,
        ledger: &mut Ledger,
        world: &mut World,
    ) -> Result<(), Broken> {
        let (device, is_pubrec) = (self.number, matches!(packet, Packet::Pubrec(_)));
        match packet {
            Packet::Connack(connack) if !connack.reason.is_error() => {
                let is_present = connack.session_present;
                world.report(format!("device {device} has its session: {is_present}"));
                ledger.accept(device, self.connected_at, is_present)?;
                self.accept(is_present, ledger, world);
            }
            Packet::Suback(ack) => {
                let is_granted = !ack.reasons.iter().any(|it| it.is_error());
                world.report(format!("device {device} has subscribed: {is_granted}"));
                self.is_subscribing = false;
                self.subscribes_at = (!is_granted).then(|| world.now() + SUBSCRIBE_AFTER);
                if is_granted {
                    ledger.grant(device);
                }
            }
            Packet::Puback(ack) | Packet::Pubrec(ack) => {
                let Some(at) = self.open.iter().position(|it| it.0 == ack.packet_id) else {
                    return Ok(());
                };
                let (id, number, _) = self.open.remove(at);
                world.report(format!("message {number} gets {:?}", ack.reason));
                ledger.seen.refused += u64::from(ack.reason == ReasonCode::QUOTA_EXCEEDED);
                if ack.reason.is_error() {
                    return Ok(());
                }
                ledger.acknowledge(number);
                if is_pubrec {
                    let release = Packet::Pubrel(Ack::success(id));
                    self.send(&release);
                    self.open.insert(at, (id, number, release));
                }
            }
            Packet::Pubcomp(ack) => self.open.retain(|it| it.0 != ack.packet_id),
            Packet::Pubrel(ack) => {
                self.received.remove(&ack.packet_id.get());
                self.send(&Packet::Pubcomp(Ack::success(ack.packet_id)));
            }
            Packet::Publish(publish) => self.receive(&publish, ledger, world)?,
            Packet::Disconnect(it) if it.reason == ReasonCode::QUOTA_EXCEEDED => {
                world.report(format!("device {device} has lost messages"));
                ledger.seen.closed += 1;
            }
            other => world.report(format!("device {device} gets {other:?}")),
        }
        Ok(())
    }

    fn accept(&mut self, is_present: bool, ledger: &mut Ledger, world: &mut World) {
        self.link.iter_mut().for_each(|it| it.is_accepted = true);
        if is_present {
            for (_, number, packet) in &self.open {
                ledger.repeat(*number);
                self.send(packet);
            }
            return;
        }
        // MQTT-3.2.2-5
        self.open.clear();
        self.received.clear();
        // Until then, a device depends on the subscriptions that have carried over.
        let delay_ms = [0, 0, 100, 1_500][world.random().usize(0..4)];
        self.subscribes_at = Some(world.now() + Duration::from_millis(delay_ms));
    }

    fn receive(
        &mut self,
        publish: &codec::Publish,
        ledger: &mut Ledger,
        world: &mut World,
    ) -> Result<(), Broken> {
        let message = published(&publish.payload).expect("a device has published it");
        let (device, number, qos) = (self.number, message.number, publish.qos);
        let id = publish.packet_id.expect("no message has QoS 0");
        // A device takes a message with an identifier that it holds for a repetition.
        let is_new = qos != Qos::ExactlyOnce || self.received.insert(id.get());
        world.report(format!(
            "device {device} gets {number}: {qos:?}, id {id}, new {is_new}"
        ));
        self.send(&match qos {
            Qos::ExactlyOnce => Packet::Pubrec(Ack::success(id)),
            _ => Packet::Puback(Ack::success(id)),
        });
        if is_new {
            ledger.deliver(device, number)?;
        }
        Ok(())
    }
}
