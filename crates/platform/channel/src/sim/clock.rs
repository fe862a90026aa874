//! The clock of a node. Its rate is wrong by up to the bound, and changes.

use super::schedule::Micros;

#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    shown: f64,
    since: Micros,
    rate: f64,
}

impl Clock {
    pub(super) fn new(rng: &mut fastrand::Rng, drift_percent: u8) -> Self {
        let mut clock = Self {
            shown: f64::from(rng.u32(1_000_000..u32::MAX)),
            since: 0,
            rate: 1.0,
        };
        clock.bend(0, rng, drift_percent);
        clock
    }

    fn micros(&self, now: Micros) -> f64 {
        self.shown + (now - self.since) as f64 * self.rate
    }

    pub(super) fn ms(&self, now: Micros) -> u64 {
        (self.micros(now) / 1000.0) as u64
    }

    /// True time at which the clock will show `ms`, at its present rate.
    pub(super) fn when(&self, now: Micros, ms: u64) -> Micros {
        let left = (ms as f64).mul_add(1000.0, -self.micros(now)) / self.rate;
        now + left.max(0.0) as Micros + 1
    }

    /// Continues at another rate, often at the very bound.
    pub(super) fn bend(&mut self, now: Micros, rng: &mut fastrand::Rng, drift_percent: u8) {
        let drift = f64::from(drift_percent) / 100.0;
        self.shown = self.micros(now);
        self.since = now;
        self.rate = match rng.u8(0..4) {
            0 => 1.0 - drift,
            1 => 1.0 + drift,
            _ => (rng.f64() * 2.0).mul_add(drift, 1.0 - drift),
        };
    }
}
