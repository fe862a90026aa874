//! The backlog of a partition in the last hour, for the chart in the console. Only the leader's memory has it.

use std::collections::VecDeque;

/// Milliseconds of one step of a backlog's chart.
pub const BACKLOG_STEP_MS: u64 = 15_000;

/// Number of steps of a backlog's chart.
pub const BACKLOG_STEPS: u64 = 240;

/// The steps in which the backlog has changed, each with the last value in that step. So an idle partition has one.
#[derive(Default)]
pub(super) struct BacklogChart(VecDeque<(u64, u64)>);

impl BacklogChart {
    pub(super) fn record(&mut self, now_ms: u64, messages: u64) {
        let step = now_ms / BACKLOG_STEP_MS;
        match self.0.back_mut() {
            Some((_, last)) if *last == messages => {}
            Some((at, last)) if *at >= step => *last = messages,
            _ => self.0.push_back((step, messages)),
        }
        while self
            .0
            .get(1)
            .is_some_and(|(at, _)| at + BACKLOG_STEPS <= step)
        {
            self.0.pop_front();
        }
    }

    /// From old to new, with `None` for the steps before the first record.
    pub(super) fn steps(&self, now_ms: u64) -> Vec<Option<u64>> {
        let value = |age| {
            let step = (now_ms / BACKLOG_STEP_MS).checked_sub(age)?;
            let later = self.0.partition_point(|(at, _)| *at <= step);
            Some(self.0[later.checked_sub(1)?].1)
        };
        (0..BACKLOG_STEPS).rev().map(value).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_lasts_until_the_next_one_and_old_steps_are_forgotten() {
        let mut chart = BacklogChart::default();
        for (step, messages) in [(1_000, 5), (1_000, 7), (1_002, 0)] {
            chart.record(step * BACKLOG_STEP_MS, messages);
        }
        let steps = chart.steps(1_003 * BACKLOG_STEP_MS);
        assert_eq!(steps[235..], [None, Some(7), Some(7), Some(0), Some(0)]);
        (1_004..2_000).for_each(|step| chart.record(step * BACKLOG_STEP_MS, step));
        assert!(chart.0.len() as u64 <= BACKLOG_STEPS + 1);
    }
}
