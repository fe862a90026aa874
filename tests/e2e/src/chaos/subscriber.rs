//! A persistent subscriber that receives everything, with the state that the standard requires.

use std::collections::HashSet;
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::endings::{Minority, SERVER_SHUTTING_DOWN, USE_ANOTHER_SERVER};
use super::publisher::Expected;
use super::{DRAIN_WITHIN, connect, report};
use crate::broker::Broker;
use crate::carrier::Carrier;
use crate::client::{Client, PATIENCE, Received, SILENCE};
use crate::wire::{self, Ack, AckKind, Connect, Packet, Publish, Version};

/// Time after which a client without CONNACK gives up: a paused node sends none.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);

/// The subscriber's behaviour during a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Habit {
    /// It stays connected.
    Online,
    /// It stays disconnected.
    Offline,
    /// It connects and disconnects repeatedly, mostly without DISCONNECT.
    Flapping,
}

/// A received message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Delivered {
    pub(super) publisher: u32,
    pub(super) number: u64,
    pub(super) qos: u8,
}

/// One subscriber.
pub(super) struct Subscriber {
    pub(super) name: String,
    pub(super) granted: u8,
    pub(super) violations: Vec<String>,
    pub(super) connect: Connect,
    habit: Habit,
    random: Rng,
    /// QoS 2 identifiers between PUBREC and PUBREL: a PUBLISH with one of them is a repetition.
    half: HashSet<u16>,
    log: Vec<Delivered>,
}

impl Subscriber {
    pub(super) fn new(name: &str, version: Version, granted: u8, habit: Habit, seed: u64) -> Self {
        Self {
            name: name.to_owned(),
            granted,
            violations: Vec::new(),
            connect: Connect::persistent(version, name),
            habit,
            random: Rng::with_seed(seed ^ name.len() as u64),
            half: HashSet::new(),
            log: Vec::new(),
        }
    }

    pub(super) fn set_up(&self, broker: &Broker, filters: &[&str]) {
        let mut client = broker.connect(&self.connect);
        for filter in filters {
            client.subscribe(filter, self.granted);
        }
        client.disconnect();
    }

    /// Receives messages according to its behaviour until the connection ends, or the node at `killed`.
    pub(super) fn work(
        &mut self,
        address: SocketAddr,
        killed: SocketAddr,
        minority: Minority,
        connected: Sender<TcpStream>,
    ) {
        match self.habit {
            Habit::Offline => {}
            Habit::Online => {
                let mut client = Client::connect(address, &self.connect);
                report(&client, connected);
                let is_end = |code| minority.explains(address, code);
                while self.turn_or_end(&mut client, Instant::now() + DRAIN_WITHIN, is_end) {}
            }
            Habit::Flapping => {
                drop(connected); // the kill may come at any time
                while self.visit(killed, minority) {}
            }
        }
    }

    /// One short connection; returns whether the broker still runs.
    fn visit(&mut self, address: SocketAddr, minority: Minority) -> bool {
        let Ok(transport) = Carrier::under_test().try_dial(address) else {
            return false;
        };
        let mut client = Client::over(transport, self.connect.version);
        if client.try_send(&self.connect.encode()).is_err() {
            return false;
        }
        match client.poll(Instant::now() + ANSWERED_WITHIN) {
            Received::Packet(Packet::Connack {
                code: 0,
                is_present,
                ..
            }) => {
                if !is_present {
                    self.violations
                        .push(format!("lost: the session of {:?}", self.name));
                }
            }
            _ => return false,
        }
        for _ in 0..self.random.u32(1..200) {
            let deadline = Instant::now() + Duration::from_millis(20);
            if !self.turn_or_end(&mut client, deadline, |code| {
                minority.explains(address, code)
            }) {
                return false;
            }
        }
        if self.random.bool() {
            client.cut();
        } else {
            drop(client);
        }
        true
    }

    /// Handles one packet, if one arrives; returns `false` once the connection has ended.
    pub(super) fn turn(&mut self, client: &mut Client, deadline: Instant) -> bool {
        self.turn_or_end(client, deadline, |_| false)
    }

