//! Measures how much mail waits for a shard. Publishes count until they are delivered.

use std::sync::atomic::{AtomicUsize, Ordering};

use bifrust_dist::Publication;

/// Bytes that a waiting publish needs in addition to its topic, payload and properties.
pub(super) const PUBLISH_BYTES: usize = 384;

/// Bytes that a publish needs while it waits.
pub(super) fn bytes_of(publication: &Publication) -> usize {
    publication.message.weight() + PUBLISH_BYTES
}

/// Counters of waiting publishes, which can be read without the lock.
#[derive(Default)]
pub(super) struct Load {
    publishes: AtomicUsize,
    bytes: AtomicUsize,
    /// Average number of receivers of recent publishes, since the sender does not know it for new
    /// ones.
    receivers: AtomicUsize,
}

impl Load {
    /// Counts publishes that have this size together.
    pub(super) fn add(&self, publishes: usize, bytes: usize) {
        self.publishes.fetch_add(publishes, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Estimated number of deliveries for the waiting publishes.
    pub(super) fn deliveries(&self) -> usize {
        let publishes = self.publishes.load(Ordering::Relaxed);
        publishes.saturating_mul(self.receivers.load(Ordering::Relaxed).max(1))
    }

    pub(super) fn handed_on(&self, handed: &Handed) {
        self.publishes
            .fetch_sub(handed.publishes, Ordering::Relaxed);
        self.bytes.fetch_sub(handed.bytes, Ordering::Relaxed);
        let receivers = handed.receivers / handed.publishes.max(1);
        self.receivers.store(receivers, Ordering::Relaxed);
    }
}

/// Publishes that a shard has delivered.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Handed {
    pub(crate) publishes: usize,
    /// Total number of receivers.
    pub(crate) receivers: usize,
    pub(crate) bytes: usize,
}

impl Handed {
    pub(crate) fn add(&mut self, publication: &Publication, receivers: usize) {
        self.publishes += 1;
        self.receivers += receivers;
        self.bytes += bytes_of(publication);
    }
}
