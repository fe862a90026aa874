//! Runs the engine's leveled strategy.
//!
//! The strategy moves a full level into an empty level below it, but one of its debug assertions rejects that case. This
//! module makes such moves itself, so that a program that embeds the broker needs no option for its debug builds.

use std::sync::Arc;

use lsm_tree::compaction::{Leveled, MoveDown};
use lsm_tree::{AbstractTree as _, AnyTree, SeqNo};

/// The first level below the flushes is full with this many tables, and each further one with ten times as many.
const FIRST_LEVEL_TABLES: u8 = 4;
const LEVEL_RATIO: u64 = 10;

/// Takes one step in a tree whose tables have `table_bytes`.
pub(super) fn step(tree: &AnyTree, table_bytes: u64, watermark: SeqNo) -> lsm_tree::Result<()> {
    let sizes: Vec<_> = (tree.current_version().iter_levels())
        .map(|level| level.size())
        .collect();
    if let Some(full) = full_above_gap(&sizes, table_bytes) {
        return tree.compact(Arc::new(MoveDown(full, full + 1)), watermark);
    }
    let leveled = Leveled::default().with_table_target_size(table_bytes);
    tree.compact(
        Arc::new(leveled.with_l0_threshold(FIRST_LEVEL_TABLES)),
        watermark,
    )
}

/// A level other than 0 that is full, and above an empty one.
fn full_above_gap(sizes: &[u64], table_bytes: u64) -> Option<u8> {
    // The engine may move the flushes into the first used level at any moment.
    let mut flushed = sizes[0];
    let mut capacity = table_bytes * u64::from(FIRST_LEVEL_TABLES);
    let pairs = (1..).zip(sizes[1..].windows(2));
    for (level, pair) in pairs.skip_while(|(_, pair)| pair[0] == 0) {
        if pair[0] + std::mem::take(&mut flushed) > capacity && pair[1] == 0 {
            return Some(level);
        }
        capacity *= LEVEL_RATIO;
    }
    None
}

#[cfg(test)]
mod tests {
    use lsm_tree::{Config, SequenceNumberCounter};

    use super::*;

    #[test]
    fn only_a_full_level_is_moved_into_a_gap() {
        let moved = |sizes: [u64; 7]| full_above_gap(&sizes, 1);
        assert_eq!(moved([0, 0, 0, 4, 0, 0, 900]), None);
        assert_eq!(moved([0, 0, 0, 5, 0, 0, 900]), Some(3));
        assert_eq!(moved([1, 0, 0, 4, 0, 0, 900]), Some(3));
        assert_eq!(moved([1, 0, 0, 5, 40, 0, 900]), None);
        assert_eq!(moved([0, 0, 0, 5, 41, 0, 900]), Some(4));
        assert_eq!(moved([0, 1, 0, 401, 0, 0, 900]), Some(3));
        assert_eq!(moved([9, 0, 0, 0, 0, 0, 900]), None);
    }

    /// With the strategy alone, the last rounds fail its assertion.
    #[test]
    fn a_growing_queue_is_compacted_into_an_empty_level() {
        let folder = tempfile::tempdir().unwrap();
        let seqnos = SequenceNumberCounter::default();
        let config = Config::new(folder.path(), seqnos.clone(), seqnos.clone());
        let tree = config.open().unwrap();
        let append = |tables, bytes| {
            for _ in 0..tables {
                let seqno = seqnos.next();
                tree.insert(format!("queue/{seqno:03}"), vec![7; bytes], seqno);
                tree.flush_active_memtable(0).unwrap();
            }
        };
        // Returns the number of runs in each of the last three levels.
        let compact = || -> Vec<_> {
            step(&tree, 4096, 0).unwrap();
            let version = tree.current_version();
            let levels = version.iter_levels().skip(4);
            levels.map(|level| level.run_count()).collect()
        };
        // Without a later key, each new table would go straight to the last level.
        tree.insert("quiet", "", seqnos.next());
        tree.flush_active_memtable(0).unwrap();
        append(4, 50_000);
        assert_eq!(compact(), [0, 0, 1]);
        append(4, 50_000);
        assert_eq!(compact(), [0, 1, 1]);
        append(8, 1);
        assert_eq!(compact(), [1, 1, 1]);
        assert_eq!(compact(), [1, 0, 1]);
        append(4, 50_000);
        assert_eq!(compact(), [0, 1, 1]);
        for _ in 0..20 {
            append(4, 50_000);
            (0..3).for_each(|_| _ = compact());
        }
        assert_eq!(tree.len(SeqNo::MAX, None).unwrap(), 101);
    }
}
