//! A device: an MQTT client that publishes, subscribes, stays away, and is replaced by one with a new id.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::num::NonZeroU16;

use bifrust_mqtt::memory::Socket;
use bifrust_mqtt_codec::{
    self as codec, Ack, Packet, PacketId, Qos, RetainHandling, Subscribe, Subscription,
    SubscriptionOptions, Unsubscribe, UserProperties, Version,
};
use bifrust_sim_kv::{Broken, World};
use bytes::{Bytes, BytesMut};

use super::ledger::Ledger;
use super::tenants::{Client, TOPICS, User, V3_SESSION_EXPIRY, half_past};
use crate::packet::{Published, payload, published};
use crate::program::Program;

pub(super) struct Device {
    client: Client,
    wants_connection: bool,
    /// Stays set until a CONNACK shows that the earlier session has ended.
    wants_clean_start: bool,
    link: Option<Link>,
    last_id: u16,
}

struct Link {
    socket: Socket,
    unread: BytesMut,
    is_accepted: bool,
    /// The requests without an answer, by packet identifier.
    open: BTreeMap<u16, Request>,
}

enum Request {
    Publish(u32),
    Subscribe(u8),
    /// The answer tells the ledger nothing.
    Other,
}

impl Device {
    pub(super) fn new(user: User) -> Self {
        Self {
            client: Client {
                user,
                generation: 0,
            },
            wants_connection: true,
            wants_clean_start: false,
            link: None,
            last_id: 0,
        }
    }

    pub(super) fn user(&self) -> User {
        self.client.user
    }

    fn version(&self) -> Version {
        if self.user().has_large_queue() && self.user().number == 0 {
            Version::V311
        } else {
            Version::V5
        }
    }

    /// Whether the device subscribes to the topic as a member of a group.
    fn shares(&self, topic: u8) -> bool {
        self.user().has_large_queue() && self.user().number > 0 && topic == TOPICS - 1
    }

    fn filter(&self, topic: u8) -> String {
        let prefix = if self.shares(topic) {
            "$share/team/"
        } else {
            ""
        };
        format!("{prefix}site/{topic}/+")
    }

    /// Takes one random action.
    pub(super) fn act(&mut self, ledger: &mut Ledger, world: &mut World) {
        let (dice, topic) = (world.random().u8(0..32), world.random().u8(0..TOPICS));
        match (self.link.as_ref().map(|it| it.is_accepted), dice) {
            (None, 0..2) => {
                self.client.generation += 1;
                ledger.summary.new_ids += 1;
                self.come_back();
            }
            (None, 2) => (self.wants_connection, self.wants_clean_start) = (true, true),
            (None, 3..9) => self.come_back(),
            (Some(true), 0..5) => self.leave(ledger, world),
            (Some(true), 5..8) => self.subscribe(topic, ledger, world),
            (Some(true), 8) => self.unsubscribe(topic, ledger, world),
            (Some(true), 9) => self.clear_retained(),
            (Some(true), _) => {
                for _ in 0..world.random().u8(1..3) {
                    self.publish(ledger, world);
                }
            }
            _ => {}
        }
    }

    pub(super) fn come_back(&mut self) {
        self.wants_connection = true;
    }

    /// Closes the connection, with or without DISCONNECT. Packets that the broker has just written stay unread.
    pub(super) fn leave(&mut self, ledger: &mut Ledger, world: &mut World) {
        self.wants_connection = false;
        if world.random().bool() {
            self.send(&Packet::Disconnect(codec::Disconnect::default()));
        }
        self.close(ledger, world);
    }

    fn close(&mut self, ledger: &mut Ledger, world: &mut World) {
        if let Some(link) = self.link.take() {
            world.report(format!("{} is offline", self.client));
            link.socket.close();
            ledger.disconnect(self.client);
        }
    }

    /// Connects if necessary, and answers what has arrived. Returns whether the device is idle.
    pub(super) fn step(
        &mut self,
        serving: &[&Program],
        ledger: &mut Ledger,
        world: &mut World,
    ) -> Result<bool, Broken> {
        let Some(link) = &mut self.link else {
            if self.wants_connection
                && let Some(program) = world.random().choice(serving)
            {
                self.connect(program, ledger, world);
            }
            return Ok(!self.wants_connection);
        };
        link.unread.extend_from_slice(&link.socket.read(usize::MAX));
        let has_ended = link.socket.has_ended();
        let is_idle = link.is_accepted && link.open.is_empty() && link.unread.is_empty();
        while let Some(packet) = self.read().map_err(|why| ("packets are valid", why))? {
            self.handle(packet, ledger, world)?;
        }
        if has_ended {
            self.close(ledger, world);
        }
        Ok(is_idle && !has_ended)
    }

