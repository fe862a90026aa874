//! Counts the outcomes of a service's commands, so that callers can tell a busy range from one that does not answer.

use std::sync::atomic::{AtomicU64, Ordering};

/// How the commands that this node has sent for one service have ended. Only the changes of the numbers have a meaning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Rises when a range has stored commands.
    pub stored: u64,
    /// Rises when a command is given up because its range did not answer in time.
    pub given_up: u64,
}

/// The counters behind [`Progress`].
#[derive(Debug, Default)]
pub(crate) struct ProgressCounters {
    stored: AtomicU64,
    given_up: AtomicU64,
}

impl ProgressCounters {
    pub(crate) fn note_stored(&self) {
        self.stored.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn note_given_up(&self) {
        self.given_up.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> Progress {
        Progress {
            stored: self.stored.load(Ordering::Relaxed),
            given_up: self.given_up.load(Ordering::Relaxed),
        }
    }
}
