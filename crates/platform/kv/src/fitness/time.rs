//! Keeps the times of all nodes together.
//!
//! A node that starts takes the time of the running ones. If all start, they take the median of their own. While it runs, a
//! node keeps to the median by running up to 2 % faster or slower.

use bifrust_model::MAX_DRIFT_MS;

use super::report::TimeSource;

/// Differences up to this many milliseconds are left alone, so that errors of measurement do not add up.
const TOLERATED_MS: i64 = 20;

/// Milliseconds by which a sample may correct the time.
const SLEW_MS: i64 = 5;

/// Beyond this many milliseconds, nodes cannot order their stamps.
const DRIFT_MS: i64 = MAX_DRIFT_MS.cast_signed();

/// Largest error of the time that a node takes at its start. The rest of [`MAX_DRIFT_MS`] is for the running nodes.
const FIRST_ERROR_MS: u64 = MAX_DRIFT_MS * 3 / 4;

/// A clock of another node, as a probe has found it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    /// What it showed, at some moment between the next two times of this node's clock since boot.
    pub(super) shown_ms: u64,
    pub(super) asked_ms: u64,
    pub(super) answered_ms: u64,
}

impl Reading {
    /// The reading for a node that starts, and so has no reason to trust its own time. Of a slow answer, only the middle
    /// counts, in which every time is within [`FIRST_ERROR_MS`] of the truth. `None` if the answer was too slow for that.
    pub(super) fn for_first_step(self) -> Option<Self> {
        let took_ms = self.answered_ms.saturating_sub(self.asked_ms);
        let cut_ms = took_ms.saturating_sub(FIRST_ERROR_MS);
        (cut_ms <= FIRST_ERROR_MS).then(|| Self {
            asked_ms: self.asked_ms + cut_ms,
            answered_ms: self.answered_ms - cut_ms,
            ..self
        })
    }

    /// By how many milliseconds it is certainly ahead of a clock that shows `own_ms` at `boot_ms`; negative if behind.
    pub(super) fn ahead_of(self, own_ms: u64, boot_ms: u64) -> i64 {
        let since = |at_ms| self.shown_ms.saturating_add(boot_ms.saturating_sub(at_ms));
        let (least, most) = (since(self.answered_ms), since(self.asked_ms));
        own_ms
            .max(least)
            .min(most)
            .wrapping_sub(own_ms)
            .cast_signed()
    }
}

/// What a running node has to do about its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Correction {
    /// Add these milliseconds.
    Add(i64),
    /// It is far ahead of a majority. A step back would disorder its stamps, so it has to start again.
    Restart,
    /// It is far from the others, and no majority agrees on a time.
    Disputed,
}

/// The step of a node that starts. `peers` has what each one is ahead of it. `None` while no running node is known, unless
/// `may_decide`.
pub(super) fn first_step(
    own: TimeSource,
    peers: &[(TimeSource, i64)],
    may_decide: bool,
) -> Option<i64> {
    let best = peers.iter().map(|peer| peer.0).fold(own, Ord::max);
    let votes = peers.iter().filter(|peer| peer.0 == best);
    let mut votes: Vec<i64> = votes.map(|peer| peer.1).collect();
    // Also breaks a tie between running nodes.
    if own == best || votes.len().is_multiple_of(2) {
        votes.push(0);
    }
    (best == TimeSource::Cluster || may_decide).then(|| median(votes))
}

/// `peers` has what the running nodes that answer are ahead of this one; `nodes` counts all that are not down.
pub(super) fn correction(peers: &[i64], nodes: usize) -> Correction {
    let all = || peers.iter().copied().chain([0]);
    let has_majority = |ms: i64| {
        2 * all()
            .filter(|other| other.abs_diff(ms) <= MAX_DRIFT_MS)
            .count()
            > nodes
    };
    let median = median(all().collect());
    if median.unsigned_abs() > MAX_DRIFT_MS && has_majority(median) {
        return if median > 0 {
            Correction::Add(median)
        } else {
            Correction::Restart
        };
    }
    let is_alone = !peers.is_empty() && peers.iter().all(|ms| ms.unsigned_abs() > MAX_DRIFT_MS);
    if is_alone {
        return Correction::Disputed;
    }
    let near = self::median(
        all()
            .filter(|ms| (-DRIFT_MS..=DRIFT_MS).contains(ms))
            .collect(),
    );
    Correction::Add(if near.abs() > TOLERATED_MS {
        near.clamp(-SLEW_MS, SLEW_MS)
    } else {
        0
    })
}

