//! Decides which publishers of a shard wait while the node is low on memory.

use ahash::RandomState;
use bifrust_model::TenantNumber;
use hashbrown::HashMap;

use crate::id::ConnectionId;
use crate::pressure::{PausedPublishers, Restrictions};

/// A tenant that has lately published fewer bytes is not busy, even if it is alone in the shard.
const BUSY_BYTES_MIN: usize = 256 << 10;

/// Bytes of publishes that are handled per tick to reach a client's next acknowledgement.
const READ_AHEAD_BYTES: usize = 64 << 10;

/// Maximum bytes per read during a pause, because a paused connection keeps the rest of its last read in memory.
const READ_BYTES_MAX: usize = 2 << 10;

#[derive(Default)]
pub(crate) struct Throttle {
    /// The node's restrictions at the last tick.
    pub(crate) restrictions: Restrictions,
    /// The paused connections.
    pub(crate) waiting: Vec<ConnectionId>,
    /// The connection whose last packets are being read before the broker closes it.
    pub(crate) closing: Option<ConnectionId>,
    /// Bytes that each tenant has lately published.
    published: HashMap<TenantNumber, usize, RandomState>,
    published_total: usize,
    /// What each client has used of [`READ_AHEAD_BYTES`].
    read_ahead: HashMap<ConnectionId, usize, RandomState>,
}

impl Throttle {
    pub(crate) fn tick(&mut self, restrictions: Restrictions) {
        self.restrictions = restrictions;
        self.read_ahead.clear();
        self.read_ahead.shrink_to_fit();
        // A busy tenant must not look quiet only because it is paused.
        if restrictions.paused.is_none() {
            self.published.values_mut().for_each(|bytes| *bytes /= 2);
            self.published.retain(|_, bytes| *bytes > 0);
            self.published_total = self.published.values().sum();
        }
    }

    #[inline]
    pub(crate) fn limit_read(&self, bytes: usize) -> usize {
        (self.restrictions.paused).map_or(bytes, |_| bytes.min(READ_BYTES_MAX))
    }

    /// Whether the tenant's publishers wait. A busy tenant has published more than half of an equal share.
    pub(crate) fn pauses(&self, tenant: TenantNumber) -> bool {
        match self.restrictions.paused {
            None => false,
            Some(PausedPublishers::All) => true,
            Some(PausedPublishers::BusyTenants) => {
                self.published.get(&tenant).is_some_and(|bytes| {
                    *bytes > BUSY_BYTES_MIN.max(self.published_total / (2 * self.published.len()))
                })
            }
        }
    }

    pub(crate) fn count_publish(&mut self, tenant: TenantNumber, bytes: usize) {
        *self.published.entry(tenant).or_default() += bytes;
        self.published_total += bytes;
    }

    /// Whether a publish may pass because an acknowledgement may be behind it.
    pub(crate) fn take_read_ahead(&mut self, id: ConnectionId, bytes: usize) -> bool {
        let used = self.read_ahead.entry(id).or_default();
        std::mem::replace(used, *used + bytes) < READ_AHEAD_BYTES
    }

    pub(crate) fn renew_read_ahead(&mut self, id: ConnectionId) {
        self.read_ahead.remove(&id);
    }
}
