//! When a group may sleep, and what changes when it wakes.

use bifrust_planted::{planted, ranges::Fault};

use super::{Group, Position};

impl Group {
    /// Position of the last log entry, if the whole log is durable, committed and applied here.
    pub(crate) fn settled(&self) -> Option<Position> {
        let last = self.last();
        let is_settled = self.state().commit == last.index
            && self.is_durable(last.index)
            && self.applied_position().index == last.index
            && !self.has_ready();
        is_settled.then_some(last)
    }

    /// Whether all other replicas have the whole log and know that it is committed, as far as this
    /// leader knows.
    pub(crate) fn followers_have_all(&self) -> bool {
        let last = self.last_index();
        let others = self.raw.raft.prs().iter();
        let mut others = others.filter(|(id, _)| **id != self.raw.raft.id);
        others.all(|(_, one)| one.matched == last && one.committed_index == last)
            || planted(Fault::SleepsBehind)
    }

    /// Cuts off the log, which all replicas have applied, and returns the indexes of its entries.
    pub(crate) fn cut_log(&mut self) -> std::ops::Range<u64> {
        let first = self.before().index + 1;
        self.raw.mut_store().cut_applied();
        first..self.before().index + 1
    }

    /// Ends the wait for heartbeats, because the leader's node is silent. Only the random part of
    /// the election timeout is left.
    pub(crate) fn skip_timeout(&mut self) {
        if !self.leads() {
            let raft = &mut self.raw.raft;
            raft.election_elapsed = raft.election_elapsed.max(raft.election_timeout());
        }
    }
}
