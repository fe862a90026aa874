//! Opens snapshots that see each batch as a whole or not at all.
//!
//! A flush or compaction of `fjall` takes a sequence number and makes it visible, even while a batch with a lower number
//! is only partly in the memtables. So no snapshot is opened during a write. Readers get a copy of the snapshot from
//! before the write instead, and never wait for the write, which may itself wait for the disk.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use fjall::{Database, OwnedWriteBatch, Readable as _, Snapshot};
use parking_lot::{Mutex, RwLock};

use super::{Tables, detached::Detached, read::rows};
use crate::engine::{clamp_bounds, is_possible_key};
use crate::{Direction, Keyspace, Read, Rows, StorageError};

pub(super) struct Snapshots {
    db: Database,
    /// Held during a write. With overlapping writes, there might never be a moment to open a newer snapshot.
    writing: Mutex<()>,
    /// The rows before the running write.
    before_write: RwLock<Option<Snapshot>>,
}

impl Snapshots {
    pub(super) fn new(db: Database) -> Self {
        Self {
            db,
            writing: Mutex::default(),
            before_write: RwLock::default(),
        }
    }

    /// A snapshot with all completed writes. No later snapshot has a lower sequence number.
    pub(super) fn open(&self) -> Snapshot {
        // The lock keeps a write from starting until the snapshot is open.
        let before_write = self.before_write.read();
        before_write.clone().unwrap_or_else(|| self.db.snapshot())
    }

    /// Writes a batch. After an error or a panic the engine refuses all writes, and readers keep the earlier rows.
    pub(super) fn commit(&self, batch: OwnedWriteBatch) -> fjall::Result<()> {
        self.commit_with(|| Ok(batch))
    }

    /// Writes a batch that depends on the current rows. No other batch is written between `batch` and its write.
    pub(super) fn commit_with(
        &self,
        batch: impl FnOnce() -> fjall::Result<OwnedWriteBatch>,
    ) -> fjall::Result<()> {
        let before_write = || self.before_write.write();
        let _one_at_a_time = self.writing.lock();
        let batch = batch()?;
        before_write().get_or_insert_with(|| self.db.snapshot());
        batch.commit()?;
        *before_write() = None;
        Ok(())
    }
}

/// Closed snapshots after which the engine checks which old versions are still readable.
const SNAPSHOTS_PER_CHECK: usize = 10_000;

/// The sequence number below which the engine knows that no read needs old versions.
pub(super) fn watermark(db: &Database) -> fjall::SeqNo {
    db.supervisor.snapshot_tracker.get_seqno_safe_to_gc()
}

/// Makes the engine update its [`watermark`]. Otherwise it does so only when it seals a memtable.
pub(super) fn update_watermark(db: &Database) {
    for _ in 0..SNAPSHOTS_PER_CHECK {
        drop(db.snapshot());
    }
}

/// A snapshot before and after [`Read::detach`].
pub(super) enum DiskSnapshot {
    Attached(Snapshot, Arc<Tables>),
    Detached(Detached),
}

impl Read for DiskSnapshot {
    fn get(&self, ks: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let Self::Attached(snapshot, tables) = self else {
            let row = self.seek(ks, key, Bound::Included(key))?;
            return Ok(row.map(|(_, value)| value));
        };
        let table = tables.rows(ks)?;
        if !is_possible_key(key) {
            return Ok(None);
        }
        let value = snapshot.get(table, key);
        let value = value.map_err(|error| tables.suspicion.note(error))?;
        Ok(value.map(Bytes::from))
    }

    fn range<'a>(
        &'a self,
        ks: Keyspace,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Rows<'a> {
        let bounds = clamp_bounds(start, end);
        let found = match self {
            Self::Attached(snapshot, tables) => tables.rows_to_scan(ks).map(|table| {
                let found = snapshot.range::<&[u8], _>(table, bounds?);
                Some(rows(found, direction, tables.clone()))
            }),
            Self::Detached(detached) => {
                (detached.find(ks)).map(|version| Some(version.range(bounds?, direction)))
            }
        };
        match found {
            Ok(Some(rows)) => rows,
            Ok(None) => Box::new(std::iter::empty()),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    fn waypoint(&self, ks: Keyspace, key: &[u8]) -> Option<Bytes> {
        match self {
            Self::Attached(..) => None,
            Self::Detached(detached) => detached.find(ks).ok()?.waypoint(key),
        }
    }

    fn detach(&mut self, keyspaces: &[Keyspace]) {
        if let Self::Attached(snapshot, tables) = self {
            *self = Self::Detached(Detached::new(snapshot, tables, keyspaces));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound::Unbounded;
    use std::thread;
    use std::time::Duration;

    use fjall::AbstractTree as _;

    use super::super::Disk;
    use crate::{Engine as _, FjallConfig, Keyspace, Read, WriteBatch};

    const FIRST: Keyspace = Keyspace("test.first");
    const SECOND: Keyspace = Keyspace("test.second");
    const OTHER: Keyspace = Keyspace("test.other");

    fn has_row(rows: &dyn Read, keyspace: Keyspace) -> bool {
        rows.seek(keyspace, b"key", Unbounded).unwrap().is_some()
    }

    #[test]
    fn a_flush_during_a_write_shows_no_part_of_the_batch_and_readers_do_not_wait() {
        let (folder, all) = (tempfile::tempdir().unwrap(), [FIRST, SECOND, OTHER]);
        let disk = Disk::open(folder.path(), &all, &FjallConfig::default()).unwrap();
        let tree = |keyspace| &disk.tables.rows(keyspace).unwrap().tree;
        let write = |keyspaces: &[Keyspace]| {
            let mut batch = WriteBatch::new();
            keyspaces.iter().for_each(|it| batch.put(*it, "key", "x"));
            disk.write(batch).unwrap();
        };
        write(&[OTHER]);
        let mut during = thread::scope(|scope| {
            // Halts the write between its two rows.
            let _halt = tree(SECOND).get_version_history_lock();
            scope.spawn(|| write(&[FIRST, SECOND]));
            while disk.get(FIRST, b"key").unwrap().is_none() {
                thread::sleep(Duration::from_millis(1));
            }
            tree(OTHER).flush_active_memtable(0).unwrap();
            assert!(!has_row(&disk, FIRST), "a scan sees half a batch");
            disk.snapshot()
        });
        assert_eq!(all.map(|it| has_row(&*during, it)), [false, false, true]);
        during.detach(&all);
        assert_eq!(all.map(|it| has_row(&*during, it)), [false, false, true]);
        assert_eq!(all.map(|it| has_row(&*disk.snapshot(), it)), [true; 3]);
    }
}
