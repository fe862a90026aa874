//! The messages that a flow has received and not acknowledged, and what it has to do with them next. No socket, no clock.
//!
//! A refusal does not say who is at fault: a wrong rule or schema refuses every message with the same error as one bad
//! message causes. So a refused message is condemned only if the target has accepted another message since its first
//! refusal, and then refuses it again. Until then it is held, and the messages behind it are tried.
//!
//! A failure, unlike a refusal, usually means an outage, which must neither reorder nor condemn messages. So the window
//! pauses after a message has failed alone, and tries later messages only directly after that message has failed again.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::rc::Rc;

use crate::targets::Verdict;

/// A message is condemned when it has failed alone this often after the target had accepted another message.
const STRIKES_MAX: u8 = 3;

/// From this retry on, which takes about 1.5 s, up to [`PROBES`] later messages are tried after a failing message.
const PROBE_FROM: usize = 4;
const PROBES: usize = 3;

/// From this retry on, which takes about 35 s, every fourth retry of a failing message begins with a rehearsal.
const REHEARSAL_FROM: usize = 12;

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// It has to be tried.
    Open,
    /// The target has refused it for this reason, and has accepted nothing since.
    Held(Rc<str>),
    /// It has failed alone, and the target has accepted nothing since.
    Failing,
    /// It has to become a dead letter, with this reason.
    Condemned(Rc<str>),
    /// It may be acknowledged.
    Done,
}

struct Entry<T> {
    item: T,
    weight: usize,
    state: State,
    /// The value of [`Window::acceptances`] when the target first refused it, alone or with others.
    suspected_at: Option<u64>,
    /// The value of [`Window::acceptances`] when it last failed alone.
    failed_at: Option<u64>,
    /// See [`STRIKES_MAX`].
    strikes: u8,
}

pub(super) struct Window<T> {
    entries: VecDeque<Entry<T>>,
    bytes: usize,
    /// Rises whenever the target accepts something.
    acceptances: u64,
    /// Maximum number of messages in the next attempt. Halving it isolates a message that takes its batch along.
    width: usize,
    /// Counts the retries, so that each one tries another held message.
    turn: usize,
    /// Whether the target has accepted a message since [`Self::condemn_lone`] last condemned one.
    has_credit: bool,
    /// The number of messages that may still fail before the window pauses until the next retry.
    failures_left: usize,
    /// The number of retries of failing messages since the target last accepted a message.
    retries: usize,
}

impl<T> Default for Window<T> {
    fn default() -> Self {
        Self {
            entries: VecDeque::new(),
            bytes: 0,
            acceptances: 0,
            width: usize::MAX,
            turn: 0,
            has_credit: true,
            failures_left: 1,
            retries: 0,
        }
    }
}

impl<T> Window<T> {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn item(&self, at: usize) -> &T {
        &self.entries[at].item
    }

    /// Adds the newest message, and returns its index.
    pub(super) fn push(&mut self, item: T, weight: usize) -> usize {
        if self.entries.is_empty() {
            (self.width, self.failures_left, self.retries) = (usize::MAX, 1, 0);
        } else if self.retries > 0 {
            // The outage may have ended, so the failing message has to go first.
            self.failures_left = 0;
        }
        self.bytes += weight;
        self.entries.push_back(Entry {
            item,
            weight,
            state: State::Open,
            suspected_at: None,
            failed_at: None,
            strikes: 0,
        });
        self.entries.len() - 1
    }

    /// The message needs nothing but its acknowledgement.
    pub(super) fn finish(&mut self, at: usize) {
        self.entries[at].state = State::Done;
        if self.entries[at].failed_at.is_some() {
            self.reopen_failing();
        }
    }

    /// The message becomes a dead letter without a further attempt.
    pub(super) fn condemn(&mut self, at: usize, why: Rc<str>) {
        self.entries[at].state = State::Condemned(why);
    }

    /// The indexes of the messages to try now, oldest first; none if no message is open, or during a pause.
    pub(super) fn next(&self, messages_max: usize, bytes_max: usize) -> Vec<usize> {
        let (mut part, mut bytes) = (Vec::new(), 0);
        if self.failures_left == 0 {
            return part;
        }
        let open = (self.entries.iter().enumerate()).filter(|(_, it)| it.state == State::Open);
        for (at, entry) in open.take(messages_max.min(self.width)) {
            bytes += entry.weight;
            if bytes > bytes_max && !part.is_empty() {
                break;
            }
            part.push(at);
        }
        part
    }