    fn read(&mut self) -> Result<Option<Packet>, String> {
        let version = self.version();
        (self.link.as_mut()).map_or(Ok(None), |it| {
            crate::packet::decode(version, &mut it.unread)
        })
    }

    fn connect(&mut self, program: &Program, ledger: &mut Ledger, world: &mut World) {
        let (user, rng) = (self.user(), world.random());
        let mut packet = codec::Connect::new(self.version(), self.client.id());
        packet.user_name = Some(user.to_string().into());
        packet.keep_alive = 0;
        let (mut expiry, mut will_delay) = (V3_SESSION_EXPIRY, 0);
        packet.clean_start = false;
        if self.version() == Version::V5 {
            let hours =
                [150, 30, 150, 4][(self.client.generation + u32::from(user.number)) as usize % 4];
            expiry = if user.is_transient() {
                0
            } else {
                half_past(hours)
            };
            will_delay = [0, half_past(1)][rng.usize(0..2)];
            packet.clean_start = self.wants_clean_start || user.is_transient();
            packet.properties.session_expiry = Some(expiry);
            packet.properties.receive_maximum = NonZeroU16::new(rng.u16(1..6));
        }
        if user.has_large_queue() && rng.bool() {
            packet.will = Some(Box::new(codec::Will {
                topic: "site/0/will".into(),
                payload: payload_of(ledger.add_message(user, 0, None)),
                qos: any_qos(rng),
                retain: rng.bool(),
                delay: will_delay,
                ..codec::Will::default()
            }));
        }
        let (client, node, is_clean) = (self.client, program.running.node, packet.clean_start);
        world.report(format!(
            "{client} connects to node {node}: expiry {expiry}, clean start {is_clean}"
        ));
        ledger.connect(client, expiry, is_clean);
        let peer = (Ipv4Addr::LOCALHOST, 50_000).into();
        self.link = Some(Link {
            socket: program.server.connect(0, peer, 1 << 16),
            unread: BytesMut::new(),
            is_accepted: false,
            open: BTreeMap::new(),
        });
        self.send(&Packet::Connect(Box::new(packet)));
    }

    fn publish(&mut self, ledger: &mut Ledger, world: &mut World) {
        let rng = world.random();
        let (topic, qos, retain) = (rng.u8(0..TOPICS), any_qos(rng), rng.u8(0..8) == 0);
        let has_expiry = self.version() == Version::V5 && rng.u8(0..3) == 0;
        let expiry = has_expiry.then(|| half_past([0, 3, 25][rng.usize(0..3)]));
        let number = ledger.publish(self.user(), topic, expiry);
        world.report(format!(
            "{} publishes {number} to topic {topic}: {qos:?}, expiry {expiry:?}",
            self.client
        ));
        let mut packet = self.publish_packet(topic, Request::Publish(number));
        (packet.qos, packet.retain, packet.payload) = (qos, retain, payload_of(number));
        packet.properties.message_expiry = expiry;
        self.send(&Packet::Publish(packet));
    }

    /// Leaves the record of a cleared topic, which has no subscribers.
    fn clear_retained(&mut self) {
        let packet = self.publish_packet(TOPICS, Request::Other);
        self.send(&Packet::Publish(packet));
    }

    fn publish_packet(&mut self, topic: u8, request: Request) -> codec::Publish {
        codec::Publish {
            dup: false,
            qos: Qos::AtLeastOnce,
            retain: true,
            topic: format!("site/{topic}/state").into(),
            packet_id: Some(self.begin(request)),
            payload: Bytes::new(),
            properties: codec::PublishProperties::default(),
        }
    }

    fn subscribe(&mut self, topic: u8, ledger: &mut Ledger, world: &mut World) {
        let mut options = SubscriptionOptions {
            qos: any_qos(world.random()),
            ..SubscriptionOptions::default()
        };
        if !self.user().has_large_queue() {
            options.retain_handling = RetainHandling::DoNotSend;
        }
        world.report(format!("{} subscribes to topic {topic}", self.client));
        let request = if self.shares(topic) || self.user().is_transient() {
            Request::Other
        } else {
            ledger.subscribe(self.client, topic);
            Request::Subscribe(topic)
        };
        let filter = self.filter(topic).into();
        let packet = Subscribe {
            packet_id: self.begin(request),
            subscriptions: vec![Subscription { filter, options }],
            subscription_id: None,
            user_properties: UserProperties::default(),
        };
        self.send(&Packet::Subscribe(packet));
    }

