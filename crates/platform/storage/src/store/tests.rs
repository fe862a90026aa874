use std::{
    fs, io,
    path::Path,
    sync::{
        Arc, Barrier,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::*;
use crate::{FORMAT_VERSION, FjallConfig, FreshCluster, Row, Rows, SyncMode, space::Space};

mod folder;
mod space;

const ROWS: Keyspace = Keyspace("rows");

fn config(folder: &Path) -> Config {
    Config {
        engine: FjallConfig {
            sync: SyncMode::NoneForTests,
            ..FjallConfig::default()
        },
        ..Config::new(folder)
    }
}

fn row(n: u64) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(ROWS, n.to_be_bytes().to_vec(), vec![0; 100]);
    batch
}

/// An engine whose syncs wait for a permit, which may be an error.
struct Reluctant {
    inner: Box<dyn Engine>,
    sync: Mutex<mpsc::Receiver<Result<(), StorageError>>>,
    /// Ends the first call of `reclaim` or `stop_compactions`.
    compaction: Mutex<Option<mpsc::Receiver<()>>>,
    can_reclaim: bool,
}

impl Read for Reluctant {
    fn get(&self, ks: Keyspace, key: &[u8]) -> Result<Option<bytes::Bytes>, StorageError> {
        self.inner.get(ks, key)
    }

    fn range<'a>(
        &'a self,
        ks: Keyspace,
        start: std::ops::Bound<&[u8]>,
        end: std::ops::Bound<&[u8]>,
        direction: crate::Direction,
    ) -> Rows<'a> {
        self.inner.range(ks, start, end, direction)
    }
}

impl Engine for Reluctant {
    fn write(&self, batch: WriteBatch) -> Result<(), StorageError> {
        self.inner.write(batch)
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.sync.lock().recv().unwrap_or(Ok(()))
    }

    fn snapshot(&self) -> Box<dyn Read> {
        self.inner.snapshot()
    }

    fn check(&self) -> Result<(), StorageError> {
        Ok(())
    }

    fn reclaim(&self, _room: u64) -> Result<(), StorageError> {
        if let Some(end) = self.compaction.lock().take() {
            let _ = end.recv_timeout(Duration::from_secs(60));
            // The folder is still locked when the test opens it again.
            std::thread::sleep(Duration::from_millis(100));
        }
        let failure = || StorageError::Engine("no reclaim".to_owned());
        self.can_reclaim.then_some(()).ok_or_else(failure)
    }

    fn stop_compactions(&self) {
        let _ = self.reclaim(0); // Only its wait matters.
    }

    fn disk_bytes(&self) -> u64 {
        0
    }
}

type Permit = mpsc::Sender<Result<(), StorageError>>;

fn reluctant(unsynced_max: usize, on_fatal: FatalHandler) -> (Store, Permit) {
    let (permit, sync) = mpsc::channel();
    let engine = Reluctant {
        inner: Box::new(crate::open_memory(&[ROWS])),
        sync: Mutex::new(sync),
        compaction: Mutex::default(),
        can_reclaim: true,
    };
    let inner = Inner::new(Box::new(engine), unsynced_max, on_fatal);
    (
        Store::start(inner, Manifest::ephemeral(), None, Duration::ZERO, None).unwrap(),
        permit,
    )
}

fn no_fatal() -> FatalHandler {
    FatalHandler::new(|message| panic!("{message}"))
}

#[test]
fn writes_are_visible_at_once_and_reported_in_order() {
    let store = Store::memory(&[ROWS]);
    let (tell, told) = mpsc::channel();
    for n in 0..1_000 {
        let tell = tell.clone();
        store
            .write(row(n), Box::new(move || tell.send(n).unwrap()))
            .unwrap();
        assert!(store.read().get(ROWS, &n.to_be_bytes()).unwrap().is_some());
    }
    assert_eq!(
        told.iter().take(1_000).collect::<Vec<_>>(),
        (0..1_000).collect::<Vec<_>>()
    );
}

#[test]
fn one_sync_covers_all_queued_writes() {
    let (store, permit) = reluctant(1 << 20, no_fatal());
    let (tell, told) = mpsc::channel();
    for n in 0..100 {
        let tell = tell.clone();
        store
            .write(row(n), Box::new(move || tell.send(n).unwrap()))
            .unwrap();
    }
    assert!(told.try_recv().is_err());
    // The first sync covers at least one write, the second one all others.
    permit.send(Ok(())).unwrap();
    permit.send(Ok(())).unwrap();
    assert_eq!(
        told.iter().take(100).collect::<Vec<_>>(),
        (0..100).collect::<Vec<_>>()
    );
    drop(permit);
}

