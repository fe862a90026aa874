//! Turns samples of a node's counters into its present rates and its traffic of the last hour.

use std::collections::BTreeMap;
use std::time::Duration;

use bifrust_usage::STEPS;
use serde::{Deserialize, Serialize};

/// The present rates are averages over at least this time, once the node has run for so long.
const AVERAGE_MIN: Duration = Duration::from_secs(5);

/// A history without new drops or refusals is saved after this many steps, to spare the disk of an idle node.
const SAVE_AFTER_STEPS: u64 = 2;

type ByReason = BTreeMap<String, u64>;

/// What a node has counted in some time.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Counts {
    pub(super) seconds: f64,
    pub(super) messages_in: u64,
    pub(super) messages_out: u64,
    pub(super) dropped: ByReason,
    pub(super) refused_logins: ByReason,
}

impl Counts {
    fn since(&self, earlier: &Self) -> Self {
        Self {
            seconds: (self.seconds - earlier.seconds).max(0.0),
            messages_in: self.messages_in.saturating_sub(earlier.messages_in),
            messages_out: self.messages_out.saturating_sub(earlier.messages_out),
            dropped: increases(&self.dropped, &earlier.dropped),
            refused_logins: increases(&self.refused_logins, &earlier.refused_logins),
        }
    }

    fn include(&mut self, more: &Self) {
        self.seconds += more.seconds;
        self.messages_in = self.messages_in.saturating_add(more.messages_in);
        self.messages_out = self.messages_out.saturating_add(more.messages_out);
        add_by_reason(&mut self.dropped, &more.dropped);
        add_by_reason(&mut self.refused_logins, &more.refused_logins);
    }

    fn rate(&self, amount: f64) -> f64 {
        // A shorter time would turn a few messages into a huge rate.
        amount / self.seconds.max(1.0)
    }

    fn rate_of_all(&self, counts: &ByReason) -> f64 {
        // The sum of no floats is -0.0.
        self.rate(counts.values().fold(0.0, |sum, count| sum + *count as f64))
    }

    fn message_rates(&self) -> [f64; 3] {
        [
            self.rate(self.messages_in as f64),
            self.rate(self.messages_out as f64),
            self.rate_of_all(&self.dropped),
        ]
    }
}

/// The reasons whose count has risen, each with its increase.
fn increases(later: &ByReason, earlier: &ByReason) -> ByReason {
    let risen = later.iter().filter_map(|(reason, total)| {
        let count = total.saturating_sub(earlier.get(reason).copied().unwrap_or(0));
        (count > 0).then(|| (reason.clone(), count))
    });
    risen.collect()
}

/// Adds the count of each reason to its sum.
pub fn add_by_reason(sums: &mut BTreeMap<String, u64>, counts: &BTreeMap<String, u64>) {
    for (reason, count) in counts {
        let sum = sums.entry(reason.clone()).or_default();
        *sum = sum.saturating_add(*count);
    }
}

/// A node at one moment.
#[derive(Clone, Default)]
pub(super) struct Sample {
    /// The number of the step since 1970, which all nodes and all starts of a node agree on.
    pub(super) step: u64,
    /// Number of logged-in clients.
    pub(super) clients: u64,
    pub(super) cpu_seconds: f64,
    /// Since the start of the node. The seconds do not follow changes of the wall clock.
    pub(super) totals: Counts,
}

/// What happened in one step.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Step {
    counts: Counts,
    /// When the step began; 0 if the node did not run then. A later count would be wrong after a kill, because the
    /// clients move to other nodes within the step.
    clients: u64,
}

/// What a node did recently. Each list has the steps of the last hour, from old to new.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Recent {
    pub(crate) cpu_cores: f64,
    /// The messages per second that are received, sent and dropped at present.
    pub rates: [f64; 3],
    /// These three rates in each step.
    pub steps: Vec<[f32; 3]>,
    /// The drops of these steps by reason.
    pub dropped: BTreeMap<String, u64>,
    /// Whether the node has a record of each step.
    pub known: Vec<bool>,
    /// The logged-in clients when each step began, and at present for the last one.
    pub clients: Vec<u64>,
    /// The logins per second that are refused at present.
    pub refusal_rate: f64,
    /// That rate in each step.
    pub refusal_steps: Vec<f32>,
    /// The refused logins of these steps by reason.
    pub refused_logins: BTreeMap<String, u64>,
}