    /// Takes the verdicts for the messages that [`Self::next`] has chosen.
    pub(super) fn record(&mut self, part: &[usize], verdicts: &[Verdict]) {
        let before = self.acceptances;
        let mut recovered = None;
        for (at, verdict) in part.iter().zip(verdicts) {
            let entry = &mut self.entries[*at];
            entry.state = match verdict {
                Verdict::Accepted => {
                    self.acceptances += 1;
                    if entry.failed_at.is_some() {
                        recovered.get_or_insert(*at);
                    }
                    State::Done
                }
                Verdict::Sent | Verdict::Expired | Verdict::Dropped => State::Done,
                Verdict::RefusedWithOthers => {
                    entry.suspected_at.get_or_insert(self.acceptances);
                    State::Open
                }
                // Acceptances of the same attempt do not count: the target may have been corrected in between.
                Verdict::Refused(why)
                    if *entry.suspected_at.get_or_insert(self.acceptances) < before =>
                {
                    State::Condemned(why.clone())
                }
                Verdict::Refused(why) => State::Held(why.clone()),
                Verdict::Failed(_) if part.len() > 1 => State::Open,
                Verdict::Failed(why) => {
                    if entry
                        .failed_at
                        .replace(before)
                        .is_some_and(|it| it < before)
                    {
                        entry.strikes = entry.strikes.saturating_add(1);
                        // The target works, so further bad messages need no pause.
                        self.failures_left += 1;
                    } else {
                        self.failures_left -= 1;
                    }
                    if entry.strikes < STRIKES_MAX {
                        State::Failing
                    } else {
                        State::Condemned(why.clone())
                    }
                }
            };
        }
        if let Some(at) = recovered {
            // The target has failed for a good message, so the failures behind that message prove nothing either.
            for entry in self.entries.range_mut(at..) {
                (entry.failed_at, entry.strikes) = (None, 0);
            }
        }
        let narrows = |it: &Verdict| matches!(it, Verdict::RefusedWithOthers | Verdict::Failed(_));
        if verdicts.iter().any(narrows) {
            self.width = (part.len() / 2).max(1);
        } else if self.acceptances > before {
            self.width = self.width.saturating_mul(2);
        }
        if self.acceptances > before {
            self.reopen_held();
        }
    }

    /// The target has accepted a message that is not in the window.
    pub(super) fn note_acceptance(&mut self) {
        self.acceptances += 1;
        self.reopen_held();
    }

    /// The number of retries since the last acceptance; `None` unless a message is failing.
    pub(super) fn failing_retries(&self) -> Option<usize> {
        let is_failing = self.entries.iter().any(|it| it.state == State::Failing);
        is_failing.then_some(self.retries)
    }

    /// Whether the next retry should begin with a message that the target has accepted before. Later messages cannot
    /// get through if there are none, or if the failing message takes the target down each time.
    pub(super) fn needs_rehearsal(&self) -> bool {
        self.failing_retries()
            .is_some_and(|it| it >= REHEARSAL_FROM && it.is_multiple_of(4))
    }

    fn reopen_failing(&mut self) {
        for entry in &mut self.entries {
            if entry.state == State::Failing {
                entry.state = State::Open;
            }
        }
    }

    /// Reopens the oldest failing message. The probes are the untried messages, and then the failing ones in turn.
    fn retry_failing(&mut self) {
        let is_failing = |at: &usize| self.entries[*at].state == State::Failing;
        let failing: Vec<_> = (0..self.len()).filter(is_failing).collect();
        self.retries = if failing.is_empty() {
            0
        } else {
            self.retries + 1
        };
        self.failures_left = if self.retries < PROBE_FROM {
            1
        } else {
            1 + PROBES
        };
        let Some((oldest, others)) = failing.split_first() else {
            return;
        };
        if self.entries.iter().all(|it| it.state != State::Open)
            && let Some(turn) = self.turn.checked_rem(others.len())
        {
            self.entries[others[turn]].state = State::Open;
        }
        self.entries[*oldest].state = State::Open;
    }

