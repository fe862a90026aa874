//! Opens or creates the engine and its keyspaces, and explains why that failed.

use std::{
    fs, io,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
    time::Instant,
};

use fjall::{
    CompressionType, Database, KeyspaceCreateOptions,
    config::{BlockSizePolicy, CompressionPolicy, PartitioningPolicy},
};
use parking_lot::Mutex;

use super::{
    Disk, MESSAGE_TABLE_BYTES, OpenedTables, SCANNED_BLOCK_BYTES, TABLE_BYTES, Table, Tables,
    checksums::{self, Suspicion},
    compactions::{self, Compactions, Turns},
    convert,
    detached::Pins,
    journal::JournalSync,
    mark::MarkFile,
    memtables::Memtables,
    reclaim::Schedule,
    retired::Retired,
    scan,
    sealing::{self, Seals},
    snapshots::Snapshots,
    stalls::Stalls,
    tombstones::Tombstones,
    trickle::Trickle,
};
use crate::{
    Engine, FjallConfig, Keyspace, OpenError, damage,
    folder::{create_private_folder, remove_if_present, sync_folder},
    space,
};

/// Opens the engine in the folder `path`, or creates it.
///
/// A new engine is created under a temporary name and renamed when it is complete. So a crash
/// during the first start leaves no incomplete engine.
pub fn open_fjall(
    path: &Path,
    keyspaces: &[Keyspace],
    config: FjallConfig,
) -> Result<impl Engine + use<>, OpenError> {
    let exists = path.try_exists();
    if !exists.map_err(|error| OpenError::from_io(path, error))? {
        create(path, keyspaces, &config)?;
    }
    Disk::open(path, keyspaces, &config)
}

fn create(path: &Path, keyspaces: &[Keyspace], config: &FjallConfig) -> Result<(), OpenError> {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    let unfinished = path.with_file_name(name);
    remove_if_present(&unfinished)
        .and_then(|()| create_private_folder(&unfinished))
        .map_err(|error| OpenError::from_io(&unfinished, error))?;
    drop(Disk::open(&unfinished, keyspaces, config)?);
    let parent = path.parent().unwrap_or_else(|| Path::new("."));
    sync_folder(&unfinished)
        .and_then(|()| fs::rename(&unfinished, path))
        .and_then(|()| sync_folder(parent))
        .map_err(|error| OpenError::from_io(path, error))
}

impl Disk {
    pub(super) fn open(
        path: &Path,
        keyspaces: &[Keyspace],
        config: &FjallConfig,
    ) -> Result<Self, OpenError> {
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
        let tables = (opened.into_iter().enumerate()).map(|(index, (keyspace, rows))| {
            Table::new(keyspace, index, rows, &turns, &retired, config)
        });
        let tables = Arc::new(Tables {
            all: tables.collect(),
            suspicion: Arc::new(Suspicion::new(path)),
        });
        // After `Seals::at_start`, which has to see the newest rows even if the repair drops them.
        for table in &tables.all {
            let free_bytes = || space::measure(path).map_or(u64::MAX, |space| space.free);
            convert::repair_overlaps(path, &db, &table.rows, table.table_bytes, free_bytes)?;
        }
        let written = tables.all.iter().map(|table| table.rows.clone()).collect();
        let trickle = Trickle::start(path, db.clone(), written, mark, retired);
        let trickle = Arc::new(trickle.map_err(io_error)?);
        let compactions = Compactions::start(&db, &tables, &turns, &trickle, config);
        Ok(Self {
            compactions: compactions.map_err(io_error)?,
            trickle,
            turns,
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
}

impl Table {
    fn new(
        keyspace: Keyspace,
        index: usize,
        rows: fjall::Keyspace,
        turns: &Arc<Turns>,
        retired: &Retired,
        config: &FjallConfig,
    ) -> Self {
        let is_counted = config.scanned.contains(&keyspace);
        let tombstones = is_counted.then(|| Tombstones::count_existing(&rows));
        Self {
            keyspace,
            index,
            seals: Mutex::new(Seals::at_start(&rows)),
            rows,
            tombstones,
            turns: turns.clone(),
            leftovers: Arc::default(),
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
    }
}

fn table_bytes(keyspace: Keyspace, config: &FjallConfig) -> u64 {
    if config.messages.contains(&keyspace) {
        MESSAGE_TABLE_BYTES
    } else {
        TABLE_BYTES
    }
}

pub(super) fn open_database(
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
    convert::update_options(path)?;
    let reserve = compactions::reserve_in(path);
    let db = Database::builder(path)
        .with_compaction_filter_factories(Arc::new(move |_: &str| Some(reserve.clone())))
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
            .compaction_strategy(compactions::idle_strategy(table_bytes(*ks, config)))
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

pub(super) fn open_error(path: &Path, error: fjall::Error) -> OpenError {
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
