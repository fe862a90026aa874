//! The node's time: every deadline is compared with it, and every stamp is made from it.
//!
//! It starts at the wall clock's time and then advances with the time since the system booted. So a wall
//! clock that is set or corrected while the node runs moves no deadline. [`Timekeeper`](crate::Timekeeper)
//! carries the node's time over restarts. After a correction it may differ from the wall clock for good,
//! which does no harm. Nodes that share their data compare stamps, so they [keep one time](crate::fitness), and
//! [`Clock::observe`] orders their stamps within the small difference that remains.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use bifrust_model::{DriftError, Hlc, HybridClock};
use parking_lot::Mutex;

/// The clocks that the node's time is made from.
pub trait Clocks: Send + Sync {
    /// Milliseconds since 1970. May jump in both directions.
    fn wall_ms(&self) -> u64;

    /// Milliseconds since a fixed moment, including time in which the machine was suspended. Never jumps.
    fn boot_ms(&self) -> u64;

    /// Whether the system says that the wall clock is synchronised with a time source.
    fn is_synchronised(&self) -> bool;
}

/// Those of the system.
struct SystemClocks;

impl Clocks for SystemClocks {
    fn wall_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        since.map_or(0, |since| {
            u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
        })
    }

    fn boot_ms(&self) -> u64 {
        bifrust_os::boot_ms()
    }

    fn is_synchronised(&self) -> bool {
        bifrust_os::is_clock_synchronised()
    }
}

/// The node's time and its stamps; clones share both.
#[derive(Clone)]
pub struct Clock(Arc<Inner>);

struct Inner {
    clocks: Box<dyn Clocks>,
    /// What the node's time is ahead of `boot_ms`, modulo 2^64.
    ahead_ms: AtomicU64,
    /// The latest time that was read. A clock that is slowed down stands still instead of going back.
    latest_ms: AtomicU64,
    is_settled: AtomicBool,
    /// What the wall clock is ahead of those of the other nodes.
    wall_ahead_ms: AtomicU64,
    stamps: Mutex<HybridClock>,
    event_stamps: Mutex<HybridClock>,
    /// Set before `uncounted_ms`.
    uncounted_before_ms: AtomicU64,
    uncounted_ms: AtomicU64,
}

/// Time that passed while the node was off, but is missing in the node's time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Uncounted {
    /// The node's time when it went on.
    pub(crate) before_ms: u64,
    /// How much is missing.
    pub(crate) ms: u64,
}

impl Default for Clock {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Clock")
            .field("now_ms", &self.now_ms())
            .finish_non_exhaustive()
    }
}

impl Clock {
    /// A clock that starts at the system's wall time and has given no stamp yet.
    pub fn new() -> Self {
        Self::over(SystemClocks)
    }

    /// The same over other clocks.
    pub fn over(clocks: impl Clocks + 'static) -> Self {
        let ahead_ms = clocks.wall_ms().wrapping_sub(clocks.boot_ms());
        Self(Arc::new(Inner {
            clocks: Box::new(clocks),
            ahead_ms: AtomicU64::new(ahead_ms),
            latest_ms: AtomicU64::new(0),
            is_settled: AtomicBool::new(true),
            wall_ahead_ms: AtomicU64::new(0),
            stamps: Mutex::default(),
            event_stamps: Mutex::default(),
            uncounted_before_ms: AtomicU64::new(0),
            uncounted_ms: AtomicU64::new(0),
        }))
    }

    /// The node's time in milliseconds: that since 1970, unless the wall clock has been corrected.
    pub fn now_ms(&self) -> u64 {
        // Read first: a time from before the step to the cluster's must not become the latest one.
        let is_settled = self.is_settled();
        let ahead_ms = self.0.ahead_ms.load(Ordering::Relaxed);
        let now_ms = self.0.clocks.boot_ms().wrapping_add(ahead_ms);
        if !is_settled {
            return now_ms;
        }
        let latest_ms = self.0.latest_ms.load(Ordering::Relaxed);
        if now_ms > latest_ms {
            self.0.latest_ms.fetch_max(now_ms, Ordering::Relaxed);
        }
        now_ms.max(latest_ms)
    }

