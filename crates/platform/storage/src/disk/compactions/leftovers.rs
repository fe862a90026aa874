//! Removes the tables that a failed compaction has written. The engine would keep them until its next start.
//!
//! The engine does not tell which tables they are. But once no compaction and no flush of the keyspace runs, they are
//! the new files that no list of tables has had.

use std::collections::BTreeSet;
use std::{fs, io};

use fjall::AbstractTree as _;
use lsm_tree::TableId;
use parking_lot::Mutex;

use crate::disk::{checksums, numbered::Numbered};

/// Watches the compactions of one keyspace.
#[derive(Default)]
pub(in crate::disk) struct Leftovers(Mutex<Series>);

/// Compactions that overlap in time.
#[derive(Default)]
struct Series {
    running: usize,
    /// The number of the first table that one of them may have written.
    first: TableId,
    /// The tables that the later compactions may have replaced. Open reads still need their files.
    listed: BTreeSet<TableId>,
    has_failed: bool,
}

impl Leftovers {
    /// Runs a compaction. Returns false if the disk had no room for it, which leaves the keyspace as it was.
    pub(in crate::disk) fn run(
        &self,
        rows: &fjall::Keyspace,
        compaction: impl FnOnce() -> lsm_tree::Result<()>,
    ) -> lsm_tree::Result<bool> {
        self.0.lock().begin(rows);
        let result = compaction();
        self.0.lock().end(rows, result.is_err());
        match result {
            Err(lsm_tree::Error::Io(error)) if is_lack_of_space(&error) => {
                tracing::warn!(
                    keyspace = %rows.name(),
                    %error,
                    "a compaction was given up, and will be repeated"
                );
                Ok(false)
            }
            other => other.map(|()| true),
        }
    }
}

fn is_lack_of_space(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

impl Series {
    fn begin(&mut self, rows: &fjall::Keyspace) {
        if self.running == 0 {
            *self = Self {
                first: rows.tree.next_table_id(),
                ..Self::default()
            };
        } else {
            // The compaction would also replace the table of a flush that is about to end.
            let _no_flush = rows.tree.get_flush_lock();
            let version = rows.tree.current_version();
            (self.listed).extend(version.iter_tables().map(lsm_tree::Table::id));
        }
        self.running += 1;
    }

    fn end(&mut self, rows: &fjall::Keyspace, has_failed: bool) {
        self.running -= 1;
        self.has_failed |= has_failed;
        if self.running == 0
            && self.has_failed
            && let Err(error) = self.remove_unlisted(rows)
        {
            tracing::warn!(
                keyspace = %rows.name(),
                %error,
                "the tables of a failed compaction stay until the next start"
            );
        }
    }

    fn remove_unlisted(&mut self, rows: &fjall::Keyspace) -> io::Result<()> {
        let _no_flush = rows.tree.get_flush_lock();
        let stored = checksums::current_list(rows.path())?;
        let version = rows.tree.current_version();
        // If only the last sync failed, the next start reads the list that has the new tables.
        if stored.is_none_or(|(number, _)| number > version.id()) {
            return Err(io::Error::other("the list of tables on disk may have them"));
        }
        (self.listed).extend(version.iter_tables().map(lsm_tree::Table::id));
        let files = Numbered::tables(rows.path());
        (files.numbers()?.into_iter())
            .filter(|number| *number >= self.first && !self.listed.contains(number))
            .try_for_each(|number| fs::remove_file(files.path(number)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use lsm_tree::compaction::PullDown;

    use super::*;
    use crate::disk::Disk;
    use crate::{Engine as _, FjallConfig, Keyspace, Read as _, WriteBatch};

    const ROWS: Keyspace = Keyspace("test.rows");

    /// Writes a table with 64 KiB for each row. The engine's threads do not learn of this flush.
    fn flush(disk: &Disk, rows: std::ops::Range<u8>) {
        let noise = (0_u64..1 << 13).map(|n| xxhash_rust::xxh3::xxh3_64(&n.to_le_bytes()));
        let value: Vec<u8> = noise.flat_map(u64::to_le_bytes).collect();
        let mut batch = WriteBatch::new();
        rows.for_each(|row| batch.put(ROWS, vec![row], value.clone()));
        disk.write(batch).unwrap();
        let tree = &disk.tables.all[0].rows.tree;
        tree.flush_active_memtable(0).unwrap();
    }

    #[test]
    fn a_failed_compaction_leaves_no_table_and_can_be_repeated() {
        let folder = tempfile::tempdir().unwrap();
        let disk = Disk::open(folder.path(), &[ROWS], &FjallConfig::default()).unwrap();
        let table = &disk.tables.all[0];
        flush(&disk, 0..100);
        let files = Numbered::tables(table.rows.path());
        let before = files.numbers().unwrap();
        // The engine cannot create its fourth table.
        fs::write(files.path(table.rows.tree.next_table_id() + 3), "").unwrap();

        assert!(disk.major_compact(table).is_err());
        assert_eq!(files.numbers().unwrap(), before);
        assert!(disk.major_compact(table).unwrap());
        assert!((0..100).all(|row| disk.get(ROWS, &[row]).unwrap().is_some()));
    }

    #[test]
    fn the_tables_of_flushes_and_merges_beside_a_failed_compaction_stay() {
        let folder = tempfile::tempdir().unwrap();
        let disk = Disk::open(folder.path(), &[ROWS], &FjallConfig::default()).unwrap();
        let (rows, leftovers) = (&disk.tables.all[0].rows, &disk.tables.all[0].leftovers);
        let (files, mut reader) = (Numbered::tables(rows.path()), None);
        let has_run = leftovers.run(rows, || {
            flush(&disk, 0..2);
            reader = Some(disk.snapshot());
            let merge = || rows.tree.compact(Arc::new(PullDown(0, 1)), 0);
            assert!(leftovers.run(rows, merge).unwrap());
            flush(&disk, 2..4);
            fs::write(files.path(99), "unfinished").unwrap();
            Err(io::Error::from(io::ErrorKind::StorageFull).into())
        });

        assert!(!has_run.unwrap());
        let numbers = files.numbers().unwrap();
        assert!(numbers.len() == 3 && !numbers.contains(&99), "{numbers:?}");
        assert!(reader.unwrap().get(ROWS, &[1]).unwrap().is_some());
    }
}
