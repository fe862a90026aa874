//! Measures use against a limit per second.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Use of this duration is allowed at once.
const BURST: Duration = Duration::from_secs(1);

/// Maximum time that a client has to wait. Use beyond that is not charged.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);

/// Maximum wait that wills and first publishes cause. A whole fleet sends them at once after a network failure.
pub(crate) const WAVE_WAIT_MAX: Duration = Duration::from_secs(2);

/// The time that rates are measured by.
#[derive(Clone, Default)]
pub(crate) struct Time(pub(crate) Option<Arc<dyn Fn() -> Instant + Send + Sync>>);

impl Time {
    pub(crate) fn now(&self) -> Instant {
        self.0.as_ref().map_or_else(Instant::now, |now| now())
    }
}

impl fmt::Debug for Time {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Time")
    }
}

/// A token bucket, kept as the time by which the use so far is paid for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rate {
    pub(crate) per_second: u64,
    paid_at: Instant,
}

impl Rate {
    pub(crate) fn new(per_second: u64, now: Instant) -> Self {
        let paid_at = now;
        Self {
            per_second,
            paid_at,
        }
    }

    /// Charges one unit if that is within the limit.
    pub(crate) fn take(&mut self, now: Instant) -> bool {
        let mut after = *self;
        let is_within = after.spend(1, now).is_zero();
        if is_within {
            *self = after;
        }
        is_within
    }

    /// Charges `n` units if the whole cost fits into [`WAIT_MAX`].
    pub(crate) fn borrow(&mut self, n: u64, now: Instant) -> bool {
        let mut after = *self;
        let fits = after.spend(n, now) < WAIT_MAX;
        if fits {
            *self = after;
        }
        fits
    }

    /// Charges as much of `n` units as fits into [`WAVE_WAIT_MAX`]. Returns whether all have fitted.
    pub(crate) fn spend_in_wave(&mut self, n: u64, now: Instant) -> bool {
        let latest = self.paid_at.max(now + BURST + WAVE_WAIT_MAX);
        self.spend(n, now);
        let fits = self.paid_at <= latest && self.wait(now) <= WAVE_WAIT_MAX;
        self.paid_at = self.paid_at.min(latest);
        fits
    }

    /// Charges `n` units in any case. Returns [`Self::wait`].
    pub(crate) fn spend(&mut self, n: u64, now: Instant) -> Duration {
        if n > 0 {
            let nanos = (u128::from(n) * 1_000_000_000).checked_div(self.per_second.into());
            let cost = nanos.and_then(|nanos| u64::try_from(nanos).ok());
            let cost = Duration::from_nanos(cost.unwrap_or(u64::MAX)).min(BURST + WAIT_MAX);
            self.paid_at = (self.paid_at.max(now) + cost).min(now + BURST + WAIT_MAX);
        }
        self.wait(now)
    }

    /// The time until the use so far is within the limit.
    pub(crate) fn wait(&self, now: Instant) -> Duration {
        self.paid_at.saturating_duration_since(now + BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_second_of_use_is_allowed_at_once() {
        let start = Instant::now();
        let mut rate = Rate::new(3, start);
        let mut taken = |ms| {
            let now = start + Duration::from_millis(ms);
            (0..10).filter(|_| rate.take(now)).count()
        };
        assert_eq!([taken(0), taken(400), taken(60_000)], [3, 1, 3]);
    }

    #[test]
    fn excess_is_paid_by_waiting() {
        let start = Instant::now();
        let mut rate = Rate::new(1000, start);
        assert_eq!(rate.spend(1000, start), Duration::ZERO);
        assert_eq!(rate.spend(2500, start), Duration::from_millis(2500));
        assert_eq!(rate.wait(start + 2 * BURST), Duration::from_millis(500));
        assert_eq!(rate.spend(u64::MAX, start), WAIT_MAX);
    }

    #[test]
    fn borrowing_ends_at_the_longest_wait() {
        let start = Instant::now();
        let mut rate = Rate::new(10, start);
        let mut borrowed = |now| (0..100).filter(|_| rate.borrow(10, now)).count();
        assert_eq!([borrowed(start), borrowed(start + 3 * BURST)], [60, 3]);
    }

    #[test]
    fn a_limit_of_0_allows_nothing() {
        let start = Instant::now();
        let mut rate = Rate::new(0, start);
        assert!(!rate.take(start));
        assert_eq!(rate.spend(0, start), Duration::ZERO);
        assert_eq!(rate.spend(1, start), WAIT_MAX);
    }
}
