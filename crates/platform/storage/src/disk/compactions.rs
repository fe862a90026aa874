//! Runs all compactions, one at a time for each keyspace.
//!
//! The engine runs several compactions of a keyspace at once. One of them can then move a table into the key range that
//! another one is writing, so that the tables of a level overlap, and deleted rows can return. So
//! the engine gets [options under which it only flushes](idle_strategy), and the threads of this module run its
//! leveled strategy. Other modules compact a keyspace only in a [turn](turns).
//!
//! A large keyspace of messages is compacted as a [stack] instead, as long as the disk has room for its long merges.
//!
//! Flushes go on during a long compaction, and the engine halts writes when 30 of them wait. Another thread therefore
//! merges [whole levels](stack) above the running compaction. A whole level has no gap that a table could be moved into.

mod leftovers;
mod leveled;
mod reserve;
mod stack;
mod turns;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bifrust_threads::{JobStatus, Stop, Thread};
use fjall::{AbstractTree as _, Database, SeqNo};
use lsm_tree::compaction::{CompactionStrategy, Leveled, MoveDown, PullDown};

pub(super) use self::leftovers::Leftovers;
pub(super) use self::reserve::reserve_in;
pub(super) use self::stack::SCANNED_FLUSHES_MIN;
use self::stack::{Flushes, Step};
pub(super) use self::turns::Turns;
use self::turns::{Debt, Strategy, Task};
use super::{
    Disk, Table, Tables, checksums::Suspicion, convert, reclaim, snapshots, stalls,
    trickle::Trickle,
};
use crate::FjallConfig;

/// Time between two checks of a running flush, whose end the engine does not report.
const FLUSH_POLL: Duration = Duration::from_millis(10);

/// Keyspaces are stacks only while the spare space of the disk is this many times their total size. Their merges can
/// rewrite nearly all of them at once, and new rows need room meanwhile.
const STACK_ROOM: u64 = 2;

/// The engine gets a table size with this many more bits, so that no level is ever full. Each real size is below 1 GiB.
pub(super) const IDLE_SHIFT: u32 = 24;

/// The number of flushed tables from which the engine would compact. Writes [slow down](stalls) long before.
pub(super) const IDLE_FLUSHED_TABLES: u8 = u8::MAX;

/// The strategy for the engine, under which it only moves new tables to a level that no compaction uses.
pub(super) fn idle_strategy(table_bytes: u64) -> Arc<Leveled> {
    let leveled = Leveled::default().with_table_target_size(table_bytes << IDLE_SHIFT);
    Arc::new(leveled.with_l0_threshold(IDLE_FLUSHED_TABLES))
}

/// In builds with debug assertions, checks a keyspace after a compaction.
fn assert_no_overlap(rows: &fjall::Keyspace) {
    debug_assert!(
        !convert::has_overlap(rows),
        "a compaction has left overlapping tables in {}",
        rows.name()
    );
}

/// The threads that compact. Dropping them waits for their running compactions.
pub(super) struct Compactions {
    threads: Vec<Thread>,
    spare_bytes: Arc<AtomicU64>,
}

impl Drop for Compactions {
    fn drop(&mut self) {
        self.stop();
    }
}

/// What the threads share.
struct Scheduler {
    db: Database,
    trees: Vec<Tree>,
    turns: Arc<Turns>,
    trickle: Arc<Trickle>,
    suspicion: Arc<Suspicion>,
    /// Free bytes of the disk above the floor at which writes stop.
    spare_bytes: Arc<AtomicU64>,
}

/// The tables of a keyspace.
struct Tree {
    rows: fjall::Keyspace,
    table_bytes: u64,
    may_merge_levels: bool,
    scans: Arc<AtomicU64>,
    leftovers: Arc<Leftovers>,
    compacting: JobStatus,
}