    /// False while a node that shares its data does not have the cluster's time yet. Nothing may expire until then.
    pub fn is_settled(&self) -> bool {
        self.0.is_settled.load(Ordering::Acquire)
    }

    /// Makes the node's time a proposal, until the node has taken the cluster's.
    pub fn unsettle(&self) {
        self.0.is_settled.store(false, Ordering::Release);
    }

    /// Steps to the cluster's time, in either direction. Stamps follow: if they went on after one from before a step
    /// back, they would stay ahead by the whole step, and a CONNECT would find its session expired.
    pub(crate) fn settle(&self, by_ms: i64) {
        self.adjust(by_ms);
        self.0.latest_ms.store(0, Ordering::Relaxed);
        *self.0.stamps.lock() = HybridClock::new();
        self.0.is_settled.store(true, Ordering::Release);
    }

    /// Moves the time forward, or lets it stand still for a moment.
    pub(crate) fn adjust(&self, by_ms: i64) {
        (self.0.ahead_ms).fetch_add(by_ms.cast_unsigned(), Ordering::Relaxed);
    }

    /// The wall clock, but no later than those of the other nodes. They have been compared once the time is settled.
    pub fn agreed_wall_ms(&self) -> u64 {
        (self.wall_ms()).saturating_sub(self.0.wall_ahead_ms.load(Ordering::Relaxed))
    }

    pub(crate) fn set_wall_ahead(&self, ms: u64) {
        self.0.wall_ahead_ms.store(ms, Ordering::Relaxed);
    }

    /// Milliseconds since a fixed moment, including time in which the machine was suspended. Never jumps.
    pub fn boot_ms(&self) -> u64 {
        self.0.clocks.boot_ms()
    }

    /// The node's time as it counts for the life of a message with this stamp.
    pub fn now_for(&self, stamp: Hlc) -> u64 {
        let uncounted = self.uncounted();
        if stamp.millis() < uncounted.before_ms {
            self.now_ms().saturating_add(uncounted.ms)
        } else {
            self.now_ms()
        }
    }

    /// Milliseconds since 1970 by the wall clock, which may jump: to show, not to reckon with.
    pub fn wall_ms(&self) -> u64 {
        self.0.clocks.wall_ms()
    }

    /// The next stamp, later than every one before it.
    pub fn stamp(&self) -> Hlc {
        if !self.is_settled() {
            // Not counted: the step may come between reading the time and counting the stamp.
            return Hlc::from_millis(self.now_ms());
        }
        self.stamp_at(self.now_ms())
    }

    /// The stamp that travels with messages to other nodes: none until the time is settled.
    pub fn stamp_for_others(&self) -> Hlc {
        if self.is_settled() {
            self.stamp()
        } else {
            Hlc::default()
        }
    }

    /// The same with a recent result of [`Self::now_ms`].
    #[inline]
    pub fn stamp_at(&self, now_ms: u64) -> Hlc {
        self.0.stamps.lock().tick(now_ms)
    }

    /// When an event happened by the wall clock, for people to read; later than every one before it. No deadline
    /// may be made from it.
    pub fn event_stamp(&self) -> Hlc {
        let now_ms = self.wall_ms();
        self.0.event_stamps.lock().tick(now_ms)
    }

    /// Makes the node's time, and every further stamp, later than a stamp that an earlier life of this node
    /// stored.
    pub fn resume_after(&self, stored: Hlc) {
        self.0.stamps.lock().resume_after(stored);
        if stored.millis() > self.now_ms() {
            self.set(stored.millis());
        }
    }

    /// Makes every further stamp later than one of another node. Fails if that node's clock is far ahead.
    pub fn observe(&self, remote: Hlc) -> Result<(), DriftError> {
        if !self.is_settled() {
            return Ok(()); // The node serves no client yet, and cannot tell whose clock is wrong.
        }
        let now_ms = self.now_ms();
        self.0.stamps.lock().observe(remote, now_ms)
    }

