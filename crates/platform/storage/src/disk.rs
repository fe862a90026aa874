//! The engine on disk, based on `fjall` with one database and one journal.
//!
//! `fjall` panics if its limits are exceeded, so they are checked here first and reported as
//! errors.

use std::{
    fs, io,
    ops::Bound,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Instant,
};

use bytes::Bytes;
use fjall::{
    AbstractTree as _, CompressionType, Database, KeyspaceCreateOptions, PersistMode, Readable,
    SeqNo,
    config::{BlockSizePolicy, CompressionPolicy, PartitioningPolicy},
};
use parking_lot::{Mutex, MutexGuard};

use crate::{
    Compactor, Direction, Engine, FjallConfig, Keyspace, Op, OpenError, Read, Rows, StorageError,
    SyncMode, WriteBatch, damage,
    engine::{check_limits, clamp_bounds, is_possible_key},
    folder::{remove_if_present, sync_folder},
};

mod checksums;
mod compactions;
mod detached;
mod garbage;
mod journal;
mod mark;
mod memtables;
mod numbered;
mod overlaps;
mod reclaim;
mod retired;
mod salvage;
mod scan;
mod sealing;
mod snapshots;
mod stalls;
mod stored_options;
mod tail;
mod tombstones;
mod trickle;

#[cfg(test)]
pub(crate) mod damage_tests;

use checksums::Suspicion;
pub(crate) use checksums::request_check;
use compactions::{Compactions, Turns};
use detached::Pins;
use journal::JournalSync;
use mark::MarkFile;
pub(crate) use mark::{drop_outdated_mark, note_start};
use memtables::Memtables;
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

/// Opens the engine in the folder `path`, or creates it.
///
/// A new engine is created under a temporary name and renamed when it is complete. So a crash
/// during the first start leaves no incomplete engine.
pub fn open_fjall(
    path: &Path,
    keyspaces: &[Keyspace],
    config: FjallConfig,
) -> Result<impl Engine + use<>, OpenError> {
    open_or_create(path, keyspaces, &config)
}

fn open_or_create(
    path: &Path,
    keyspaces: &[Keyspace],
    config: &FjallConfig,
) -> Result<Disk, OpenError> {
    let exists = path.try_exists();
    if exists.map_err(|error| OpenError::from_io(path, error))? {
        return Disk::open(path, keyspaces, config);
    }
    create(path, keyspaces, config)?;
    // A new folder learns its format only later, and must not need a restart for safe compactions. The engine reads its
    // options only while it opens, so the folder gets those of `config` back at once, for the next program that opens it.
    let for_this_run = FjallConfig {
        compactor: Compactor::Node,
        ..config.clone()
    };
    let opened = Disk::open(path, keyspaces, &for_this_run);
    stored_options::update(path, config.compactor).map_err(|error| open_error(path, error))?;
    opened
}

fn create(path: &Path, keyspaces: &[Keyspace], config: &FjallConfig) -> Result<(), OpenError> {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    let unfinished = path.with_file_name(name);
    remove_if_present(&unfinished).map_err(|error| OpenError::from_io(&unfinished, error))?;
    drop(Disk::open(&unfinished, keyspaces, config)?);
    let parent = path.parent().unwrap_or_else(|| Path::new("."));
    sync_folder(&unfinished)
        .and_then(|()| fs::rename(&unfinished, path))
        .and_then(|()| sync_folder(parent))
        .map_err(|error| OpenError::from_io(path, error))
}

