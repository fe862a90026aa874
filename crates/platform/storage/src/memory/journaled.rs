//! An engine in memory with a simulated journal, of which only synced batches are certain to
//! survive a crash.

use std::{collections::VecDeque, ops::Bound, sync::Arc};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::{Memory, Table};
use crate::{Direction, Engine, Keyspace, Read, Rows, StorageError, WriteBatch};

/// An engine for simulations. A crash loses unsynced batches, the latest ones first.
///
/// Batches are atomic: the checksums of a real journal also discard a batch that was written
/// partially.
pub struct Journaled {
    rows: Memory,
    journal: Mutex<Journal>,
}

struct Journal {
    /// The rows after the last synced batch.
    tables: Memory,
    /// Later batches, oldest first.
    unsynced: VecDeque<WriteBatch>,
    /// Number of synced batches.
    synced: u64,
}

impl Journaled {
    /// An engine without rows.
    pub fn new(keyspaces: &[Keyspace]) -> Self {
        Self::with(Memory::new(keyspaces))
    }

    fn with(tables: Memory) -> Self {
        Self {
            rows: tables.copy(),
            journal: Mutex::new(Journal {
                tables,
                unsynced: VecDeque::new(),
                synced: 0,
            }),
        }
    }

    /// Number of batches written.
    pub fn written(&self) -> u64 {
        let journal = self.journal();
        journal.synced + journal.unsynced.len() as u64
    }

    /// Number of batches that a crash may lose.
    pub fn unsynced(&self) -> usize {
        self.journal().unsynced.len()
    }

    /// Marks the first `written` batches as synced.
    pub fn synced(&self, written: u64) -> Result<(), StorageError> {
        let mut journal = self.journal();
        while journal.synced < written
            && let Some(batch) = journal.unsynced.pop_front()
        {
            journal.tables.write(batch)?;
            journal.synced += 1;
        }
        Ok(())
    }

    /// The engine after a crash: it has all synced batches and the first `kept` others.
    pub fn crash(&self, kept: usize) -> Result<Self, StorageError> {
        let journal = self.journal();
        let tables = journal.tables.copy();
        for batch in journal.unsynced.iter().take(kept) {
            tables.write(batch.clone())?;
        }
        Ok(Self::with(tables))
    }

    fn journal(&self) -> MutexGuard<'_, Journal> {
        self.journal.lock()
    }
}

impl Read for Journaled {
    fn get(&self, ks: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.rows.get(ks, key)
    }

    fn range<'a>(
        &'a self,
        ks: Keyspace,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Rows<'a> {
        self.rows.range(ks, start, end, direction)
    }
}

impl Engine for Journaled {
    fn write(&self, batch: WriteBatch) -> Result<(), StorageError> {
        let mut journal = self.journal();
        self.rows.write(batch.clone())?;
        journal.unsynced.push_back(batch);
        Ok(())
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.synced(self.written())
    }

    fn snapshot(&self) -> Box<dyn Read> {
        self.rows.snapshot()
    }

    fn check(&self) -> Result<(), StorageError> {
        Ok(())
    }

    fn disk_bytes(&self) -> u64 {
        0
    }
}

impl Memory {
    /// An independent copy of the rows.
    fn copy(&self) -> Self {
        let tables = self.tables.read();
        let tables: Vec<Arc<Table>> = tables.clone();
        Self {
            keyspaces: self.keyspaces.clone(),
            tables: tables.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KS: Keyspace = Keyspace("rows");

    fn put(engine: &Journaled, number: u8) {
        let mut batch = WriteBatch::new();
        batch.put(KS, vec![number], vec![number]);
        batch.put(KS, &b"last"[..], vec![number]);
        engine.write(batch).unwrap();
    }

    fn last(engine: &Journaled) -> Option<u8> {
        engine.get(KS, b"last").unwrap().map(|value| value[0])
    }

    #[test]
    fn crash_keeps_synced_batches_and_a_prefix_of_the_others() {
        for kept in 0..5 {
            let engine = Journaled::new(&[KS]);
            (1..=3).for_each(|number| put(&engine, number));
            engine.sync().unwrap();
            (4..=6).for_each(|number| put(&engine, number));
            assert_eq!((last(&engine), engine.unsynced()), (Some(6), 3));
            let engine = engine.crash(kept).unwrap();
            assert_eq!(last(&engine), Some(3 + kept.min(3) as u8));
            assert_eq!(engine.unsynced(), 0);
        }
    }

    #[test]
    fn sync_covers_batches_written_before_it_began() {
        let engine = Journaled::new(&[KS]);
        put(&engine, 1);
        let begun = engine.written();
        put(&engine, 2);
        engine.synced(begun).unwrap();
        assert_eq!(last(&engine), Some(2));
        assert_eq!(last(&engine.crash(0).unwrap()), Some(1));
    }
}
