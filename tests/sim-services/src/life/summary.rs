//! Statistics of the seeds of ordinary life.

use std::fmt;
use std::marker::PhantomData;

use bifrust_sim::seeds::Seen;

use crate::Summary;

/// What happened in one seed of ordinary life.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LifeSummary {
    pub(super) hours: u64,
    pub(super) messages: u64,
    pub(super) deliveries: u64,
    /// Deliveries of messages that were held for a dormant subscription.
    pub(super) released: u64,
    /// Copies that were due, and had an allowed reason not to arrive.
    pub(super) lost: u64,
    pub(super) drops: super::ledger::Drops,
    pub(super) new_ids: u64,
}

/// How often each scenario has occurred in many seeds whose summaries have the type `S`.
#[derive(Clone, Debug, Default)]
pub struct Counts<S>(Vec<(&'static str, u64)>, PhantomData<S>);

/// These counts for the seeds of ordinary life.
pub type LifeHistogram = Counts<LifeSummary>;

impl LifeHistogram {
    /// Adds a seed.
    pub fn add(&mut self, seen: &Summary) {
        let life = seen.life;
        let [expired, ended, full, withheld] = life.drops;
        let counts = [
            ("hours", life.hours),
            ("acknowledged messages", life.messages),
            ("deliveries", life.deliveries),
            ("deliveries after a right had returned", life.released),
            ("lost messages with an allowed reason", life.lost),
            ("drops by expiry", expired),
            ("drops by the end of a session", ended),
            ("drops by a full queue", full),
            ("drops for lack of a right", withheld),
            ("new client ids", life.new_ids),
            ("ends of dormant subscriptions", seen.ended_dormancies),
            ("wills", seen.wills),
            ("crashes", seen.crashes),
            ("splits of ranges", seen.splits),
            ("seeds with a long queue", seen.has_long_queue.into()),
            (
                "seeds with a log read from disk",
                seen.has_log_on_disk.into(),
            ),
        ];
        self.add_counts(&counts);
    }
}

impl<S> Counts<S> {
    pub(super) fn add_counts(&mut self, counts: &[(&'static str, u64)]) {
        for &(name, count) in counts {
            match self.0.iter_mut().find(|(known, _)| *known == name) {
                Some((_, sum)) => *sum += count,
                None => self.0.push((name, count)),
            }
        }
    }
}

impl<S: Default + Send> Seen for Counts<S> {
    fn is_telling(&self) -> bool {
        !self.0.is_empty() && self.0.iter().all(|(_, count)| *count > 0)
    }
}

impl<S> fmt::Display for Counts<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "in all seeds:")?;
        (self.0.iter()).try_for_each(|(name, count)| write!(f, "\n{count:>8} {name}"))
    }
}
