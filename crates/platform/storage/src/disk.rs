//! The engine on disk, based on `fjall` with one database and one journal.
//!
//! `fjall` panics if its limits are exceeded, so they are checked here first and reported as
//! errors.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Instant,
};

use fjall::{AbstractTree as _, Database, PersistMode, SeqNo};
use parking_lot::{Mutex, MutexGuard};

use crate::{Engine, Keyspace, Op, Read, StorageError, SyncMode, WriteBatch, engine::check_limits};

mod checksums;
mod compactions;
mod convert;
mod detached;
mod garbage;
mod journal;
mod mark;
mod memtables;
mod numbered;
mod open;
mod read;
mod reclaim;
mod retired;
mod salvage;
mod scan;
mod sealing;
mod snapshots;
mod stalls;
mod tail;
mod tombstones;
mod trickle;

#[cfg(test)]
pub(crate) mod damage_tests;

use checksums::Suspicion;
pub(crate) use checksums::request_check;
use compactions::{Compactions, Leftovers, Turns};
pub(crate) use convert::{announce_start, note_start};
use detached::Pins;
use journal::JournalSync;
use memtables::Memtables;
pub use open::open_fjall;
use reclaim::{Fingerprint, Policy, Schedule};
use retired::Retired;
pub(crate) use salvage::salvage;
use sealing::Seals;
use snapshots::{DiskSnapshot, Snapshots};
use stalls::Stalls;
#[cfg(feature = "testing")]
pub(crate) use tail::whole_batches;
use tombstones::Tombstones;
use trickle::Trickle;

/// Size from which the engine begins another table, in compressed bytes. A compaction rewrites whole tables: with
/// larger ones, rows that change often make the engine copy many of their neighbours that never change. A table of this
/// size has a row for each of about 50,000 sessions.
const TABLE_BYTES: u64 = 1 << 20;

/// The same for rows that contain messages. Gigabytes of them would need too many small tables.
const MESSAGE_TABLE_BYTES: u64 = 16 << 20;

/// Size of a block of scanned rows without messages, whose keys contain topic filters. An index has a whole key for each
/// block, so with the default of 4 KiB it would contain half of all long filters.
const SCANNED_BLOCK_BYTES: u32 = 16 << 10;

struct Disk {
    /// The first two fields, so that their threads release the engine before the engine is closed.
    compactions: Compactions,
    trickle: Arc<Trickle>,
    turns: Arc<Turns>,
    stalls: Stalls,
    /// Each open read holds a clone until it is detached, so that the reference count shows whether there are any.
    tables: Arc<Tables>,
    snapshots: Snapshots,
    db: Database,
    path: PathBuf,
    journal: JournalSync,
    /// The journal has a batch with at least the sequence number before this one; 0 if it has none.
    next_seqno: AtomicU64,
    sync: SyncMode,
    reclaiming: Schedule,
    journal_bytes_max: u64,
    memtables: Memtables,
    /// Whether the number of tombstones has become high since the last query.
    has_tombstones: AtomicBool,
}

/// The opened keyspaces. There are about a dozen, for which a linear search is faster than a hash
/// map.
struct Tables {
    all: Vec<Table>,
    suspicion: Arc<Suspicion>,
}

/// An opened keyspace.
struct Table {
    keyspace: Keyspace,
    /// The position among all keyspaces.
    index: usize,
    rows: fjall::Keyspace,
    /// Counts tombstones, in keyspaces that are scanned.
    tombstones: Option<Tombstones>,
    /// Held while a memtable is sealed.
    seals: Mutex<Seals>,
    /// Is told of each flush.
    turns: Arc<Turns>,
    /// Runs each compaction that writes tables.
    leftovers: Arc<Leftovers>,
    /// Whether two levels may be merged as a whole, which writes tables of 64 MB. The leveled strategy could never compact
    /// such tables in a keyspace of small ones, and the long keys of a scanned keyspace would need too much memory.
    may_merge_levels: bool,
    /// Number of scans since the compactions have last reset it.
    scans: Arc<AtomicU64>,
    /// Bytes of all memtables that were sealed since the start.
    sealed_bytes: AtomicU64,
    /// Shared by all keyspaces.
    retired: Retired,
    pins: Pins,
    /// Whether the memtable has to be flushed so that old journals can be removed.
    keeps_journals: AtomicBool,
    /// Size from which a compaction begins another table.
    table_bytes: u64,
    /// The bytes without garbage at the last estimate.
    kept_bytes: AtomicU64,
    /// The state in which the keyspace last had too little garbage for a policy.
    found_tidy: Mutex<Option<(Fingerprint, Policy)>>,
}

impl Table {
    fn found_tidy(&self) -> MutexGuard<'_, Option<(Fingerprint, Policy)>> {
        self.found_tidy.lock()
    }

    /// The current tables of the engine, the upper levels first. Their files stay while they are held.
    fn files(&self) -> Vec<lsm_tree::Table> {
        let version = self.rows.tree.current_version();
        version.iter_tables().cloned().collect()
    }
}

impl Tables {
    fn find(&self, ks: Keyspace) -> Result<&Table, StorageError> {
        let is_same = |table: &&Table| std::ptr::eq(table.keyspace.0, ks.0);
        self.all
            .iter()
            .find(is_same)
            .or_else(|| self.all.iter().find(|table| table.keyspace == ks))
            .ok_or(StorageError::UnknownKeyspace(ks.0))
    }

    fn rows(&self, ks: Keyspace) -> Result<&fjall::Keyspace, StorageError> {
        self.find(ks).map(|table| &table.rows)
    }

    fn rows_to_scan(&self, ks: Keyspace) -> Result<&fjall::Keyspace, StorageError> {
        let table = self.find(ks)?;
        table.scans.fetch_add(1, Ordering::Relaxed);
        Ok(&table.rows)
    }

