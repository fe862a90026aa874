//! The sending node: publishers that flood the lane, others, and control messages.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut as _, BytesMut};

use super::{Event, SENDING_ENDS, Sent, World};
use crate::channel::{Channel, ChannelMemory, ChannelTerms, Lane};
use crate::parcel::{Done, Parcel};
use crate::sender::TransmissionId;
use crate::sim::clock::Clock;
use crate::sim::record::{self, Number};
use crate::sim::schedule::{MS, Micros};
use crate::wire::Answer;

const MEMORY: usize = 4 << 20;
const TENANTS: u64 = 6;
/// This tenant floods the lane, and does not wait when it should.
const FLOODING: u64 = 1;

pub(super) struct SendingNode {
    pub(super) clock: Clock,
    pub(super) incarnation: u64,
    pub(super) paused_until: Micros,
    pub(super) paused_since: Micros,
    /// When the next [`Event::Tick`] comes.
    pub(super) tick_at: Micros,
    /// The newest channel, and earlier ones with messages whose end is not known.
    channels: Vec<Opened>,
    /// Number of channels of all incarnations.
    opened: u64,
    /// Channels whose messages were lost with their incarnation.
    lost: u64,
    /// Requests without a result, with the number of their channel.
    requests: BTreeMap<u64, (Sent, u64, TransmissionId)>,
    requested: u64,
    memory: ChannelMemory,
    waiting: BTreeSet<u64>,
}

struct Opened {
    number: u64,
    to: u64,
    channel: Channel<Number>,
}

impl SendingNode {
    pub(super) fn new(terms: ChannelTerms, rng: &mut fastrand::Rng) -> Self {
        let mut node = Self {
            clock: Clock::new(rng, terms.publishes.drift_percent),
            incarnation: 1,
            paused_until: 0,
            paused_since: 0,
            tick_at: Micros::MAX,
            channels: Vec::new(),
            opened: 0,
            lost: 0,
            requests: BTreeMap::new(),
            requested: 0,
            memory: ChannelMemory::divide(MEMORY),
            waiting: BTreeSet::new(),
        };
        node.open(terms, 1);
        node
    }

    fn open(&mut self, terms: ChannelTerms, to: u64) {
        self.opened += 1;
        self.channels.push(Opened {
            number: self.opened,
            to,
            channel: Channel::new(terms, &self.memory, self.opened),
        });
        self.waiting.clear();
    }

    /// Whether the messages of a channel were lost with the incarnation that sent them.
    pub(super) fn has_lost(&self, channel: u64) -> bool {
        channel <= self.lost
    }

    /// Checks that every parcel has an outcome, and that the memory of all parcels is free again.
    pub(super) fn check_end(&self, now: Micros) -> Result<(), String> {
        let used = self.memory.publishes.used() + self.memory.control.used();
        if used > 0 {
            return Err(format!(
                "{now}: the test ended, but the queues still use {used} bytes"
            ));
        }
        if self.waiting.is_empty() {
            return Ok(());
        }
        Err(format!(
            "{now}: the test ended, but these messages still wait: {:?}",
            self.waiting
        ))
    }
}

impl World {
    /// The sending node is started again, and has lost everything.
    pub(super) fn restart_sender(&mut self) {
        self.a.incarnation += 1;
        self.a.lost = self.a.opened;
        self.a.channels.clear();
        self.a.requests.clear();
        self.a.open(self.terms, self.b.incarnation);
    }

    /// Opens a new channel to the present incarnation of the other node, and closes the old one.
    pub(super) fn open(&mut self) {
        let mut done = Vec::new();
        for opened in &mut self.a.channels {
            opened.channel.close(&mut done);
        }
        self.a.open(self.terms, self.b.incarnation);
        for done in done {
            let ended = self.record.end(self.now, &done);
            ended.expect("what was never sent was not handled");
        }
    }

    /// What shards and services send in one turn.
    pub(super) fn publish(&mut self) -> Result<(), String> {
        if self.now >= SENDING_ENDS {
            return Ok(());
        }
        let pause = match self.rng.u8(0..100) {
            0 => self.rng.u64(500..3_000),
            _ => self.rng.u64(1..20),
        };
        self.schedule.at(self.now + pause * MS, Event::Turn);
        if self.rng.u8(0..4) == 0 {
            let bytes = self.rng.usize(8..500);
            self.push(Lane::Control, 0, bytes)?;
        }
        for _ in 0..self.rng.usize(0..4) {
            let tenant = self.rng.u64(FLOODING + 1..TENANTS);
            if !self.a.waiting.contains(&tenant) {
                let bytes = self.rng.usize(8..2_000);
                self.push(Lane::Publishes, tenant, bytes)?;
            }
        }
        for _ in 0..self.rng.usize(0..6) {
            let bytes = self.rng.usize(8..60_000);
            self.push(Lane::Publishes, FLOODING, bytes)?;
        }
        Ok(())
    }