#[test]
fn writes_wait_while_too_many_bytes_are_unsynced() {
    let batch_bytes = row(0).bytes();
    let (store, permit) = reluctant(batch_bytes * 4, no_fatal());
    for n in 0..4 {
        store.write_unsynced(row(n)).unwrap();
    }
    let waiting = std::thread::spawn({
        let store = store.clone();
        move || store.write_unsynced(row(4))
    });
    // The limit holds until a sync ends, however the threads are scheduled.
    assert!(store.owner.inner.unsynced.load(Ordering::Acquire) <= batch_bytes * 4);
    permit.send(Ok(())).unwrap();
    waiting.join().unwrap().unwrap();
    assert!(
        store
            .read()
            .get(ROWS, &4_u64.to_be_bytes())
            .unwrap()
            .is_some()
    );
    drop(permit);
}

#[test]
fn writes_share_the_sync_of_the_earliest_deadline() {
    const HOUR: Duration = Duration::from_secs(3_600);
    let store = Store::memory(&[ROWS]);
    let (tell, syncs) = mpsc::channel();
    store.time_syncs(move |_| tell.send(()).unwrap());
    for n in 0..10 {
        store.write_unsynced(row(n)).unwrap();
        store.sync_within(HOUR);
    }
    assert!(syncs.recv_timeout(Duration::from_millis(50)).is_err());
    store.sync_within(Duration::from_millis(10));
    store.sync_within(HOUR);
    syncs.recv_timeout(Duration::from_secs(60)).unwrap();
    // All writes are synced, so no further sync is due.
    store.sync_within(HOUR);
    assert_eq!(store.owner.inner.lock().sync_by, None);
    store.shutdown();
}

/// Otherwise the next caller would have to wait for all of these bytes.
#[test]
fn large_writes_are_synced_without_a_waiting_caller() {
    let (store, permit) = reluctant(64 * 1024 * 1024, no_fatal());
    let mut batch = WriteBatch::new();
    batch.put(ROWS, b"long".to_vec(), vec![0; SYNC_BYTES]);
    store.write_unsynced(batch).unwrap();
    permit.send(Ok(())).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while store.owner.inner.unsynced.load(Ordering::Acquire) > 0 {
        assert!(Instant::now() < deadline, "no sync was started");
        std::thread::sleep(Duration::from_millis(1));
    }
    drop(permit);
}

#[test]
fn callback_may_write_above_the_limit() {
    let (store, permit) = reluctant(1, no_fatal());
    drop(permit);
    let (tell, told) = mpsc::channel();
    let again = store.clone();
    let done = move || {
        for n in 1..10 {
            again.write_unsynced(row(n)).unwrap();
        }
        tell.send(()).unwrap();
    };
    store.write(row(0), Box::new(done)).unwrap();
    told.recv().unwrap();
}

#[test]
fn failed_sync_ends_the_store_without_calling_back() {
    let (tell_fatal, fatal) = mpsc::channel();
    let handler = FatalHandler::new(move |message| tell_fatal.send(message.to_owned()).unwrap());
    let (store, permit) = reluctant(1 << 20, handler);
    let (tell, told) = mpsc::channel();
    store
        .write(row(0), Box::new(move || tell.send(()).unwrap()))
        .unwrap();
    permit
        .send(Err(StorageError::Engine("no space left".to_owned())))
        .unwrap();

    assert!(fatal.recv().unwrap().contains("no space left"));
    assert!(
        told.recv().is_err(),
        "the callback is dropped without a call"
    );
    assert!(matches!(
        store.write_unsynced(row(1)),
        Err(StorageError::Failed)
    ));
    assert!(!store.admits_writes());
}

#[test]
fn panic_on_the_writer_thread_is_fatal() {
    let (tell_fatal, fatal) = mpsc::channel();
    let handler = FatalHandler::new(move |message| tell_fatal.send(message.to_owned()).unwrap());
    let (store, permit) = reluctant(1 << 20, handler);
    drop(permit);
    store
        .write(row(0), Box::new(|| panic!("on purpose")))
        .unwrap();
    assert!(fatal.recv().unwrap().contains("panicked"));
}

