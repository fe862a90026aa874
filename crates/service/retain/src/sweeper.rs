//! Removes expired messages of topics that no scan reads, page by page at a bounded rate.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::Duration;

use bifrust_kv::Clock;
use bytes::Bytes;

use crate::client::{Inner, Retain};

/// Pause between pages. A page takes a reader thread about one millisecond.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// The state of the sweep.
pub(crate) struct Sweeper {
    /// Number of stored messages that have an expiry.
    expiring: Arc<AtomicI64>,
    place: Mutex<Place>,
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
            place: Mutex::default(),
        }
    }

    /// Starts a page and returns the key at which it begins. `None` if no message has an expiry,
    /// or the previous page is still in progress.
    pub(crate) fn begin(&self) -> Option<Option<Bytes>> {
        let mut place = self.lock();
        if place.is_running || self.expiring.load(Ordering::Relaxed) <= 0 {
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

    fn lock(&self) -> MutexGuard<'_, Place> {
        // No code that holds the lock can panic, so a poisoned lock is safe to use.
        self.place.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Starts the thread that regularly sweeps a page. It ends after the service was dropped.
pub(crate) fn spawn(service: Weak<Inner>, clock: Clock) -> std::io::Result<()> {
    thread::Builder::new()
        .name("retain-sweeper".to_owned())
        .spawn(move || {
            loop {
                thread::sleep(SWEEP_EVERY);
                let Some(service) = service.upgrade() else {
                    return;
                };
                if clock.is_settled() {
                    Retain::from(service).sweep(clock.now_ms(), Box::new(|()| {}));
                }
            }
        })?;
    Ok(())
}