    fn push(&mut self, lane: Lane, tenant: u64, bytes: usize) -> Result<(), String> {
        let (now, now_ms) = (self.now, self.a.clock.ms(self.now));
        let Some(opened) = self.a.channels.last_mut() else {
            return Ok(());
        };
        let waits = lane == Lane::Publishes && !tenant.is_multiple_of(3);
        let number = self.record.send(record::Sent {
            at: now,
            lane,
            tenant,
            channel: opened.number,
            waits,
        });
        let mut body = BytesMut::zeroed(bytes);
        (&mut body[..]).put_u64_le(number);
        let parcel = Parcel {
            tenant,
            messages: 1,
            body: body.freeze(),
            waits,
        };
        let mut done = Vec::new();
        let channel = &mut opened.channel;
        channel.push(now_ms, lane, parcel, number, &mut done);
        let is_patient = lane == Lane::Publishes && tenant != FLOODING;
        if is_patient && channel.lane(lane).must_wait(tenant) {
            self.a.waiting.insert(tenant);
        }
        self.end_all(done)
    }

    pub(super) fn handle_result(
        &mut self,
        sent: Sent,
        answer: Option<Answer>,
    ) -> Result<(), String> {
        let now_ms = self.a.clock.ms(self.now);
        let Some((_, number, id)) = self.a.requests.remove(&sent.request) else {
            return Ok(()); // it had a result before
        };
        let mut channels = self.a.channels.iter_mut();
        let mut done = Vec::new();
        if let Some(opened) = channels.find(|opened| opened.number == number) {
            let channel = &mut opened.channel;
            channel.handle_result(now_ms, sent.lane, id, answer, &mut done);
        }
        self.end_all(done)
    }

    pub(super) fn hear(&mut self) {
        let now_ms = self.a.clock.ms(self.now);
        if let Some(opened) = self.a.channels.last_mut()
            && self.a.paused_until <= self.now
        {
            self.record.count("heard");
            self.record.heard = self.now;
            opened.channel.handle_heard(now_ms);
        }
    }

    /// All requests of a lane fail soon, in any order.
    pub(super) fn fail_requests(&mut self, lane: usize) {
        for (sent, ..) in self.a.requests.values() {
            if sent.lane as usize == lane {
                let fails = self.now + self.rng.u64(0..50 * MS);
                self.schedule.at(fails, Event::Failure(*sent));
            }
        }
    }

    /// Sends what can be sent, and sets the timer.
    pub(super) fn send_all(&mut self) -> Result<(), String> {
        let now_ms = self.a.clock.ms(self.now);
        let (mut done, mut due_ms) = (Vec::new(), u64::MAX);
        for at in 0..self.a.channels.len() {
            let number = self.a.channels[at].number;
            while let Some((lane, transmission)) =
                self.a.channels[at].channel.poll(now_ms, &mut done)
            {
                self.a.requested += 1;
                let sent = Sent {
                    request: self.a.requested,
                    lane,
                    connection: self.connections[lane as usize].number,
                };
                let request = (sent, number, transmission.id);
                self.a.requests.insert(sent.request, request);
                self.transmit(sent, self.a.channels[at].to, transmission);
            }
            due_ms = due_ms.min(self.a.channels[at].channel.due_ms());
        }
        self.end_all(done)?;
        if let Some(newest) = self.a.channels.last_mut() {
            if newest.channel.lane(Lane::Publishes).has_relief() {
                self.a.waiting.clear();
                self.record.count("relieved");
            }
            let newest = newest.number;
            let is_needed = |opened: &Opened| opened.number == newest || !opened.channel.is_idle();
            self.a.channels.retain(is_needed);
        }
        if due_ms <= now_ms {
            return Err(format!(
                "{}: a timer is due again, although it was handled",
                self.now
            ));
        }
        if due_ms == u64::MAX {
            return Ok(());
        }
        let at = self.a.clock.when(self.now, due_ms);
        if at < self.a.tick_at {
            self.a.tick_at = at;
            self.schedule.at(at, Event::Tick);
        }
        Ok(())
    }

    fn end_all(&mut self, done: Vec<Done<Number>>) -> Result<(), String> {
        if self.a.memory.publishes.used() + self.a.memory.control.used() > MEMORY {
            return Err(format!("{}: the channels use too much memory", self.now));
        }
        let mut done = done.into_iter();
        done.try_for_each(|done| self.record.end(self.now, &done))
    }
}
