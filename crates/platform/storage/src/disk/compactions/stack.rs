//! Chooses merges of whole levels, which treat the levels of a keyspace as a stack of sorted runs.
//!
//! A backlog is written once, read once and deleted. The leveled strategy would rewrite it several times on each level,
//! only to keep the number of runs low. Here, each batch of flushes gets a level of its own, and two levels are merged
//! only if no level is free. A level always has one run, so the leveled strategy can take over at any time.

use crate::disk::stalls::BEHIND_FROM;

/// Flushes that are merged into one run. More would leave too little time for the merge before writes are delayed.
const BATCH_FLUSHES: usize = BEHIND_FROM;

/// Fewest flushes that are merged because they slow down scans.
pub(in crate::disk) const SCANNED_FLUSHES_MIN: usize = 4;

/// Bytes in level 0 from which a level is freed for the next batch, so that the batch need not wait for that merge. The
/// tombstones of a backlog that is being delivered stay below that for long.
const PREPARE_BYTES: u64 = 64 << 20;

/// A merge costs about as much as reading its bytes this many times.
const READS_PER_MERGE: u64 = 3;

/// The engine's size of a block of rows.
const BLOCK_BYTES: u64 = 4 << 10;

/// See [`cheapest_merge`]. With 0, the smallest pair would always win, and the newest runs would be rewritten for each
/// batch. With 1, large merges would come sooner than necessary.
const GROWTH_EXPONENT: f64 = 0.7;

/// Empties the level with this number into the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The next level is empty, so no table is rewritten.
    Move(u8),
    Merge(u8),
}

impl Step {
    pub(super) fn upper(self) -> u8 {
        let (Self::Move(upper) | Self::Merge(upper)) = self;
        upper
    }
}

/// The flushes in level 0.
#[derive(Clone, Copy)]
pub(super) struct Flushes {
    pub(super) count: usize,
    pub(super) bytes: u64,
    /// Including tombstones.
    pub(super) rows: u64,
    /// Scans of the keyspace since level 0 was merged.
    pub(super) scans: u64,
}

impl Flushes {
    /// Whether scans have spent more on these flushes than merging them costs, after a merge of `freeing_bytes` that frees
    /// a level. Each scan reads a block of every run, and a block has at least one whole row.
    fn burden_scans(self, freeing_bytes: u64) -> bool {
        let block_bytes = (self.bytes / self.rows.max(1)).max(BLOCK_BYTES);
        let read = (self.scans * self.count as u64).saturating_mul(block_bytes);
        self.count >= SCANNED_FLUSHES_MIN && read >= READS_PER_MERGE * (self.bytes + freeing_bytes)
    }
}

/// The step that is due in a keyspace whose levels have these sizes.
pub(super) fn due_step(sizes: &[u64], flushes: Flushes) -> Option<Step> {
    let step = match first_gap(sizes) {
        Some(step) => step,
        None => Step::Merge(cheapest_merge(sizes, 1)),
    };
    let freeing_bytes = match step {
        Step::Merge(upper @ 1..) => sizes.iter().skip(upper.into()).take(2).sum(),
        _ => 0,
    };
    let is_due = flushes.count >= BATCH_FLUSHES
        || flushes.burden_scans(freeing_bytes)
        || step != Step::Merge(0) && flushes.bytes >= PREPARE_BYTES;
    is_due.then_some(step)
}

/// The next step towards an empty level 0, for free levels with these sizes, of which there are at least two.
pub(super) fn next_step(sizes: &[u64]) -> Step {
    first_gap(sizes).unwrap_or_else(|| Step::Merge(cheapest_merge(sizes, 0)))
}

/// The step that fills the first empty level.
fn first_gap(sizes: &[u64]) -> Option<Step> {
    let (upper, _) = (0..).zip(&sizes[1..]).find(|(_, lower)| **lower == 0)?;
    // Level 0 has several runs, which a move would mix up.
    Some(if upper == 0 {
        Step::Merge(0)
    } else {
        Step::Move(upper)
    })
}

