//! The receiving side of a lane.

use bifrust_planted::{channel::Fault, planted};

use crate::terms::Terms;
use crate::wire::{Answer, Head, NAMED_MAX};

/// The receiving side of a lane from one node.
///
/// Each batch is handled at most once: the state only ever moves to higher numbers, and a receiver that has
/// lost its state begins a new session, which earlier batches do not name.
#[derive(Debug)]
pub struct Receiver {
    terms: Terms,
    /// The sender's incarnation, and the number of its channel.
    channel: (u64, u64),
    session: u64,
    /// Batches with lower numbers were handled, or given up by the sender.
    next: u64,
    /// Tenants that the sender was told to slow down.
    crowded: Vec<u64>,
}

/// What to do with a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Handle its messages, then answer.
    Handle,
    /// Only answer: it was handled before, its turn has not come, or it is a question.
    Skip,
    /// Only answer: it is too old and will never be handled.
    Late,
    /// Do not answer: the sender has a newer channel or incarnation.
    Outdated,
}

impl Receiver {
    /// The receiving side for a node that has not sent anything yet.
    pub fn new(terms: Terms) -> Self {
        Self {
            terms,
            channel: (0, 0),
            session: 0,
            next: 0,
            crowded: Vec::new(),
        }
    }

    /// Refuses all further batches, because the state will be forgotten.
    pub fn close(&mut self) {
        self.channel = (u64::MAX, u64::MAX);
    }

    /// Decides what to do with a batch of a sender with this incarnation. `now_ms` is the time since this
    /// machine started, read after the batch was, and right before its messages are handled.
    pub fn judge(&mut self, now_ms: u64, incarnation: u64, head: &Head) -> Verdict {
        let channel = (incarnation, head.channel);
        if channel < self.channel {
            return Verdict::Outdated;
        }
        if channel > self.channel || self.session == 0 {
            self.channel = channel;
            // Higher than that of any state which this node has forgotten since its start.
            self.session = now_ms.max(self.session) + 1;
            self.next = 0;
            self.crowded.clear();
        }
        let is_current = head.session == self.session || planted(Fault::OldSessionHandled);
        if head.sequence == 0 || !is_current {
            return Verdict::Skip;
        }
        if head.sequence < self.next && !planted(Fault::DuplicateHandled) {
            return Verdict::Skip;
        }
        let age_ms = now_ms.checked_sub(head.token);
        let is_in_time = age_ms.is_some_and(|age| age < self.terms.accepted_for_ms());
        if !is_in_time && !planted(Fault::LateHandled) {
            return Verdict::Late;
        }
        let is_gap = head.sequence > self.next.max(head.base);
        if is_gap && !planted(Fault::GapIgnored) {
            return Verdict::Skip;
        }
        self.next = self.next.max(head.sequence + 1);
        Verdict::Handle
    }

    /// The answer to a batch, after its messages were handled: each is queued, or counted as dropped.
    pub fn answer(
        &mut self,
        now_ms: u64,
        verdict: Verdict,
        head: &Head,
        is_crowded: impl Fn(u64) -> bool,
    ) -> Answer {
        self.crowded.retain(|tenant| is_crowded(*tenant));
        for tenant in &head.tenants {
            if self.crowded.len() < NAMED_MAX
                && !self.crowded.contains(tenant)
                && is_crowded(*tenant)
            {
                self.crowded.push(*tenant);
            }
        }
        let next = if planted(Fault::RefusedAcknowledged) {
            self.next.max(head.sequence + 1)
        } else {
            self.next
        };
        Answer {
            session: self.session,
            next,
            token: now_ms,
            is_late: verdict == Verdict::Late,
            crowded: self.crowded.clone(),
        }
    }
}
