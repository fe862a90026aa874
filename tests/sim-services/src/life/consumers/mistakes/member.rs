//! A member of both groups that makes the mistakes of its role.

use std::collections::VecDeque;
use std::num::NonZeroU16;
use std::time::Duration;

use bifrust_mqtt_codec::{
    self as codec, Ack, Packet, PacketId, Qos, ReasonCode, Subscribe, Subscription,
    SubscriptionOptions, UserProperties, Version,
};
use bifrust_sim_kv::{Broken, World};

use super::ACK_TIMEOUT;
use super::ledger::Ledger;
use crate::life::consumers::GROUPS;
use crate::life::consumers::record::Record;
use crate::life::consumers::worker::number_of;
use crate::life::link::Link;
use crate::life::tenants::User;
use crate::program::Program;

/// The time in which a node of a calm seed applies a join rule or a time limit.
const REACTION: Duration = Duration::from_millis(2_500);

/// The time in which a node of a calm seed reads a packet, and a group learns of it.
const LATENCY: Duration = Duration::from_millis(500);

const HANGS_FOR: Duration = Duration::from_secs(7);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Uses MQTT 3.1.1 and QoS 1, and makes no mistake.
    Steady,
    /// Has clean sessions. The operator excludes it at times.
    Clean,
    Persistent,
    /// Stops answering at times, and reconnects at once when the broker disconnects it.
    Hanging,
    /// Subscribes with QoS 2.
    ExactlyOnce,
}

struct Job {
    id: PacketId,
    qos: Qos,
    number: u32,
    since: Duration,
}

struct Connection {
    link: Link,
    opened_at: Duration,
    subscribes_at: Option<Duration>,
    jobs: VecDeque<Job>,
    /// The answers that the broker may not have read yet, with their times.
    answers: VecDeque<(Duration, u32)>,
    /// The last answered message of each group.
    last_answered: [Option<u32>; 2],
}

pub(super) struct Member {
    role: Role,
    is_persistent: bool,
    connection: Option<Connection>,
    /// Connections that the member has closed. What the broker has written to them counts as sent.
    closed: Vec<Connection>,
    hangs_until: Duration,
    /// When the member has last exceeded the time limit of each group.
    timed_out_at: [Option<Duration>; 2],
}

impl Member {
    pub(super) fn new(role: Role, seed: u64) -> Self {
        Self {
            role,
            is_persistent: role != Role::Clean && (role != Role::Hanging || seed % 8 < 4),
            connection: None,
            closed: Vec::new(),
            hangs_until: Duration::ZERO,
            timed_out_at: [None; 2],
        }
    }

    pub(super) fn user(role: Role) -> User {
        User {
            tenant: 0,
            number: role as u8,
        }
    }

    pub(super) fn step(
        &mut self,
        serving: &[&Program],
        (ledger, record): (&mut Ledger, &Record),
        world: &mut World,
    ) -> Result<(), Broken> {
        for mut closed in std::mem::take(&mut self.closed) {
            if !self.read(&mut closed, (ledger, record), world)? {
                self.closed.push(closed);
            }
        }
        let Some(mut connection) = self.connection.take() else {
            self.connect(serving, world);
            return Ok(());
        };
        if self.read(&mut connection, (ledger, record), world)? {
            return Ok(());
        }
        let now = world.now();
        while let Some((_, number)) = connection
            .answers
            .pop_front_if(|(at, _)| *at + LATENCY <= now)
        {
            ledger.confirm_answer(number, now);
        }
        if connection.link.is_accepted
            && connection.subscribes_at.take_if(|at| *at <= now).is_some()
        {
            connection.subscribes_at = Some(now + Duration::from_secs(1));
            self.subscribe(&connection.link);
        }
        self.check_time_limit(&connection, (ledger, record))?;
        if self.work(&mut connection, (ledger, record), world) {
            self.connection = Some(connection);
        } else {
            world.report(format!("{:?} is offline", self.role));
            connection.link.close();
            self.closed.push(connection);
        }
        Ok(())
    }

    fn connect(&mut self, serving: &[&Program], world: &mut World) {
        let version = if self.role == Role::Steady {
            Version::V311
        } else {
            Version::V5
        };
        // The first digit puts the sessions between the keys at which ranges are split.
        let mut connect =
            codec::Connect::new(version, format!("{}-{:?}", 2 * self.role as u8, self.role));
        connect.user_name = Some(Self::user(self.role).to_string().into());
        connect.clean_start = !self.is_persistent;
        if version == Version::V5 {
            connect.properties.receive_maximum = NonZeroU16::new(world.random().u16(1..8));
            connect.properties.session_expiry = self.is_persistent.then_some(3_600);
        }
        self.connection = Link::open(serving, connect, world).map(|link| Connection {
            link,
            opened_at: world.now(),
            subscribes_at: Some(world.now()),
            jobs: VecDeque::new(),
            answers: VecDeque::new(),
            last_answered: [None; 2],
        });
    }

