//! A store: an engine, and a thread that syncs it.
//!
//! One sync covers many writes. While the writer thread waits for the disk, further writes are
//! queued, and the next sync covers all of them. A single write is synced at once. Under load,
//! syncs start at least `sync_gap` apart, because a sync costs as much CPU time as dozens of rows.

use std::{
    io, mem,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use bifrust_versions::FolderFormat;
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::{
    Config, Engine, FatalHandler, FreeSpaceFloor, HeadroomGauge, Id, Keyspace, Manifest, OpenError,
    Read, StorageError, WriteBatch, damage, disk,
    folder::FolderLock,
    restoring,
    space::{self, SpaceProbe},
};

mod abandoned;
mod loss;
mod writer;

#[cfg(test)]
mod tests;

use bifrust_threads::Thread;
use writer::{FloorWatch, Writer};

/// Called once on the writer thread, after the sync that covers the write. It must return quickly,
/// because no sync starts meanwhile. If the store fails first, it is dropped without a call.
pub type Done = Box<dyn FnOnce() + Send>;

pub(crate) const ENGINE_FOLDER: &str = "engine";

/// An engine and its writer thread. Cheap to clone; dropping the last clone shuts the store down.
#[derive(Clone)]
pub struct Store {
    owner: Arc<Owner>,
}

struct Owner {
    inner: Arc<Inner>,
    /// The manifest when the store was opened.
    manifest: Manifest,
    /// The id of the cluster that the node has joined since then.
    joined: OnceLock<Id>,
    /// The format that is on disk now.
    format: Mutex<FolderFormat>,
    /// The data folder; `None` for a store in memory.
    folder: Option<PathBuf>,
    writer: Thread,
}

/// Unsynced bytes above which a sync starts although no caller waits for one. Otherwise the next
/// caller would wait for all of them: 60 ms for 30 MiB on a typical disk.
const SYNC_BYTES: usize = 1024 * 1024;

/// State that handles and the writer thread share.
struct Inner {
    engine: Box<dyn Engine>,
    queue: Mutex<Queue>,
    /// Wakes the writer thread.
    work: Condvar,
    /// Wakes writes that wait for space below `unsynced_max`.
    space_freed: Condvar,
    /// Bytes that are written, or about to be, and not synced.
    unsynced: AtomicUsize,
    unsynced_max: usize,
    admits: AtomicBool,
    disk_bytes: AtomicU64,
    spare_bytes: AtomicU64,
    headroom: Arc<HeadroomGauge>,
    /// Whether the number of tombstones became high since the last maintenance.
    has_tombstones: AtomicBool,
    failed: AtomicBool,
    /// Only set under the lock of the queue.
    closed: AtomicBool,
    on_fatal: FatalHandler,
    /// Gets the duration of each sync.
    on_sync: OnceLock<Box<dyn Fn(Duration) + Send + Sync>>,
    has_accepted_loss: bool,
    /// The last field, so that the folder is unlocked after the engine was closed.
    _lock: Option<FolderLock>,
}

#[derive(Default)]
struct Queue {
    /// Callbacks in the order of their writes.
    done: Vec<Done>,
    /// Bytes of all writes since the last round of the writer.
    bytes: usize,
    /// Sync even if no callback is queued.
    wants_sync: bool,
    /// The latest start of the next sync; see [`Store::sync_within`].
    sync_by: Option<Instant>,
    writer_sleeps: bool,
    /// When the writer began its present round; `None` between two rounds.
    round_began: Option<Instant>,
}

impl Store {
    /// Opens a data folder, creates it if it does not exist, and starts the writer thread.
    pub fn open(config: Config, keyspaces: &[Keyspace]) -> Result<Self, OpenError> {
        let probe = space::probe(config.data_dir.clone());
        Self::open_with_probe(config, keyspaces, probe)
    }

    fn open_with_probe(
        config: Config,
        keyspaces: &[Keyspace],
        probe: SpaceProbe,
    ) -> Result<Self, OpenError> {
        let Config {
            data_dir,
            cluster,
            engine,
            unsynced_bytes_max,
            sync_gap,
            free_space_floor,
            on_fatal,
            on_damage,
        } = config;
        let lock = abandoned::lock_folder(&data_dir)?;
        restoring::check_finished(&data_dir)?;
        let engine_path = data_dir.join(ENGINE_FOLDER);
        let has_data = engine_path
            .try_exists()
            .map_err(|error| OpenError::from_io(&engine_path, error))?;
        if has_data {
            disk::announce_start(&data_dir).map_err(|it| OpenError::from_io(&engine_path, it))?;
        }
        let mut manifest = Manifest::advance(&data_dir, has_data, cluster)?;
        let (engine, has_accepted_loss) =
            damage::open_engine(&data_dir, &mut manifest, keyspaces, &engine, on_damage)?;
        let inner = Inner {
            has_accepted_loss,
            _lock: Some(lock),
            ..Inner::new(engine, unsynced_bytes_max, on_fatal)
        };
        Self::start(
            inner,
            manifest,
            Some(data_dir.clone()),
            sync_gap,
            Some(FloorWatch::new(probe, free_space_floor)),
        )
        .map_err(|error| OpenError::from_io(data_dir, error))
    }

    /// A store in memory. All rows are lost with the process.
    #[cfg(feature = "testing")]
    pub fn memory(keyspaces: &[Keyspace]) -> Self {
        Self::over(crate::open_memory(keyspaces))
    }

    /// A store with a given engine, such as [`Journaled`](crate::Journaled).
    #[cfg(feature = "testing")]
    pub fn over(engine: impl Engine + 'static) -> Self {
        let defaults = Config::new("");
        let engine = Box::new(engine);
        let inner = Inner::new(engine, defaults.unsynced_bytes_max, defaults.on_fatal);
        Self::start(inner, Manifest::ephemeral(), None, Duration::ZERO, None)
            .expect("the system can start another thread")
    }

    fn start(
        inner: Inner,
        manifest: Manifest,
        folder: Option<PathBuf>,
        sync_gap: Duration,
        floor: Option<FloorWatch>,
    ) -> io::Result<Self> {
        let inner = Arc::new(inner);
        let mut writer = Writer::new(inner.clone(), sync_gap, floor);
        writer.maintain();
        let closing = inner.clone();
        let writer = Thread::service("storage-writer", move |_| writer.run())?
            .on_stop(move || closing.close());
        Ok(Self {
            owner: Arc::new(Owner {
                inner,
                format: Mutex::new(manifest.format()),
                joined: OnceLock::new(),
                manifest,
                folder,
                writer,
            }),
        })
    }

    /// Read access to the current rows.
    pub fn read(&self) -> &dyn Read {
        &*self.owner.inner.engine
    }

    /// The current rows, unaffected by later writes. A long read must call [`Read::detach`].
    pub fn snapshot(&self) -> Box<dyn Read> {
        self.owner.inner.engine.snapshot()
    }

    /// Writes a batch. Every read that starts after this returns sees it. `done` is called on the
    /// writer thread when the batch is durable, in the order of the writes. Blocks while too many
    /// bytes are unsynced. On an error, `done` is dropped without a call.
    pub fn write(&self, batch: WriteBatch, done: Done) -> Result<(), StorageError> {
        self.write_batch(batch, Some(done))
    }

    /// Writes a batch without waiting for its sync. A later sync makes it durable.
    pub fn write_unsynced(&self, batch: WriteBatch) -> Result<(), StorageError> {
        self.write_batch(batch, None)
    }

    /// Starts a sync of all earlier writes after `delay`, unless another sync covers them before.
    pub fn sync_within(&self, delay: Duration) {
        let (inner, due) = (&*self.owner.inner, Instant::now() + delay);
        let mut queue = inner.lock();
        if queue.bytes == 0 || queue.sync_by.is_some_and(|earlier| earlier <= due) {
            return;
        }
        queue.sync_by = Some(due);
        drop(queue);
        inner.work.notify_one();
    }

    fn write_batch(&self, batch: WriteBatch, done: Option<Done>) -> Result<(), StorageError> {
        let inner = &*self.owner.inner;
        let bytes = batch.bytes();
        inner.reserve(bytes, &self.owner.writer)?;
        match inner.engine.write(batch) {
            Ok(()) => inner.enqueue(bytes, done),
            Err(error) => {
                inner.release(bytes);
                if !error.is_refusal() {
                    inner.fail(&format!("a write failed: {error}"));
                }
                Err(error)
            }
        }
    }

    /// Whether the store accepts new data: false while free space is too low, and after a failure.
    /// Writes that free space, such as acknowledgements and expiry, are still possible.
    pub fn admits_writes(&self) -> bool {
        self.owner.inner.admits.load(Ordering::Relaxed)
    }

    /// For how long the writer thread has been in its present sync or check of the disk. Never waits for the disk.
    pub fn busy_for(&self) -> Duration {
        let began = self.owner.inner.lock().round_began;
        began.map_or(Duration::ZERO, |began| began.elapsed())
    }

    /// Passes the duration of each later sync to `observer`, on the writer thread. Only the first
    /// call has an effect.
    pub fn time_syncs(&self, observer: impl Fn(Duration) + Send + Sync + 'static) {
        let _ = self.owner.inner.on_sync.set(Box::new(observer));
    }

    /// The manifest when the store was opened; zeros for a store in memory.
    pub fn manifest(&self) -> &Manifest {
        &self.owner.manifest
    }

    /// Stores the id of the cluster that the node has joined, durably. Blocks until it is on disk.
    /// Fails if the folder already belongs to another cluster.
    pub fn name_cluster(&self, cluster: Id) -> io::Result<()> {
        let Some(folder) = &self.owner.folder else {
            return Ok(());
        };
        let known = self.cluster_id();
        if known != Id(0) && known != cluster {
            return Err(io::Error::other(format!(
                "the data folder belongs to cluster {known}, not to {cluster}"
            )));
        }
        Manifest::update(folder, |manifest| manifest.cluster_id = cluster)?;
        self.owner.joined.get_or_init(|| cluster);
        Ok(())
    }

    /// Makes the node the only one of a new cluster, durably. Blocks until that is on disk. Call it before the node joins
    /// any cluster.
    pub fn found_own_cluster(&self) -> io::Result<()> {
        let cluster = Id::random()?;
        if self.owner.joined.get().is_some() {
            return Err(io::Error::other("the node has already joined a cluster"));
        }
        if let Some(folder) = &self.owner.folder {
            Manifest::update(folder, |manifest| manifest.cluster_id = cluster)?;
        }
        self.owner.joined.get_or_init(|| cluster);
        Ok(())
    }

    /// The id of the node's cluster; 0 until a new node has joined one.
    pub fn cluster_id(&self) -> Id {
        *self
            .owner
            .joined
            .get()
            .unwrap_or(&self.owner.manifest.cluster_id)
    }

    /// Marks the folder as one whose ranges have replicas on several nodes. Blocks until it is on disk.
    pub fn share(&self) -> io::Result<()> {
        self.change_format(FolderFormat::with_replication)
    }

    /// Takes back the count of this start, which no other node has accepted. Blocks until that is on disk. The store must
    /// not be used afterwards.
    pub fn take_back_start(&self) -> io::Result<()> {
        match &self.owner.folder {
            Some(folder) => Manifest::update(folder, |manifest| {
                manifest.incarnation = self.owner.manifest.incarnation.saturating_sub(1);
            }),
            None => Ok(()),
        }
    }

    /// The current format of the folder, with the cluster version that it stores. Blocks while the format changes.
    pub fn format(&self) -> FolderFormat {
        *self.owner.format.lock()
    }

    /// Gives the folder the format for data of a cluster version, so that older programs refuse it. Never lowers the
    /// version. Blocks until the format is on disk.
    pub fn raise_version(&self, version: u16) -> io::Result<()> {
        self.change_format(|format| format.with_version(version))
    }

    fn change_format(&self, change: impl FnOnce(FolderFormat) -> FolderFormat) -> io::Result<()> {
        let mut format = self.owner.format.lock();
        let changed = change(*format);
        if let Some(folder) = &self.owner.folder
            && changed != *format
        {
            Manifest::update(folder, |manifest| manifest.format_version = changed.number)?;
        }
        *format = changed;
        Ok(())
    }

    /// Approximate disk usage in bytes, as the writer thread last measured it. Never waits for the disk.
    pub fn disk_bytes(&self) -> u64 {
        self.owner.inner.disk_bytes.load(Ordering::Relaxed)
    }

    /// Free bytes of the disk above the floor at which writes stop; `u64::MAX` if unknown. Never waits for the disk.
    pub fn spare_bytes(&self) -> u64 {
        self.owner.inner.spare_bytes.load(Ordering::Relaxed)
    }

    /// What is left of the disk, as the writer thread last measured it. A store in memory measures nothing.
    pub fn headroom(&self) -> &Arc<HeadroomGauge> {
        &self.owner.inner.headroom
    }

    /// Syncs all writes, calls their callbacks and ends the writer thread. Later writes are
    /// refused; reads still work.
    pub fn shutdown(&self) {
        self.owner.writer.stop();
    }
}

impl Inner {
    fn new(engine: Box<dyn Engine>, unsynced_max: usize, on_fatal: FatalHandler) -> Self {
        Self {
            engine,
            queue: Mutex::default(),
            work: Condvar::new(),
            space_freed: Condvar::new(),
            unsynced: AtomicUsize::new(0),
            unsynced_max,
            admits: AtomicBool::new(true),
            disk_bytes: AtomicU64::new(0),
            spare_bytes: AtomicU64::new(u64::MAX),
            headroom: Arc::default(),
            has_tombstones: AtomicBool::new(false),
            failed: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            on_fatal,
            on_sync: OnceLock::new(),
            has_accepted_loss: false,
            _lock: None,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    /// Refuses further writes, and makes the next round of the writer its last one.
    fn close(&self) {
        let queue = self.lock();
        self.closed.store(true, Ordering::Release);
        drop(queue);
        self.work.notify_one();
        self.space_freed.notify_all();
    }

    /// Reserves bytes for a write, and waits until they fit. A batch above the limit fits if
    /// nothing else is unsynced. The writer thread never waits, because only it can free bytes.
    fn reserve(&self, bytes: usize, writer: &Thread) -> Result<(), StorageError> {
        self.check_open()?;
        if self.try_reserve(bytes) {
            return Ok(());
        }
        if writer.is_current() {
            self.unsynced.fetch_add(bytes, Ordering::AcqRel);
            return Ok(());
        }
        let mut queue = self.lock();
        loop {
            self.check_open()?;
            if self.try_reserve(bytes) {
                return Ok(());
            }
            // All unsynced bytes may come from `write_unsynced`, which does not request a sync.
            queue.wants_sync = true;
            self.work.notify_one();
            self.space_freed.wait(&mut queue);
        }
    }

    fn try_reserve(&self, bytes: usize) -> bool {
        self.unsynced
            .try_update(Ordering::AcqRel, Ordering::Acquire, |before| {
                let after = before.saturating_add(bytes);
                (before == 0 || after <= self.unsynced_max).then_some(after)
            })
            .is_ok()
    }

    fn check_open(&self) -> Result<(), StorageError> {
        if self.failed.load(Ordering::Acquire) {
            return Err(StorageError::Failed);
        }
        if self.closed.load(Ordering::Acquire) {
            return Err(StorageError::Closed);
        }
        Ok(())
    }

    /// Releases reserved bytes. It needs the lock, so that no waiting write misses the
    /// notification.
    fn release(&self, bytes: usize) {
        let _queue = self.lock();
        self.unsynced.fetch_sub(bytes, Ordering::AcqRel);
        self.space_freed.notify_all();
    }

    /// Queues the callback of a write.
    fn enqueue(&self, bytes: usize, done: Option<Done>) -> Result<(), StorageError> {
        let mut queue = self.lock();
        // After its last round, the writer thread would never call `done`.
        self.check_open()?;
        queue.bytes += bytes;
        let has_new_tombstones = self.engine.has_new_tombstones();
        if has_new_tombstones {
            self.has_tombstones.store(true, Ordering::Relaxed);
        }
        match done {
            Some(done) => queue.done.push(done),
            None if has_new_tombstones => {}
            None if queue.bytes >= SYNC_BYTES.min(self.unsynced_max / 2) => queue.wants_sync = true,
            None => return Ok(()),
        }
        let writer_sleeps = mem::take(&mut queue.writer_sleeps);
        drop(queue); // First, or the writer would wake only to wait for this lock.
        if writer_sleeps {
            self.work.notify_one();
        }
        Ok(())
    }

    /// Marks the store as failed: no further write is reported as durable.
    fn fail(&self, message: &str) {
        if !self.failed.swap(true, Ordering::AcqRel) {
            self.admits.store(false, Ordering::Relaxed);
            self.on_fatal.call(message);
        }
        let done = {
            let mut queue = self.lock();
            mem::take(&mut queue.done)
        };
        drop(done); // outside the lock, because dropping a callback may call the store
        self.space_freed.notify_all();
    }
}