#[test]
fn refused_batch_changes_nothing_and_is_not_fatal() {
    let store = Store::memory(&[ROWS]);
    let mut batch = WriteBatch::new();
    batch.put(ROWS, vec![0; crate::KEY_BYTES_MAX + 1], vec![]);
    let refused = store.write(batch, Box::new(|| panic!("not written")));
    assert!(matches!(refused, Err(StorageError::KeyTooLong { .. })));
    assert_eq!(store.owner.inner.unsynced.load(Ordering::Acquire), 0);
    store.write_unsynced(row(0)).unwrap();
}

#[test]
fn shutdown_syncs_calls_back_and_refuses_later_writes() {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::open(config(folder.path()), &[ROWS]).unwrap();
    let (tell, told) = mpsc::channel();
    store
        .write(row(0), Box::new(move || tell.send(()).unwrap()))
        .unwrap();
    store.write_unsynced(row(1)).unwrap();
    store.shutdown();
    store.shutdown();
    told.try_recv()
        .expect("called before the writer thread ended");
    assert!(matches!(
        store.write_unsynced(row(2)),
        Err(StorageError::Closed)
    ));
    assert!(
        store
            .read()
            .get(ROWS, &1_u64.to_be_bytes())
            .unwrap()
            .is_some()
    );
    drop(store);

    let store = Store::open(config(folder.path()), &[ROWS]).unwrap();
    assert!(store.disk_bytes() > 0);
    assert!(
        store
            .snapshot()
            .get(ROWS, &1_u64.to_be_bytes())
            .unwrap()
            .is_some()
    );
}

#[test]
fn shutdown_does_not_wait_for_the_sync_gap() {
    let folder = tempfile::tempdir().unwrap();
    let config = Config {
        sync_gap: Duration::from_secs(3_600),
        ..config(folder.path())
    };
    let store = Store::open(config, &[ROWS]).unwrap();
    let (tell, told) = mpsc::channel();
    for n in 0..2 {
        let tell = tell.clone();
        store
            .write(row(n), Box::new(move || tell.send(n).unwrap()))
            .unwrap();
        if n == 0 {
            assert_eq!(told.recv().unwrap(), 0, "a single write is synced at once");
        }
    }
    assert!(told.try_recv().is_err());
    store.shutdown();
    assert_eq!(told.try_recv().unwrap(), 1);
}

#[test]
fn last_handle_may_be_dropped_on_the_writer_thread() {
    let store = Store::memory(&[ROWS]);
    let (tell, told) = mpsc::channel();
    let last = store.clone();
    let both = Arc::new(Barrier::new(2));
    let here = both.clone();
    let done = move || {
        both.wait();
        drop(last);
        tell.send(()).unwrap();
    };
    store.write(row(0), Box::new(done)).unwrap();
    drop(store);
    here.wait();
    told.recv().unwrap();
}

#[test]
fn each_thread_gets_its_callbacks_in_order() {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::open(
        Config {
            unsynced_bytes_max: 2_000,
            ..Config::new(folder.path())
        },
        &[ROWS],
    )
    .unwrap();
    std::thread::scope(|scope| {
        for thread in 0..4_u64 {
            let store = store.clone();
            scope.spawn(move || {
                let (tell, told) = mpsc::channel();
                for n in 0..50 {
                    let tell = tell.clone();
                    let done = Box::new(move || tell.send(n).unwrap());
                    store.write(row(thread << 32 | n), done).unwrap();
                }
                assert!(told.iter().take(50).eq(0..50));
            });
        }
    });
}

#[test]
fn missing_write_permission_has_its_own_error() {
    for kind in [
        io::ErrorKind::PermissionDenied,
        io::ErrorKind::ReadOnlyFilesystem,
    ] {
        let error = OpenError::from_io("/data", io::Error::from(kind));
        assert!(matches!(error, OpenError::ReadOnly { .. }));
        assert!(error.to_string().contains("/data cannot be written to"));
    }
}

#[test]
fn snapshot_is_unaffected_by_later_writes() {
    let store = Store::memory(&[ROWS]);
    store.write_unsynced(row(0)).unwrap();
    let snapshot = store.snapshot();
    store.write_unsynced(row(1)).unwrap();
    let all = (std::ops::Bound::Unbounded, std::ops::Bound::Unbounded);
    let rows: Vec<Row> = snapshot
        .range(ROWS, all.0, all.1, crate::Direction::Forward)
        .collect::<Result<_, _>>()
        .unwrap();
    assert_eq!(rows.len(), 1);
}