struct Disk {
    /// The first two fields, so that their threads release the engine before the engine is closed.
    compactions: Compactions,
    trickle: Arc<Trickle>,
    turns: Arc<Turns>,
    compactor: Compactor,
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
    repair: Mutex<overlaps::Repair>,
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
    fn open(path: &Path, keyspaces: &[Keyspace], config: &FjallConfig) -> Result<Self, OpenError> {
        let io_error = |error| OpenError::from_io(path, error);
        checksums::check_table_lists(path)?;
        // Before the engine opens, because it cuts off whatever it cannot decode, even synced batches.
        let next_seqno = scan::prepare(path)?;
        let (db, opened) =
            open_database(path, keyspaces, config).map_err(|error| open_error(path, error))?;
        checksums::check_if_requested(path, &opened)?;
        let mark = Arc::new(MarkFile::open(path).map_err(io_error)?);
        let journal = JournalSync::new(path, mark.clone());
        journal.sync(next_seqno).map_err(io_error)?;
        mark.sync(); // so that no power cut leaves new writes without a mark
        // The engine creates a folder for each keyspace and syncs its content, but not its name.
        let names = path.join("keyspaces");
        sync_folder(&names).map_err(|error| OpenError::from_io(names, error))?;
        let retired = Retired::default();
        let turns = Arc::new(Turns::new(opened.len()));
        let tables = opened
            .into_iter()
            .enumerate()
            .map(|(index, (keyspace, rows))| {
                let is_counted = config.scanned.contains(&keyspace);
                let tombstones = is_counted.then(|| Tombstones::count_existing(&rows));
                Table {
                    keyspace,
                    index,
                    seals: Mutex::new(Seals::at_start(&rows)),
                    rows,
                    tombstones,
                    turns: turns.clone(),
                    repair: Mutex::default(),
                    may_merge_levels: config.messages.contains(&keyspace) && !is_counted,
                    scans: Arc::default(),
                    sealed_bytes: AtomicU64::new(0),
                    retired: retired.clone(),
                    pins: Pins::default(),
                    keeps_journals: AtomicBool::new(false),
                    table_bytes: table_bytes(keyspace, config),
                    kept_bytes: AtomicU64::new(0),
                    found_tidy: Mutex::default(),
                }
            });
        let tables = Arc::new(Tables {
            all: tables.collect(),
            suspicion: Arc::new(Suspicion::new(path)),
        });
        let written = tables.all.iter().map(|table| table.rows.clone()).collect();
        let trickle = Trickle::start(path, db.clone(), written, mark, retired);
        let trickle = Arc::new(trickle.map_err(io_error)?);
        let compactions = Compactions::start(&db, &tables, &turns, &trickle, config);
        Ok(Self {
            compactions: compactions.map_err(io_error)?,
            trickle,
            turns,
            compactor: config.compactor,
            stalls: Stalls::default(),
            tables,
            snapshots: Snapshots::new(db.clone()),
            db,
            path: path.to_owned(),
            journal,
            next_seqno: AtomicU64::new(next_seqno),
            sync: config.sync,
            reclaiming: Schedule::new(Instant::now()),
            journal_bytes_max: config.journal_bytes_max,
            memtables: Memtables::within(config),
            has_tombstones: AtomicBool::new(false),
        })
    }

    fn watermark(&self) -> SeqNo {
        snapshots::watermark(&self.db)
    }

    /// Hands the buffer of the journal to the operating system.
    fn write_buffer(&self) -> Result<(), StorageError> {
        let written = self.db.persist(PersistMode::Buffer);
        written.map_err(|error| self.tables.suspicion.note(error))
    }
}

fn table_bytes(keyspace: Keyspace, config: &FjallConfig) -> u64 {
    if config.messages.contains(&keyspace) {
        MESSAGE_TABLE_BYTES
    } else {
        TABLE_BYTES
    }
}

type OpenedTables = Vec<(Keyspace, fjall::Keyspace)>;

fn open_database(
    path: &Path,
    keyspaces: &[Keyspace],
    config: &FjallConfig,
) -> fjall::Result<(Database, OpenedTables)> {
    // Some damage makes the engine panic instead of returning an error. Both are reported as
    // damage.
    catch_unwind(AssertUnwindSafe(|| {
        try_open_database(path, keyspaces, config)
    }))
    .unwrap_or(Err(fjall::Error::Unrecoverable))
}

fn try_open_database(
    path: &Path,
    keyspaces: &[Keyspace],
    config: &FjallConfig,
) -> fjall::Result<(Database, OpenedTables)> {
    stored_options::update(path, config.compactor)?;
    let db = Database::builder(path)
        .cache_size(config.cache_bytes)
        // The buffer of the journal is written in `sync`, not after each batch.
        .manual_journal_persist(true)
        .max_journaling_size(sealing::UNLIMITED)
        .worker_threads(config.background_threads.max(1))
        .open()?;
    let options = |ks: &Keyspace| {
        let mut options = KeyspaceCreateOptions::default()
            .manual_journal_persist(true)
            .max_memtable_size(sealing::UNLIMITED)
            .compaction_strategy(stored_options::strategy(
                table_bytes(*ks, config),
                config.compactor,
            ))
            .data_block_compression_policy(CompressionPolicy::all(CompressionType::Lz4));
        // While the engine writes a table, its index keeps a key of each block, and thereby the
        // whole block, in memory. A partitioned index releases them part by part, which matters
        // for large rows.
        options.index_block_partitioning_policy = PartitioningPolicy::all(true);
        if config.messages.contains(ks) {
            // A whole filter stays in memory until its table is rewritten, which never happens to a lone queue: 2.4 bytes
            // for each message. Partitions go through the cache.
            options.filter_block_partitioning_policy = PartitioningPolicy::all(true);
        } else if config.scanned.contains(ks) {
            // The finished partitions of an index stay in memory until their table is full. That takes many rows if
            // the keys compress well.
            options = options
                .index_block_compression_policy(CompressionPolicy::all(CompressionType::Lz4))
                .data_block_size_policy(BlockSizePolicy::all(SCANNED_BLOCK_BYTES));
        }
        options
    };
    let tables = keyspaces
        .iter()
        .map(|ks| Ok((*ks, db.keyspace(ks.0, || options(ks))?)))
        .collect::<fjall::Result<_>>()?;
    Ok((db, tables))
}

