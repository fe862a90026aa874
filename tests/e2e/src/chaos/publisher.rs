//! A persistent publisher with several messages in flight, which resends unacknowledged ones.

use std::collections::VecDeque;
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::time::Instant;

use fastrand::Rng;

use super::endings::Minority;
use super::{DRAIN_WITHIN, report, resume};
use crate::broker::Broker;
use crate::client::{Client, Received};
use crate::wire::{self, Ack, AckKind, Connect, Packet, Publish, Version};

/// Maximum number of messages in flight.
pub(super) const WINDOW: usize = 20;

/// The messages of one publisher that subscribers must have received since the last check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Expected {
    /// The publisher's number.
    pub(super) publisher: u32,
    /// The messages of this round in the order of publishing: number and QoS.
    pub(super) messages: Vec<(u64, u8)>,
}

#[derive(Clone, Debug)]
struct Flight {
    publish: Publish,
    is_received: bool,
}

/// One publisher. It ignores failed writes: the next read shows the end of the connection.
pub(super) struct Publisher {
    number: u32,
    pub(super) connect: Connect,
    random: Rng,
    next: u64,
    flights: VecDeque<Flight>,
    sent: Vec<(u64, u8)>,
}

impl Publisher {
    pub(super) fn new(number: u32, version: Version, seed: u64) -> Self {
        Self {
            number,
            connect: Connect::persistent(version, format!("publisher {number}")),
            random: Rng::with_seed(seed ^ (u64::from(number) << 32)),
            next: 0,
            flights: VecDeque::new(),
            sent: Vec::new(),
        }
    }

    /// Publishes until the connection ends.
    pub(super) fn work(
        &mut self,
        address: SocketAddr,
        minority: Minority,
        connected: Sender<TcpStream>,
        progress: &AtomicU64,
    ) {
        let mut client = Client::connect(address, &self.connect);
        report(&client, connected);
        loop {
            self.fill(&mut client, WINDOW);
            match client.poll(Instant::now() + DRAIN_WITHIN) {
                Received::Packet(Packet::Ack(ack)) => {
                    progress.fetch_add(1, Ordering::Relaxed);
                    if self.handle(&mut client, &ack).is_err() {
                        return;
                    }
                }
                Received::Closed => return,
                Received::Packet(Packet::Disconnect { code, .. })
                    if minority.explains(address, code) =>
                {
                    return;
                }
                other => panic!("publisher {}: {other:?}", self.number),
            }
        }
    }

    /// Publishes until this number of messages is in flight.
    pub(super) fn fill(&mut self, client: &mut Client, window: usize) {
        while self.flights.len() < window {
            let qos = self.random.u8(1..=2);
            self.send(client, qos);
        }
    }

    fn send(&mut self, client: &mut Client, qos: u8) {
        let publish = self.make(qos);
        let _ = client.try_send(&publish.encode(client.version()));
        self.flights.push_back(Flight {
            publish,
            is_received: false,
        });
    }

    /// Repeats everything in flight on a new connection.
    pub(super) fn resend(&self, client: &mut Client) {
        for flight in &self.flights {
            let bytes = if flight.is_received {
                wire::ack(AckKind::Pubrel, flight.publish.id)
            } else {
                flight.publish.clone().dup().encode(client.version())
            };
            let _ = client.try_send(&bytes);
        }
    }

    pub(super) fn has_flights(&self) -> bool {
        !self.flights.is_empty()
    }

    fn make(&mut self, qos: u8) -> Publish {
        self.next += 1;
        // The lowest free identifier, because many clients reuse identifiers at once.
        let is_free = |id: &u16| (self.flights.iter()).all(|flight| flight.publish.id != *id);
        let id = (1..).find(is_free).unwrap_or(1);
        self.sent.push((self.next, qos));
        let padding = "p".repeat(self.random.usize(0..400));
        let payload = format!("{}:{}:{padding}", self.number, self.next);
        Publish::new(format!("chaos/q{qos}/{}", self.number), payload)
            .qos(qos)
            .id(id)
    }

    /// Handles an acknowledgement; returns `Err` if it is a refusal or makes no sense.
    pub(super) fn handle(&mut self, client: &mut Client, ack: &Ack) -> Result<(), String> {
        // 0x92 in PUBCOMP is no error after a resume: the release was applied, and its answer was
        // lost.
        if ack.code >= 0x80 && !(ack.kind == AckKind::Pubcomp && ack.code == 0x92) {
            return Err(format!("refused: {ack:?}"));
        }
        let place = self
            .flights
            .iter()
            .position(|flight| flight.publish.id == ack.id);
        let Some(place) = place else {
            return Err(format!("an acknowledgement of nothing: {ack:?}"));
        };
        match ack.kind {
            AckKind::Puback | AckKind::Pubcomp => {
                self.flights.remove(place);
            }
            AckKind::Pubrec => {
                self.flights[place].is_received = true;
                let pubrel = wire::ack(AckKind::Pubrel, ack.id);
                let _ = client.try_send(&pubrel);
            }
            AckKind::Pubrel => return Err("a PUBREL to a publisher".to_owned()),
        }
        Ok(())
    }

    /// Resumes the session and completes everything in flight (MQTT-4.4.0-1).
    pub(super) fn finish(&mut self, broker: &Broker, found: &mut Vec<String>) {
        let mut client = resume(broker, &self.connect, found);
        self.resend(&mut client);
        // Repeated QoS 1 messages may be queued a second time. This new one follows them (C6), so a subscriber that has
        // all messages has no copies left in its queue.
        self.send(&mut client, 1);
        let deadline = Instant::now() + DRAIN_WITHIN;
        while !self.flights.is_empty() {
            match client.poll(deadline) {
                Received::Packet(Packet::Ack(ack)) => {
                    if let Err(why) = self.handle(&mut client, &ack) {
                        found.push(format!("publisher {}: {why}", self.number));
                        return;
                    }
                }
                other => {
                    found.push(format!("publisher {}: resent, then {other:?}", self.number));
                    return;
                }
            }
        }
        client.disconnect();
    }

    /// The messages since [`Self::settle`]; complete after [`Self::finish`].
    pub(super) fn expected(&self) -> Expected {
        Expected {
            publisher: self.number,
            messages: self.sent.clone(),
        }
    }

    /// Removes the checked messages and returns their number.
    pub(super) fn settle(&mut self) -> u64 {
        std::mem::take(&mut self.sent).len() as u64
    }
}
