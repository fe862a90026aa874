//! A member of both groups, which needs some time for each message.

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU16;
use std::time::Duration;

use bifrust_mqtt_codec::{
    self as codec, Ack, Packet, PacketId, Qos, Subscribe, Subscription, SubscriptionOptions,
    Unsubscribe, UserProperties, Version,
};
use bifrust_sim_kv::{Broken, World};

use super::record::{Record, Session};
use super::{GROUPS, WORKERS};
use crate::life::link::Link;
use crate::life::tenants::User;
use crate::packet::published;
use crate::program::Program;

/// Time between two attempts to subscribe.
const SUBSCRIBE_EVERY: Duration = Duration::from_millis(500);

pub(super) struct Worker {
    session: Session,
    is_calm: bool,
    may_unsubscribe: bool,
    pub(super) has_subscribed: bool,
    wants_connection: bool,
    link: Option<Link>,
    /// Connections that the worker has closed. What the broker has written to them counts as sent.
    closed: Vec<(Session, Link)>,
    window: u16,
    /// When to send SUBSCRIBE; `None` once both subscriptions are granted.
    subscribes_at: Option<Duration>,
    last_request: u16,
    /// The messages of this connection that are not answered yet, each with its packet identifier.
    jobs: VecDeque<(PacketId, Qos, u32)>,
    /// The messages of this session whose exchange is not complete, by packet identifier.
    unfinished: BTreeMap<u16, (Qos, u32)>,
    stalls_until: Duration,
    /// Since when the worker could have got a message of the `$share` group, and has none.
    idle_since: Duration,
}

impl Worker {
    pub(super) fn new(number: u8, is_calm: bool, may_unsubscribe: bool) -> Self {
        Self {
            session: Session {
                worker: number,
                generation: 0,
            },
            is_calm,
            may_unsubscribe,
            has_subscribed: false,
            wants_connection: true,
            link: None,
            closed: Vec::new(),
            window: 1,
            subscribes_at: None,
            last_request: 0,
            jobs: VecDeque::new(),
            unfinished: BTreeMap::new(),
            stalls_until: Duration::ZERO,
            idle_since: Duration::ZERO,
        }
    }

    pub(super) fn user(&self) -> User {
        User {
            tenant: 0,
            number: self.session.worker,
        }
    }

    fn is_persistent(&self) -> bool {
        self.session.worker != 1 && self.session.worker != 3
    }

    fn version(&self) -> Version {
        if self.session.worker == WORKERS - 1 {
            Version::V311
        } else {
            Version::V5
        }
    }

    /// With faults, a worker cannot know which QoS 2 messages count as sent, so these workers keep their sessions.
    fn qos(&self) -> Qos {
        match self.session.worker {
            0 | 4 => Qos::ExactlyOnce,
            1 if self.is_calm => Qos::ExactlyOnce,
            _ => Qos::AtLeastOnce,
        }
    }

    /// Takes one random action.
    pub(super) fn act(&mut self, record: &mut Record, world: &mut World) {
        match (
            self.link.as_ref().filter(|it| it.is_accepted),
            world.random().u8(0..8),
        ) {
            (None, 0..3)
                if !self.wants_connection && (self.is_calm || self.qos() == Qos::AtLeastOnce) =>
            {
                record.summary.new_ids += 1;
                self.begin_session(record);
                self.come_back();
            }
            (None, _) => self.come_back(),
            (Some(link), 0..4) => {
                if world.random().bool() {
                    link.send(&Packet::Disconnect(codec::Disconnect::default()));
                }
                self.wants_connection = false;
                self.close(record, world);
            }
            (Some(link), 4) if self.subscribes_at.is_none() && self.may_unsubscribe => {
                world.report(format!("{} unsubscribes", self.session));
                self.last_request += 1;
                link.send(&Packet::Unsubscribe(Unsubscribe {
                    packet_id: PacketId::new(self.last_request).expect("it is above 0"),
                    filters: GROUPS.map(Into::into).into(),
                    user_properties: UserProperties::default(),
                }));
                self.subscribes_at =
                    Some(world.now() + Duration::from_millis(world.random().u64(0..3_000)));
            }
            _ => {
                self.stalls_until =
                    world.now() + Duration::from_millis(world.random().u64(0..4_000))
            }
        }
    }

    pub(super) fn come_back(&mut self) {
        self.wants_connection = true;
    }

    fn begin_session(&mut self, record: &mut Record) {
        record.abandon(self.session);
        self.session.generation += 1;
        self.unfinished.clear();
    }

    fn close(&mut self, record: &mut Record, world: &mut World) {
        let Some(link) = self.link.take() else {
            return;
        };
        world.report(format!("{} is offline", self.session));
        link.close();
        self.closed.push((self.session, link));
        self.jobs.clear();
        record.disconnect(self.session);
        if !self.is_persistent() {
            self.begin_session(record);
        }
    }

    pub(super) fn step(
        &mut self,
        may_read: bool,
        serving: &[&Program],
        record: &mut Record,
        world: &mut World,
    ) -> Result<(), Broken> {
        self.read_closed(record, world)?;
        let now = world.now();
        let is_member =
            self.link.as_ref().is_some_and(|it| it.is_accepted) && self.subscribes_at.is_none();
        if !is_member || !may_read || !self.jobs.is_empty() || !self.unfinished.is_empty() {
            self.idle_since = now;
        }
        record.check_idle(self.session, self.idle_since)?;
        let Some(link) = &mut self.link else {
            if self.wants_connection {
                self.connect(serving, world);
            }
            return Ok(());
        };
        let (packets, has_ended) = link.read(world)?;
        for packet in packets {
            self.handle(packet, record, world)?;
        }
        if has_ended {
            self.close(record, world);
        } else if self.link.as_ref().is_some_and(|it| it.is_accepted) {
            self.subscribe(now);
            self.work(record, world);
        }
        Ok(())
    }

