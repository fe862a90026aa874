//! How long leases last, and how far clocks may be off.

use std::time::Duration;

use bifrust_planted::{lease::Fault, planted};

/// How long leases last, and how far clocks may be off. All nodes of a cluster use the same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms {
    /// How long a leader waits, by its own clock, before it takes a lease for expired.
    pub(crate) length: Duration,
    /// Time between two renewals.
    pub(crate) renew_every: Duration,
    /// The rate of every clock differs from true time by at most this many percent.
    pub(crate) drift_percent: u32,
    /// How long a node must be down before it is removed from a roster.
    pub(crate) grace: Duration,
}

impl Default for Terms {
    /// Leases are granted for 3 s, used for 2.45 s and renewed every 0.75 s. Clocks may be off by
    /// 10 %. Nodes are removed after 15 s.
    fn default() -> Self {
        Self {
            length: Duration::from_secs(3),
            renew_every: Duration::from_millis(750),
            drift_percent: 10,
            grace: Duration::from_secs(15),
        }
    }
}

impl Terms {
    /// The same, with another time until nodes that are down are removed.
    #[must_use]
    pub fn with_grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }

    /// How long a holder uses a lease, by its own clock, from the moment it sent the renewal.
    ///
    /// The slowest clock (rate `1 - d`) of a holder has to reach this before the fastest clock
    /// (rate `1 + d`) of a leader reaches the length: `used / (1 - d) <= length / (1 + d)`.
    pub(crate) fn used_for(&self) -> Duration {
        if planted(Fault::DriftIgnored) {
            return self.length;
        }
        self.length * (100 - self.drift_percent) / (100 + self.drift_percent)
    }

    /// Time after which an unanswered message is sent again.
    pub(crate) fn retry_after(&self) -> Duration {
        self.renew_every / 4
    }
}

#[test]
fn the_slowest_holder_stops_before_the_fastest_leader_takes_the_lease_for_expired() {
    for drift_percent in 1..=50 {
        let terms = Terms {
            drift_percent,
            ..Terms::default()
        };
        let drift = f64::from(drift_percent) / 100.0;
        let used = terms.used_for().as_secs_f64() / (1.0 - drift);
        assert!(used <= terms.length.as_secs_f64() / (1.0 + drift) + 1e-6);
    }
    assert_eq!(Terms::default().used_for().as_millis(), 2454);
}