impl Compactions {
    pub(super) fn start(
        db: &Database,
        tables: &Tables,
        turns: &Arc<Turns>,
        trickle: &Arc<Trickle>,
        config: &FjallConfig,
    ) -> io::Result<Self> {
        let trees = tables.all.iter().map(|table| Tree {
            rows: table.rows.clone(),
            table_bytes: convert::leveled_table_bytes(&table.rows),
            may_merge_levels: table.may_merge_levels,
            scans: table.scans.clone(),
            leftovers: table.leftovers.clone(),
            compacting: JobStatus::new("compaction"),
        });
        let scheduler = Arc::new(Scheduler {
            db: db.clone(),
            trees: trees.collect(),
            turns: turns.clone(),
            trickle: trickle.clone(),
            suspicion: tables.suspicion.clone(),
            spare_bytes: Arc::default(),
        });
        let start = |waiting_min| {
            let (scheduler, turns) = (scheduler.clone(), turns.clone());
            let run = move |stop: &Stop| scheduler.run(stop, waiting_min);
            Ok(Thread::service("storage-compact", run)?.on_stop(move || turns.wake()))
        };
        // One more thread is kept free for keyspaces that are about to delay writes.
        let limits = std::iter::repeat_n(0, config.compaction_threads).chain([stalls::BEHIND_FROM]);
        Ok(Self {
            threads: limits.map(start).collect::<io::Result<_>>()?,
            spare_bytes: scheduler.spare_bytes.clone(),
        })
    }

    pub(super) fn note_spare_bytes(&self, bytes: u64) {
        self.spare_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Waits for the running compactions, and begins no more.
    pub(super) fn stop(&self) {
        // Otherwise the later threads would begin compactions while the first one is joined.
        self.threads.iter().for_each(Thread::request_stop);
        self.threads.iter().for_each(Thread::join);
    }
}

impl Scheduler {
    /// Compacts the keyspaces in which at least `waiting_min` flushes wait.
    fn run(&self, stop: &Stop, waiting_min: usize) {
        loop {
            let wakes = self.turns.wakes();
            if stop.is_requested() {
                return;
            }
            // First, so that the debts include each flush that has ended.
            let is_flushing = (self.trees.iter()).any(|tree| tree.rows.sealed_memtable_count() > 0);
            let may_stack = self.may_stack();
            let debts: Vec<_> = self.trees.iter().map(|tree| tree.debt(may_stack)).collect();
            let Some(turn) = self.turns.take_due(&debts, waiting_min) else {
                self.turns.wait(wakes, is_flushing.then_some(FLUSH_POLL));
                continue;
            };
            let tree = &self.trees[turn.keyspace];
            let compact = || {
                let replaced = tree.replaced_by(turn.task);
                let task = || self.compact(tree, turn.task);
                let had_room =
                    (self.trickle).while_compacting(|| tree.leftovers.run(&tree.rows, task))?;
                (tree.compacting).report(&had_room.then_some(()).ok_or("the disk has no room"));
                drop(turn);
                reclaim::delete_slowly(&self.db, &tree.rows, replaced, || {
                    let mut versions = tree.rows.tree.get_version_history_lock();
                    versions.maintenance(tree.rows.path(), snapshots::watermark(&self.db))
                })
            };
            // Damaged tables can make the engine panic. A repetition would fail again.
            match catch_unwind(AssertUnwindSafe(compact)) {
                Ok(Ok(())) => {}
                Ok(Err(error)) => self.suspicion.fail(error.into()),
                Err(_) => self.suspicion.fail(fjall::Error::Poisoned),
            }
        }
    }

    fn may_stack(&self) -> bool {
        let trees = self.trees.iter().filter(|tree| tree.may_merge_levels);
        let bytes: u64 = trees.map(|tree| tree.rows.disk_space()).sum();
        bytes <= self.spare_bytes.load(Ordering::Relaxed) / STACK_ROOM
    }

