//! Keeps the engine from halting all writes, which it does while 30 flushes of a keyspace wait for a compaction.
//!
//! As more flushes wait, the keyspace first gets the spare [compaction thread](super::compactions), then its flushes are
//! merged beside the running compaction, and finally writes slow down.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use fjall::AbstractTree as _;

use super::{Disk, compactions::SCANNED_FLUSHES_MIN};

/// Waiting flushes from which a keyspace is behind.
pub(super) const BEHIND_FROM: usize = 12;

/// Waiting flushes from which they are merged into level 1 as a whole.
pub(super) const WHOLE_LEVELS_FROM: usize = 14;

/// Flushes whose keys do not overlap share a run. This many of them count as one, so that writes slow down before
/// level 0 has the 255 tables at which the engine [would compact](super::compactions::idle_strategy).
const TABLES_PER_FLUSH: usize = 8;

/// Waiting flushes from which writes are delayed.
pub(super) const DELAY_FROM: usize = 20;

/// Delay for a memtable of writes, for each waiting flush from [`DELAY_FROM`] on. The last ten memtables before the halt
/// thus take 220 s.
const MEMTABLE_DELAY: Duration = Duration::from_secs(4);

/// Longest delay of one write, because the writer's thread also sends the heartbeats of replicas.
const DELAY_MAX: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Stalls {
    /// Whether a keyspace was behind at the last check.
    is_behind: AtomicBool,
}

impl Stalls {
    /// Notes whether a keyspace is behind, and wakes the compactions for flushes that may have become due meanwhile.
    pub(super) fn check(&self, disk: &Disk) {
        let waiting = most_waiting(disk);
        self.is_behind
            .store(waiting >= BEHIND_FROM, Ordering::Relaxed);
        if waiting >= SCANNED_FLUSHES_MIN {
            disk.turns.wake();
        }
    }

    /// Delays the caller, whose write has filled this share of a memtable.
    pub(super) fn delay(&self, disk: &Disk, share: f64) {
        if self.is_behind.load(Ordering::Relaxed) {
            let excess = (most_waiting(disk) + 1).saturating_sub(DELAY_FROM);
            thread::sleep(MEMTABLE_DELAY.mul_f64(share * excess as f64).min(DELAY_MAX));
        }
    }
}

/// The flushes of a keyspace that wait for a compaction.
pub(super) fn waiting_flushes(rows: &fjall::Keyspace) -> usize {
    let version = rows.tree.current_version();
    (version.l0().run_count()).max(version.l0().table_count() / TABLES_PER_FLUSH)
}

fn most_waiting(disk: &Disk) -> usize {
    let waiting = disk.tables.all.iter().map(|it| waiting_flushes(&it.rows));
    waiting.max().unwrap_or_default()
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
        let begun = disk.compact_in_turn(table, 0, || {
            for _ in 0..DELAY_FROM + 4 {
                write(1);
                table.rows.tree.flush_active_memtable(0).unwrap();
            }
            disk.check().unwrap();
            let begun = Instant::now();
            write(512 << 10);
            assert!(begun.elapsed() >= DELAY_MAX);
            begun
        });
        while waiting_flushes(&table.rows) > 0 {
            assert!(begun.elapsed() < Duration::from_secs(60), "no compaction");
            disk.check().unwrap();
            thread::sleep(Duration::from_millis(10));
        }
    }
}
