//! Splits large disk operations of the engine into small ones.
//!
//! The engine syncs a complete table of up to 64 MiB at once. It also removes whole journals of
//! that size, and several tables after a compaction. Each of these operations occupies the disk for
//! 60 to 100 ms, and every sync has to wait meanwhile. This thread starts to write tables to disk
//! while they grow, and frees the space of removed files in steps. It also syncs the mark and frees
//! [flushed memtables](super::retired), so that no write waits for either.

mod removed;
mod tables;

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use bifrust_threads::{Stop, Thread};
use fjall::{AbstractTree as _, Database, Keyspace};

use self::{removed::Removable, tables::Tables};
use super::{mark::MarkFile, numbered::Numbered, retired::Retired};

/// Time between two checks of the files.
const CHECK_PERIOD: Duration = Duration::from_millis(10);

/// After this time without changes, the thread sleeps this long between two checks, unless it is woken.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// Shortest time between two syncs of the mark.
const MARK_PERIOD: Duration = Duration::from_millis(500);

/// Handle of the thread. Dropping it ends the thread, which then releases the engine.
pub(super) struct Trickle {
    signals: Arc<Signals>,
    thread: Thread,
}

/// Signals to the thread.
#[derive(Default)]
struct Signals {
    /// Compactions started by this crate, which the engine does not count as active.
    compactions: AtomicUsize,
    /// The space of removed files is needed at once.
    is_short_of_room: AtomicBool,
}

impl Trickle {
    /// Starts the thread for the engine in the folder `path`.
    pub(super) fn start(
        path: &Path,
        db: Database,
        keyspaces: Vec<Keyspace>,
        mark: Arc<MarkFile>,
        retired: Retired,
    ) -> io::Result<Self> {
        let signals = Arc::new(Signals::default());
        let files = Files::of(path, db, keyspaces)?;
        let received = signals.clone();
        let thread = Thread::service("storage-trickle", move |stop| {
            files.watch(stop, &received, &mark, &retired)
        })?;
        Ok(Self { signals, thread })
    }

    /// Runs a function that may compact tables.
    pub(super) fn while_compacting<T>(&self, compaction: impl FnOnce() -> T) -> T {
        self.signals.compactions.fetch_add(1, Ordering::Release);
        self.wake();
        let done = compaction();
        self.signals.compactions.fetch_sub(1, Ordering::Release);
        done
    }

    /// Frees the space of removed files at once.
    pub(super) fn free_at_once(&self) {
        self.signals.is_short_of_room.store(true, Ordering::Release);
        self.wake();
    }

    /// Makes the thread check the files, because the engine is about to change them.
    pub(super) fn wake(&self) {
        self.thread.unpark();
    }
}

/// The files of the engine.
struct Files {
    db: Database,
    keyspaces: Vec<Keyspace>,
    tables: Vec<Tables>,
    journals: Numbered,
    removable_journals: Removable,
}

impl Files {
    fn of(path: &Path, db: Database, keyspaces: Vec<Keyspace>) -> io::Result<Self> {
        let tables = keyspaces.iter().map(|rows| Tables::of(rows.path()));
        Ok(Self {
            tables: tables.collect::<io::Result<_>>()?,
            journals: Numbered::journals(path),
            removable_journals: Removable::default(),
            db,
            keyspaces,
        })
    }

    fn watch(mut self, stop: &Stop, signals: &Signals, mark: &MarkFile, retired: &Retired) {
        let (mut busy_at, mut marked_at) = (Instant::now(), Instant::now());
        let mut are_tables_due = true;
        while !stop.is_requested() {
            if marked_at.elapsed() >= MARK_PERIOD {
                marked_at = Instant::now();
                mark.sync();
            }
            retired.free_released();
            let is_compacting = signals.compactions.load(Ordering::Acquire) > 0;
            let is_writing = is_compacting || self.writes_tables();
            let is_busy = self.check(is_writing || are_tables_due) || is_writing;
            if signals.is_short_of_room.swap(false, Ordering::AcqRel) {
                self.free_at_once();
            }
            if is_busy {
                busy_at = Instant::now();
            }
            let is_idle = busy_at.elapsed() > IDLE_AFTER;
            // A compaction removes the replaced tables at its very end.
            are_tables_due = is_busy || is_idle;
            if !is_idle {
                thread::sleep(CHECK_PERIOD);
            } else if was_woken_within(IDLE_AFTER) {
                busy_at = Instant::now();
            }
        }
        mark.sync();
    }

