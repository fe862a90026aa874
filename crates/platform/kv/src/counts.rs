//! Counts commands, for metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counts of commands since the node started. Only the leader of a range counts those that it applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Commands applied.
    pub commands: u64,
    /// Batches of these commands.
    pub batches: u64,
    /// Commands that were refused. None of them was applied.
    pub refused: u64,
    /// Messages between replicas that showed logs which break the rules of Raft.
    pub log_mismatches: u64,
}

#[derive(Default)]
pub(crate) struct Counters {
    commands: AtomicU64,
    batches: AtomicU64,
    refused: AtomicU64,
    log_mismatches: AtomicU64,
}

impl Counters {
    pub(crate) fn batch(&self, commands: usize) {
        self.commands.fetch_add(commands as u64, Ordering::Relaxed);
        self.batches.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn refused(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn log_mismatch(&self) {
        self.log_mismatches.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn counts(&self) -> Counts {
        Counts {
            commands: self.commands.load(Ordering::Relaxed),
            batches: self.batches.load(Ordering::Relaxed),
            refused: self.refused.load(Ordering::Relaxed),
            log_mismatches: self.log_mismatches.load(Ordering::Relaxed),
        }
    }
}
