//! How long a thread has run, and how long it has waited for a core, as the kernel counts it.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

/// The counters of the thread that created it.
pub(super) struct Schedule {
    /// `None` if the kernel does not count.
    file: Option<File>,
    latest: [u64; 2],
}

impl Schedule {
    pub(super) fn of_this_thread() -> Self {
        Self {
            file: File::open("/proc/thread-self/schedstat").ok(),
            latest: [0; 2],
        }
    }

    /// The time on a core, and the time in the queue for one, since the last call. Zeros if the kernel does not count.
    pub(super) fn take(&mut self) -> [Duration; 2] {
        let totals = self.read().unwrap_or(self.latest);
        let before = std::mem::replace(&mut self.latest, totals);
        [0, 1].map(|at| Duration::from_nanos(totals[at].saturating_sub(before[at])))
    }

    fn read(&self) -> Option<[u64; 2]> {
        let mut line = [0; 64];
        let len = self.file.as_ref()?.read_at(&mut line, 0).ok()?;
        let mut numbers = str::from_utf8(&line[..len]).ok()?.split(' ');
        let mut next = || numbers.next()?.parse().ok();
        Some([next()?, next()?])
    }
}
