//! How many commands ranges get per second.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::RangeId;
use crate::core::RangeInfo;

/// Time over which the commands of a range are averaged. A short peak is no reason to split a range.
const AVERAGED_OVER: Duration = Duration::from_secs(10);

/// The ranges that this node leads, with their counts.
#[derive(Debug, Default)]
pub(super) struct Rates(BTreeMap<RangeId, Rate>);

#[derive(Debug)]
struct Rate {
    /// Version of the range's bounds. After a split, the average begins again.
    boundary: u64,
    since: Instant,
    commands: u64,
    per_second: f64,
}

impl Rates {
    /// Notes the counts of all ranges with a replica here.
    pub(super) fn update(&mut self, now: Instant, ranges: &[RangeInfo]) {
        let mut before = std::mem::take(&mut self.0);
        for range in ranges.iter().filter(|range| range.status.is_leading) {
            let boundary = range.status.boundary;
            let rate = before.remove(&range.id);
            let rate =
                rate.filter(|rate| rate.boundary == boundary && rate.commands <= range.commands);
            let mut rate = rate.unwrap_or(Rate {
                boundary,
                since: now,
                commands: range.commands,
                per_second: 0.0,
            });
            let passed = now.saturating_duration_since(rate.since).as_secs_f64();
            if passed > 0.0 {
                let latest = (range.commands - rate.commands) as f64 / passed;
                let weight = 1.0 - (-passed / AVERAGED_OVER.as_secs_f64()).exp();
                rate.per_second += weight * (latest - rate.per_second);
                (rate.since, rate.commands) = (now, range.commands);
            }
            self.0.insert(range.id, rate);
        }
    }

    /// Commands per second of a range that this node leads.
    pub(super) fn of(&self, range: RangeId) -> u32 {
        self.0.get(&range).map_or(0, |rate| rate.per_second as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Bounds, Status};

    #[test]
    fn only_lasting_load_counts() {
        let start = Instant::now();
        let mut rates = Rates::default();
        let mut update = |second: u64, boundary, commands| {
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
                bytes: None,
                commands,
            };
            rates.update(start + Duration::from_secs(second), &[range]);
            rates.of(RangeId(1))
        };
        assert_eq!(update(0, 1, 50_000), 0, "what came before is unknown");
        let peak = update(1, 1, 60_000);
        assert!(
            (900..1_000).contains(&peak),
            "{peak} after one second with 10,000"
        );
        let lasting = (2..40)
            .map(|second| update(second, 1, 50_000 + second * 10_000))
            .last();
        assert!(lasting.is_some_and(|rate| rate > 9_500), "{lasting:?}");
        assert_eq!(update(40, 2, 460_000), 0, "the range was split");
    }
}