pub(super) struct History {
    last: Sample,
    /// By number. Steps that lie ahead stay for an hour too, so a wall clock that is set back a little loses nothing.
    steps: BTreeMap<u64, Step>,
    /// The present rates count from the first of these samples. The second one replaces it when it is old enough.
    marks: [Sample; 2],
    /// The step in which the history was last saved; `None` if drops or refusals have been added since.
    saved_in: Option<u64>,
}

impl History {
    /// `saved` is what [`Self::to_json`] returned before the node restarted. Anything else counts as no history.
    pub(super) fn new(first: Sample, saved: &[u8]) -> Self {
        Self {
            steps: serde_json::from_slice(saved).unwrap_or_default(),
            saved_in: Some(first.step),
            marks: [first.clone(), first.clone()],
            last: first,
        }
    }

    pub(super) fn record(&mut self, sample: Sample) {
        if sample.totals.seconds - self.marks[1].totals.seconds >= AVERAGE_MIN.as_secs_f64() {
            self.marks[0] = std::mem::replace(&mut self.marks[1], sample.clone());
        }
        let new = sample.totals.since(&self.last.totals);
        if !(new.dropped.is_empty() && new.refused_logins.is_empty()) {
            self.saved_in = None;
        }
        let step = self.steps.entry(sample.step).or_default();
        step.counts.include(&new);
        if sample.step != self.last.step {
            step.clients = sample.clients;
        }
        (self.steps).retain(|number, _| number.abs_diff(sample.step) < u64::from(STEPS));
        self.last = sample;
    }

    pub(super) fn needs_saving(&self) -> bool {
        (self.saved_in).is_none_or(|step| step.abs_diff(self.last.step) >= SAVE_AFTER_STEPS)
    }

