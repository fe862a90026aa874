//! Two nodes: one sends, the other receives.

mod faults;
mod receiver;
mod sender;

use bytes::Bytes;

use super::network::{Connection, Way};
use super::record::{Number, Record};
use super::schedule::{MS, Micros, SECOND, Schedule};
use super::seeds::Counts;
use crate::channel::{ChannelTerms, Lane};
use crate::sender::Transmission;
use crate::terms::Terms;
use crate::wire::{Answer, Head};

use faults::Disturbance;
use receiver::ReceivingNode;
use sender::SendingNode;

const FAULTS_END: Micros = 20 * SECOND;
/// From then on nothing new is sent.
const SENDING_ENDS: Micros = 30 * SECOND;
/// By then the end of each message is known: the last one has had all its time limits, on the slowest clock.
const END: Micros = {
    let terms = Terms::PUBLISHES;
    let limit_ms = terms.queued_max_ms + terms.down_after_ms + terms.waits_ms;
    SENDING_ENDS + limit_ms * MS * 100 / (100 - terms.drift_percent as u64)
};

#[derive(Debug)]
enum Event {
    /// The sending node publishes.
    Turn,
    /// Time has passed for the sending node.
    Tick,
    Arrival(Box<Arrival>),
    /// The answer to a request arrives.
    Answer(Sent, Answer),
    /// A request has no answer.
    Failure(Sent),
    /// The sending node learns that the other one was restarted.
    Learn,
    /// Only with a planted fault: the messages of an acknowledged batch are handled.
    Handle(u64, Vec<Number>),
    Disturb(Disturbance),
}

/// A request on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Sent {
    request: u64,
    lane: Lane,
    connection: u64,
}

#[derive(Clone, Debug)]
struct Arrival {
    sent: Sent,
    /// Incarnations of both nodes.
    from: u64,
    to: u64,
    head: Head,
    payload: Bytes,
    /// The connection broke, and the message arrives after all.
    is_straggler: bool,
}

pub(super) struct World {
    rng: fastrand::Rng,
    now: Micros,
    schedule: Schedule<Event>,
    connections: [Connection; 2],
    a: SendingNode,
    b: ReceivingNode,
    terms: ChannelTerms,
    record: Record,
}

impl World {
    pub(super) fn new(seed: u64, terms: ChannelTerms) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let connections = [Connection::new(&mut rng), Connection::new(&mut rng)];
        let mut world = Self {
            now: 0,
            schedule: Schedule::new(),
            connections,
            a: SendingNode::new(terms, &mut rng),
            b: ReceivingNode::new(terms, &mut rng),
            terms,
            record: Record::default(),
            rng,
        };
        world.record.is_slow = world.connections[Lane::Publishes as usize].is_slow();
        world.schedule.at(MS, Event::Turn);
        world.plan_disturbances();
        world
    }

    pub(super) fn run(mut self) -> Result<Counts, String> {
        while let Some((at, event)) = self.schedule.next() {
            if at > END {
                break;
            }
            self.now = at;
            // A paused node does not notice anything until it continues.
            let paused_until = match &event {
                Event::Arrival(_) | Event::Handle(..) => self.b.paused_until,
                Event::Disturb(_) => 0,
                _ => self.a.paused_until,
            };
            if paused_until > at {
                self.schedule.at(paused_until, event);
                continue;
            }
            self.perform(event)?;
        }
        self.a.check_end(self.now)?;
        let a = &self.a;
        self.record.check_ended(|channel| a.has_lost(channel))?;
        Ok(self.record.counts)
    }

    fn perform(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Turn => self.publish()?,
            Event::Tick => self.a.tick_at = Micros::MAX,
            Event::Arrival(arrival) => return self.arrive(*arrival),
            Event::Answer(sent, answer) => {
                if sent.connection == self.connections[sent.lane as usize].number {
                    self.handle_result(sent, Some(answer))?;
                }
            }
            Event::Failure(sent) => self.handle_result(sent, None)?,
            Event::Learn => self.open(),
            Event::Handle(incarnation, numbers) => return self.handle_all(incarnation, &numbers),
            Event::Disturb(disturbance) => self.disturb(disturbance),
        }
        self.send_all()
    }

    /// Puts a request on its connection.
    fn transmit(&mut self, sent: Sent, to: u64, transmission: Transmission) {
        let connection = &mut self.connections[sent.lane as usize];
        let timeout = self.a.clock.ms(self.now) + transmission.timeout_ms;
        let fails = self.a.clock.when(self.now, timeout);
        self.schedule.at(fails, Event::Failure(sent));
        let bytes = 100 + transmission.payload.len();
        let Some(arrives) = connection.send(self.now, Way::There, bytes, &mut self.rng) else {
            return;
        };
        let arrival = Arrival {
            sent,
            from: self.a.incarnation,
            to,
            head: transmission.head,
            payload: transmission.payload,
            is_straggler: false,
        };
        self.schedule.at(arrives, Event::Arrival(Box::new(arrival)));
    }

    fn arrive(&mut self, mut arrival: Arrival) -> Result<(), String> {
        let sent = arrival.sent;
        let is_broken = sent.connection != self.connections[sent.lane as usize].number;
        if is_broken && !arrival.is_straggler {
            arrival.is_straggler = true;
            if let Some(at) = Connection::straggle(self.now, &mut self.rng) {
                self.schedule.at(at, Event::Arrival(Box::new(arrival)));
            }
            return Ok(());
        }
        if arrival.to != self.b.incarnation {
            // The handshake of links refuses messages for an earlier incarnation.
            self.schedule.at(self.now + MS, Event::Failure(sent));
            return Ok(());
        }
        let Some(answer) = self.receive(&arrival)? else {
            self.schedule.at(self.now + MS, Event::Failure(sent));
            return Ok(());
        };
        let connection = &mut self.connections[sent.lane as usize];
        if !is_broken && let Some(at) = connection.send(self.now, Way::Back, 50, &mut self.rng) {
            self.schedule.at(at, Event::Answer(sent, answer));
        }
        Ok(())
    }
}
