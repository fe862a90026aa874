//! Decides whether a consumer works. The client hides most failures: a poll that cannot reach Kafka, or may not read the
//! topic, returns no records, like one of an idle topic.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A rebalance or a new leader normally takes less time.
const REPORT_AFTER: Duration = Duration::from_secs(20);

/// A client that has not recovered by itself within this time is replaced.
const REPLACE_AFTER: Duration = Duration::from_secs(90);

/// What a look at the consumer and at Kafka has found.
pub(super) struct Sight {
    pub(super) is_member: bool,
    /// Whether a poll has ended without records since the last look. Otherwise the flow sets the pace.
    pub(super) was_idle: bool,
    /// The consumer's partitions that it has not read to their end, with its positions.
    pub(super) behind: BTreeMap<i32, Option<i64>>,
    /// What has failed since the last look.
    pub(super) failure: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Works,
    /// It is too early to say.
    Open,
    Fails(String),
    Replace(String),
}

#[derive(Default)]
pub(super) struct Watch {
    looked: Option<Instant>,
    outside_since: Option<Instant>,
    failing_since: Option<Instant>,
    /// By partition: the position, and for how long an idle consumer has not got beyond it.
    stalls: BTreeMap<i32, (Option<i64>, Duration)>,
}

impl Watch {
    pub(super) fn judge(&mut self, sight: Sight, now: Instant) -> Verdict {
        let passed = self.looked.replace(now).map(|last| now - last);
        let idle = passed.filter(|_| sight.was_idle).unwrap_or_default();
        if sight.is_member {
            let stall = |(partition, position)| {
                let before = self.stalls.get(&partition).filter(|it| it.0 == position);
                (
                    partition,
                    (position, before.map_or(Duration::ZERO, |it| it.1 + idle)),
                )
            };
            self.stalls = sight.behind.into_iter().map(stall).collect();
        }
        self.outside_since = (!sight.is_member).then(|| self.outside_since.unwrap_or(now));
        let outside = self
            .outside_since
            .filter(|since| now - *since >= REPORT_AFTER);
        let stalled = self.stalls.iter().find(|(_, it)| it.1 >= REPORT_AFTER);
        let why = match (sight.failure, outside, stalled) {
            (Some(why), ..) => why,
            (_, Some(_), _) => "Kafka has not let the route join its group".to_owned(),
            (.., Some((partition, _))) => format!(
                "partition {partition} has records, but Kafka does not deliver them; check that the user may read the topic"
            ),
            _ if !sight.is_member => return Verdict::Open,
            _ => {
                self.failing_since = None;
                return Verdict::Works;
            }
        };
        if now - *self.failing_since.get_or_insert(now) < REPLACE_AFTER {
            return Verdict::Fails(why);
        }
        self.failing_since = None;
        Verdict::Replace(why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first letters of the verdicts on sights that are 10 s apart.
    fn verdicts(count: u32, sight: impl Fn(u32) -> (bool, bool, i64)) -> String {
        let (mut watch, start) = (Watch::default(), Instant::now());
        let verdict = |at| {
            let (is_member, was_idle, position) = sight(at);
            let behind = [(0, Some(position))].into();
            let sight = Sight {
                is_member,
                was_idle,
                behind,
                failure: None,
            };
            format!(
                "{:?}",
                watch.judge(sight, start + at * Duration::from_secs(10))
            )
            .remove(0)
        };
        (0..count).map(verdict).collect()
    }

    #[test]
    fn a_partition_is_stalled_only_if_an_idle_consumer_does_not_advance() {
        assert_eq!(verdicts(4, |at| (true, true, at.into())), "WWWW");
        assert_eq!(verdicts(4, |_| (true, false, 0)), "WWWW");
        assert_eq!(verdicts(5, |at| (true, true, (at / 4).into())), "WWFFW");
        assert_eq!(verdicts(14, |at| (at != 12, true, 0)), "WWFFFFFFFFFRFF");
    }

    #[test]
    fn only_a_long_rebalance_is_reported() {
        assert_eq!(verdicts(6, |at| (at == 1 || at == 5, false, 0)), "OWOOFW");
    }
}
