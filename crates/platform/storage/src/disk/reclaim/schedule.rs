//! Decides when a pass runs on a healthy disk, and measures the load that it has to respect.

use std::{
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use super::{super::Disk, Policy, has_work, reclaim};
use crate::StorageError;

/// Time between two checks for work, over which the load is measured.
pub(super) const PERIOD: Duration = Duration::from_secs(15);

/// Time after a pass in which no keyspace is examined or compacted, as a multiple of its duration.
const PAUSE: u32 = 20;

/// Longest pause, so that a slow pass in the middle of a delivery does not delay the one after it.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The times of the passes.
pub(in crate::disk) struct Schedule {
    /// Bytes written in the current period.
    written: AtomicU64,
    state: Mutex<State>,
}

struct State {
    period_began: Instant,
    paused_until: Instant,
    /// The policy for a pass that is due.
    due: Option<Policy>,
}

impl Schedule {
    pub(in crate::disk) fn new(now: Instant) -> Self {
        Self {
            written: AtomicU64::new(0),
            state: Mutex::new(State {
                period_began: now,
                paused_until: now,
                due: None,
            }),
        }
    }

    /// Handles a write of `bytes`.
    pub(in crate::disk) fn note_write(&self, bytes: u64) {
        self.written.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Begins the next period if it is time. Returns whether a pass is due.
    pub(in crate::disk) fn is_due(&self, disk: &Disk, now: Instant) -> bool {
        let mut state = self.state();
        let elapsed = now.saturating_duration_since(state.period_began);
        if elapsed >= PERIOD {
            state.period_began = now;
            let policy = Policy::Healthy {
                load: self.written.swap(0, Ordering::Relaxed) / elapsed.as_secs(),
                is_paused: now < state.paused_until,
            };
            state.due = has_work(disk, policy).then_some(policy);
        }
        state.due.is_some()
    }

    /// Runs the pass that is due, if any, with at most `room` bytes of temporary files.
    pub(in crate::disk) fn run(
        &self,
        disk: &Disk,
        room: u64,
        now: Instant,
    ) -> Result<(), StorageError> {
        let Some(policy) = self.state().due.take() else {
            return Ok(());
        };
        let begun = Instant::now();
        let result = reclaim(disk, room, policy);
        let took = begun.elapsed();
        let mut state = self.state();
        state.paused_until = (now + took + (took * PAUSE).min(PAUSE_MAX)).max(state.paused_until);
        result
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