/// Chooses two adjacent levels from `first` on, and returns the upper one. The size of a pair is divided by a power of
/// the bytes above its lower level, so a large run is rewritten only after much has arrived on top of it.
fn cheapest_merge(sizes: &[u64], first: u8) -> u8 {
    let mut newer = 0;
    let costs = (first..)
        .zip(sizes[first.into()..].windows(2))
        .map(|(upper, pair)| {
            newer += pair[0];
            (
                upper,
                (pair[0] + pair[1]) as f64 / (newer as f64).powf(GROWTH_EXPONENT),
            )
        });
    costs
        .min_by(|a, b| a.1.total_cmp(&b.1))
        .map_or(first, |(upper, _)| upper)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLUSH_BYTES: u64 = 32 << 20;

    /// Returns the bytes that the step writes.
    fn apply(step: Step, sizes: &mut [u64]) -> u64 {
        let (upper, lower) = (usize::from(step.upper()), usize::from(step.upper()) + 1);
        let is_move = matches!(step, Step::Move(_));
        assert!(!is_move || upper > 0 && sizes[lower] == 0, "{sizes:?}");
        sizes[lower] += std::mem::take(&mut sizes[upper]);
        if is_move { 0 } else { sizes[lower] }
    }

    /// The bytes that are written for each flushed byte, beside a compaction that leaves so many levels free.
    fn copies(levels: usize, batches: u64) -> u64 {
        let (mut sizes, mut written) = (vec![0; levels], 0);
        for _ in 0..batches {
            sizes[0] = 1;
            while sizes[0] > 0 {
                written += apply(next_step(&sizes), &mut sizes);
            }
        }
        written / batches
    }

    #[test]
    fn more_free_levels_save_copies() {
        assert_eq!(copies(2, 40), 20);
        assert_eq!(copies(5, 4), 1);
        assert!(copies(5, 40) <= 5, "{}", copies(5, 40));
    }

    /// The bytes that merges write for a series of flushes, which nothing scans.
    fn merged_bytes(sizes: &mut [u64; 7], flushes: u64, flush_bytes: u64) -> u64 {
        let (mut count, mut written) = (0, 0);
        for _ in 0..flushes {
            (count, sizes[0]) = (count + 1, sizes[0] + flush_bytes);
            let waiting = |count, bytes| Flushes {
                count,
                bytes,
                rows: 1,
                scans: 0,
            };
            while let Some(step) = due_step(sizes, waiting(count, sizes[0])) {
                written += apply(step, sizes);
                count = if sizes[0] == 0 { 0 } else { count };
            }
            assert!(count < BATCH_FLUSHES);
        }
        written
    }

    #[test]
    fn the_copies_of_a_backlog_grow_slowly_with_its_size() {
        for (gib, copies_max) in [(2, 1.0), (10, 3.6), (100, 8.5), (1_000, 14.0)] {
            let written = merged_bytes(&mut [0; 7], (gib << 30) / FLUSH_BYTES, FLUSH_BYTES);
            let copies = written as f64 / (gib << 30) as f64;
            assert!(copies <= copies_max, "{gib} GiB: {copies}");
        }
    }

    #[test]
    fn small_flushes_do_not_rewrite_a_resting_backlog_again_and_again() {
        let mut sizes = [0; 7];
        merged_bytes(&mut sizes, 320, FLUSH_BYTES);
        let written = merged_bytes(&mut sizes, 10_000, 16 << 10);
        assert!(written < 20 << 30, "{written}");
    }

    #[test]
    fn the_tombstones_of_a_delivery_cause_no_merge_of_the_backlog() {
        let mut sizes = [1 << 30; 7];
        sizes[0] = 16 << 20;
        let flushes = Flushes {
            count: 4,
            bytes: sizes[0],
            rows: 1_000_000,
            scans: 10_000,
        };
        assert_eq!(due_step(&sizes, flushes), None);
    }

    #[test]
    fn flushes_are_merged_sooner_if_scans_read_their_large_rows() {
        let is_merged = |count: usize, row_bytes: u64, scans| {
            let bytes = count as u64 * FLUSH_BYTES;
            let flushes = Flushes {
                count,
                bytes,
                rows: bytes / row_bytes,
                scans,
            };
            due_step(&[bytes, 0, 0, 0, 0, 0, 1], flushes).is_some()
        };
        assert!(is_merged(4, 1 << 20, 100) && !is_merged(4, 1 << 20, 10));
        assert!(is_merged(4, 256, 30_000) && !is_merged(11, 256, 100));
        assert!(!is_merged(3, 1 << 20, 1_000_000));
    }
}
