//! The leader's side of a command: from the queue into the log, and later back to its caller.

use std::collections::VecDeque;

use super::Replica;
use crate::group::{Entry, Position};
use crate::queue::proposal::Proposal;
use crate::queue::submissions::Pending;
use crate::rows::log;
use crate::{Coprocessor, ExecuteError, stream};

/// Commands that share a log entry.
pub(super) struct Proposed<C: Coprocessor> {
    at: Position,
    /// Version of the range's bounds when they were proposed.
    pub(super) boundary: u64,
    pub(super) proposals: VecDeque<Proposal<C>>,
}

impl<C: Coprocessor> Replica<C> {
    /// Puts waiting commands into the log, if this replica leads.
    pub(super) fn propose(&mut self) {
        let term = self.group.state().term;
        if self.proposed.front().is_some_and(|one| one.at.term != term) || !self.group.leads() {
            // They may still be committed; their callers hear that the outcome is unknown.
            self.proposed.clear();
        }
        if self.is_about_to_lead() {
            return;
        }
        if !self.group.leads() {
            return self.refuse_arrivals(ExecuteError::NotLeader);
        }
        if !self.is_leading() || self.group.is_handing_over() {
            return; // The commands wait until this changes.
        }
        // All at once, so that the entries share messages and syncs.
        while self.propose_entry() {}
    }

    /// Proposes the next log entry. Returns false if there are no commands or too many entries
    /// under way.
    fn propose_entry(&mut self) -> bool {
        let in_flight_max = self.config.replication.entries_in_flight_max;
        if self.proposed.len() >= in_flight_max.max(1) {
            return false;
        }
        let is_idle = self.proposed.is_empty() || !self.queue.lanes.is_empty();
        if !is_idle && self.handle.submissions.pending() != Pending::Enough {
            // Gathers until the entries under way are applied: fewer, longer entries cost less.
            return false;
        }
        self.handle.submissions.take(&mut self.queue.arrivals);
        self.queue
            .build(self.config.batch_commands_max, self.config.batch_bytes_max);
        self.handle.submissions.release(self.queue.freed.drain(..));
        if self.queue.batch.is_empty() {
            return false;
        }
        let mut proposals = std::mem::take(&mut self.queue.batch);
        let boundary = self.descriptor.boundary;
        if proposals.iter().any(|one| one.boundary != boundary) {
            let all = proposals.into_iter();
            let (current, stale) = all.partition(|one| one.boundary == boundary);
            self.refuse_stale(stale);
            proposals = current;
            if proposals.is_empty() {
                return true;
            }
        }
        let commands = proposals.iter().map(|one| one.bytes.clone()).collect();
        let runs = stream::runs(proposals.iter().map(|one| one.mark));
        match self.group.propose(log::body(commands, runs, boundary)) {
            Some(at) => self.proposed.push_back(Proposed {
                at,
                boundary,
                proposals,
            }),
            None => refuse(proposals, ExecuteError::NotLeader),
        }
        true
    }

    /// Whether commands have gathered while log entries were under way.
    pub(super) fn has_gathered(&self) -> bool {
        let is_free =
            self.is_leading() && !self.group.is_handing_over() && self.proposed.is_empty();
        is_free
            && (!self.queue.lanes.is_empty()
                || self.handle.submissions.pending() != Pending::Nothing)
    }

    /// What this replica proposed with a committed entry, if it is the same entry.
    pub(super) fn proposed_with(&mut self, entry: &Entry) -> Option<Proposed<C>> {
        let at = Position {
            index: entry.index,
            term: entry.term,
        };
        self.proposed.pop_front_if(|one| one.at == at)
    }

    /// Refuses commands that arrived before the range was split, or whose keys it no longer has.
    pub(super) fn refuse_stale(&self, proposals: VecDeque<Proposal<C>>) {
        for proposal in proposals {
            // Before the split it may have been applied here. Its sender must not send it to the
            // new range as well.
            let was_applied = proposal.mark.is_some_and(|mark| self.streams.has(mark));
            proposal.done.call(Err(if was_applied {
                ExecuteError::AppliedBefore
            } else {
                ExecuteError::Elsewhere
            }));
        }
    }

    pub(super) fn refuse_arrivals(&mut self, error: ExecuteError) {
        self.handle.submissions.take(&mut self.queue.arrivals);
        while !self.queue.arrivals.is_empty() || !self.queue.lanes.is_empty() {
            self.queue.build(usize::MAX, usize::MAX);
            self.handle.submissions.release(self.queue.freed.drain(..));
            refuse(std::mem::take(&mut self.queue.batch), error);
        }
    }
}

fn refuse<C: Coprocessor>(proposals: VecDeque<Proposal<C>>, error: ExecuteError) {
    for proposal in proposals {
        proposal.done.call(Err(error));
    }
}