/// What this node's wall clock is ahead of the others, in milliseconds; 0 if that is harmless. `peers` has what theirs are
/// ahead of it. Of two nodes that differ, both report that.
pub(super) fn wall_ahead_ms(mut peers: Vec<i64>) -> i64 {
    if peers.len().is_multiple_of(2) {
        peers.push(0);
    }
    let median = median(peers);
    if median.unsigned_abs() > MAX_DRIFT_MS {
        median.saturating_neg()
    } else {
        0
    }
}

/// Of an even number the earlier one, because a time that is too early deletes nothing.
fn median(mut all: Vec<i64>) -> i64 {
    all.sort_unstable();
    all.get(all.len().saturating_sub(1) / 2)
        .copied()
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::TimeSource::{Cluster, Stored, WallClock};
    use super::*;

    const HOUR: i64 = 3_600_000;

    #[test]
    fn a_slow_answer_proves_only_the_difference_beyond_its_duration() {
        let reading = Reading {
            shown_ms: 5_000,
            asked_ms: 100,
            answered_ms: 400,
        };
        let ahead = [5_000, 5_100, 5_400, 5_450].map(|own_ms| reading.ahead_of(own_ms, 500));
        assert_eq!(ahead, [100, 0, 0, -50]);
    }

    #[test]
    fn a_node_that_starts_takes_the_middle_of_a_slow_answer_and_ignores_a_very_slow_one() {
        let step = |took_ms| {
            let reading = Reading {
                shown_ms: 5_000,
                asked_ms: 0,
                answered_ms: took_ms,
            };
            Some(reading.for_first_step()?.ahead_of(0, took_ms))
        };
        assert_eq!(
            [300, 2_400, 3_001].map(step),
            [Some(5_000), Some(5_900), None]
        );
    }

    #[test]
    fn a_node_that_starts_takes_the_time_of_running_ones() {
        assert_eq!(
            first_step(Stored, &[(Cluster, -HOUR), (Stored, 9)], false),
            Some(-HOUR)
        );
        assert_eq!(
            first_step(Stored, &[(Cluster, HOUR), (Cluster, HOUR + 1)], false),
            Some(HOUR)
        );
        assert_eq!(
            first_step(Stored, &[(Cluster, -HOUR), (Cluster, 3)], false),
            Some(0)
        );
        assert_eq!(
            first_step(Stored, &[(Stored, HOUR), (Stored, HOUR)], false),
            None
        );
    }

    #[test]
    fn nodes_that_start_together_take_the_median_of_those_with_data() {
        assert_eq!(
            first_step(Stored, &[(Stored, -HOUR), (Stored, 1 - HOUR)], true),
            Some(1 - HOUR)
        );
        assert_eq!(first_step(Stored, &[(Stored, HOUR)], true), Some(0));
        assert_eq!(
            first_step(Stored, &[(WallClock, HOUR), (WallClock, HOUR)], true),
            Some(0)
        );
        assert_eq!(
            first_step(WallClock, &[(Stored, -HOUR), (WallClock, 0)], true),
            Some(-HOUR)
        );
        assert_eq!(first_step(WallClock, &[], true), Some(0));
    }

    #[test]
    fn a_running_node_follows_only_a_majority_over_a_large_difference() {
        assert_eq!(correction(&[10, 15], 3), Correction::Add(0));
        assert_eq!(correction(&[-900, -800], 3), Correction::Add(-SLEW_MS));
        assert_eq!(correction(&[HOUR, HOUR + 5], 3), Correction::Add(HOUR));
        assert_eq!(correction(&[-HOUR, -HOUR], 3), Correction::Restart);
        assert_eq!(correction(&[-HOUR, 0], 3), Correction::Add(0));
        assert_eq!(correction(&[-HOUR], 3), Correction::Disputed);
        assert_eq!(correction(&[-HOUR, HOUR], 3), Correction::Disputed);
        assert_eq!(correction(&[], 3), Correction::Add(0));
    }

    #[test]
    fn only_the_wall_clock_that_differs_from_the_others_is_reported() {
        assert_eq!(wall_ahead_ms(vec![-HOUR, -HOUR]), HOUR);
        assert_eq!(wall_ahead_ms(vec![HOUR, 1_500]), 0);
        assert_eq!(wall_ahead_ms(vec![HOUR]), -HOUR);
    }
}
