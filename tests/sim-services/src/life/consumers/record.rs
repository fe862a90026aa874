//! What producers and workers have seen, and what must hold for it.
//!
//! | Check | Seeds |
//! |---|---|
//! | A worker finishes each acknowledged message, unless it was sent with QoS 2 to a session that never returned | all |
//! | At most one session gets a message with QoS 2, and takes it for new only once | all |
//! | In the ordered group, a message is first delivered before those that were published after its acknowledgement | all |
//! | In the ordered group, two connected workers never have messages of one producer at once | calm |
//! | No worker is idle while a message of the other group waits | calm |

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use bifrust_mqtt_codec::Qos;
use bifrust_sim_kv::Broken;

use super::ORDERED;
use crate::Summary;

/// How long a worker may be idle while a message waits. A right needs a second to return, and a split another one.
const IDLE_MAX: Duration = Duration::from_millis(2_500);

/// One of the client ids that a worker has over time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Session {
    pub(super) worker: u8,
    pub(super) generation: u32,
}

impl fmt::Display for Session {
    /// The first digit puts the sessions between the keys at which ranges are split.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-worker-{}", 2 * self.worker, self.generation)
    }
}

#[derive(Default)]
pub(super) struct Message {
    pub(super) producer: u8,
    pub(super) group: u8,
    /// Whether it is published with QoS 2. Otherwise a repeated publish can store it twice.
    pub(super) is_once: bool,
    pub(super) published_at: Duration,
    /// The earliest time that a node can have given it, in milliseconds.
    pub(super) earliest_stamp_ms: u64,
    pub(super) acknowledged_at: Option<Duration>,
    is_sent: bool,
    /// The session that has got it with QoS 2, and whether its worker has read it.
    owner: Option<(Session, bool)>,
    /// The connected session that works on it.
    holder: Option<Session>,
    is_finished: bool,
}

#[derive(Default)]
pub(super) struct Record {
    pub(super) now: Duration,
    pub(super) summary: ConsumerSummary,
    is_calm: bool,
    /// The time of the slowest node, in milliseconds.
    pub(super) node_time_ms: u64,
    pub(super) messages: Vec<Message>,
    /// The acknowledged messages of the `$share` group that no worker has got, with the time of their acknowledgement.
    waiting: BTreeMap<u32, Duration>,
    /// For each producer, when the newest delivered message of the ordered group was published.
    newest: BTreeMap<u8, Duration>,
    abandoned: BTreeSet<Session>,
}

impl Record {
    pub(super) fn new(is_calm: bool, has_mistakes: bool) -> Self {
        Self {
            is_calm,
            summary: ConsumerSummary {
                has_mistakes,
                ..ConsumerSummary::default()
            },
            ..Self::default()
        }
    }

    pub(super) fn publish(&mut self, producer: u8, group: u8, qos: Qos) -> u32 {
        self.messages.push(Message {
            producer,
            group,
            published_at: self.now,
            is_once: qos == Qos::ExactlyOnce,
            earliest_stamp_ms: self.node_time_ms,
            ..Message::default()
        });
        self.messages.len() as u32 - 1
    }

    pub(super) fn acknowledge(&mut self, number: u32) {
        let message = &mut self.messages[number as usize];
        self.summary.messages += u64::from(message.acknowledged_at.is_none());
        message.acknowledged_at.get_or_insert(self.now);
        if message.group != ORDERED && !message.is_sent {
            self.waiting.entry(number).or_insert(self.now);
        }
    }

    /// The broker has written a message to a connection.
    pub(super) fn send(&mut self, session: Session, number: u32, qos: Qos) -> Result<(), Broken> {
        let message = &mut self.messages[number as usize];
        message.is_sent = true;
        self.waiting.remove(&number);
        if qos == Qos::ExactlyOnce {
            let (owner, _) = *message.owner.get_or_insert((session, false));
            if owner != session {
                return Err((
                    "QoS 2 reaches one member",
                    format!("{owner} and {session} get {number}"),
                ));
            }
        }
        Ok(())
    }

