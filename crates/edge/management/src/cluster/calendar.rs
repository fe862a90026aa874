//! The time that schedules and names backups. It follows the system clocks of most nodes.
//!
//! The time of deadlines (`Clock::now_ms`) does not serve. It keeps a wrong start for good, and a name is compared with the
//! clocks of other machines.

use std::time::{Duration, Instant};

use bifrust_kv::fitness::Fitness;
use bifrust_kv::{Clock, Hosted};

use crate::cluster::slot::ClusterSlot;

/// A larger step, in seconds, is a jump.
const STEP_MAX: u64 = 60;

/// The time that the nodes have after a jump, to find out whose clock it was.
const STEADY_AFTER: Duration = Duration::from_secs(10);

/// Seconds since 1970: this node's system clock, corrected by its difference from the others.
pub(crate) fn agreed_time(slot: &ClusterSlot, clock: &Clock) -> u64 {
    match seconds_behind(slot) {
        // The published difference would not do for a clock that is ahead: a node that has just started still publishes 0.
        0 => clock.agreed_wall_ms() / 1_000,
        behind => clock.wall_ms() / 1_000 + behind,
    }
}

/// How far this node's system clock is behind those of a majority.
fn seconds_behind(slot: &ClusterSlot) -> u64 {
    let Ok(cluster) = slot.cluster() else {
        return 0;
    };
    let seen = cluster.landscape().load();
    let own = seen.own.and_then(|own| Fitness::of(&seen, own));
    let ahead = own.map_or(0, |it| it.clock_ahead_seconds);
    // Without a majority, the nodes on both sides report a difference. The earlier time wins, because it deletes nothing.
    let is_disputed = || {
        Hosted::of(&seen)
            .fitness
            .values()
            .any(|it| it.clock_ahead_seconds > 0)
    };
    if ahead >= 0 || is_disputed() {
        return 0;
    }
    ahead.unsigned_abs()
}

/// The latest reading of the time, which goes on without jumps.
pub(crate) struct Calendar {
    time: u64,
    read_at: Instant,
    steady_at: Instant,
}

impl Calendar {
    pub(crate) fn new(time: u64, at: Instant) -> Self {
        Self {
            time,
            read_at: at,
            steady_at: at,
        }
    }

    /// Takes a new reading, and returns whether the time has jumped.
    pub(crate) fn set(&mut self, time: u64, at: Instant) -> bool {
        let has_jumped = time.abs_diff(self.time_at(at)) > STEP_MAX;
        if has_jumped {
            self.steady_at = at + STEADY_AFTER;
        }
        (self.time, self.read_at) = (time, at);
        has_jumped
    }

    /// Whether the latest reading can be acted on.
    pub(crate) fn is_steady(&self) -> bool {
        self.read_at >= self.steady_at
    }

    pub(crate) fn now(&self) -> u64 {
        self.time_at(Instant::now())
    }

    fn time_at(&self, at: Instant) -> u64 {
        self.time + at.duration_since(self.read_at).as_secs()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_that_has_jumped_counts_only_after_a_while() {
        let start = Instant::now();
        let mut calendar = Calendar::new(1000, start);
        for (second, time, has_jumped, is_steady) in [
            (500, 1501, false, true),
            (501, 9000, true, false),
            (502, 1502, true, false),
            (511, 1511, false, false),
            (512, 1512, false, true),
        ] {
            let found = calendar.set(time, start + Duration::from_secs(second));
            assert_eq!(
                (found, calendar.is_steady()),
                (has_jumped, is_steady),
                "{second}"
            );
        }
    }
}
