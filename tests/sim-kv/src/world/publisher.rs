//! The links between the publisher and the nodes. They keep the order of frames. A link may break,
//! and a frame that was under way may still arrive, long after its sender gave it up.

use std::time::Duration;

use bifrust_kv::sender::{Answer, Effect, Found, Frame};
use bifrust_kv::{ExecuteError, RangeId};
use bytes::Bytes;

use super::{Event, HEALED_WITHIN, World};
use crate::check::Broken;
use crate::publisher::Reply;

/// What happens between the publisher and the nodes.
pub(super) enum Mail {
    /// The publisher has new messages.
    Publish,
    /// The publisher's sender wanted to be woken.
    Wake,
    /// A node is asked for the range of a key.
    Find { node: usize, key: Bytes },
    /// It has answered.
    Found {
        node: usize,
        key: Bytes,
        found: Option<Found>,
    },
    /// A frame reaches a node.
    Frame {
        node: usize,
        number: u64,
        frame: Frame,
    },
    /// The answer reaches the publisher, or it stops waiting.
    Answer { number: u64, answer: Answer<Reply> },
}

impl Mail {
    /// The node that handles this.
    pub(super) fn node(&self) -> Option<usize> {
        match self {
            Self::Find { node, .. } | Self::Frame { node, .. } => Some(*node),
            _ => None,
        }
    }

    /// A number for the trace.
    pub(super) fn number(&self) -> u64 {
        match self {
            Self::Frame { number, .. } | Self::Answer { number, .. } => *number,
            Self::Found { found, .. } => found.as_ref().map_or(0, |found| found.range.0),
            _ => 0,
        }
    }
}

/// A frame that a node has answered.
pub(crate) struct Answered {
    node: usize,
    number: u64,
    range: RangeId,
    answer: Answer<Reply>,
}

impl World {
    pub(super) fn handle_mail(&mut self, mail: Mail) -> Result<(), Broken> {
        match mail {
            Mail::Publish => self.publish(),
            Mail::Wake => {}
            Mail::Find { node, key } => {
                let found = self.find(node, &key);
                let way = Duration::from_micros(self.rng.u64(50..1_000));
                self.after(way, Event::Mail(Mail::Found { node, key, found }));
                return Ok(());
            }
            Mail::Found { node, key, found } => {
                let node = self.nodes[node].id;
                if let Some(publisher) = &mut self.publisher {
                    publisher.sender.handle_found(node, &key, found);
                }
            }
            Mail::Frame {
                node,
                number,
                frame,
            } => return self.receive_frame(node, number, frame),
            Mail::Answer { number, answer } => {
                if let Some(publisher) = &mut self.publisher
                    && let Some((node, frame)) = publisher.frames.remove(&number)
                {
                    let node = self.nodes[node].id;
                    publisher.sender.handle_answer(node, &frame, answer);
                }
            }
        }
        self.run_sender()
    }

    fn publish(&mut self) {
        let Some(publisher) = &mut self.publisher else {
            return;
        };
        if self.now >= self.plan.quiet {
            return;
        }
        let mut pause = Duration::from_millis(self.rng.u64(1..2_000));
        match self.plan.naps.end(self.now) {
            Some(end) => pause += end - self.now,
            None => publisher.publish(self.now, &mut self.rng),
        }
        self.after(pause, Event::Mail(Mail::Publish));
    }

    /// Gives the sender its turn.
    fn run_sender(&mut self) -> Result<(), Broken> {
        let Some(mut publisher) = self.publisher.take() else {
            return Ok(());
        };
        let nodes: Vec<_> = self.nodes.iter().map(|node| node.id).collect();
        let place = |id| nodes.iter().position(|node| *node == id).unwrap_or(0);
        let healed = self.plan.calm + HEALED_WITHIN;
        for effect in publisher.sender.turn(publisher.instant(self.now), &nodes) {
            match effect {
                Effect::Find(node, key) => {
                    let way = Duration::from_micros(self.rng.u64(50..1_000));
                    let node = place(node);
                    self.after(way, Event::Mail(Mail::Find { node, key }));
                }
                Effect::Send(node, frame, patience) => {
                    let node = place(node);
                    publisher.sent += 1;
                    publisher
                        .frames
                        .insert(publisher.sent, (node, frame.clone()));
                    let arrival = &mut publisher.arrivals[node];
                    self.send_frame(node, publisher.sent, frame, patience, arrival);
                }
                Effect::Answer(token, outcome) => {
                    let is_acknowledged = publisher.answered(token, outcome, healed)?;
                    self.report.writes += u64::from(is_acknowledged);
                }
            }
        }
        let wakes = publisher.sender.wakes_at().map(|at| publisher.moment(at));
        if let Some(at) = wakes.filter(|at| {
            publisher
                .wakes
                .is_none_or(|next| *at < next || next <= self.now)
        }) {
            publisher.wakes = Some(at);
            self.after(at.saturating_sub(self.now), Event::Mail(Mail::Wake));
        }
        self.publisher = Some(publisher);
        Ok(())
    }