    fn compact(&self, tree: &Tree, task: Task) -> lsm_tree::Result<()> {
        let (watermark, before) = (snapshots::watermark(&self.db), tree.debt(self.may_stack()));
        match task {
            // Another compaction may have ended between the choice of the step and this turn.
            Task::Stack(step) if before.strategy != Strategy::Stack(Some(step)) => {}
            Task::Stack(step) => tree.take_step(step, watermark)?,
            Task::Beside { free_levels } => tree.merge_above(free_levels, watermark)?,
            Task::Leveled => {
                leveled::step(&tree.rows.tree, tree.table_bytes, watermark)?;
                // The strategy does nothing while it cannot shrink the level that is furthest above its size.
                let after = tree.debt(false);
                if after.version == before.version && after.needs_whole_levels {
                    tree.merge_above(turns::ONLY_FLUSHES, watermark)?;
                }
            }
        }
        assert_no_overlap(&tree.rows);
        Ok(())
    }
}

impl Tree {
    fn debt(&self, may_stack: bool) -> Debt {
        // In this order, a flush that counts is in the version. Memtables have consecutive ids.
        let sealed = self.rows.tree.active_memtable().id();
        let flushes = sealed.saturating_sub(self.rows.sealed_memtable_count() as u64);
        let version = self.rows.tree.current_version();
        let waiting = stalls::waiting_flushes(&self.rows);
        let sizes: Vec<_> = version.iter_levels().map(|level| level.size()).collect();
        let is_stack =
            may_stack && self.may_merge_levels && sizes.iter().sum::<u64>() >= reclaim::LARGE_BYTES;
        let strategy = if is_stack {
            let tables = version.l0().iter().flat_map(|run| run.iter());

            let flushes = Flushes {
                count: waiting,
                bytes: sizes[0],
                rows: tables.map(|it| it.metadata.item_count).sum(),
                scans: self.scans.load(Ordering::Relaxed),
            };
            Strategy::Stack(stack::due_step(&sizes, flushes))
        } else {
            Strategy::Leveled
        };
        Debt {
            strategy,
            version: version.id(),
            waiting,
            flushes,
            needs_whole_levels: self.may_merge_levels && waiting >= stalls::WHOLE_LEVELS_FROM,
        }
    }

    /// Takes one step towards an empty level 0. Uses only the first `levels`, but at least two.
    fn merge_above(&self, levels: u8, watermark: SeqNo) -> lsm_tree::Result<()> {
        let version = self.rows.tree.current_version();
        let free = (version.iter_levels()).take(levels.max(turns::ONLY_FLUSHES).into());
        let sizes: Vec<_> = free.map(|level| level.size()).collect();
        drop(version);
        self.take_step(stack::next_step(&sizes), watermark)
    }

    fn take_step(&self, step: Step, watermark: SeqNo) -> lsm_tree::Result<()> {
        let strategy: Arc<dyn CompactionStrategy> = match step {
            Step::Move(upper) => Arc::new(MoveDown(upper, upper + 1)),
            Step::Merge(upper) => Arc::new(PullDown(upper, upper + 1)),
        };
        self.rows.tree.compact(strategy, watermark)?;
        if step.upper() == 0 {
            self.scans.store(0, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The tables that a long merge will replace.
    fn replaced_by(&self, task: Task) -> Vec<lsm_tree::Table> {
        let Task::Stack(Step::Merge(upper)) = task else {
            return Vec::new();
        };
        let version = self.rows.tree.current_version();
        let levels = version.iter_levels().skip(upper.into()).take(2);
        let runs = levels.flat_map(|level| level.iter());
        runs.flat_map(|run| run.iter()).cloned().collect()
    }
}

impl Disk {
    /// Waits for the turn of a keyspace, and runs a compaction that leaves its first `free_levels` alone.
    pub(super) fn compact_in_turn<T>(
        &self,
        table: &Table,
        free_levels: u8,
        compaction: impl FnOnce() -> T,
    ) -> T {
        let _turn = self.turns.take(table.index, free_levels);
        let result = self.trickle.while_compacting(compaction);
        assert_no_overlap(&table.rows);
        result
    }

    /// Rewrites all tables of a keyspace at once. Its flushes wait meanwhile. Returns whether the disk had room.
    pub(super) fn major_compact(&self, table: &Table) -> lsm_tree::Result<bool> {
        // By default the new tables would have 64 MB, and the index of a table is in memory while the table is written.
        let compact = || (table.rows.tree).major_compact(table.table_bytes, self.watermark());
        self.compact_in_turn(table, 0, || table.leftovers.run(&table.rows, compact))
    }
}

#[cfg(test)]
mod tests;