    /// A worker has read a message. `is_known`: its packet identifier shows the worker that it has the message already.
    pub(super) fn deliver(
        &mut self,
        session: Session,
        number: u32,
        qos: Qos,
        (dup, is_known): (bool, bool),
    ) -> Result<(), Broken> {
        let is_first = !self.messages[number as usize].is_sent && !dup;
        self.send(session, number, qos)?;
        let message = &mut self.messages[number as usize];
        if let Some((_, was_read)) = message.owner.as_mut().filter(|_| qos == Qos::ExactlyOnce)
            && std::mem::replace(was_read, true)
            && !is_known
        {
            return Err((
                "QoS 2 arrives once",
                format!("{session} gets {number} again"),
            ));
        }
        message.holder = Some(session);
        if message.group == ORDERED && is_first {
            self.check_order(session, number)?;
        }
        Ok(())
    }

    fn check_order(&mut self, session: Session, number: u32) -> Result<(), Broken> {
        let message = &self.messages[number as usize];
        let newest = self.newest.entry(message.producer).or_default();
        if message.acknowledged_at.is_some_and(|at| at < *newest) {
            return Err((
                "order",
                format!("{session} gets {number} after a message that was published at {newest:?}"),
            ));
        }
        *newest = message.published_at.max(*newest);
        // A QoS 2 message that its returning member repeats has stopped holding up the others.
        let is_rival = |other: &&Message| {
            (other.group, other.producer) == (ORDERED, message.producer)
                && other.owner.is_none()
                && other.holder.is_some_and(|it| it != session)
        };
        match self.messages.iter().find(is_rival).and_then(|it| it.holder) {
            Some(other) if self.is_calm => Err((
                "one member for each publisher",
                format!("{session} gets {number} while {other} works"),
            )),
            _ => Ok(()),
        }
    }

    pub(super) fn finish(&mut self, session: Session, number: u32) {
        let message = &mut self.messages[number as usize];
        message.holder.take_if(|holder| *holder == session);
        message.is_finished = true;
    }

    pub(super) fn disconnect(&mut self, session: Session) {
        for message in &mut self.messages {
            self.summary.interrupted +=
                u64::from(message.holder.take_if(|it| *it == session).is_some());
        }
    }

    pub(super) fn abandon(&mut self, session: Session) {
        self.abandoned.insert(session);
    }

    pub(super) fn check_idle(&self, session: Session, since: Duration) -> Result<(), Broken> {
        match self.waiting.first_key_value() {
            Some((number, at)) if self.is_calm && since.max(*at) + IDLE_MAX < self.now => Err((
                "no member is idle",
                format!("{session} is idle since {since:?}, and {number} waits since {at:?}"),
            )),
            _ => Ok(()),
        }
    }

    pub(super) fn check_end(&self) -> Result<ConsumerSummary, Broken> {
        let mut summary = self.summary;
        for (number, message) in self.messages.iter().enumerate() {
            if message.acknowledged_at.is_none() || message.is_finished {
                continue;
            }
            if !message
                .owner
                .is_some_and(|(owner, _)| self.abandoned.contains(&owner))
            {
                return Err((
                    "no message is lost",
                    format!("no worker has finished {number} of group {}", message.group),
                ));
            }
            summary.abandoned += 1;
        }
        Ok(summary)
    }
}

/// What happened in one seed of consumers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConsumerSummary {
    /// Seeds with mistakes have other scenarios than the rest.
    has_mistakes: bool,
    messages: u64,
    interrupted: u64,
    abandoned: u64,
    pub(super) repeats: u64,
    pub(super) new_ids: u64,
    pub(super) changed_rights: u64,
    pub(super) set_aside: u64,
    pub(super) timeouts: u64,
    pub(super) rewinds: u64,
    pub(super) purges: u64,
}

/// How often each scenario has occurred in many seeds of consumers.
pub type ConsumerHistogram = crate::life::summary::Counts<ConsumerSummary>;

impl ConsumerHistogram {
    /// Adds a seed.
    pub fn add(&mut self, seen: &Summary) {
        let own = seen.consumers;
        self.add_counts(&[
            ("acknowledged messages", own.messages),
            ("crashes", seen.crashes),
            ("splits of ranges", seen.splits),
        ]);
        if own.has_mistakes {
            return self.add_counts(&[
                ("messages set aside", own.set_aside),
                ("members that exceeded the time limit", own.timeouts),
                ("rewinds", own.rewinds),
                ("purges", own.purges),
            ]);
        }
        self.add_counts(&[
            ("messages whose worker left", own.interrupted),
            ("messages repeated with DUP", own.repeats),
            (
                "QoS 2 messages of sessions that never returned",
                own.abandoned,
            ),
            ("new client ids", own.new_ids),
            ("changes of rights", own.changed_rights),
        ]);
    }
}