    fn send_frame(
        &mut self,
        node: usize,
        number: u64,
        frame: Frame,
        patience: Duration,
        arrival: &mut Duration,
    ) {
        let weather = self.weather(self.nodes.len(), node);
        let lost = || {
            Event::Mail(Mail::Answer {
                number,
                answer: Answer::lost(),
            })
        };
        self.after(patience, lost());
        let delay = Duration::from_micros(self.rng.u64(50..weather.latest.as_micros() as u64));
        let frame = Mail::Frame {
            node,
            number,
            frame,
        };
        let breaks = self.now < self.plan.calm && self.rng.u8(0..50) == 0;
        if self.rng.f64() >= weather.loss && !breaks {
            *arrival = (self.now + delay).max(*arrival + Duration::from_nanos(1));
            return self.after(*arrival - self.now, Event::Mail(frame));
        }
        if self.rng.bool() {
            // The link breaks, which its sender notices at once.
            self.after(delay, lost());
        }
        if self.rng.bool() {
            let late = Duration::from_millis(self.rng.u64(1..8_000));
            self.after(late, Event::Mail(frame));
        }
    }

    /// The range of a key, as the node knows it.
    fn find(&self, node: usize, key: &[u8]) -> Option<Found> {
        let life = self.nodes[node].life.as_ref()?;
        let doors = life.doors();
        let is_here = |(range, _): &(&RangeId, _)| {
            let bounds = life.core.bounds(**range);
            bounds.is_some_and(|bounds| bounds.contains(key))
        };
        let range = *doors.iter().find(is_here)?.0;
        Some(Found {
            range,
            bounds: life.core.bounds(range)?,
            leader: self.leader_of(node, range),
        })
    }

    /// The node that leads the range, as far as this one knows.
    pub fn leader_of(&self, node: usize, range: RangeId) -> Option<bifrust_model::NodeId> {
        let core = &self.nodes[node].life.as_ref()?.core;
        let leader = core.status(range)?.leader?;
        let mut replicas = core.replicas(range).into_iter();
        replicas.find(|one| one.id == leader).map(|one| one.node)
    }

    fn receive_frame(&mut self, node: usize, number: u64, frame: Frame) -> Result<(), Broken> {
        let range = frame.range;
        let answered = move |answer| Answered {
            node,
            number,
            range,
            answer,
        };
        let doors = self.nodes[node].life.as_ref().map(|life| life.doors());
        let Some(door) = doors.as_ref().and_then(|doors| doors.get(&range)) else {
            let refused = frame.commands.iter().map(|_| Err(ExecuteError::Stopping));
            let refused = Answer {
                outcomes: refused.collect(),
                ..Answer::lost()
            };
            drop(doors);
            self.answer_frame(answered(refused));
            return Ok(());
        };
        let all = self.answered_frames.clone();
        let done = move |answer| {
            let mut all = all.lock();
            all.push(answered(answer));
        };
        door.write_frame(frame.commands, Box::new(done));
        drop(doors);
        if let Some(life) = &mut self.nodes[node].life {
            life.core.handle_arrivals(range);
        }
        self.turns(node)
    }

    /// Sends the answers of nodes to the publisher.
    pub(super) fn take_frames(&mut self) {
        let all = std::mem::take(&mut *self.answered_frames.lock());
        for answered in all {
            self.answer_frame(answered);
        }
    }

    fn answer_frame(&mut self, answered: Answered) {
        let Answered {
            node,
            number,
            range,
            mut answer,
        } = answered;
        let weather = self.weather(node, self.nodes.len());
        let breaks = self.now < self.plan.calm && self.rng.u8(0..50) == 0;
        if self.rng.f64() < weather.loss || breaks {
            return; // The publisher stops waiting at some time.
        }
        answer.leader = self.leader_of(node, range);
        let delay = Duration::from_micros(self.rng.u64(50..weather.latest.as_micros() as u64));
        self.after(delay, Event::Mail(Mail::Answer { number, answer }));
    }
}
