//! Draining: before a node is stopped, it moves its clients to other nodes.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// Whether this node moves its clients to other nodes. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Drain(Arc<AtomicU32>);

impl Drain {
    /// Accepts no client from now on, and disconnects this many in each second.
    pub fn begin(&self, clients_per_second: NonZeroU32) {
        self.0.store(clients_per_second.get(), Ordering::Relaxed);
    }

    /// Serves clients again.
    pub fn end(&self) {
        self.0.store(0, Ordering::Relaxed);
    }

    pub(crate) fn clients_per_second(&self) -> Option<NonZeroU32> {
        NonZeroU32::new(self.0.load(Ordering::Relaxed))
    }
}

/// Progress of a shard that moves its clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moving {
    since_ms: u64,
    moved: u64,
}

impl Moving {
    pub(crate) fn new(now_ms: u64) -> Self {
        Self {
            since_ms: now_ms,
            moved: 0,
        }
    }

    /// How many clients one of `shards` shards has to disconnect now.
    pub(crate) fn due(&self, now_ms: u64, per_second: NonZeroU32, shards: usize) -> u64 {
        let elapsed = now_ms.saturating_sub(self.since_ms);
        let due = elapsed * u64::from(per_second.get()) / (1_000 * shards.max(1) as u64);
        (due + 1).saturating_sub(self.moved)
    }

    pub(crate) fn count(&mut self) {
        self.moved += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_moved_at_the_chosen_rate() {
        let rate = NonZeroU32::new(20).unwrap();
        let mut moving = Moving::new(5_000);
        assert_eq!(moving.due(5_000, rate, 2), 1, "the first one at once");
        moving.count();
        assert_eq!(moving.due(5_050, rate, 2), 0);
        assert_eq!(moving.due(5_100, rate, 2), 1);
        assert_eq!(moving.due(6_000, rate, 2), 10);
    }
}
