//! A network that loses, repeats and delays messages, and clocks whose rates change.

use std::time::Duration;

use super::schedule::{True, ms};
use crate::BootTime;

#[derive(Clone, Copy, Debug)]
pub(super) struct Network {
    pub(super) lost_percent: u8,
    pub(super) slow_percent: u8,
}

impl Network {
    pub(super) const CALM: Self = Self {
        lost_percent: 0,
        slow_percent: 0,
    };

    /// When the copies of a message arrive.
    pub(super) fn arrivals(self, now: True, rng: &mut fastrand::Rng) -> Vec<True> {
        let copies = if rng.u8(0..100) < 5 { 2 } else { 1 };
        let mut arrivals = Vec::new();
        for _ in 0..copies {
            if rng.u8(0..100) >= self.lost_percent {
                arrivals.push(now + self.delay(rng));
            }
        }
        arrivals
    }

    pub(super) fn delay(self, rng: &mut fastrand::Rng) -> Duration {
        if rng.u8(0..100) < self.slow_percent {
            ms(rng.u64(100..9_000))
        } else {
            ms(rng.u64(1..30))
        }
    }
}

/// A clock whose rate changes within the bound.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    shown: BootTime,
    since: True,
    rate: f64,
}

impl Clock {
    pub(super) fn new(rng: &mut fastrand::Rng, drift_percent: u32) -> Self {
        let mut clock = Self {
            shown: ms(rng.u64(1..100_000)),
            since: True::ZERO,
            rate: 1.0,
        };
        clock.bend(True::ZERO, rng, drift_percent);
        clock
    }

    pub(super) fn now(&self, now: True) -> BootTime {
        self.shown + (now - self.since).mul_f64(self.rate)
    }

    /// Continues at another rate, often the fastest or slowest one that is allowed.
    pub(super) fn bend(&mut self, now: True, rng: &mut fastrand::Rng, drift_percent: u32) {
        let drift = f64::from(drift_percent) / 100.0;
        self.shown = self.now(now);
        self.since = now;
        self.rate = match rng.u8(0..4) {
            0 => 1.0 - drift,
            1 => 1.0 + drift,
            _ => 1.0 - drift + rng.f64() * 2.0 * drift,
        };
    }
}