fn open_error(path: &Path, error: fjall::Error) -> OpenError {
    match error {
        fjall::Error::Locked => OpenError::Locked {
            path: path.to_owned(),
            pid: None,
        },
        fjall::Error::Io(source) => io_or_damaged(path, source),
        fjall::Error::Storage(fjall::LsmError::Io(source)) => io_or_damaged(path, source),
        other => damaged(path, &format!("{other:?}")),
    }
}

fn io_or_damaged(path: &Path, source: io::Error) -> OpenError {
    match source.kind() {
        // Files that the engine expects are missing, truncated or invalid.
        io::ErrorKind::NotFound
        | io::ErrorKind::UnexpectedEof
        | io::ErrorKind::InvalidData
        | io::ErrorKind::AlreadyExists => damaged(path, &source.to_string()),
        _ => OpenError::from_io(path, source),
    }
}

fn damaged(path: &Path, what: &str) -> OpenError {
    damage::error(format!(
        "the storage engine in {} cannot be opened: {what}",
        path.display()
    ))
}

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

impl Read for Disk {
    fn get(&self, ks: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let table = self.tables.rows(ks)?;
        if !is_possible_key(key) {
            return Ok(None);
        }
        let value = table
            .get(key)
            .map_err(|error| self.tables.suspicion.note(error))?;
        Ok(value.map(Bytes::from))
    }

    fn range<'a>(
        &'a self,
        ks: Keyspace,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Rows<'a> {
        let table = match self.tables.rows_to_scan(ks) {
            Ok(table) => table,
            Err(error) => return Box::new(std::iter::once(Err(error))),
        };
        let tables = self.tables.clone(); // first, so that `reclaim` misses no open read
        match clamp_bounds(start, end) {
            // A snapshot is needed, because `range` of a keyspace also returns rows that are
            // written meanwhile.
            Some(bounds) => rows(
                self.snapshots.open().range::<&[u8], _>(table, bounds),
                direction,
                tables,
            ),
            None => Box::new(std::iter::empty()),
        }
    }

    fn removed(&self, ks: Keyspace) -> u64 {
        self.tables.tombstones(ks)
    }

    fn waypoint(&self, ks: Keyspace, key: &[u8]) -> Option<Bytes> {
        let version = self.tables.rows(ks).ok()?.tree.current_version();
        let all = version.iter_tables().filter_map(detached::waypoint_of);
        let next = all.filter(|it| it[..] > *key).min()?;
        Some(Bytes::from(next.clone()))
    }
}

fn rows<'a>(iter: fjall::Iter, direction: Direction, tables: Arc<Tables>) -> Rows<'a> {
    let row = move |guard: fjall::Guard| {
        let tables = &tables; // owned by the closure, which marks this read as open for `reclaim`
        let (key, value) = guard
            .into_inner()
            .map_err(|error| tables.suspicion.note(error))?;
        Ok((Bytes::from(key), Bytes::from(value)))
    };
    match direction {
        Direction::Forward => Box::new(iter.map(row)),
        Direction::Backward => Box::new(iter.rev().map(row)),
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
        overlaps::repair(self, room, Instant::now())
            .and_then(|()| reclaim::reclaim(self, room, Policy::NearlyFull, &[]))
            .inspect_err(|_| self.tables.suspicion.raise())
    }

    fn has_new_tombstones(&self) -> bool {
        self.has_tombstones.load(Ordering::Relaxed)
            && self.has_tombstones.swap(false, Ordering::Relaxed)
    }

    fn needs_tidying(&self, now: Instant) -> bool {
        self.reclaiming.is_due(self, now)
            || tombstones::is_due(self, now)
            || overlaps::is_due(self, now)
    }

    fn tidy(&self, room: u64, now: Instant) -> Result<(), StorageError> {
        let tidy = || {
            overlaps::repair(self, room, now)?;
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
    }

    fn stop_compactions(&self) {
        self.compactions.stop();
    }

    fn missing_repair_bytes(&self) -> u64 {
        overlaps::missing_bytes(self)
    }

    fn disk_bytes(&self) -> u64 {
        self.db.disk_space().unwrap_or_default()
    }
}
