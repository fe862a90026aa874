//! Decides which steps of a pass are worth their cost.

use std::time::Duration;

use super::super::{garbage::Garbage, journal::NEW_JOURNAL_BYTES};

const MIB: u64 = 1024 * 1024;

/// On a nearly full disk, a compaction has to free this many bytes, and 1/4 of the keyspace.
const FULL_FREED_MIN: u64 = MIB / 2;
const FULL_FREED_SHARE: u64 = 4;

/// On a healthy disk, a compaction has to free this many bytes.
const FREED_MIN: u64 = 2 * MIB;

/// It also has to free more than is written in this many seconds. Less would be used again at once,
/// and under such a load the engine compacts by itself.
const REFILL_SECONDS: u64 = 30;

/// It may copy this many bytes whatever it frees. Beyond them, it has to free as much as it copies.
const CHEAP_COPY_BYTES: u64 = 32 * MIB;

/// Low estimates of the bytes per second that a compaction reads and writes.
const READ_SPEED: u64 = 256 * MIB;
const WRITE_SPEED: u64 = 64 * MIB;

/// This much garbage is freed despite the pause and [`REFILL_SECONDS`], if it is three quarters of a keyspace. Such a
/// compaction costs less than the flushes that wrote the garbage. The engine would leave it in its last level.
const URGENT_BYTES: u64 = 256 * MIB;

/// A compaction waits for a delivery that will end within this many periods, instead of copying rows that are about to
/// be deleted.
const DELIVERY_PERIODS: u64 = 8;

/// Flushes of a keyspace that may pile up during its compaction, or twice as many if that is urgent. Writes are
/// [delayed](super::super::stalls) from 20.
const FLUSHES_MEANWHILE_MAX: u32 = 5;

/// Bytes per second up to which journals are removed early. It then takes a minute to fill one.
const QUIET_LOAD: u64 = MIB;

/// Journals above the configured number which show that some are stuck.
const SPARE_JOURNALS: u64 = 4;

/// The situation in which a pass runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::disk) enum Policy {
    /// The store refuses new data, so space matters more than speed.
    NearlyFull,
    /// The pass must not slow writes down.
    Healthy {
        /// Bytes that were recently written per second.
        load: u64,
        /// Whether the pause after the previous pass is still going on.
        is_paused: bool,
        /// Whether a range is being copied to this node, which needs twice its size until the copy ends.
        is_copying: bool,
    },
}

impl Policy {
    /// The policy after all writes have ended.
    pub(super) fn without_load(self) -> Self {
        match self {
            Self::NearlyFull => self,
            Self::Healthy { .. } => Self::Healthy {
                load: 0,
                is_copying: false,
                is_paused: false,
            },
        }
    }

    /// Whether to flush memtables to remove journals, of which `bytes_max` are configured.
    pub(super) fn frees_journals(self, journals: usize, bytes_max: u64) -> bool {
        match self {
            Self::NearlyFull => true,
            Self::Healthy { load, .. } => {
                load <= QUIET_LOAD
                    || journals as u64 > bytes_max / NEW_JOURNAL_BYTES + SPARE_JOURNALS
            }
        }
    }

    /// Whether tables of `total` bytes would be compacted if they had nothing but garbage.
    pub(super) fn examines(self, total: u64, flush_gap: Duration) -> bool {
        let garbage = Garbage {
            free: total,
            held: 0,
            total,
        };
        self.compacts(garbage, flush_gap)
    }

    /// Whether to compact a keyspace, which is flushed once per `flush_gap`.
    pub(super) fn compacts(self, garbage: Garbage, flush_gap: Duration) -> bool {
        let (free, kept) = (garbage.free, garbage.kept());
        let Self::Healthy {
            load,
            is_paused,
            is_copying,
        } = self
        else {
            return free >= FULL_FREED_MIN.max(garbage.total / FULL_FREED_SHARE);
        };
        if is_copying && kept > CHEAP_COPY_BYTES {
            return false;
        }

        let is_urgent = is_urgent(garbage);
        let is_worthwhile = !is_paused
            && free >= FREED_MIN.max(load.saturating_mul(REFILL_SECONDS))
            && kept <= free.max(CHEAP_COPY_BYTES);
        let flushes = FLUSHES_MEANWHILE_MAX * if is_urgent { 2 } else { 1 };
        (is_urgent || is_worthwhile) && Duration::from_secs(seconds(garbage)) / flushes <= flush_gap
    }

