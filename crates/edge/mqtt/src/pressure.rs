//! What a node refuses while it is low on memory. The node's memory guard decides; listeners, shards and the API obey.

use std::sync::Arc;

use bifrust_plugin_api::{Counter, Meter, Meters};
use parking_lot::Mutex;

/// The restrictions in force. The default restricts nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Restrictions {
    /// Whether the node is low on memory.
    pub is_low: bool,
    /// The number of connections from which new ones are refused.
    pub connections_max: Option<usize>,
    /// The number of subscriptions of a transient session from which new ones are refused.
    pub subscriptions_max: Option<usize>,
    /// Whether new backups are refused.
    pub refuses_backups: bool,
    /// The publishers that have to wait.
    pub paused: Option<PausedPublishers>,
}

/// The publishers that wait for memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PausedPublishers {
    /// The clients of the tenants that have lately published the most.
    BusyTenants,
    /// The clients of all tenants.
    All,
}

/// A node's present [`Restrictions`], and counters of their effects. Clones share them.
#[derive(Clone)]
pub struct MemoryPressure(Arc<Shared>);

struct Shared {
    restrictions: Mutex<Restrictions>,
    spare: Mutex<Option<i64>>,
    connections: Counter,
    subscriptions: Counter,
    backups: Counter,
    pauses: Counter,
}

impl MemoryPressure {
    /// Begins without restrictions.
    pub fn new(meters: &dyn Meters) -> Self {
        let refusals = |request| {
            let help = "Requests refused because the node was low on memory.";
            meters.counter(Meter::new("bifrust_memory_refusals", help).label("request", request))
        };
        Self(Arc::new(Shared {
            restrictions: Mutex::default(),
            spare: Mutex::default(),
            connections: refusals("connection"),
            subscriptions: refusals("subscription"),
            backups: refusals("backup"),
            pauses: meters.counter(Meter::new(
                "bifrust_memory_pauses",
                "Pauses of publishers because the node was low on memory.",
            )),
        }))
    }

    /// Replaces the restrictions. Shards follow at their next tick.
    pub fn set(&self, restrictions: Restrictions) {
        *self.0.restrictions.lock() = restrictions;
    }

    /// The restrictions in force.
    pub fn restrictions(&self) -> Restrictions {
        *self.0.restrictions.lock()
    }

    /// Says how many more bytes the shards may use for large messages to slow clients. They have to give memory back if the
    /// number is negative. With `None`, they stay within their pools.
    pub fn set_spare(&self, bytes: Option<i64>) {
        *self.0.spare.lock() = bytes;
    }

    pub(crate) fn spare(&self) -> Option<i64> {
        *self.0.spare.lock()
    }

    /// Whether a new backup is refused. Counts the refusal.
    pub fn refuses_backup(&self) -> bool {
        let refuses = self.restrictions().refuses_backups;
        self.0.backups.add(refuses.into());
        refuses
    }

    /// Whether a node with `open` connections refuses another one. Counts the refusal.
    pub(crate) fn refuses_connection(&self, open: usize) -> bool {
        let refuses = (self.restrictions().connections_max).is_some_and(|max| open >= max);
        self.0.connections.add(refuses.into());
        refuses
    }

    pub(crate) fn count_refused_subscription(&self) {
        self.0.subscriptions.add(1);
    }

    pub(crate) fn count_pause(&self) {
        self.0.pauses.add(1);
    }
}
