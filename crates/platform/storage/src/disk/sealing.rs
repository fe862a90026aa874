//! Seals memtables, so that no row reaches a table before the journal has its batch on disk.
//!
//! A flush of `fjall` syncs the journal, and then takes all sealed memtables of its keyspace. A memtable that is sealed
//! between these two steps has rows that the sync did not cover, and a power cut would keep only that part of their
//! batches. So a keyspace never has two sealed memtables: [`Table::seal`] waits for the previous flush, and the engine's
//! own limits, at which it seals without waiting, are out of reach. `docs/internals/design/storage.md` has the proof.

use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use fjall::{AbstractTree as _, SeqNo};
use parking_lot::MutexGuard;

use super::{Table, engine_error};
use crate::{KEY_BYTES_MAX, StorageError};

/// The value of the engine's limits for a memtable and for the journals.
pub(super) const UNLIMITED: u64 = u64::MAX;

/// Longest time to wait for a flush. If it takes longer, a later call continues.
const FLUSH_WAIT: Duration = Duration::from_secs(2);

/// Time between two checks of a flush.
pub(super) const FLUSH_POLL: Duration = Duration::from_millis(5);

/// What a keyspace has sealed.
pub(super) struct Seals {
    /// The highest sequence number that has to be in a table before the engine removes the journals with these rows.
    newest: Option<SeqNo>,
}

impl Seals {
    pub(super) fn at_start(rows: &fjall::Keyspace) -> Self {
        let newest = rows.tree.get_highest_seqno();
        Self { newest }
    }
}

impl Table {
    fn seals(&self) -> MutexGuard<'_, Seals> {
        self.seals.lock()
    }

    /// Whether a compaction has dropped the newest rows, so that the engine keeps their journal and all later ones.
    pub(super) fn looks_unflushed(&self) -> bool {
        self.seals().newest > self.rows.tree.get_highest_seqno()
    }

    /// Bytes that were added to memtables since the start.
    pub(super) fn written_bytes(&self) -> u64 {
        self.sealed_bytes.load(Ordering::Relaxed) + self.rows.tree.active_memtable().size()
    }

    /// Seals the memtable unless it is empty, which makes the engine flush it. Returns false, and does nothing, while
    /// the previous memtable is not flushed yet.
    pub(super) fn seal(&self) -> Result<bool, StorageError> {
        let mut seals = self.seals();
        if self.rows.sealed_memtable_count() > 0 {
            return Ok(false);
        }
        let memtable = self.rows.tree.active_memtable();
        if self.rows.rotate_memtable().map_err(engine_error)? {
            seals.newest = memtable.get_highest_seqno();
            self.sealed_bytes
                .fetch_add(memtable.size(), Ordering::Relaxed);
            self.retired.add(memtable);
            self.turns.wake();
        }
        Ok(true)
    }

    /// Flushes the memtable. Returns whether the flush was completed in time.
    pub(super) fn flush(&self) -> Result<bool, StorageError> {
        let active = || self.rows.tree.active_memtable().id();
        let (begun, flushed) = (Instant::now(), active());
        let mut is_sealed = self.seal()?;
        // Under load, some memtable is always sealed. But the next one is sealed only after the flush of this one.
        while (!is_sealed || self.rows.sealed_memtable_count() > 0) && active() < flushed + 2 {
            if begun.elapsed() > FLUSH_WAIT {
                return Ok(false);
            }
            thread::sleep(FLUSH_POLL);
            is_sealed = is_sealed || self.seal()?;
        }
        Ok(true)
    }

    /// Removes a row that cannot exist. The engine does not seal an empty memtable, and then neither
    /// detects old versions nor marks the keyspace as flushed.
    pub(super) fn write_marker(&self) -> Result<(), StorageError> {
        (self.rows.remove(vec![0xFF; KEY_BYTES_MAX + 1])).map_err(engine_error)
    }
}
