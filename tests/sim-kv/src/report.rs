//! Statistics of the simulated seeds.

use std::fmt;

use bifrust_sim::seeds::Seen;

/// What happened in one seed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Writes that were acknowledged.
    pub writes: u64,
    /// Reads that were answered.
    pub reads: u64,
    /// Commands of a publisher that were applied, but whose reply was lost.
    pub replies_lost: u64,
    /// Terms that had a leader, beyond the first of each range.
    pub leader_changes: u64,
    /// Snapshots installed.
    pub snapshots: u64,
    /// Log entries that leaders read from their disks for followers.
    pub entries_read_back: u64,
    /// Number of times that a sleeping range was observed.
    pub slept: u64,
    /// Number of times that a replica hashed its rows for a check.
    pub digests: u64,
    /// Changes of replicas, two steps each, of the range with most of them.
    pub member_changes: u64,
    /// Ranges that split off from others.
    pub splits: u64,
    /// Number of processes that ended.
    pub crashes: u64,
    /// Number of batches that crashes destroyed.
    pub batches_lost: u64,
    /// Hash of all events in their order.
    pub trace: u64,
}

/// Minimum number of acknowledged writes for a seed to count: with fewer, too little can go wrong.
pub(crate) const WRITES_MIN: u64 = 500;

/// What happened in many seeds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Histogram {
    /// Number of seeds that count.
    seeds: u64,
    /// Number of seeds with too few writes.
    idle: u64,
    writes: u64,
    reads: u64,
    with_leader_change: u64,
    with_snapshot: u64,
    with_read_back: u64,
    with_sleep: u64,
    with_check: u64,
    with_member_change: u64,
    with_split: u64,
    with_crash: u64,
    with_loss: u64,
}

/// With fewer seeds than this, a kind of event may be missing by chance.
const SEEDS_MIN: u64 = 50;

/// The same minimum for random seeds: the rarest kind of event occurs in 45 % of them.
const FRESH_SEEDS_MIN: u64 = 200;

/// One random seed in this many may have too few writes.
const FRESH_SEEDS_PER_IDLE: u64 = 100;

impl Seen for Histogram {
    /// Whether every seed had enough writes and, given enough seeds, each kind of event occurred in
    /// three of ten.
    fn is_telling(&self) -> bool {
        self.idle == 0 && self.is_varied(SEEDS_MIN)
    }

    fn is_telling_if_fresh(&self) -> bool {
        self.idle * FRESH_SEEDS_PER_IDLE <= self.seeds && self.is_varied(FRESH_SEEDS_MIN)
    }
}

impl Histogram {
    /// Whether each kind of event occurred in three of ten seeds, if there were enough seeds to
    /// tell.
    fn is_varied(&self, seeds_min: u64) -> bool {
        let kinds = [
            self.with_leader_change,
            self.with_snapshot,
            self.with_read_back,
            self.with_sleep,
            self.with_check,
            self.with_member_change,
            self.with_split,
            self.with_crash,
            self.with_loss,
        ];
        let is_common = |kind: &u64| kind * 10 >= self.seeds * 3;
        self.seeds < seeds_min || kinds.iter().all(is_common)
    }

    /// Adds a seed.
    pub fn add(&mut self, report: &Report) {
        if report.writes < WRITES_MIN {
            self.idle += 1;
            return;
        }
        self.seeds += 1;
        self.writes += report.writes;
        self.reads += report.reads;
        self.with_leader_change += u64::from(report.leader_changes > 0);
        self.with_snapshot += u64::from(report.snapshots > 0);
        self.with_read_back += u64::from(report.entries_read_back > 0);
        self.with_sleep += u64::from(report.slept > 0);
        self.with_check += u64::from(report.digests > 0);
        self.with_member_change += u64::from(report.member_changes > 0);
        self.with_split += u64::from(report.splits > 0);
        self.with_crash += u64::from(report.crashes > 0);
        self.with_loss += u64::from(report.batches_lost > 0);
    }
}

impl fmt::Display for Histogram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seeds = self.seeds.max(1);
        let percent = |part: u64| part * 100 / seeds;
        writeln!(
            f,
            "{} seeds count, {} had fewer than {WRITES_MIN} writes",
            self.seeds, self.idle
        )?;
        writeln!(
            f,
            "writes {:>5}, reads {:>5} on average",
            self.writes / seeds,
            self.reads / seeds
        )?;
        writeln!(
            f,
            "leader change {:>3} % of seeds",
            percent(self.with_leader_change)
        )?;
        writeln!(f, "snapshot      {:>3} %", percent(self.with_snapshot))?;
        writeln!(f, "log from disk {:>3} %", percent(self.with_read_back))?;
        writeln!(f, "slept         {:>3} %", percent(self.with_sleep))?;
        writeln!(f, "checked       {:>3} %", percent(self.with_check))?;
        writeln!(f, "member change {:>3} %", percent(self.with_member_change))?;
        writeln!(f, "split         {:>3} %", percent(self.with_split))?;
        writeln!(f, "crash         {:>3} %", percent(self.with_crash))?;
        write!(f, "unsynced loss {:>3} %", percent(self.with_loss))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(busy: u64, idle: u64) -> Histogram {
        let mut seen = Histogram::default();
        let writes = |writes| Report {
            writes,
            ..Report::default()
        };
        (0..busy).for_each(|_| seen.add(&writes(WRITES_MIN)));
        (0..idle).for_each(|_| seen.add(&writes(0)));
        seen
    }

    #[test]
    fn few_seeds_without_writes_are_borne_only_if_nobody_chose_them() {
        assert!(seen(49, 0).is_telling());
        assert!(!seen(49, 1).is_telling());
        assert!(seen(100, 1).is_telling_if_fresh());
        assert!(!seen(100, 2).is_telling_if_fresh());
    }

    #[test]
    fn many_seeds_in_which_nothing_goes_wrong_tell_nothing() {
        assert!(!seen(50, 0).is_telling());
        assert!(seen(199, 0).is_telling_if_fresh());
        assert!(!seen(200, 0).is_telling_if_fresh());
    }
}