    /// Checks the files. Returns whether removed files still have space to free.
    fn check(&mut self, with_tables: bool) -> bool {
        let journals = self.journals.numbers();
        let check = journals.map(|numbers| self.removable_journals.check(&self.journals, &numbers));
        let mut are_shrinking = check.unwrap_or_else(log_failure);
        if with_tables {
            for (tables, rows) in self.tables.iter_mut().zip(&self.keyspaces) {
                let check = tables.check(Instant::now(), rows.tree.next_table_id());
                are_shrinking |= check.unwrap_or_else(log_failure);
            }
        }
        are_shrinking
    }

    fn free_at_once(&mut self) {
        self.removable_journals.free_at_once();
        for tables in &mut self.tables {
            tables.free_at_once();
        }
    }

    fn writes_tables(&self) -> bool {
        let is_flushing = |rows: &Keyspace| rows.sealed_memtable_count() > 0;
        self.db.active_compactions() > 0 || self.keyspaces.iter().any(is_flushing)
    }
}

fn was_woken_within(time: Duration) -> bool {
    let begun = Instant::now();
    thread::park_timeout(time);
    begun.elapsed() < time
}

/// A failed check only delays syncs.
fn log_failure(error: io::Error) -> bool {
    tracing::debug!(%error, "checking the files of the storage engine failed");
    false
}

#[cfg(test)]
mod tests {
    use super::super::Disk;
    use super::*;
    use crate::{Engine as _, FjallConfig, Keyspace};

    const ROWS: Keyspace = Keyspace("test.rows");

    #[test]
    fn removed_files_are_freed_at_once_if_space_is_short() {
        let folder = tempfile::tempdir().unwrap();
        let disk = Disk::open(folder.path(), &[ROWS], &FjallConfig::default()).unwrap();
        let table = disk.tables.rows(ROWS).unwrap().path().join("tables/7");
        // In steps, this would take minutes.
        std::fs::File::create(&table)
            .unwrap()
            .set_len(64 << 30)
            .unwrap();
        wait_until(|| handles(&table) == 1);
        std::fs::remove_file(&table).unwrap();
        disk.reclaim(0).unwrap();
        wait_until(|| handles(&table) == 0);
    }

    #[test]
    fn a_journal_that_is_removed_after_the_last_sync_is_closed_if_space_is_short() {
        let folder = tempfile::tempdir().unwrap();
        let disk = Disk::open(folder.path(), &[ROWS], &FjallConfig::default()).unwrap();
        // The engine keeps its own journal open, so a newer one stands in for it.
        let journal = disk.path.join("1.jnl");
        std::fs::write(&journal, "").unwrap();
        disk.sync().unwrap();
        // One handle syncs it, the other frees its space.
        wait_until(|| handles(&journal) == 2);
        std::fs::remove_file(&journal).unwrap();
        disk.reclaim(0).unwrap();
        wait_until(|| handles(&journal) == 0);
    }

    #[test]
    fn removed_files_are_freed_soon_without_any_writes() {
        let folder = tempfile::tempdir().unwrap();
        let disk = Disk::open(folder.path(), &[ROWS], &FjallConfig::default()).unwrap();
        let table = disk.tables.rows(ROWS).unwrap().path().join("tables/7");
        std::fs::write(&table, vec![1; 5 << 20]).unwrap();
        wait_until(|| handles(&table) == 1);
        std::fs::remove_file(&table).unwrap();
        wait_until(|| handles(&table) == 0);
    }

    /// Number of handles that this process has for a file, including a removed one.
    fn handles(file: &Path) -> usize {
        let name = file.to_str().unwrap();
        let open = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
        let links = open.filter_map(|handle| std::fs::read_link(handle.path()).ok());
        links
            .filter(|link| link.to_str().is_some_and(|link| link.starts_with(name)))
            .count()
    }

    fn wait_until(is_so: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(60);
        while !is_so() {
            assert!(Instant::now() < deadline, "timed out");
            thread::sleep(CHECK_PERIOD);
        }
    }
}
