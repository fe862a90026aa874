//! What a node refuses while it is low on memory. The node's memory guard decides; listeners, shards and the API obey.

pub(crate) mod stalled;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bifrust_plugin_api::{Counter, Meter, Meters};
use parking_lot::Mutex;

use self::stalled::Holdings;
use crate::id::ConnectionId;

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
    /// The memory for the buffers of connections.
    pub buffers: Option<BufferBudget>,
}

/// The memory for the buffers of all connections, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BufferBudget {
    /// What the sockets of the process held at the last sample.
    pub used: usize,
    /// Above this, sockets take only a few KiB more than the network does.
    pub max: usize,
}

/// The publishers that wait for memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PausedPublishers {
    /// The clients of the tenants that have lately published the most.
    BusyTenants,
    /// The clients of all tenants.
    All,
}

/// The memory of the process, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryUse {
    /// What the process and its sockets take.
    pub used: u64,
    /// What they could take at most.
    pub ceiling: u64,
}

/// Measures the memory now; `None` without a ceiling. With true, the allocator first returns what it does not use.
type MemoryMeter = dyn Fn(bool) -> Option<MemoryUse> + Send + Sync;

/// A node's present [`Restrictions`], and counters of their effects. Clones share them.
#[derive(Clone)]
pub struct MemoryPressure(Arc<Shared>);

struct Shared {
    restrictions: Mutex<Restrictions>,
    spare: Mutex<Option<i64>>,
    meter: Mutex<Option<Arc<MemoryMeter>>>,
    requests: Counter,
    connections: Counter,
    subscriptions: Counter,
    backups: Counter,
    pauses: Counter,
    resets: Counter,
    /// The bytes that the buffers of all shards may hold.
    buffered: AtomicUsize,
    shards: Mutex<Vec<OfShard>>,
}

#[derive(Default)]
struct OfShard {
    /// Reported while the node is low on memory, and used for one choice.
    holdings: Option<Holdings>,
    /// The connections that the shard has yet to reset.
    chosen: HashSet<ConnectionId>,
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
            meter: Mutex::default(),
            requests: refusals("api"),
            connections: refusals("connection"),
            subscriptions: refusals("subscription"),
            backups: refusals("backup"),
            pauses: meters.counter(Meter::new(
                "bifrust_memory_pauses",
                "Pauses of publishers because the node was low on memory.",
            )),
            resets: meters.counter(Meter::new(
                "bifrust_memory_resets",
                "Connections of stalled clients that were reset because the node was running out of memory.",
            )),
            buffered: AtomicUsize::new(0),
            shards: Mutex::default(),
        }))
    }

    /// Replaces the restrictions. Shards follow at their next tick.
    pub fn set(&self, restrictions: Restrictions) {
        *self.0.restrictions.lock() = restrictions;
    }

    /// Has the shards reset connections that hold `bytes` together, and whose output has not moved for `stalled_for`.
    /// Does nothing until each shard has measured its connections again, so that no memory is freed twice.
    pub fn reset_stalled(&self, bytes: usize, stalled_for: Duration) {
        let mut shards = self.0.shards.lock();
        let is_ready = |shard: &OfShard| shard.holdings.is_some() && shard.chosen.is_empty();
        if !shards.iter().all(is_ready) {
            return;
        }
        let holdings = shards.iter_mut().filter_map(|it| it.holdings.take());
        let holdings: Vec<_> = holdings.collect();
        let min_ms = u64::try_from(stalled_for.as_millis()).unwrap_or(u64::MAX);
        for (shard, id) in stalled::choose(&holdings, bytes, min_ms) {
            shards[shard].chosen.insert(id);
        }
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

    /// Sets how [`Self::shortage`] measures. With true, the meter first lets the allocator return what it does not use.
    pub fn set_meter(&self, meter: impl Fn(bool) -> Option<MemoryUse> + Send + Sync + 'static) {
        *self.0.meter.lock() = Some(Arc::new(meter));
    }

    /// The present use, if a request to the API would pass this percentage of the ceiling with `bytes` more. Counts the
    /// refusal. This measures anew, because one request can take hundreds of megabytes between two samples of the guard.
    pub fn shortage(&self, bytes: u64, percent: u64) -> Option<MemoryUse> {
        let meter = self.0.meter.lock().clone()?;
        let is_short = |it: &MemoryUse| it.used.saturating_add(bytes) > it.ceiling / 100 * percent;
        meter(false).filter(is_short)?;
        let short = meter(true).filter(is_short)?;
        self.0.requests.add(1);
        Some(short)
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

    pub(crate) fn add_shards(&self, count: usize) {
        self.0.shards.lock().resize_with(count, OfShard::default);
    }

    /// Replaces one shard's part of the buffered bytes. Returns those of all shards.
    pub(crate) fn replace_buffered(&self, before: usize, now: usize) -> usize {
        let change = now.wrapping_sub(before);
        (self.0.buffered.fetch_add(change, Ordering::Relaxed)).wrapping_add(change)
    }

    pub(crate) fn report_holdings(&self, shard: usize, holdings: Holdings) {
        self.0.shards.lock()[shard].holdings = Some(holdings);
    }

    /// The connections that a shard has to reset. Its report is outdated by that, and also by the end of a shortage.
    pub(crate) fn take_chosen(&self, shard: usize, is_low: bool) -> HashSet<ConnectionId> {
        let shard = &mut self.0.shards.lock()[shard];
        shard
            .holdings
            .take_if(|_| !is_low || !shard.chosen.is_empty());
        std::mem::take(&mut shard.chosen)
    }

    pub(crate) fn count_reset(&self) {
        self.0.resets.add(1);
    }

    pub(crate) fn count_pause(&self) {
        self.0.pauses.add(1);
    }
}