    /// Sets the node's time. To be called before anything relies on it.
    pub(crate) fn set(&self, now_ms: u64) {
        let ahead_ms = now_ms.wrapping_sub(self.0.clocks.boot_ms());
        self.0.ahead_ms.store(ahead_ms, Ordering::Relaxed);
        self.0.latest_ms.store(0, Ordering::Relaxed);
    }

    /// Whether the system says that the wall clock is synchronised with a time source.
    pub fn is_synchronised(&self) -> bool {
        self.0.clocks.is_synchronised()
    }

    pub(crate) fn uncounted(&self) -> Uncounted {
        let ms = self.0.uncounted_ms.load(Ordering::Acquire);
        let before_ms = self.0.uncounted_before_ms.load(Ordering::Relaxed);
        Uncounted { before_ms, ms }
    }

    pub(crate) fn set_uncounted(&self, uncounted: Uncounted) {
        let before_ms = uncounted.before_ms;
        self.0
            .uncounted_before_ms
            .store(before_ms, Ordering::Relaxed);
        self.0.uncounted_ms.store(uncounted.ms, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::SetClocks;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn clones_share_one_order_of_stamps() {
        let clock = Clock::new();
        let other = clock.clone();
        let stamps = [clock.stamp(), other.stamp(), clock.stamp(), other.stamp()];
        assert!(stamps.is_sorted_by(|a, b| a < b));
        assert!(stamps[0].millis().abs_diff(clock.now_ms()) < 60_000);
        assert!(clock.wall_ms().abs_diff(clock.now_ms()) < 60_000);
    }

    #[test]
    fn a_wall_clock_that_jumps_moves_neither_time_nor_stamps() {
        let clocks = SetClocks::at(1_000 * HOUR_MS);
        let clock = Clock::over(clocks.clone());
        for wall_ms in [1_001 * HOUR_MS, 500 * HOUR_MS, 0, 9_000 * HOUR_MS] {
            let before_ms = clock.now_ms();
            clocks.set_wall(wall_ms);
            clocks.pass(20);
            assert_eq!(clock.now_ms(), before_ms + 20);
            assert_eq!(clock.stamp().millis(), before_ms + 20);
            assert_eq!(clock.wall_ms(), wall_ms + 20);
        }
    }

    #[test]
    fn a_clock_that_is_slowed_down_stands_still() {
        let clocks = SetClocks::at(HOUR_MS);
        let clock = Clock::over(clocks.clone());
        let before_ms = clock.now_ms();
        clock.adjust(-5);
        clocks.pass(4);
        assert_eq!(clock.now_ms(), before_ms);
        clocks.pass(2);
        assert_eq!(clock.now_ms(), before_ms + 1);
    }

    #[test]
    fn stamps_from_before_the_step_to_the_time_of_the_cluster_are_forgotten() {
        let clock = Clock::over(SetClocks::at(4 * HOUR_MS));
        clock.stamp();
        assert_eq!(clock.observe(Hlc::from_millis(4 * HOUR_MS + 1)), Ok(()));
        clock.unsettle();
        clock.stamp();
        assert_eq!(clock.stamp_for_others(), Hlc::default());
        clock.settle(-3 * HOUR_MS.cast_signed());
        assert_eq!(clock.stamp_for_others().millis(), HOUR_MS);
    }

    #[test]
    fn a_deadline_made_from_a_stamp_comes_in_time_after_a_later_stamp_was_stored() {
        let clocks = SetClocks::at(1_000 * HOUR_MS);
        let clock = Clock::over(clocks.clone());
        clock.resume_after(Hlc::from_millis(1_001 * HOUR_MS));
        let due_ms = clock.stamp().millis() + 5_000;
        clocks.pass(4_999);
        assert!(clock.now_ms() < due_ms);
        clocks.pass(1);
        assert!(clock.now_ms() >= due_ms);
    }
}
