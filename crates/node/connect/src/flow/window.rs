//! The messages that a flow has received and not acknowledged, and what it has to do with them next. No socket, no clock.
//!
//! A refusal does not say who is at fault: a wrong rule or schema refuses every message with the same error as one bad
//! message causes. So a refused message is condemned only if the target has accepted another message since its first
//! refusal, and then refuses it again. Until then it is held, and the messages behind it are tried.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::rc::Rc;

use crate::targets::Verdict;

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// It has to be tried.
    Open,
    /// The target has refused it for this reason, and has accepted nothing since.
    Held(Rc<str>),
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
            self.width = usize::MAX;
        }
        self.bytes += weight;
        self.entries.push_back(Entry {
            item,
            weight,
            state: State::Open,
            suspected_at: None,
        });
        self.entries.len() - 1
    }

    /// The message needs nothing but its acknowledgement.
    pub(super) fn finish(&mut self, at: usize) {
        self.entries[at].state = State::Done;
    }

    /// The message becomes a dead letter without a further attempt.
    pub(super) fn condemn(&mut self, at: usize, why: Rc<str>) {
        self.entries[at].state = State::Condemned(why);
    }

    /// The indexes of the messages to try now, oldest first; none if all are held, condemned or done.
    pub(super) fn next(&self, messages_max: usize, bytes_max: usize) -> Vec<usize> {
        let (mut part, mut bytes) = (Vec::new(), 0);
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
        for (at, verdict) in part.iter().zip(verdicts) {
            let entry = &mut self.entries[*at];
            entry.state = match verdict {
                Verdict::Accepted => {
                    self.acceptances += 1;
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
            };
        }
        if verdicts.contains(&Verdict::RefusedWithOthers) {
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

    fn reopen_held(&mut self) {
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
        // A prime step reaches all messages, and gets past a long run of bad ones soon.
        let other = (self.turn.wrapping_mul(40_009)).checked_rem(held.len());
        let condemned = self
            .entries
            .iter()
            .position(|it| matches!(it.state, State::Condemned(_)) && it.suspected_at.is_some());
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
