//! The writer thread. Each round takes all queued writes, syncs once, calls the callbacks in order,
//! and checks the disk from time to time.

use std::{
    mem,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use bifrust_threads::{JobStatus, Thread};

use super::{Done, FreeSpaceFloor, Inner, SpaceProbe, abandoned};
use crate::headroom::HeadroomMeter;
use crate::{Engine, StorageError};

/// Time between checks of the free space under load, and while it is too low.
const CHECK_BUSY: Duration = Duration::from_millis(200);

/// Time between checks of the free space otherwise.
const CHECK_IDLE: Duration = Duration::from_secs(2);

/// Time between two attempts to free disk space.
const RECLAIM_GAP: Duration = Duration::from_secs(3);

/// An attempt to free disk space may use 1/2 of the free space for temporary files.
const RECLAIM_SHARE: u64 = 2;

/// The free-space limit and the function that measures the free space.
pub(super) struct FloorWatch {
    probe: SpaceProbe,
    floor: FreeSpaceFloor,
}

impl FloorWatch {
    pub(super) fn new(probe: SpaceProbe, floor: FreeSpaceFloor) -> Self {
        Self { probe, floor }
    }
}

pub(super) struct Writer {
    inner: Arc<Inner>,
    sync_gap: Duration,
    synced_at: Option<Instant>,
    floor: Option<FloorWatch>,
    checked_at: Option<Instant>,
    headroom: HeadroomMeter,
    /// The last maintenance thread. At most one runs at a time.
    maintenance: Option<Thread>,
    maintaining: JobStatus,
    reclaimed_at: Option<Instant>,
    /// The empty list of the last round, to reuse its memory.
    reusable: Vec<Done>,
}

/// The work of one round.
struct Round {
    done: Vec<Done>,
    bytes: usize,
    needs_sync: bool,
    is_last: bool,
}

impl Writer {
    pub(super) fn new(inner: Arc<Inner>, sync_gap: Duration, floor: Option<FloorWatch>) -> Self {
        Self {
            inner,
            sync_gap,
            synced_at: None,
            floor,
            checked_at: None,
            headroom: HeadroomMeter::default(),
            maintenance: None,
            maintaining: JobStatus::new("freeing disk space"),
            reclaimed_at: None,
            reusable: Vec::new(),
        }
    }

    pub(super) fn run(mut self) {
        while self.round() {}
        let running = self.maintenance.take();
        self.start_maintenance("storage-stop", move |engine| {
            // In this order, because the writes of the maintenance may wait for compactions.
            drop(running);
            engine.stop_compactions();
            Ok(())
        });
        if let Some(stop) = self.maintenance.take() {
            abandoned::join_or_abandon(stop);
        }
    }

    /// Runs one round. Returns false after the last one.
    fn round(&mut self) -> bool {
        let round = self.wait();
        if self.inner.failed.load(Ordering::Acquire) {
            return false;
        }
        if round.needs_sync {
            let started = Instant::now();
            self.synced_at = Some(started);
            if let Err(error) = self.inner.engine.sync() {
                drop(round.done);
                self.inner.fail(&format!("a sync failed: {error}"));
                return false;
            }
            if let Some(on_sync) = self.inner.on_sync.get() {
                on_sync(started.elapsed());
            }
            self.inner.release(round.bytes);
        }
        let mut done = round.done;
        for done in done.drain(..) {
            done();
        }
        self.reusable = done;
        self.maintain();
        !round.is_last
    }

    /// Waits until there is work or a check is due.
    fn wait(&mut self) -> Round {
        let mut queue = self.inner.lock();
        queue.round_began = None;
        let is_closed = || self.inner.closed.load(Ordering::Acquire);
        if queue.done.is_empty() && !queue.wants_sync && !is_closed() {
            let admits = self.inner.admits.load(Ordering::Relaxed);
            let limit = if admits && !self.inner.has_tombstones.load(Ordering::Relaxed) {
                CHECK_IDLE
            } else {
                CHECK_BUSY
            };
            let limit = queue.sync_by.map_or(limit, |due| {
                limit.min(due.saturating_duration_since(Instant::now()))
            });
            queue.writer_sleeps = true;
            self.inner.work.wait_for(&mut queue, limit);
            queue.writer_sleeps = false;
        }
        if let Some(left) = self.gap_left() {
            // Not marked as sleeping: writes that are queued meanwhile need no wake-up.
            (self.inner.work).wait_while_for(&mut queue, |_| !is_closed(), left);
        }
        let now = Instant::now();
        let is_due = queue.sync_by.is_some_and(|due| due <= now);
        let needs_sync = !queue.done.is_empty() || queue.wants_sync || is_due || is_closed();
        queue.wants_sync = false;
        if needs_sync {
            queue.sync_by = None;
        }
        queue.round_began = Some(now);
        Round {
            done: mem::replace(&mut queue.done, mem::take(&mut self.reusable)),
            bytes: if needs_sync {
                mem::take(&mut queue.bytes)
            } else {
                0
            },
            needs_sync,
            is_last: is_closed(),
        }
    }

    /// Time until `sync_gap` allows the next sync; `None` if it may start now.
    fn gap_left(&self) -> Option<Duration> {
        let next = self.synced_at? + self.sync_gap;
        next.checked_duration_since(Instant::now())
            .filter(|left| !left.is_zero())
    }

    /// Checks the engine and the free space, and starts maintenance if it is due. Does nothing if
    /// the last check was recent.
    pub(super) fn maintain(&mut self) {
        let Some(watch) = &self.floor else { return };
        let now = Instant::now();
        if self
            .checked_at
            .is_some_and(|before| now < before + CHECK_BUSY)
        {
            return;
        }
        self.checked_at = Some(now);
        if let Err(error) = self.inner.engine.check() {
            self.inner
                .fail(&format!("the engine failed in the background: {error}"));
            return;
        }
        // This waits for a running write, so `busy_for` also shows a write that hangs.
        let used = self.inner.engine.disk_bytes();
        self.inner.disk_bytes.store(used, Ordering::Relaxed);
        // If the free space cannot be measured, writes continue until the disk is full.
        let Ok(space) = (watch.probe)() else { return };
        let floor = watch.floor.bytes(space.total);
        let spare = space.free.saturating_sub(floor);
        self.inner.spare_bytes.store(spare, Ordering::Relaxed);
        self.inner.engine.note_spare_bytes(spare);
        let total = space.total.saturating_sub(floor);
        let headroom = self.headroom.measure(now, spare, total, used);
        self.inner.headroom.set(Some(headroom));
        let admits = space.free >= floor;
        if self.inner.admits.swap(admits, Ordering::Relaxed) != admits {
            report(admits, space.free);
        }
        self.inner.has_tombstones.store(false, Ordering::Relaxed);
        if !admits {
            self.reclaim(now, space.free / RECLAIM_SHARE);
        } else if !self.is_maintaining() && self.inner.engine.needs_tidying(now) {
            // Just above the floor, the spare space alone would be too small to free any.
            let room = spare.max(floor / RECLAIM_SHARE);
            self.start_maintenance("storage-tidy", move |engine| engine.tidy(room, now));
        }
    }

    /// Frees disk space on a separate thread, so that syncs continue. Removing rows alone frees
    /// nothing for a long time, and while writes are refused, nothing else makes the engine
    /// compact.
    fn reclaim(&mut self, now: Instant, room: u64) {
        let is_early = self
            .reclaimed_at
            .is_some_and(|before| now < before + RECLAIM_GAP);
        if self.is_maintaining() || is_early {
            return;
        }
        self.reclaimed_at = Some(now);
        self.start_maintenance("storage-reclaim", move |engine| engine.reclaim(room));
    }

    fn is_maintaining(&self) -> bool {
        self.maintenance
            .as_ref()
            .is_some_and(|last| !last.is_finished())
    }

    fn start_maintenance(
        &mut self,
        name: &'static str,
        maintenance: impl FnOnce(&dyn Engine) -> Result<(), StorageError> + Send + 'static,
    ) {
        let (inner, status) = (self.inner.clone(), self.maintaining.clone());
        // If the thread cannot start, a later check tries again.
        self.maintenance = Thread::job(name, move |_| {
            let result = maintenance(&*inner.engine);
            status.report(&result);
            if let Err(error) = result {
                tracing::warn!(%error, chore = name, "maintenance of the storage engine failed");
            }
        })
        .ok();
    }
}

fn report(admits: bool, free: u64) {
    if admits {
        tracing::info!(
            free_bytes = free,
            "disk has enough free space again, writes resume"
        );
    } else {
        tracing::warn!(
            free_bytes = free,
            "disk is nearly full, writes stop, except for copies of ranges that other nodes lead"
        );
    }
}

impl Drop for Writer {
    /// Fails the store after a panic of a callback, because later writes would wait for ever.
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.inner.fail("the writer thread panicked");
        }
    }
}