    /// Whether the rows that a compaction would copy are being deleted quickly. They had `kept_before` bytes at the last
    /// estimate, which during a delivery is a period old.
    pub(super) fn awaits_delivery(self, garbage: Garbage, kept_before: u64) -> bool {
        let deleted = kept_before.saturating_sub(garbage.kept());
        self != Self::NearlyFull
            && (CHEAP_COPY_BYTES..=deleted * DELIVERY_PERIODS).contains(&garbage.kept())
    }

    /// Whether to compact a keyspace whose flushes need not wait for the compaction.
    pub(super) fn compacts_under_any_load(self, garbage: Garbage) -> bool {
        is_urgent(garbage) && self.compacts(garbage, Duration::MAX)
    }

    /// Bytes that the node will write during a compaction.
    pub(super) fn written_during(self, garbage: Garbage) -> u64 {
        match self {
            Self::NearlyFull => 0,
            Self::Healthy { load, .. } => load * seconds(garbage),
        }
    }
}

/// The expected duration of a compaction.
fn seconds(garbage: Garbage) -> u64 {
    garbage.total.div_ceil(READ_SPEED) + garbage.kept() / WRITE_SPEED
}

fn is_urgent(garbage: Garbage) -> bool {
    garbage.free >= URGENT_BYTES.max(3 * garbage.kept())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn healthy(load_mib: u64) -> Policy {
        Policy::Healthy {
            load: load_mib * MIB,
            is_copying: false,
            is_paused: false,
        }
    }

    #[test]
    fn a_compaction_waits_for_the_end_of_a_fast_delivery() {
        let waits = |policy: Policy, before_mib: u64, kept_mib: u64| {
            let (total, free) = (10_000 * MIB, (10_000 - kept_mib) * MIB);
            policy.awaits_delivery(
                Garbage {
                    free,
                    held: 0,
                    total,
                },
                before_mib * MIB,
            )
        };
        assert!(waits(healthy(0), 2_500, 2_000));
        assert!(!waits(healthy(0), 2_100, 2_000) && !waits(healthy(0), 2_000, 2_000));
        assert!(!waits(healthy(0), 2_500, 10) && !waits(Policy::NearlyFull, 2_500, 2_000));
    }

    #[test]
    fn a_compaction_must_free_enough_and_be_short_for_the_load() {
        // Load in MiB per second, MiB to free, MiB to keep.
        for (load, free, kept, expected) in [
            (0, 400, 0, true),
            (0, 1, 0, false),
            (0, 8, 16, true),
            (0, 100, 200, false),
            (0, 400, 350, true),
            (0, 1_000, 900, true),
            (0, 100_000, 0, true),
            (1, 15_000, 100, true),
            (5, 2_100, 1_900, false),
            (10, 400, 0, true),
            (10, 200, 0, false),
            (10, 4_000, 0, true),
            (10, 15_000, 0, false),
            (50, 700, 50, true),
            (50, 300, 200, false),
        ] {
            let garbage = Garbage {
                free: free * MIB,
                held: 0,
                total: (free + kept) * MIB,
            };
            let flush_gap = Duration::from_secs(32).checked_div(load as u32);
            let compacts = healthy(load).compacts(garbage, flush_gap.unwrap_or(Duration::MAX));
            assert_eq!(compacts, expected, "{load}, {free}, {kept}");
        }
    }

    #[test]
    fn much_garbage_is_freed_during_the_pause_but_during_a_copy_only_if_little_is_kept() {
        for (is_copying, free, kept, expected) in [
            (false, 100, 0, false),
            (false, 3_000, 900, true),
            (true, 3_000, 900, false),
            (true, 3_000, 10, true),
        ] {
            let policy = Policy::Healthy {
                load: 0,
                is_paused: true,
                is_copying,
            };
            let garbage = Garbage {
                free: free * MIB,
                held: 0,
                total: (free + kept) * MIB,
            };
            assert_eq!(
                policy.compacts(garbage, Duration::MAX),
                expected,
                "{free}, {kept}"
            );
        }
    }

    #[test]
    fn under_load_only_stuck_journals_are_removed() {
        assert!(healthy(1).frees_journals(2, 128 * MIB));
        assert!(!healthy(2).frees_journals(6, 128 * MIB));
        assert!(healthy(2).frees_journals(7, 128 * MIB));
    }
}
