//! A debug assertion of `lsm-tree` rejects an empty level below a full one. This test fails if a build turns it on.

use std::sync::Arc;

use lsm_tree::{AbstractTree as _, Config, SeqNo, SequenceNumberCounter, compaction::Leveled};

#[test]
fn a_growing_queue_is_compacted_into_an_empty_level() {
    let folder = tempfile::tempdir().unwrap();
    let seqnos = SequenceNumberCounter::default();
    let config = Config::new(folder.path(), seqnos.clone(), seqnos.clone());
    let tree = config.open().unwrap();
    let strategy = Arc::new(Leveled::default().with_table_target_size(4096));
    let append = |tables, bytes| {
        for _ in 0..tables {
            let seqno = seqnos.next();
            tree.insert(format!("queue/{seqno:03}"), vec![7; bytes], seqno);
            tree.flush_active_memtable(0).unwrap();
        }
    };
    // Returns the number of runs in each of the last three levels.
    let compact = || -> Vec<_> {
        tree.compact(strategy.clone(), 0).unwrap();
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
    assert_eq!(compact(), [1, 0, 1]);
    assert_eq!(compact(), [0, 1, 1]);
    assert_eq!(tree.len(SeqNo::MAX, None).unwrap(), 21);
}