    fn tombstones(&self, ks: Keyspace) -> u64 {
        let tombstones = self
            .find(ks)
            .ok()
            .and_then(|table| table.tombstones.as_ref());
        tombstones.map_or(0, Tombstones::count)
    }

    fn counted(&self) -> impl Iterator<Item = (&Table, &Tombstones)> {
        self.all
            .iter()
            .filter_map(|table| Some((table, table.tombstones.as_ref()?)))
    }
}

impl Disk {
    fn watermark(&self) -> SeqNo {
        snapshots::watermark(&self.db)
    }

    /// Hands the buffer of the journal to the operating system.
    fn write_buffer(&self) -> Result<(), StorageError> {
        let written = self.db.persist(PersistMode::Buffer);
        written.map_err(|error| self.tables.suspicion.note(error))
    }
}

type OpenedTables = Vec<(Keyspace, fjall::Keyspace)>;

fn engine_error(error: fjall::Error) -> StorageError {
    match error {
        fjall::Error::Io(source) => StorageError::Engine(source.to_string()),
        fjall::Error::Poisoned => {
            StorageError::Engine("an earlier write, flush or compaction failed".to_owned())
        }
        other if checksums::is_damage(&other) => checksums::error(&other),
        other => StorageError::Engine(format!("{other:?}")),
    }
}

impl Engine for Disk {
    fn write(&self, batch: WriteBatch) -> Result<(), StorageError> {
        for op in batch.iter() {
            check_limits(op)?;
        }
        let (bytes, is_bulk) = (batch.bytes() as u64, batch.is_bulk());
        let in_memory = bytes + batch.len() as u64 * memtables::ENTRY_BYTES;
        let mut changes = fjall::OwnedWriteBatch::with_capacity(self.db.clone(), batch.len());
        for op in batch.into_ops() {
            let Table {
                rows, tombstones, ..
            } = self.tables.find(op.keyspace())?;
            let tombstones = tombstones.as_ref();
            let has_new_tombstones = match op {
                Op::Put { key, value, .. } => {
                    let is_many =
                        tombstones.is_some_and(|tombstones| tombstones.add_put(rows, &key));
                    changes.insert(rows, key, value);
                    is_many
                }
                Op::Delete { key, .. } => {
                    // A copy: a key from a scan would keep its whole block in memory until the next flush.
                    changes.remove(rows, &key[..]);
                    tombstones.is_some_and(Tombstones::add)
                }
            };
            if has_new_tombstones {
                self.has_tombstones.store(true, Ordering::Relaxed);
            }
        }
        if !changes.is_empty() {
            // The engine does not tell the number of a batch. It is this one, or a higher one if
            // another thread takes a number first.
            let seqno = self.db.seqno();
            self.snapshots
                .commit(changes)
                .map_err(|error| self.tables.suspicion.note(error))?;
            self.next_seqno.fetch_max(seqno + 1, Ordering::Release);
        }
        self.reclaiming.note_write(bytes, is_bulk);
        self.stalls
            .delay(self, in_memory as f64 / self.memtables.bytes_max() as f64);
        self.memtables.note_write(bytes, is_bulk, self)
    }

    fn sync(&self) -> Result<(), StorageError> {
        // `persist` holds the lock of the journal while it waits for the disk, and every write
        // needs that lock. So only the buffer is written under the lock, and `JournalSync` waits
        // for the disk with its own file handle. Writes continue meanwhile.
        let next_seqno = self.next_seqno.load(Ordering::Acquire);
        self.write_buffer()?;
        match self.sync {
            SyncMode::NoneForTests => Ok(()),
            SyncMode::Fsync => self
                .journal
                .sync(next_seqno)
                .map_err(|error| StorageError::Engine(format!("journal sync failed: {error}"))),
        }
    }

    fn snapshot(&self) -> Box<dyn Read> {
        let tables = self.tables.clone(); // first, so that `reclaim` misses no open read
        Box::new(DiskSnapshot::Attached(self.snapshots.open(), tables))
    }

    fn check(&self) -> Result<(), StorageError> {
        self.tables.suspicion.check()?;
        self.stalls.check(self);
        // `fjall` has no other public function that reports a failed flush or compaction.
        self.write_buffer()
    }

    fn reclaim(&self, room: u64) -> Result<(), StorageError> {
        self.journal.close_removed();
        self.trickle.free_at_once();
        reclaim::reclaim(self, room, Policy::NearlyFull, &[])
            .inspect_err(|_| self.tables.suspicion.raise())
    }

    fn has_new_tombstones(&self) -> bool {
        self.has_tombstones.load(Ordering::Relaxed)
            && self.has_tombstones.swap(false, Ordering::Relaxed)
    }

    fn needs_tidying(&self, now: Instant) -> bool {
        self.reclaiming.is_due(self, now) || tombstones::is_due(self, now)
    }

    fn tidy(&self, room: u64, now: Instant) -> Result<(), StorageError> {
        let tidy = || {
            if tombstones::is_due(self, now) {
                (self.trickle).while_compacting(|| tombstones::clear(self, room, now))?;
                reclaim::drop_old_tables(self)?;
            }
            // The other half is for new rows and leveled compactions.
            self.reclaiming.run(self, room / 2, now)
        };
        tidy().inspect_err(|_| self.tables.suspicion.raise())
    }

    fn note_spare_bytes(&self, bytes: u64) {
        self.compactions.note_spare_bytes(bytes);
        self.reclaiming.note_spare_bytes(bytes);
    }

    fn stop_compactions(&self) {
        self.compactions.stop();
    }

    fn disk_bytes(&self) -> u64 {
        self.db.disk_space().unwrap_or_default()
    }
}