    fn unsubscribe(&mut self, topic: u8, ledger: &mut Ledger, world: &mut World) {
        if self.link.as_ref().is_some_and(|it| !it.open.is_empty()) {
            return; // The ledger would take a later SUBACK for a new subscription.
        }
        world.report(format!("{} unsubscribes from topic {topic}", self.client));
        ledger.unsubscribe(self.client, topic);
        let packet = Unsubscribe {
            packet_id: self.begin(Request::Other),
            filters: vec![self.filter(topic).into()],
            user_properties: UserProperties::default(),
        };
        self.send(&Packet::Unsubscribe(packet));
    }

    fn handle(
        &mut self,
        packet: Packet,
        ledger: &mut Ledger,
        world: &mut World,
    ) -> Result<(), Broken> {
        let (client, is_pubrec) = (self.client, matches!(packet, Packet::Pubrec(_)));
        let Some(link) = &mut self.link else {
            return Ok(());
        };
        match packet {
            Packet::Connack(connack) if !connack.reason.is_error() => {
                let is_present = connack.session_present;
                world.report(format!("{client} has its session: {is_present}"));
                (link.is_accepted, self.wants_clean_start) = (true, false);
                ledger.accept(client, is_present)?;
                // Like most devices, this one trusts Session Present.
                for topic in (0..TOPICS).filter(|_| !is_present) {
                    self.subscribe(topic, ledger, world);
                }
            }
            Packet::Puback(ack) | Packet::Pubrec(ack) | Packet::Pubcomp(ack) => {
                if let Some(Request::Publish(number)) = link.open.remove(&ack.packet_id.get())
                    && !ack.reason.is_error()
                {
                    world.report(format!("message {number} is acknowledged"));
                    ledger.acknowledge(number);
                    if is_pubrec {
                        link.open.insert(ack.packet_id.get(), Request::Other);
                        self.send(&Packet::Pubrel(Ack::success(ack.packet_id)));
                    }
                }
            }
            Packet::Suback(ack) => {
                if let Some(Request::Subscribe(topic)) = link.open.remove(&ack.packet_id.get())
                    && !ack.reasons.iter().any(|it| it.is_error())
                {
                    world.report(format!("{client} has subscribed to topic {topic}"));
                    ledger.grant(client, topic);
                }
            }
            Packet::Unsuback(ack) => {
                link.open.remove(&ack.packet_id.get());
            }
            Packet::Pubrel(ack) => self.send(&Packet::Pubcomp(Ack::success(ack.packet_id))),
            Packet::Publish(publish) => self.receive(&publish, ledger, world)?,
            other => world.report(format!("{client} gets {other:?}")),
        }
        Ok(())
    }

    fn receive(
        &mut self,
        publish: &codec::Publish,
        ledger: &mut Ledger,
        world: &mut World,
    ) -> Result<(), Broken> {
        let (client, codec::Publish { dup, retain, .. }) = (self.client, publish);
        let number = published(&publish.payload)
            .expect("a device has published it")
            .number;
        world.report(format!(
            "{client} gets {number}: dup {dup}, retain {retain}"
        ));
        ledger.check_right(client, number)?;
        if !retain {
            ledger.deliver(client, number, *dup)?;
        }
        match (publish.packet_id.map(Ack::success), publish.qos) {
            (Some(ack), Qos::ExactlyOnce) => self.send(&Packet::Pubrec(ack)),
            (Some(ack), _) => self.send(&Packet::Puback(ack)),
            (None, _) => {}
        }
        Ok(())
    }

    /// No identifier is used twice, so a device can abandon the requests of a connection that has ended.
    fn begin(&mut self, request: Request) -> PacketId {
        self.last_id += 1;
        if let Some(link) = &mut self.link {
            link.open.insert(self.last_id, request);
        }
        PacketId::new(self.last_id).expect("it is above 0")
    }

    fn send(&mut self, packet: &Packet) {
        let mut bytes = BytesMut::new();
        codec::encode(packet, self.version(), &mut bytes).expect("devices send valid packets");
        if let Some(link) = &mut self.link {
            link.socket.write(&bytes);
        }
    }
}

fn any_qos(rng: &mut fastrand::Rng) -> Qos {
    if rng.u8(0..3) == 0 {
        Qos::ExactlyOnce
    } else {
        Qos::AtLeastOnce
    }
}

fn payload_of(number: u32) -> Bytes {
    payload(Published {
        publisher: 0,
        number,
    })
}