    fn reopen_held(&mut self) {
        (self.failures_left, self.retries) = (1, 0);
        self.reopen_failing();
        self.has_credit = true;
        for entry in &mut self.entries {
            if matches!(entry.state, State::Held(_)) && entry.suspected_at < Some(self.acceptances)
            {
                entry.state = State::Open;
            }
        }
    }

    fn held_indexes(&self) -> impl Iterator<Item = usize> {
        (0..self.len()).filter(|at| matches!(self.entries[*at].state, State::Held(_)))
    }

    /// The number of held messages, and why the oldest one was refused.
    pub(super) fn held(&self) -> Option<(usize, &str)> {
        let why = self.entries.iter().find_map(|it| match &it.state {
            State::Held(why) => Some(&**why),
            _ => None,
        })?;
        Some((self.held_indexes().count(), why))
    }

    /// Lets the oldest held message be tried again, which keeps the order if the mistake was corrected. Another one is
    /// tried too, because the oldest may be a bad message. So is the oldest condemned message, as no session has kept its
    /// dead letter.
    pub(super) fn retry(&mut self) {
        let held: Vec<_> = self.held_indexes().collect();
        self.turn += 1;
        self.retry_failing();
        // A prime step reaches all messages, and gets past a long run of bad ones soon.
        let other = (self.turn.wrapping_mul(40_009)).checked_rem(held.len());
        let condemned = self.entries.iter().position(|it| {
            matches!(it.state, State::Condemned(_)) && it.suspected_at.or(it.failed_at).is_some()
        });
        for at in [held.first().copied(), other.map(|at| held[at]), condemned]
            .into_iter()
            .flatten()
        {
            self.entries[at].state = State::Open;
        }
        self.width = 1;
    }

    /// Condemns a message that is held alone, so that one bad message does not keep a quiet route from being ready. A
    /// mistake that hits every message causes at most one such dead letter.
    pub(super) fn condemn_lone(&mut self) {
        if self.has_credit && self.held_indexes().count() == 1 {
            self.has_credit = false;
            self.condemn_held();
        }
    }

    pub(super) fn condemn_held(&mut self) {
        for entry in &mut self.entries {
            if let State::Held(why) = &entry.state {
                entry.state = State::Condemned(why.clone());
            }
        }
    }

    /// The index and the reason of each condemned message.
    pub(super) fn condemned(&self) -> Vec<(usize, Rc<str>)> {
        let reason = |(at, entry): (usize, &Entry<T>)| match &entry.state {
            State::Condemned(why) => Some((at, why.clone())),
            _ => None,
        };
        self.entries.iter().enumerate().filter_map(reason).collect()
    }

    /// Calls `visit` with each unfinished message that is older than the one with this index.
    pub(super) fn for_overtaken(&mut self, at: usize, visit: impl FnMut(&mut T)) {
        let earlier = self
            .entries
            .range_mut(..at)
            .filter(|it| it.state != State::Done);
        earlier.map(|it| &mut it.item).for_each(visit);
    }

    /// The messages that may be acknowledged. MQTT demands acknowledgements in order (MQTT-4.6.0-2).
    pub(super) fn done(&self) -> impl Iterator<Item = &T> {
        let done = self.entries.iter().take_while(|it| it.state == State::Done);
        done.map(|it| &it.item)
    }

    /// Drops the messages of [`Self::done`] in place, because moving them out costs a few percent of a route's CPU time.
    pub(super) fn remove_done(&mut self) {
        let count = self.done().count();
        self.bytes -= self
            .entries
            .range(..count)
            .map(|it| it.weight)
            .sum::<usize>();
        self.entries.drain(..count);
    }

    /// Removes the chosen messages, whatever their state.
    pub(super) fn forget(&mut self, is_forgotten: impl Fn(&T) -> bool) -> Vec<T> {
        if !self.entries.iter().any(|it| is_forgotten(&it.item)) {
            return Vec::new();
        }
        let (forgotten, kept): (VecDeque<_>, _) = self
            .entries
            .drain(..)
            .partition(|it| is_forgotten(&it.item));
        self.bytes = kept.iter().map(|it| it.weight).sum();
        self.entries = kept;
        forgotten.into_iter().map(|it| it.item).collect()
    }
}
