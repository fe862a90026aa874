//! Counts how often the sockets of a shard are ready, so that its worker knows its load.

/// The reports of ready sockets that a shard has had.
#[derive(Clone, Copy, Default)]
pub(crate) struct Reports {
    pub(crate) count: u32,
    /// A bit for each socket; many share one.
    pub(crate) sockets: u64,
}

impl Reports {
    pub(crate) fn add(&mut self, slot: usize) {
        self.count = self.count.saturating_add(1);
        self.sockets |= 1 << (slot % u64::BITS as usize);
    }
}