    pub(super) fn to_json(&self) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(&self.steps)
    }

    pub(super) fn mark_saved(&mut self) {
        self.saved_in = Some(self.last.step);
    }

    /// The figures at the time of the last sample.
    pub(super) fn recent(&self) -> Recent {
        let (last, mark) = (&self.last, &self.marks[0]);
        let present = last.totals.since(&mark.totals);
        let mut recent = Recent {
            cpu_cores: present.rate((last.cpu_seconds - mark.cpu_seconds).max(0.0)),
            rates: present.message_rates(),
            refusal_rate: present.rate_of_all(&present.refused_logins),
            ..Recent::default()
        };
        let unknown = Step::default();
        for age in (0..u64::from(STEPS)).rev() {
            let step = (last.step.checked_sub(age)).and_then(|number| self.steps.get(&number));
            let Step { counts, clients } = step.unwrap_or(&unknown);
            let refusals = counts.rate_of_all(&counts.refused_logins);
            recent.known.push(step.is_some());
            (recent.clients).push(if age == 0 { last.clients } else { *clients });
            recent
                .steps
                .push(counts.message_rates().map(|it| it as f32));
            recent.refusal_steps.push(refusals as f32);
            add_by_reason(&mut recent.dropped, &counts.dropped);
            add_by_reason(&mut recent.refused_logins, &counts.refused_logins);
        }
        recent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node that started at second `start` of the wall clock. For its first minute it gets ten messages per second,
    /// drops one of them, and refuses two logins. It has 25 clients and uses half a core throughout.
    fn sample(start: u64, seconds: u64) -> Sample {
        let busy = seconds.min(60);
        Sample {
            step: (start + seconds) / 30,
            clients: 25,
            cpu_seconds: seconds as f64 / 2.0,
            totals: Counts {
                seconds: seconds as f64,
                messages_in: 10 * busy,
                messages_out: 9 * busy,
                dropped: [("full".to_owned(), busy)].into(),
                refused_logins: [("busy".to_owned(), 2 * busy)].into(),
            },
        }
    }

    fn history_after(seconds: u64) -> History {
        let mut history = History::new(sample(0, 0), b"");
        (1..=seconds / 10).for_each(|at| history.record(sample(0, 10 * at)));
        history
    }

    #[test]
    fn rates_do_not_depend_on_how_often_the_counters_are_sampled() {
        for samples in [&[10, 20, 30, 40][..], &[1, 2, 3, 29, 31, 39, 40]] {
            let mut history = History::new(sample(0, 0), b"");
            samples.iter().for_each(|at| history.record(sample(0, *at)));
            let recent = history.recent();
            assert_eq!((recent.rates, recent.cpu_cores), ([10.0, 9.0, 1.0], 0.5));
            let busy = [10.0, 9.0, 1.0];
            assert_eq!(recent.steps[117..], [[0.0; 3], busy, busy]);
            assert_eq!(recent.refusal_rate, 2.0);
            assert_eq!(recent.refusal_steps[117..], [0.0, 2.0, 2.0]);
            assert_eq!(recent.dropped["full"], 40);
            assert_eq!(recent.refused_logins["busy"], 80);
        }
    }

    #[test]
    fn traffic_leaves_the_present_after_seconds_and_the_history_after_an_hour() {
        let recent = history_after(80).recent();
        assert_eq!((recent.rates, recent.dropped["full"]), ([0.0; 3], 60));
        let history = history_after(4000);
        assert_eq!(history.steps.len(), 120);
        assert_eq!(history.recent().steps, [[0.0; 3]; 120]);
        assert!(history.recent().dropped.is_empty());
    }

    #[test]
    fn a_restart_keeps_the_drops_and_leaves_a_gap() {
        let saved = history_after(40).to_json().unwrap();
        let restarted = |start, saved: &[u8]| {
            let mut history = History::new(sample(start, 0), saved);
            history.record(sample(start, 10));
            history.recent()
        };
        let recent = restarted(120, &saved);
        assert_eq!(recent.known[114..], [false, true, true, false, false, true]);
        assert_eq!(recent.clients[114..], [0, 0, 25, 0, 0, 25]);
        assert_eq!(recent.dropped["full"], 50);
        assert_eq!(
            restarted(45, &saved).dropped["full"],
            50,
            "in the same step"
        );
        assert_eq!(restarted(3700, &saved).dropped["full"], 10, "an hour later");
        assert_eq!(restarted(120, &saved[..20]).dropped["full"], 10, "damaged");
    }

    #[test]
    fn clients_that_leave_a_killed_node_count_once() {
        let at = |start, seconds, clients| Sample {
            clients,
            ..sample(start, seconds)
        };
        let [mut killed, mut other] = [(); 2].map(|()| History::new(at(0, 0, 0), b""));
        for seconds in [30, 40] {
            killed.record(at(0, seconds, 25));
            other.record(at(0, seconds, 0));
        }
        let mut restarted = History::new(at(70, 0, 0), &killed.to_json().unwrap());
        restarted.record(at(70, 20, 0));
        for seconds in [50, 60, 90] {
            other.record(at(0, seconds, 25));
        }
        let [first, second] = [restarted, other].map(|it| it.recent().clients);
        let sums = [117, 118, 119].map(|step| first[step] + second[step]);
        assert_eq!(sums, [25; 3]);
    }

    #[test]
    fn drops_are_saved_at_once_and_quiet_steps_once_a_minute() {
        let mut history = history_after(50);
        history.mark_saved();
        let needs_saving = [60, 70, 90, 120].map(|seconds| {
            history.record(sample(0, seconds));
            let needs_saving = history.needs_saving();
            if needs_saving {
                history.mark_saved();
            }
            needs_saving
        });
        assert_eq!(needs_saving, [true, false, false, true]);
    }
}
