//! Measures how fast the checks of one tenant get their turns.
//!
//! The time between turns includes all that delays a check: the cost of hashes, the number of threads, the turns of other
//! tenants, and the load of the machine.

use std::time::{Duration, Instant};

/// Minimum time between two estimates. Each estimate is followed by a pass over all checks of the tenant.
const ESTIMATE_AFTER: Duration = Duration::from_millis(500);

/// Minimum number of turns between two estimates, so that one slow hash does not decide.
const ESTIMATE_AFTER_TURNS: u32 = 4;

#[derive(Default)]
pub(super) struct Pace {
    /// The time of the last estimate, or else of the first turn.
    since: Option<Instant>,
    /// Number of turns after that time.
    turns: u32,
    estimate: Option<Duration>,
}

impl Pace {
    /// Counts a turn. Returns the time from one turn to the next, if a new estimate is due.
    pub(super) fn count_turn(&mut self, now: Instant) -> Option<Duration> {
        let Some(since) = self.since else {
            self.since = Some(now);
            return None;
        };
        self.turns += 1;
        let passed = now.saturating_duration_since(since);
        if passed < ESTIMATE_AFTER || self.turns < ESTIMATE_AFTER_TURNS {
            return None;
        }
        let latest = passed / self.turns;
        let estimate = self.estimate.map_or(latest, |old| (old + latest) / 2);
        (self.since, self.turns, self.estimate) = (Some(now), 0, Some(estimate));
        self.estimate
    }
}