    /// The same, but a DISCONNECT whose code `is_end` accepts is no violation.
    fn turn_or_end(
        &mut self,
        client: &mut Client,
        deadline: Instant,
        is_end: impl Fn(u8) -> bool,
    ) -> bool {
        match client.poll(deadline) {
            Received::Packet(Packet::Disconnect { code, .. }) if is_end(code) => false,
            Received::Packet(packet) => self.take_packet(client, packet),
            Received::TimedOut => true,
            Received::Closed => false,
        }
    }

    /// Returns `false` if the connection has ended.
    pub(super) fn take_packet(&mut self, client: &mut Client, packet: Packet) -> bool {
        match packet {
            Packet::Publish(publish) => self.take_publish(client, &publish),
            Packet::Ack(Ack {
                kind: AckKind::Pubrel,
                id,
                ..
            }) => {
                self.half.remove(&id);
                client.try_send(&wire::ack(AckKind::Pubcomp, id)).is_ok()
            }
            Packet::Disconnect {
                code: SERVER_SHUTTING_DOWN | USE_ANOTHER_SERVER,
                ..
            } => false,
            other => {
                self.violations
                    .push(format!("{}: unasked {other:?}", self.name));
                false
            }
        }
    }

    fn take_publish(&mut self, client: &mut Client, publish: &Publish) -> bool {
        match publish.qos {
            2 => {
                if self.half.insert(publish.id) {
                    self.record(publish);
                } else if !publish.dup {
                    self.violations
                        .push(format!("{}: again without DUP", self.name));
                }
                client
                    .try_send(&wire::ack(AckKind::Pubrec, publish.id))
                    .is_ok()
            }
            1 => {
                self.record(publish);
                client
                    .try_send(&wire::ack(AckKind::Puback, publish.id))
                    .is_ok()
            }
            _ => {
                self.violations
                    .push(format!("{}: QoS 0 in {}", self.name, publish.topic));
                true
            }
        }
    }

    fn record(&mut self, publish: &Publish) {
        let text = publish.text();
        let mut fields = text.splitn(3, ':');
        let mut number = || fields.next().and_then(|field| field.parse::<u64>().ok());
        match (number(), number()) {
            (Some(publisher), Some(number)) => self.log.push(Delivered {
                publisher: publisher as u32,
                number,
                qos: publish.qos,
            }),
            _ => self
                .violations
                .push(format!("{}: altered payload {text:?}", self.name)),
        }
    }

    /// Resumes the session.
    pub(super) fn resume(&mut self, broker: &Broker) -> Client {
        let client = connect(broker, &self.connect);
        if !client.is_present {
            self.violations
                .push(format!("lost: the session of {:?}", self.name));
        }
        client
    }

    /// Whether the broker has released all QoS 2 messages.
    pub(super) fn has_released(&self) -> bool {
        self.half.is_empty()
    }

    /// Resumes the session and receives messages until everything expected has arrived and no more
    /// follows.
    pub(super) fn finish(&mut self, broker: &Broker, expected: &[Expected]) {
        let mut client = self.resume(broker);
        let mut missing: HashSet<(u32, u64)> = HashSet::new();
        for expected in expected {
            missing.extend(
                expected
                    .messages
                    .iter()
                    .map(|(n, _)| (expected.publisher, *n)),
            );
        }
        let mut counted = 0;
        loop {
            for delivered in &self.log[counted..] {
                missing.remove(&(delivered.publisher, delivered.number));
            }
            counted = self.log.len();
            let is_quiet = missing.is_empty() && self.half.is_empty();
            let until = Instant::now() + if is_quiet { SILENCE } else { PATIENCE };
            let half = self.half.len();
            if !self.turn(&mut client, until) {
                break;
            }
            // The deadline has passed: either all is quiet, or the missing messages will not
            // arrive.
            if self.log.len() == counted && self.half.len() == half && Instant::now() >= until {
                break;
            }
        }
        client.disconnect();
    }

    /// The messages received since the last call.
    pub(super) fn take(&mut self) -> Vec<Delivered> {
        std::mem::take(&mut self.log)
    }
}
