//! Turns samples of a node's counters into its present rates and its traffic of the last hour.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bifrust_usage::{STEP, STEPS};
use serde::{Deserialize, Serialize};

/// The present rates are averages over at least this time, once the node has run for so long.
const AVERAGE_MIN: Duration = Duration::from_secs(5);

/// What a node has counted since its start.
#[derive(Clone, Debug, Default)]
pub(super) struct Totals {
    pub(super) cpu_seconds: f64,
    pub(super) messages_in: u64,
    pub(super) messages_out: u64,
    /// By reason.
    pub(super) dropped: BTreeMap<String, u64>,
}

/// What a node did recently. Each array has the messages per second that were received, sent and dropped.
#[derive(Debug, Serialize, Deserialize)]
pub struct Recent {
    pub(crate) cpu_cores: f64,
    /// The present rates, per second.
    pub rates: [f64; 3],
    /// The steps of the last hour, from old to new.
    pub steps: Vec<[f32; 3]>,
    /// The drops of these steps by reason.
    pub dropped: BTreeMap<String, u64>,
}

#[derive(Clone)]
struct Sample {
    /// The time since the beginning of step 0.
    at: Duration,
    totals: Totals,
}

impl Sample {
    fn step(&self) -> u64 {
        self.at.as_secs() / STEP.as_secs()
    }

    /// The increase of a value per second since an earlier sample.
    fn rate(&self, earlier: &Self, value: impl Fn(&Totals) -> f64) -> f64 {
        // A shorter time would turn a few messages into a huge rate.
        let seconds = self.at.saturating_sub(earlier.at).as_secs_f64().max(1.0);
        (value(&self.totals) - value(&earlier.totals)).max(0.0) / seconds
    }

    fn message_rates(&self, earlier: &Self) -> [f64; 3] {
        [
            self.rate(earlier, |it| it.messages_in as f64),
            self.rate(earlier, |it| it.messages_out as f64),
            self.rate(earlier, |it| it.dropped.values().sum::<u64>() as f64),
        ]
    }
}

pub(super) struct History {
    /// The last sample before those in `steps`.
    before: Sample,
    /// The last sample of each step of the last hour.
    steps: VecDeque<Sample>,
    /// The present rates count from the first of these samples. The second one replaces it when it is old enough.
    marks: [Sample; 2],
}

impl History {
    pub(super) fn new(at: Duration, totals: Totals) -> Self {
        let first = Sample { at, totals };
        Self {
            before: first.clone(),
            steps: VecDeque::new(),
            marks: [first.clone(), first],
        }
    }

    pub(super) fn record(&mut self, at: Duration, totals: Totals) {
        let sample = Sample { at, totals };
        if at.saturating_sub(self.marks[1].at) >= AVERAGE_MIN {
            self.marks[0] = std::mem::replace(&mut self.marks[1], sample.clone());
        }
        let step = sample.step();
        self.steps.pop_back_if(|last| last.step() == step);
        self.steps.push_back(sample);
        let is_old = |first: &mut Sample| first.step() + u64::from(STEPS) <= step;
        while let Some(old) = self.steps.pop_front_if(is_old) {
            self.before = old;
        }
    }

    /// The figures at the time of the last sample.
    pub(super) fn recent(&self) -> Recent {
        let last = self.steps.back().unwrap_or(&self.before);
        let mut steps = vec![[0.0; 3]; STEPS as usize];
        let earlier = std::iter::once(&self.before).chain(&self.steps);
        for (earlier, sample) in earlier.zip(&self.steps) {
            let age = last.step().saturating_sub(sample.step()) as usize;
            if let Some(step) = steps.iter_mut().nth_back(age) {
                *step = sample.message_rates(earlier).map(|rate| rate as f32);
            }
        }
        let dropped = last.totals.dropped.iter().filter_map(|(reason, total)| {
            let earlier = self.before.totals.dropped.get(reason).copied();
            let count = total.saturating_sub(earlier.unwrap_or(0));
            (count > 0).then(|| (reason.clone(), count))
        });
        Recent {
            cpu_cores: last.rate(&self.marks[0], |it| it.cpu_seconds),
            rates: last.message_rates(&self.marks[0]),
            steps,
            dropped: dropped.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten messages per second for the first minute, of which one is dropped, and half a core throughout.
    fn record(history: &mut History, seconds: u64) {
        let busy = seconds.min(60);
        let totals = Totals {
            cpu_seconds: seconds as f64 / 2.0,
            messages_in: 10 * busy,
            messages_out: 9 * busy,
            dropped: [("full".to_owned(), busy)].into(),
        };
        history.record(Duration::from_secs(seconds), totals);
    }

    #[test]
    fn rates_do_not_depend_on_how_often_the_counters_are_sampled() {
        for samples in [&[10, 20, 30, 40][..], &[1, 2, 3, 29, 31, 39, 40]] {
            let mut history = History::new(Duration::ZERO, Totals::default());
            samples.iter().for_each(|at| record(&mut history, *at));
            let recent = history.recent();
            assert_eq!((recent.rates, recent.cpu_cores), ([10.0, 9.0, 1.0], 0.5));
            let busy = [10.0, 9.0, 1.0];
            assert_eq!(recent.steps[117..], [[0.0; 3], busy, busy]);
            assert_eq!(recent.dropped["full"], 40);
        }
    }

    #[test]
    fn traffic_leaves_the_present_after_seconds_and_the_history_after_an_hour() {
        let mut history = History::new(Duration::ZERO, Totals::default());
        (1..=8).for_each(|at| record(&mut history, 10 * at));
        assert_eq!(history.recent().rates, [0.0; 3]);
        assert_eq!(history.recent().dropped["full"], 60);
        (9..=400).for_each(|at| record(&mut history, 10 * at));
        assert_eq!(history.steps.len(), 120);
        assert_eq!(history.recent().steps, [[0.0; 3]; 120]);
        assert!(history.recent().dropped.is_empty());
    }
}
