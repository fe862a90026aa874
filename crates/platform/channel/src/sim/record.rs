//! What was sent, and what became of it. Here the promises of a channel are checked.

use std::collections::BTreeMap;

use super::schedule::{MS, Micros, SECOND};
use super::seeds::Counts;
use crate::channel::Lane;
use crate::parcel::{Done, Outcome};
use crate::terms::Terms;

/// Maximum time until a control message is acknowledged while nothing disturbs the nodes.
const CONTROL_MAX: Micros = 250 * MS;

/// If the receiver and fast connections stood still for no longer than this in total, and kept their state, every
/// message that waited has arrived.
const SILENCE_MAX: Micros = 10 * SECOND;

/// The number of a parcel; later parcels have higher ones.
pub(super) type Number = u64;

#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) at: Micros,
    pub(super) lane: Lane,
    pub(super) tenant: u64,
    /// Which channel it was handed to.
    pub(super) channel: u64,
    /// Whether it waits for a node that does not answer.
    pub(super) waits: bool,
}

#[derive(Debug, Default)]
struct Fate {
    /// For how long the sender had stood still before.
    paused_before: Micros,
    handled: Option<Micros>,
    ended: Option<Outcome>,
}

#[derive(Debug, Default)]
pub(super) struct Record {
    sent: Vec<(Sent, Fate)>,
    /// The last parcel that was handled of each channel, lane and tenant.
    last: BTreeMap<(u64, Lane, u64), Number>,
    /// For how long the sender has stood still in total.
    pub(super) paused: Micros,
    /// Longest time for which the sender has stood still without interruption. After more than ten seconds, it may have
    /// closed its clients and dropped their messages.
    pub(super) longest_pause: Micros,
    /// For how long the receiver and the connections have stood still in total.
    pub(super) silent: Micros,
    /// When the sender last got a message of the other node itself.
    pub(super) heard: Micros,
    /// Whether a node has lost the state of a channel.
    pub(super) is_forgotten: bool,
    /// Whether the connection of the publishes carries less than is sent.
    pub(super) is_slow: bool,
    /// The nodes and their connections have worked without a fault since then.
    pub(super) calm_since: Micros,
    pub(super) counts: Counts,
}

impl Record {
    pub(super) fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    pub(super) fn send(&mut self, sent: Sent) -> Number {
        let fate = Fate {
            paused_before: self.paused,
            ..Fate::default()
        };
        self.sent.push((sent, fate));
        self.sent.len() as Number - 1
    }

    /// The receiver handles a parcel.
    pub(super) fn handle(&mut self, now: Micros, number: Number) -> Result<(), String> {
        let (sent, fate) = &mut self.sent[number as usize];
        if let Some(before) = fate.handled.replace(now) {
            return Err(format!(
                "{now}: the receiver handled message {number} twice, the first time at {before}"
            ));
        }
        if let Some(outcome) = fate.ended {
            return Err(format!(
                "{now}: the receiver handled message {number} after the sender got its result: {outcome:?}"
            ));
        }
        let terms = Terms::PUBLISHES;
        // Those that wait are as old as the sender has not heard of the other node, and a time limit.
        let (waits_ms, since) = if sent.waits {
            (terms.waits_ms, sent.at.max(self.heard))
        } else {
            (0, sent.at)
        };
        let limit_ms = terms.queued_max_ms + terms.down_after_ms + waits_ms;
        let limit = limit_ms * MS * 100 / (100 - u64::from(terms.drift_percent));
        if now > since + limit + self.paused - fate.paused_before {
            return Err(format!(
                "{now}: the receiver handled message {number} after its deadline: {sent:?}"
            ));
        }
        if now > sent.at + terms.down_after_ms * MS {
            *self.counts.entry("arrived").or_default() += 1;
        }
        let of = (sent.channel, sent.lane, sent.tenant);
        match self.last.insert(of, number) {
            Some(last) if last > number => Err(format!(
                "{now}: the receiver handled message {number} after the later message {last}: {sent:?}"
            )),
            _ => Ok(()),
        }
    }

    /// The sender is told how a parcel has ended.
    pub(super) fn end(&mut self, now: Micros, done: &Done<Number>) -> Result<(), String> {
        let outcome = done.outcome;
        self.count(outcome.name());
        let number = done.waiter;
        let (sent, fate) = &mut self.sent[number as usize];
        if let Some(before) = fate.ended.replace(outcome) {
            return Err(format!(
                "{now}: the sender got two results for message {number}: {before:?}, {outcome:?}"
            ));
        }
        if outcome == Outcome::Handled && fate.handled.is_none() {
            return Err(format!(
                "{now}: the sender got an acknowledgement for message {number}, but the receiver did not handle it"
            ));
        }
        let is_calm = sent.at > self.calm_since + 5 * SECOND;
        let is_slow = outcome != Outcome::Handled || now > sent.at + CONTROL_MAX;
        if sent.lane == Lane::Control && is_calm && is_slow {
            return Err(format!(
                "{now}: a control message was delayed: {sent:?}, {outcome:?}"
            ));
        }
        Ok(())
    }

    /// Long after the last fault, the sender knows the end of each parcel of a channel that still exists.
    pub(super) fn check_ended(&self, is_lost: impl Fn(u64) -> bool) -> Result<(), String> {
        let mut sent = self.sent.iter().enumerate();
        if let Some((number, (sent, _))) =
            sent.find(|(_, (sent, fate))| fate.ended.is_none() && !is_lost(sent.channel))
        {
            return Err(format!(
                "the sender never got a result for message {number}: {sent:?}"
            ));
        }
        let stood_still = self.silent.max(self.longest_pause) > SILENCE_MAX;
        if self.is_forgotten || self.is_slow || stood_still {
            return Ok(());
        }
        let mut sent = self.sent.iter().enumerate();
        match sent.find(|(_, (sent, fate))| {
            let is_dropped = !matches!(fate.ended, Some(Outcome::Handled | Outcome::Full));
            sent.waits && is_dropped && fate.handled.is_none()
        }) {
            Some((number, (sent, fate))) => Err(format!(
                "message {number} did not arrive, although the other node was back in time: {sent:?} {fate:?}"
            )),
            None => Ok(()),
        }
    }
}
