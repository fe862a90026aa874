//! Removes expired messages of topics that no scan reads, page by page at a bounded rate.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bifrust_kv::Clock;
use bifrust_threads::{JobStatus, Thread};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::client::{Inner, Retain};

/// Pause between pages. A page takes a reader thread about one millisecond.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// The state of the sweep.
pub(crate) struct Sweeper {
    /// Number of stored messages that have an expiry.
    expiring: Arc<AtomicI64>,
    place: Mutex<Place>,
    thread: OnceLock<Thread>,
    pub(crate) status: JobStatus,
}

#[derive(Default)]
struct Place {
    from: Option<Bytes>,
    is_running: bool,
}

impl Sweeper {
    pub(crate) fn new(expiring: Arc<AtomicI64>) -> Self {
        Self {
            expiring,
            thread: OnceLock::new(),
            status: JobStatus::new("deleting expired retained messages"),
            place: Mutex::default(),
        }
    }

    /// Starts a page and returns the key at which it begins. `None` if no message has an expiry,
    /// or the previous page is still in progress.
    pub(crate) fn begin(&self) -> Option<Option<Bytes>> {
        let mut place = self.lock();
        if self.expiring.load(Ordering::Relaxed) <= 0 {
            self.status.succeed();
            return None;
        }
        if place.is_running {
            return None;
        }
        place.is_running = true;
        Some(place.from.clone())
    }

    /// Ends the current page. The next one begins at the key `from`.
    pub(crate) fn finish(&self, from: Option<Bytes>) {
        *self.lock() = Place {
            from,
            is_running: false,
        };
    }

    /// Starts the thread that regularly sweeps a page. The thread ends when the service is dropped.
    pub(crate) fn start(&self, service: Weak<Inner>, clock: Clock) -> std::io::Result<()> {
        let thread = Thread::service("retain-sweeper", move |stop| {
            while stop.sleep(SWEEP_EVERY) {
                if let Some(service) = service.upgrade().filter(|_| clock.is_settled()) {
                    Retain::from(service).sweep(clock.now_ms(), Box::new(|()| {}));
                }
            }
        })?;
        self.thread.set(thread).expect("the sweeper has one thread");
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Place> {
        self.place.lock()
    }
}