    fn subscribe(&self, link: &Link) {
        let qos = if self.role == Role::ExactlyOnce {
            Qos::ExactlyOnce
        } else {
            Qos::AtLeastOnce
        };
        let options = SubscriptionOptions {
            qos,
            ..SubscriptionOptions::default()
        };
        link.send(&Packet::Subscribe(Subscribe {
            packet_id: PacketId::new(1).expect("it is above 0"),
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

    /// Returns whether the connection has ended.
    fn read(
        &mut self,
        connection: &mut Connection,
        (ledger, record): (&mut Ledger, &Record),
        world: &mut World,
    ) -> Result<bool, Broken> {
        let (packets, has_ended) = connection.link.read(world)?;
        for packet in packets {
            match packet {
                Packet::Connack(connack) => {
                    connection.link.is_accepted = !connack.reason.is_error()
                }
                Packet::Suback(ack) if !ack.reasons.iter().any(|it| it.is_error()) => {
                    connection.subscribes_at = None
                }
                Packet::Pubrel(ack) => connection
                    .link
                    .send(&Packet::Pubcomp(Ack::success(ack.packet_id))),
                Packet::Publish(publish) => {
                    let (number, qos) = (number_of(&publish), publish.qos);
                    world.report(format!(
                        "{:?} gets {number}: {qos:?}, dup {}",
                        self.role, publish.dup
                    ));
                    ledger.send(number, qos == Qos::ExactlyOnce, record)?;
                    self.check_admission(connection, number, (ledger, record))?;
                    let id = publish.packet_id.expect("no message has QoS 0");
                    connection.jobs.push_back(Job {
                        id,
                        qos,
                        number,
                        since: world.now(),
                    });
                }
                Packet::Disconnect(disconnect)
                    if disconnect.reason == ReasonCode::QUOTA_EXCEEDED =>
                {
                    let why = format!("{disconnect:?}");
                    world.report(format!("{:?} gets {why}", self.role));
                    ledger.timeouts += 1;
                    if let Some(group) = GROUPS.iter().position(|it| why.contains(it)) {
                        self.timed_out_at[group] = Some(world.now());
                    }
                }
                other => world.report(format!("{:?} gets {other:?}", self.role)),
            }
        }
        if has_ended {
            for group in 0..2 {
                let numbers = connection.jobs.iter().map(|it| it.number);
                match Vec::from_iter(
                    numbers.filter(|it| record.messages[*it as usize].group == group),
                )[..]
                {
                    [number] => ledger.end_alone(number),
                    [] => connection.last_answered[usize::from(group)]
                        .into_iter()
                        .for_each(|it| ledger.end_alone(it)),
                    _ => {}
                }
            }
        }
        Ok(has_ended)
    }

    fn check_admission(
        &self,
        connection: &Connection,
        number: u32,
        (ledger, record): (&Ledger, &Record),
    ) -> Result<(), Broken> {
        let is_excluded =
            |since| since < connection.opened_at || ledger.is_calm && since + REACTION < record.now;
        if self.role == Role::Clean && ledger.excluded_since.is_some_and(is_excluded) {
            return Err((
                "an excluded member gets nothing",
                format!("it gets {number}"),
            ));
        }
        let group = usize::from(record.messages[number as usize].group);
        let demoted = |at| at + LATENCY..at + 9 * ACK_TIMEOUT;
        if ledger.is_calm
            && self.timed_out_at[group].is_some_and(|at| demoted(at).contains(&record.now))
        {
            return Err((
                "a hung member holds nothing up",
                format!("{:?} gets {number} after it has timed out", self.role),
            ));
        }
        Ok(())
    }

    fn check_time_limit(
        &self,
        connection: &Connection,
        (ledger, record): (&Ledger, &Record),
    ) -> Result<(), Broken> {
        let is_overdue = |job: &&Job| {
            let limited_since =
                ledger.has_options_since[usize::from(record.messages[job.number as usize].group)];
            let hangs_since = self.hangs_until.saturating_sub(HANGS_FOR);
            limited_since.is_some_and(|at| {
                at.max(job.since).max(hangs_since) + ACK_TIMEOUT + REACTION < record.now
            })
        };
        match connection.jobs.iter().find(is_overdue) {
            Some(job) if ledger.is_calm && record.now < self.hangs_until => Err((
                "a hung member holds nothing up",
                format!("it still has {} from {:?}", job.number, job.since),
            )),
            _ => Ok(()),
        }
    }

    /// Returns whether the connection stays open.
    fn work(
        &mut self,
        connection: &mut Connection,
        (ledger, record): (&mut Ledger, &Record),
        world: &mut World,
    ) -> bool {
        let now = world.now();
        let errs = self.role != Role::Steady && now < world.plan().calm;
        if errs
            && self.role == Role::Hanging
            && now > self.hangs_until
            && world.random().u16(0..200) == 0
        {
            self.hangs_until = now + HANGS_FOR;
        }
        if now < self.hangs_until {
            return true;
        }
        if errs && connection.link.is_accepted && world.random().u16(0..400) == 0 {
            connection
                .link
                .send(&Packet::Disconnect(codec::Disconnect::default()));
            return false;
        }
        let is_due = self.role == Role::Steady || world.random().u8(0..4) == 0;
        let Some(job) = connection.jobs.front().filter(|_| is_due) else {
            return true;
        };
        let (id, qos, number) = (job.id, job.qos, job.number);
        if errs && number % 23 == 5 && qos == Qos::AtLeastOnce {
            return false;
        }
        connection.jobs.pop_front();
        let is_refusal = errs && number % 17 == 3;
        world.report(format!(
            "{:?} answers {number}, refusal {is_refusal}",
            self.role
        ));
        ledger.answer(number, is_refusal);
        connection.answers.push_back((now, number));
        connection.last_answered[usize::from(record.messages[number as usize].group)] =
            Some(number);
        let mut ack = Ack::success(id);
        if is_refusal {
            ack.reason = ReasonCode::UNSPECIFIED_ERROR;
        }
        connection.link.send(&if qos == Qos::ExactlyOnce {
            Packet::Pubrec(ack)
        } else {
            Packet::Puback(ack)
        });
        true
    }
}
