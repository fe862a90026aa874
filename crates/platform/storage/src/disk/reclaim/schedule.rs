//! Decides when a pass runs on a healthy disk, and measures the load that it has to respect.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};

use super::{super::Disk, Policy, has_work, reclaim};
use crate::StorageError;

/// Time between two checks for work, over which the load is measured.
pub(super) const PERIOD: Duration = Duration::from_secs(15);

/// Time after a pass in which only urgent compactions run, as a multiple of its duration.
const PAUSE: u32 = 20;

/// Longest pause, so that a slow pass in the middle of a delivery does not delay the one after it.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The times of the passes.
pub(in crate::disk) struct Schedule {
    /// Bytes written in the current period.
    written: AtomicU64,
    /// Whether the current period had a write of a large copy.
    is_copying: AtomicBool,
    /// Free bytes of the disk above the floor at which writes stop.
    spare_bytes: AtomicU64,
    state: Mutex<State>,
}

struct State {
    period_began: Instant,
    paused_until: Instant,
    /// The bytes that were written to each keyspace before the current period.
    written_before: Vec<u64>,
    /// The time between two flushes of each keyspace, at the load of the last period.
    flush_gaps: Vec<Duration>,
    /// The policy for a pass that is due.
    due: Option<Policy>,
}

impl State {
    /// Handles a period in which the node has written `of_node` bytes. A keyspace is flushed when its memtable is full,
    /// and when the journals are.
    fn measure_flushes(&mut self, disk: &Disk, of_node: u64, period: Duration) {
        let gap = |limit: u64, written: u64| {
            let seconds = period.as_secs_f64() * limit as f64 / written as f64;
            Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)
        };
        let of_journals = gap(disk.journal_bytes_max, of_node);
        self.written_before.resize(disk.tables.all.len(), 0);
        self.flush_gaps.clear();
        for (table, before) in disk.tables.all.iter().zip(&mut self.written_before) {
            let total = table.written_bytes();
            self.flush_gaps.push(match total.saturating_sub(*before) {
                0 => Duration::MAX,
                written => gap(disk.memtables.bytes_max(), written).min(of_journals),
            });
            *before = total;
        }
    }
}

impl Schedule {
    pub(in crate::disk) fn new(now: Instant) -> Self {
        Self {
            written: AtomicU64::new(0),
            is_copying: AtomicBool::new(false),
            spare_bytes: AtomicU64::new(u64::MAX),
            state: Mutex::new(State {
                period_began: now,
                paused_until: now,
                written_before: Vec::new(),
                flush_gaps: Vec::new(),
                due: None,
            }),
        }
    }

    /// Handles a write of `bytes`.
    pub(in crate::disk) fn note_write(&self, bytes: u64, is_bulk: bool) {
        if is_bulk {
            self.is_copying.store(true, Ordering::Relaxed);
        }
        self.written.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(in crate::disk) fn note_spare_bytes(&self, bytes: u64) {
        self.spare_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Begins the next period if it is time. Returns whether a pass is due.
    pub(in crate::disk) fn is_due(&self, disk: &Disk, now: Instant) -> bool {
        let mut state = self.state();
        let elapsed = now.saturating_duration_since(state.period_began);
        if elapsed >= PERIOD {
            state.period_began = now;
            let written = self.written.swap(0, Ordering::Relaxed);
            state.measure_flushes(disk, written, elapsed);
            let policy = Policy::Healthy {
                load: written / elapsed.as_secs(),
                is_copying: self.is_copying.swap(false, Ordering::Relaxed),
                is_paused: now < state.paused_until,
            };
            let room = self.spare_bytes.load(Ordering::Relaxed) / 2;
            state.due = has_work(disk, room, policy, &state.flush_gaps).then_some(policy);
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
        let flush_gaps = self.state().flush_gaps.clone();
        let result = reclaim(disk, room, policy, &flush_gaps);
        let took = begun.elapsed();
        let mut state = self.state();
        state.paused_until = (now + took + (took * PAUSE).min(PAUSE_MAX)).max(state.paused_until);
        result
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}
