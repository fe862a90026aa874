//! The time of a server's shards: that of the system, or one that a test or simulation sets.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use bifrust_kv::Clock;

/// Shards read the time only here and from the node's [`Clock`]. Clones share it.
#[derive(Clone)]
pub(crate) struct Time {
    /// Where the clocks of all shards begin.
    pub(crate) started: Instant,
    /// `None` with the system's clocks.
    manual: Option<Arc<Manual>>,
}

struct Manual {
    elapsed_ns: AtomicU64,
    wall: Clock,
}

impl Time {
    pub(crate) fn of_system() -> Self {
        Self {
            started: Instant::now(),
            manual: None,
        }
    }

    /// A time that stands still between calls of [`Self::advance_to`], with the wall time of this clock.
    #[cfg(feature = "testing")]
    pub(crate) fn manual(wall: Clock) -> Self {
        let elapsed_ns = AtomicU64::new(0);
        Self {
            // An `Instant` cannot be made otherwise. Only differences to it are used.
            started: Instant::now(),
            manual: Some(Arc::new(Manual { elapsed_ns, wall })),
        }
    }

    /// Sets a manual time to `elapsed` after its start, unless it is later already.
    #[cfg(feature = "testing")]
    pub(crate) fn advance_to(&self, elapsed: Duration) {
        if let Some(manual) = &self.manual {
            let elapsed_ns = u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX);
            manual.elapsed_ns.fetch_max(elapsed_ns, Ordering::Relaxed);
        }
    }

    #[inline]
    pub(crate) fn now(&self) -> Instant {
        match &self.manual {
            None => Instant::now(),
            Some(manual) => self.started + manual.elapsed(),
        }
    }

    /// The time since the start.
    #[inline]
    pub(crate) fn elapsed(&self) -> Duration {
        match &self.manual {
            None => self.started.elapsed(),
            Some(manual) => manual.elapsed(),
        }
    }

    /// The wall clock, which may jump.
    pub(crate) fn wall(&self) -> SystemTime {
        match &self.manual {
            None => SystemTime::now(),
            Some(manual) => SystemTime::UNIX_EPOCH + Duration::from_millis(manual.wall.wall_ms()),
        }
    }
}

impl Manual {
    #[cold]
    fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.elapsed_ns.load(Ordering::Relaxed))
    }
}
