//! Finds out when Kafka has appended a record, for a topic with `LogAppendTime`.
//!
//! Kafka writes that time only into the header of a batch, and the client returns the producer's time instead. But
//! Kafka tells the first offset at or after any time, so a search finds the time, for many records at once.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

/// The records of a partition that were appended within one step of time.
struct Span {
    /// The number of steps since 1970.
    step: i64,
    offsets: Range<i64>,
}

pub(super) struct AppendTimes {
    step_millis: i64,
    /// The latest result for each partition.
    spans: HashMap<i32, Span>,
}

impl AppendTimes {
    /// Times are rounded down by at most a second, or a twentieth of `age_max`.
    pub(super) fn new(age_max: Duration) -> Self {
        Self {
            step_millis: (age_max.as_millis() / 20).clamp(1, 1000) as i64,
            spans: HashMap::new(),
        }
    }

    /// The time in milliseconds of the first of the `fetched` offsets; `None` if Kafka no longer has that record.
    /// `first_since` asks Kafka for the first offset at or after a time, which is negative if there is none.
    pub(super) async fn find(
        &mut self,
        partition: i32,
        fetched: Range<i64>,
        guess_millis: i64,
        first_since: impl AsyncFn(i64) -> i64,
    ) -> Option<i64> {
        let known = self.spans.get(&partition);
        let step = match known {
            Some(span) if span.offsets.contains(&fetched.start) => span.step,
            _ => {
                let guess = known.map_or(guess_millis / self.step_millis, |it| it.step + 1);
                let span = self.search(fetched, guess, first_since).await;
                self.spans.entry(partition).insert_entry(span).get().step
            }
        };
        (step > 0).then_some(step * self.step_millis)
    }

    /// Moves away from the guess in strides that double, and bisects once the record lies in between.
    async fn search(
        &self,
        fetched: Range<i64>,
        guess: i64,
        first_since: impl AsyncFn(i64) -> i64,
    ) -> Span {
        let (mut low, mut high, mut end) = (0, (1 << 48) / self.step_millis, fetched.end);
        let (mut step, mut stride) = (guess, 1_i64);
        while high - low > 1 {
            if step <= low || step >= high {
                step = low + (high - low) / 2;
            }
            let first = first_since(step * self.step_millis).await;
            if (0..=fetched.start).contains(&first) {
                (low, step) = (step, step + stride);
            } else {
                (high, step) = (step, step - stride);
                // Records that are not fetched yet may be appended at any later time.
                end = if first < 0 { fetched.end } else { first };
            }
            stride = (stride * 2).min(high);
        }
        Span {
            step: low,
            offsets: fetched.start..end,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const START: i64 = 1_800_000_000_000;

    #[tokio::test]
    async fn each_record_gets_its_second_with_few_requests() {
        let dense = (0..3000).map(|it| START + it);
        let log: Vec<_> = dense.chain([START + 86_400_500]).collect();
        // Either all records are in Kafka from the start, or each batch arrives just before its fetch.
        for (is_backlog, guess) in [(true, 0), (true, i64::MAX), (false, START)] {
            let (mut times, requests) = (AppendTimes::new(Duration::from_secs(60)), Cell::new(0));
            for (offset, time) in log.iter().enumerate() {
                let end = log.len().min(offset / 500 * 500 + 500);
                let stored = if is_backlog { &log[..] } else { &log[..end] };
                let first_since = async |since| {
                    requests.set(requests.get() + 1);
                    stored
                        .iter()
                        .position(|it| *it >= since)
                        .map_or(-1, |it| it as i64)
                };
                let found = times
                    .find(0, offset as i64..end as i64, guess, first_since)
                    .await;
                assert_eq!(found, Some(time / 1000 * 1000));
            }
            assert!(requests.get() < 130, "{requests:?}");
        }
    }

    #[tokio::test]
    async fn a_deleted_record_has_no_time() {
        let mut times = AppendTimes::new(Duration::from_secs(60));
        assert_eq!(times.find(0, 3..5, START, async |_| 9).await, None);
    }
}
