//! Keeps the engine from halting all writes, which it does while 30 flushes of a keyspace wait for a compaction.
//!
//! The engine tries to compact a keyspace only right after a flush, and not again if the tables were busy. During a major
//! compaction, all its compacting threads may wait for that one keyspace. So this module compacts the keyspaces that
//! are behind, and slows writes down gradually.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use bifrust_threads::{Stop, Thread};
use fjall::AbstractTree as _;
use lsm_tree::compaction::PullDown;
use parking_lot::Mutex;

use super::{Disk, Table};

/// Waiting flushes from which a keyspace is compacted here.
const COMPACT_FROM: usize = 12;

/// Waiting flushes from which they are merged into level 1.
const MERGE_FROM: usize = 14;

/// Waiting flushes from which writes are delayed.
const DELAY_FROM: usize = 20;

/// Delay for a memtable of writes, for each waiting flush from [`DELAY_FROM`] on. The last ten memtables before the halt
/// thus take 220 s.
const MEMTABLE_DELAY: Duration = Duration::from_secs(4);

/// Longest delay of one write, because the writer's thread also sends the heartbeats of replicas.
const DELAY_MAX: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Stalls {
    compaction: Mutex<Option<Thread>>,
    /// Whether a keyspace was behind at the last check.
    is_behind: AtomicBool,
}

impl Stalls {
    /// Starts to compact the keyspace that is furthest behind, unless such a compaction is running.
    pub(super) fn check(&self, disk: &Disk) {
        let is_behind = |table: &&Table| waiting_flushes(table) >= COMPACT_FROM;
        let behind: Vec<_> = disk.tables.all.iter().filter(is_behind).collect();
        self.is_behind.store(!behind.is_empty(), Ordering::Relaxed);
        let mut compaction = self.compaction.lock();
        let idle = (behind.into_iter()).filter(|table| table.compacting.try_lock().is_some());
        if compaction.as_ref().is_none_or(Thread::is_finished)
            && let Some(table) = idle.max_by_key(|table| waiting_flushes(table))
        {
            // If the thread cannot start, the next check tries again.
            *compaction = Thread::job("storage-compact", catch_up(disk, table)).ok();
        }
    }

    /// Delays the caller, whose write has filled this share of a memtable.
    pub(super) fn delay(&self, disk: &Disk, share: f64) {
        if self.is_behind.load(Ordering::Relaxed) {
            let waiting = disk.tables.all.iter().map(waiting_flushes).max();
            let excess = (waiting.unwrap_or_default() + 1).saturating_sub(DELAY_FROM);
            thread::sleep(MEMTABLE_DELAY.mul_f64(share * excess as f64).min(DELAY_MAX));
        }
    }
}

fn waiting_flushes(table: &Table) -> usize {
    table.rows.tree.l0_run_count()
}

/// A job that runs the compaction that the engine would choose next. If that does not help, it merges the flushes
/// into level 1.
fn catch_up(disk: &Disk, table: &Table) -> impl FnOnce(&Stop) + use<> {
    let (rows, compacting) = (table.rows.clone(), table.compacting.clone());
    let (suspicion, watermark) = (disk.tables.suspicion.clone(), disk.watermark());
    let may_merge_levels = table.may_merge_levels;
    let compact = move || {
        (rows.tree).compact(rows.config.compaction_strategy.clone(), watermark)?;
        // The engine compacts flushes only into the first level that has tables, which a long merge may occupy. It also
        // does nothing while it cannot shrink the level that is furthest above its size.
        if may_merge_levels && rows.tree.l0_run_count() >= MERGE_FROM {
            rows.tree.compact(Arc::new(PullDown(0, 1)), watermark)?;
        }
        Ok::<_, lsm_tree::Error>(())
    };
    move |_| {
        if let Some(_compacting) = compacting.try_lock()
            && let Err(error) = compact()
        {
            // Like a failure of the engine's own compactions. Each repetition would leave more unfinished tables.
            suspicion.fail(error.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::{Engine as _, FjallConfig, Keyspace, WriteBatch};

    const ROWS: Keyspace = Keyspace("test.rows");

    #[test]
    fn waiting_flushes_delay_writes_and_are_compacted_without_another_flush() {
        let folder = tempfile::tempdir().unwrap();
        let disk = Disk::open(folder.path(), &[ROWS], &FjallConfig::default()).unwrap();
        let table = &disk.tables.all[0];
        let write = |bytes| {
            let mut batch = WriteBatch::new();
            batch.put(ROWS, "key", vec![7; bytes]);
            disk.write(batch).unwrap();
        };
        let major_compaction = table.compacting.lock();
        for _ in 0..DELAY_FROM + 4 {
            write(1);
            // The threads of the engine do not learn of this flush.
            table.rows.tree.flush_active_memtable(0).unwrap();
        }
        disk.check().unwrap();
        let begun = Instant::now();
        write(512 << 10);
        assert!(begun.elapsed() >= DELAY_MAX);
        drop(major_compaction);
        while waiting_flushes(table) > 0 {
            assert!(begun.elapsed() < Duration::from_secs(60), "no compaction");
            disk.check().unwrap();
            thread::sleep(Duration::from_millis(10));
        }
    }
}
