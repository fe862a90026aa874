//! Hybrid logical clock: its stamps order messages across nodes and stay close to the wall clock.

/// How far a remote stamp may be ahead of the local clock, in milliseconds.
pub const MAX_DRIFT_MS: u64 = 2_000;

const COUNTER_BITS: u32 = 16;

/// A stamp: 48 bits of milliseconds since 1970 and a 16-bit counter. The node that proposes a
/// command creates its stamp; code that applies commands reads no clock. Two nodes can create the
/// same stamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Hlc(pub u64);

impl Hlc {
    /// The first stamp of a millisecond.
    pub fn from_millis(millis: u64) -> Self {
        Self(millis << COUNTER_BITS)
    }

    /// Milliseconds since 1970.
    pub fn millis(self) -> u64 {
        self.0 >> COUNTER_BITS
    }
}

/// A remote stamp was too far ahead of the local clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the clock of another node is {ahead_ms} ms ahead; at most {MAX_DRIFT_MS} ms are allowed")]
pub struct DriftError {
    /// The difference in milliseconds.
    pub ahead_ms: u64,
}

/// Creates stamps that never repeat and never go back. It reads no clock: the caller passes
/// `now_ms`. After a `now_ms` that was too late, its stamps stay ahead until the time has caught
/// up, so a caller whose time steps back needs a new one.
#[derive(Debug, Default)]
pub struct HybridClock {
    last: Hlc,
}

impl HybridClock {
    /// A new clock.
    pub fn new() -> Self {
        Self::default()
    }

    /// The next stamp, at or after `now_ms`.
    pub fn tick(&mut self, now_ms: u64) -> Hlc {
        self.last = Hlc::from_millis(now_ms).max(Hlc(self.last.0 + 1));
        self.last
    }

    /// Continues after a stamp from before a restart of this node, however far ahead it is. New
    /// stamps must be later than the stored ones, even if the wall clock went back.
    pub fn resume_after(&mut self, stored: Hlc) {
        self.last = self.last.max(stored);
    }

    /// Records a remote stamp, so that later local stamps are higher.
    pub fn observe(&mut self, remote: Hlc, now_ms: u64) -> Result<(), DriftError> {
        let ahead_ms = remote.millis().saturating_sub(now_ms);
        if ahead_ms > MAX_DRIFT_MS {
            return Err(DriftError { ahead_ms });
        }
        self.last = self.last.max(remote);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_rise_while_the_wall_clock_stands_or_falls() {
        let mut clock = HybridClock::new();
        let a = clock.tick(1_000);
        let b = clock.tick(1_000);
        let c = clock.tick(900);
        assert!(a < b && b < c);
        assert_eq!(clock.tick(2_000).millis(), 2_000);
    }

    #[test]
    fn a_clock_that_went_back_goes_on_after_what_is_stored() {
        let mut clock = HybridClock::new();
        let stored = Hlc::from_millis(9_000);
        clock.resume_after(stored);
        assert!(clock.tick(1_000) > stored);
    }

    #[test]
    fn a_far_remote_stamp_is_refused_and_a_near_one_moves_us() {
        let mut clock = HybridClock::new();
        let near = Hlc::from_millis(1_400);
        assert_eq!(clock.observe(near, 1_000), Ok(()));
        assert!(clock.tick(1_000) > near);
        let ahead_ms = MAX_DRIFT_MS + 1;
        let far = Hlc::from_millis(1_000 + ahead_ms);
        assert_eq!(clock.observe(far, 1_000), Err(DriftError { ahead_ms }));
    }
}