    fn read_closed(&mut self, record: &mut Record, world: &World) -> Result<(), Broken> {
        for (session, mut link) in std::mem::take(&mut self.closed) {
            let (packets, has_ended) = link.read(world)?;
            for packet in packets {
                if let Packet::Publish(publish) = packet {
                    record.send(session, number_of(&publish), publish.qos)?;
                }
            }
            self.closed.extend((!has_ended).then_some((session, link)));
        }
        Ok(())
    }

    fn connect(&mut self, serving: &[&Program], world: &mut World) {
        let mut connect = codec::Connect::new(self.version(), self.session.to_string());
        connect.user_name = Some(self.user().to_string().into());
        connect.clean_start = !self.is_persistent();
        self.window = u16::MAX;
        if self.version() == Version::V5 {
            self.window = world.random().u16(1..6);
            connect.properties.receive_maximum = NonZeroU16::new(self.window);
            connect.properties.session_expiry = self.is_persistent().then_some(3_600);
        }
        self.link = Link::open(serving, connect, world);
    }

    fn send(&self, packet: &Packet) {
        self.link.iter().for_each(|link| link.send(packet));
    }

    fn subscribe(&mut self, now: Duration) {
        if self.subscribes_at.is_none_or(|at| at > now) {
            return;
        }
        self.subscribes_at = Some(now + SUBSCRIBE_EVERY);
        self.last_request += 1;
        let options = SubscriptionOptions {
            qos: self.qos(),
            ..SubscriptionOptions::default()
        };
        self.send(&Packet::Subscribe(Subscribe {
            packet_id: PacketId::new(self.last_request).expect("it is above 0"),
            subscriptions: GROUPS
                .map(|filter| Subscription {
                    filter: filter.into(),
                    options,
                })
                .into(),
            subscription_id: None,
            user_properties: UserProperties::default(),
        }));
    }

    fn work(&mut self, record: &mut Record, world: &mut World) {
        let is_due = world.now() >= self.stalls_until && world.random().u8(0..3) == 0;
        let Some((id, qos, number)) = self.jobs.pop_front_if(|_| is_due) else {
            return;
        };
        world.report(format!("{} finishes {number}", self.session));
        record.finish(self.session, number);
        if qos == Qos::ExactlyOnce {
            self.send(&Packet::Pubrec(Ack::success(id)));
        } else {
            self.unfinished.remove(&id.get());
            self.send(&Packet::Puback(Ack::success(id)));
        }
    }

    fn handle(
        &mut self,
        packet: Packet,
        record: &mut Record,
        world: &mut World,
    ) -> Result<(), Broken> {
        match packet {
            Packet::Connack(connack) if !connack.reason.is_error() => {
                self.link
                    .iter_mut()
                    .for_each(|link| link.is_accepted = true);
                // A loan of QoS 1 may have gone to another member meanwhile.
                self.unfinished
                    .retain(|_, (qos, _)| *qos == Qos::ExactlyOnce);
                // Half of the resumed sessions trust Session Present.
                if !connack.session_present || self.subscribes_at.is_some() || world.random().bool()
                {
                    self.subscribes_at = Some(world.now());
                }
            }
            Packet::Suback(ack)
                if ack.packet_id.get() == self.last_request
                    && !ack.reasons.iter().any(|it| it.is_error()) =>
            {
                (self.subscribes_at, self.has_subscribed) = (None, true);
            }
            Packet::Pubrel(ack) => {
                self.unfinished.remove(&ack.packet_id.get());
                self.send(&Packet::Pubcomp(Ack::success(ack.packet_id)));
            }
            Packet::Publish(publish) => self.receive(&publish, record, world)?,
            other => world.report(format!("{} gets {other:?}", self.session)),
        }
        Ok(())
    }

    fn receive(
        &mut self,
        publish: &codec::Publish,
        record: &mut Record,
        world: &mut World,
    ) -> Result<(), Broken> {
        let (session, number, qos, dup) =
            (self.session, number_of(publish), publish.qos, publish.dup);
        let id = publish.packet_id.expect("no message has QoS 0");
        world.report(format!(
            "{session} gets {number}: {qos:?}, id {id}, dup {dup}"
        ));
        let earlier = self.unfinished.insert(id.get(), (qos, number));
        if earlier.is_some_and(|it| it != (qos, number) || !dup)
            || self.jobs.iter().any(|it| it.0 == id)
        {
            return Err((
                "packet identifiers",
                format!("{session} gets {number} with the id {id} of {earlier:?}, dup {dup}"),
            ));
        }
        self.jobs.push_back((id, qos, number));
        if self.jobs.len() > usize::from(self.window) {
            return Err((
                "Receive Maximum",
                format!("{session} gets more than {} messages", self.window),
            ));
        }
        record.summary.repeats += u64::from(dup);
        record.deliver(session, number, qos, (dup, earlier.is_some()))
    }
}

pub(super) fn number_of(publish: &codec::Publish) -> u32 {
    published(&publish.payload)
        .expect("a producer has published it")
        .number
}
