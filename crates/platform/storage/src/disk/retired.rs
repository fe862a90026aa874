//! Keeps sealed memtables until the engine has released them, so that a background thread frees them.
//!
//! Freeing the rows of a full memtable takes up to 100 ms. The engine would do that while it holds the lock that every
//! read and write of the keyspace needs, and mostly on the writer's thread that seals the next memtable.
//! The same thread drops the versions of detached snapshots, which may delete gigabytes of replaced tables.

use std::sync::Arc;

use lsm_tree::Memtable;
use parking_lot::{Mutex, MutexGuard};

use super::detached::VersionReader;

/// If released memtables of this size wait to be freed, the background thread is behind, and the engine frees further
/// ones itself.
const RELEASED_BYTES_MAX: u64 = 64 << 20;

/// The memtables that take no more writes, and the versions that are no longer read. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Retired {
    memtables: Arc<Mutex<Vec<Arc<Memtable>>>>,
    versions: Arc<Mutex<Vec<VersionReader>>>,
}

impl Retired {
    /// Adds a memtable that has just been sealed.
    pub(super) fn add(&self, memtable: Arc<Memtable>) {
        let mut all = self.lock();
        let released = all.iter().filter(|it| is_released(it));
        if released.map(|it| it.size()).sum::<u64>() < RELEASED_BYTES_MAX {
            all.push(memtable);
        }
    }

    /// Adds a version of a detached snapshot that was closed.
    pub(super) fn add_version(&self, version: VersionReader) {
        self.versions().push(version);
    }

    /// Frees the versions, and the memtables that neither the engine nor a reader uses any more.
    pub(super) fn free_released(&self) {
        let versions = std::mem::take(&mut *self.versions());
        drop(versions);
        let released: Vec<_> = self.lock().extract_if(.., |it| is_released(it)).collect();
        drop(released); // Without the lock, which writers need.
    }

    fn versions(&self) -> MutexGuard<'_, Vec<VersionReader>> {
        self.versions.lock()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Memtable>>> {
        self.memtables.lock()
    }
}

fn is_released(memtable: &Arc<Memtable>) -> bool {
    Arc::strong_count(memtable) == 1
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use fjall::AbstractTree as _;
    use lsm_tree::{InternalValue, ValueType};

    use super::super::Disk;
    use super::*;
    use crate::{FjallConfig, Keyspace};

    const ROWS: Keyspace = Keyspace("test.rows");

    #[test]
    fn a_flushed_memtable_is_kept_for_the_background_thread_which_frees_it() {
        let folder = tempfile::tempdir().unwrap();
        let disk = Disk::open(folder.path(), &[ROWS], &FjallConfig::default()).unwrap();
        let table = &disk.tables.all[0];
        let flush = || {
            table.write_marker().unwrap();
            while !table.flush().unwrap() {}
        };
        let first = table.rows.tree.active_memtable();
        flush();
        assert!((table.retired.lock().iter()).any(|it| Arc::ptr_eq(it, &first)));
        let watched = Arc::downgrade(&first);
        drop(first);
        let deadline = Instant::now() + Duration::from_secs(60);
        while watched.strong_count() > 0 {
            assert!(Instant::now() < deadline, "the memtable is never freed");
            // The engine releases its old versions when it seals a memtable.
            flush();
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    #[test]
    fn only_released_memtables_are_freed_and_count_against_the_limit() {
        let full = Arc::new(Memtable::new(0));
        let value = vec![0; RELEASED_BYTES_MAX as usize];
        full.insert(InternalValue::from_components(
            "key",
            value,
            0,
            ValueType::Value,
        ));
        let retired = Retired::default();
        let add_empty = || {
            retired.add(Arc::new(Memtable::new(1)));
            retired.lock().len()
        };
        retired.add(full.clone());
        retired.free_released();
        assert_eq!(add_empty(), 2);
        drop(full);
        assert_eq!(add_empty(), 2);
        retired.free_released();
        assert_eq!(add_empty(), 1);
    }
}
