//! Configuration of a store.

use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

use crate::{FreshCluster, Keyspace, OnDamage};

const MIB: u64 = 1024 * 1024;
/// Space for memtables that are being flushed and for the tables of one compaction.
const ENGINE_ROOM: u64 = 128 * MIB;

/// Configuration of a store on disk.
#[derive(Clone, Debug)]
pub struct Config {
    /// The data folder. It is created if it does not exist.
    pub data_dir: PathBuf,
    /// The cluster of a new data folder.
    pub cluster: FreshCluster,
    /// Configuration of the engine.
    pub engine: FjallConfig,
    /// Bytes that may be written but not synced; `write` blocks above this. More tolerates slow
    /// syncs, less bounds the memory. 1 MiB to 1 GiB.
    pub unsynced_bytes_max: usize,
    /// Shortest time between the starts of two syncs. A sync costs as much CPU time as dozens of
    /// rows, so under load it is cheaper to sync more rows at once. A single write is synced
    /// immediately in any case. 0 to 10 ms; under load, a durable write takes that much longer.
    pub sync_gap: Duration,
    /// Free space below which the store refuses new data.
    pub free_space_floor: FreeSpaceFloor,
    /// Called when the store can no longer make writes durable.
    pub on_fatal: FatalHandler,
    /// What to do if synced rows are damaged.
    pub on_damage: OnDamage,
}

impl Config {
    /// The defaults for a data folder.
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self {
            data_dir: data_dir.into(),
            cluster: FreshCluster::default(),
            engine: FjallConfig::default(),
            unsynced_bytes_max: 64 * 1024 * 1024,
            sync_gap: Duration::from_millis(1),
            free_space_floor: FreeSpaceFloor::default(),
            on_fatal: FatalHandler::default(),
            on_damage: OnDamage::default(),
        }
    }
}

/// Configuration of the engine on disk.
#[derive(Clone, Debug)]
pub struct FjallConfig {
    /// Bytes of table blocks that are cached. More saves reads of rarely used rows. At most a fifth
    /// of the machine's memory.
    pub cache_bytes: u64,
    /// Bytes of recent rows in memory for each keyspace, before they are flushed to a table. More
    /// gives fewer and larger tables and a longer restart. 1 to 128 MiB.
    pub memtable_bytes: u64,
    /// Bytes of recent rows in memory for all keyspaces together. Above it, the largest memtable is
    /// flushed early. Memtables that are being flushed may use as much again; then writes wait. At
    /// least `memtable_bytes`.
    pub memtables_bytes_max: u64,
    /// Bytes of journals on disk. Above it, the keyspaces that keep the oldest journal from being
    /// removed are flushed. More gives fewer flushes and a longer restart. At least 64 MiB.
    pub journal_bytes_max: u64,
    /// Threads of the engine, which flush. At least 2, so that a flush never waits for a compaction. With `fjall` 3.1,
    /// the first one polls without a pause while all others are busy.
    pub background_threads: usize,
    /// Threads that compact, each in another keyspace. One more is kept for keyspaces that are behind.
    pub compaction_threads: usize,
    /// Keyspaces with many short-lived small rows that are scanned. There, tombstones and replaced
    /// versions of rows are removed early, because a scan has to skip each of them.
    pub scanned: Vec<Keyspace>,
    /// Keyspaces whose rows contain messages. Their tables are larger than those of other keyspaces.
    pub messages: Vec<Keyspace>,
    /// Whether syncs wait for the disk.
    pub sync: SyncMode,
}

impl Default for FjallConfig {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            cache_bytes: 64 * MIB,
            memtable_bytes: 32 * MIB,
            memtables_bytes_max: 256 * MIB,
            journal_bytes_max: 128 * MIB,
            background_threads: 3,
            compaction_threads: (cores / 2).clamp(2, 6),
            scanned: Vec::new(),
            messages: Vec::new(),
            sync: SyncMode::Fsync,
        }
    }
}

/// Whether syncs wait for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncMode {
    /// Each sync waits for the disk.
    Fsync,
    /// Syncs end in the page cache, and a power failure loses data that was reported as durable.
    /// Only for tests, one of which checks that it detects this loss.
    NoneForTests,
}

/// Free space on the disk below which the store refuses new data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FreeSpaceFloor {
    /// 5 % of the file system, but at most 512 MiB and at least 128 MiB (or half of a file system
    /// below 256 MiB). The engine needs that space to flush and compact earlier writes.
    #[default]
    Standard,
    /// A number of bytes; 0 disables the check.
    Bytes(u64),
}

impl FreeSpaceFloor {
    /// The limit for a file system of `total` bytes.
    pub(crate) fn bytes(self, total: u64) -> u64 {
        match self {
            Self::Standard => (total / 20).max(ENGINE_ROOM.min(total / 2)).min(512 * MIB),
            Self::Bytes(bytes) => bytes,
        }
    }
}

/// Called once with a message when the store can no longer make writes durable.
#[derive(Clone)]
pub struct FatalHandler(Arc<dyn Fn(&str) + Send + Sync>);

impl FatalHandler {
    /// A custom handler. If it returns, the store refuses all further writes.
    pub fn new(handler: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self(Arc::new(handler))
    }

    pub(crate) fn call(&self, message: &str) {
        (self.0)(message);
    }
}

impl Default for FatalHandler {
    /// Prints the message to stderr and ends the process with exit code 1.
    fn default() -> Self {
        Self::new(|message| {
            // Not through the log, which may be buffered and would be lost with the process.
            eprintln!("bifrust: fatal storage failure: {message}");
            std::process::exit(1);
        })
    }
}

impl fmt::Debug for FatalHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FatalHandler")
    }
}
