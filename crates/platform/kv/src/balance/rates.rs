//! How many commands and how much work the ranges that this node leads get per second, and which of them are busy.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::RangeId;
use crate::core::RangeInfo;

/// Time over which the rates of a range are averaged.
const AVERAGED_OVER: Duration = Duration::from_secs(10);

/// Time for which a new leader or a range that was split is only measured. Its node publishes the result meanwhile.
const MEASURED_AFTER: Duration = Duration::from_millis(2_500);

/// The limits for the work per second of a service's ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WorkLimits {
    /// Above this, a range is split.
    pub(super) split: u32,
    /// Above this, a range becomes busy.
    pub(super) busy: u32,
    /// Below this, a range is no longer busy.
    pub(super) quiet: u32,
}

/// The ranges that this node leads, with their counts.
#[derive(Debug, Default)]
pub(super) struct Rates(BTreeMap<RangeId, Meter>);

/// What a range gets per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Rate {
    pub(super) commands: u32,
    pub(super) work: u32,
    /// Whether the range has so much of its service's work that the balancer spreads it before quiet ranges.
    pub(super) is_busy: bool,
    /// Whether the measurement has only just begun.
    pub(super) is_new: bool,
}

#[derive(Debug)]
struct Meter {
    /// Version of the range's bounds. After a split, the averages begin again.
    boundary: u64,
    begun: Instant,
    updated: Instant,
    /// Commands and work: the counters at the last update, and their averages.
    counts: [u64; 2],
    averages: [f64; 2],
    /// The part of the averages that has been measured. Dividing by it makes a young average right.
    weight: f64,
    is_busy: bool,
}

impl Meter {
    fn add(&mut self, now: Instant, counts: [u64; 2]) {
        let passed = now.saturating_duration_since(self.updated).as_secs_f64();
        if passed <= 0.0 {
            return;
        }
        let weight = 1.0 - (-passed / AVERAGED_OVER.as_secs_f64()).exp();
        for ((average, before), count) in self.averages.iter_mut().zip(self.counts).zip(counts) {
            *average += weight * ((count - before) as f64 / passed - *average);
        }
        self.weight += weight * (1.0 - self.weight);
        (self.updated, self.counts) = (now, counts);
    }

    fn per_second(&self) -> [f64; 2] {
        (self.averages).map(|average| average / self.weight.max(f64::MIN_POSITIVE))
    }
}

impl Rates {
    /// Notes the counts of all ranges with a replica here. `limits` gives `None` if the work of a range's service cannot
    /// spread to more nodes.
    pub(super) fn update(
        &mut self,
        now: Instant,
        ranges: &[RangeInfo],
        limits: impl Fn(&RangeInfo) -> Option<WorkLimits>,
    ) {
        let mut before = std::mem::take(&mut self.0);
        for range in ranges.iter().filter(|range| range.status.is_leading) {
            let (boundary, counts) = (range.status.boundary, [range.commands, range.work]);
            let meter = before.remove(&range.id).filter(|meter| {
                let is_reopened = meter.counts.iter().zip(counts).any(|(old, new)| *old > new);
                meter.boundary == boundary && !is_reopened
            });
            let mut meter = meter.unwrap_or(Meter {
                boundary,
                begun: now,
                updated: now,
                counts,
                averages: [0.0; 2],
                weight: 0.0,
                is_busy: false,
            });
            meter.add(now, counts);
            let [_, work] = meter.per_second();
            meter.is_busy = limits(range).is_some_and(|limits| {
                work > f64::from(limits.busy) || (meter.is_busy && work >= f64::from(limits.quiet))
            });
            self.0.insert(range.id, meter);
        }
    }

    /// The rate of a range that this node leads.
    pub(super) fn of(&self, range: RangeId) -> Rate {
        self.0.get(&range).map_or_else(Rate::default, |meter| {
            let [commands, work] = meter.per_second().map(|rate| rate.round() as u32);
            Rate {
                commands,
                work,
                is_busy: meter.is_busy,
                is_new: meter.updated < meter.begun + MEASURED_AFTER,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Bounds, Status};

    /// Returns a function that lets a range with a version of its bounds work at a rate for some seconds.
    fn meter() -> impl FnMut(u64, u64, u64) -> Rate {
        let (mut rates, mut now, mut work) = (Rates::default(), Instant::now(), 50_000);
        move |boundary, per_second, seconds| {
            for _ in 0..seconds {
                (now, work) = (now + Duration::from_secs(1), work + per_second);
                let range = RangeInfo {
                    id: RangeId(1),
                    service: "inbox",
                    status: Status {
                        is_leading: true,
                        boundary,
                        ..Status::default()
                    },
                    bounds: Bounds::default(),
                    replicas: Vec::new(),
                    behind: Vec::new(),
                    is_copied: false,
                    bytes: None,
                    commands: work / 2,
                    work,
                    busy_ranges_per_node: 1,
                };
                let limits = WorkLimits {
                    split: 400,
                    busy: 100,
                    quiet: 50,
                };
                rates.update(now, &[range], |_| Some(limits));
            }
            rates.of(RangeId(1))
        }
    }

    #[test]
    fn a_rate_is_known_within_seconds_and_a_later_peak_counts_little() {
        let mut run = meter();
        assert_eq!(run(1, 1_000, 1).work, 0, "what came before is unknown");
        let early = run(1, 1_000, 1);
        assert_eq!(
            (early.work, early.commands, early.is_new),
            (1_000, 500, true)
        );
        assert!(!run(1, 1_000, 60).is_new);
        let peak = run(1, 11_000, 1).work;
        assert!((1_900..2_000).contains(&peak), "{peak}");
        let split = run(2, 1_000, 1);
        assert_eq!((split.work, split.is_new), (0, true));
    }

    #[test]
    fn a_range_between_the_two_thresholds_stays_as_it_was() {
        let mut run = meter();
        let is_busy = [80, 120, 80, 40, 80].map(|rate| run(1, rate, 60).is_busy);
        assert_eq!(is_busy, [false, true, true, false, false]);
    }
}
