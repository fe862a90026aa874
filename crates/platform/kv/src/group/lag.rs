//! Which followers do not keep up with their leader. Their nodes may be alive, but the range cannot count on them.

use super::Group;

/// Ticks between two marks.
const MARK_TICKS: u8 = 10;

/// What a leader had committed in each of the last seconds, oldest first.
pub(super) struct CommitMarks {
    indexes: [u64; 3],
    ticks: u8,
}

impl CommitMarks {
    /// The marks of a replica that does not lead. If it is elected, it must not count on followers that lack `commit`.
    pub(super) fn at(commit: u64) -> Self {
        Self {
            indexes: [commit; 3],
            ticks: 0,
        }
    }
}

/// A follower that lacks committed entries.
pub(crate) struct Lag {
    pub(crate) replica: u64,
    /// The last entry that it is known to have synced.
    pub(crate) index: u64,
    /// Whether it fetches or installs a snapshot.
    pub(crate) is_copying: bool,
}

impl Group {
    /// The followers that lack committed entries, if this replica leads.
    pub(crate) fn lagging(&self) -> Vec<Lag> {
        if !self.leads() {
            return Vec::new();
        }
        let (raft, commit) = (&self.raw.raft, self.state().commit);
        let lagging =
            (raft.prs().iter()).filter(|(id, one)| **id != raft.id && one.matched < commit);
        let lags = lagging.map(|(id, one)| Lag {
            replica: *id,
            index: one.matched,
            is_copying: one.state == raft::ProgressState::Snapshot,
        });
        lags.collect()
    }

    pub(super) fn tick_commit_marks(&mut self) {
        let commit = self.state().commit;
        if !self.leads() {
            self.commit_marks = CommitMarks::at(commit);
            return;
        }
        let CommitMarks { indexes, ticks } = &mut self.commit_marks;
        if *ticks == 0 {
            *indexes = [indexes[1], indexes[2], commit];
        }
        *ticks = (*ticks + 1) % MARK_TICKS;
    }

    /// Whether this replica leads, and the other one is not known to have synced what was committed two to three seconds
    /// ago, or before the election.
    pub(crate) fn is_behind(&self, replica: u64) -> bool {
        let progress = self.raw.raft.prs().get(replica).filter(|_| self.leads());
        progress.is_some_and(|one| one.matched < self.commit_marks.indexes[0])
    }
}
