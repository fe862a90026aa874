//! The routes that this node holds in memory: an index for each tenant that publishes to new topics.
//!
//! An index is loaded when a topic of the tenant is not in the match cache, or a client repeats a SUBSCRIBE.
//! It is dropped when it was not used for a minute. If the indexes together exceed their limit, the largest one
//! is dropped; the topics of this tenant are then matched by reading rows, until the next attempt some minutes later.
//!
//! A change of a route looks for the tenant's index after the row has changed, and an index is in the
//! map before its first page is read. So the index either gets the change or reads the changed row.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};

use ahash::RandomState;
use bifrust_model::TenantNumber;
use bifrust_model::record::RecordError;
use bifrust_plugin_api::{Counter, Gauge, Meter, Meters};
use bytes::Bytes;
use parking_lot::{RwLock, RwLockWriteGuard};

use crate::route_index::{Change, RouteIndex, Steps};
use crate::schema::route_value::RouteValue;
use crate::store::{Page, Targets};

#[cfg(test)]
mod tests;

/// Time between two searches for indexes that are not used, in milliseconds.
const ROUND_MS: u64 = 30_000;

/// Rounds after which an unused index is dropped.
const UNUSED_ROUNDS: u8 = 2;

/// Rounds after which a tenant whose routes did not fit into memory may try again.
const REFUSED_ROUNDS: u8 = 20;

/// The indexes of all tenants, see the module's description.
pub(crate) struct Indexes {
    tenants: papaya::HashMap<TenantNumber, Arc<Held>, RandomState>,
    bytes: AtomicUsize,
    bytes_max: usize,
    /// Time of the next round.
    round_at_ms: AtomicU64,
    matches: Counter,
    refusals: Counter,
    size: Gauge,
}

/// The index of one tenant.
pub(crate) struct Held {
    /// `None` after it was dropped.
    index: RwLock<Option<RouteIndex>>,
    bytes: AtomicUsize,
    /// Whether all routes are loaded. Publishers check it first, so that they do not wait for the lock
    /// while a page is being added.
    is_complete: AtomicBool,
    /// Whether a page is being read, or none is to be read any more.
    is_busy: AtomicBool,
    /// Rounds since the last use.
    rounds: AtomicU8,
}

impl Indexes {
    pub(crate) fn new(bytes_max: usize, meters: &dyn Meters) -> Self {
        Self {
            tenants: papaya::HashMap::with_hasher(RandomState::new()),
            bytes: AtomicUsize::new(0),
            bytes_max,
            round_at_ms: AtomicU64::new(0),
            matches: meters.counter(Meter::new(
                "bifrust_dist_index_matches",
                "Topics that were not in the match cache and were matched by routes in memory.",
            )),
            refusals: meters.counter(Meter::new(
                "bifrust_dist_index_refusals",
                "Tenants whose routes did not fit into memory, so that their new topics are matched by reading rows.",
            )),
            size: meters.gauge(Meter::new(
                "bifrust_dist_index_bytes",
                "Memory of the routes that are held to match topics, in bytes.",
            )),
        }
    }

    /// The receivers of a topic. `None` if the tenant's routes are not in memory, or the search would
    /// take too long for a connection shard.
    pub(crate) fn find(&self, tenant: TenantNumber, topic: &str, steps: &Steps) -> Option<Targets> {
        let found = self.read(tenant, |index| index.find(topic, steps))??;
        self.matches.add(1);
        Some(found)
    }

    /// Whether the route with this key exists, and has this value. `None` if the tenant's routes are not in memory.
    pub(crate) fn contains(
        &self,
        tenant: TenantNumber,
        key: &[u8],
        value: RouteValue,
    ) -> Option<bool> {
        self.read(tenant, |index| index.contains(key, value))
    }

    fn read<T>(&self, tenant: TenantNumber, read: impl FnOnce(&RouteIndex) -> T) -> Option<T> {
        let tenants = self.tenants.pin();
        let held = tenants.get(&tenant)?;
        if !held.is_complete.load(Ordering::Acquire) {
            return None;
        }
        held.note_use();
        let index = held.index.read();
        index.as_ref().map(read)
    }

    /// Applies a change. Call this after the row has changed, and before the change is acknowledged.
    pub(crate) fn apply(&self, tenant: TenantNumber, change: Change) {
        let held = self.tenants.pin().get(&tenant).cloned();
        if let Some(held) = held {
            self.update(&held, |index| index.apply(change));
        }
    }

    /// The same for live routes, each with its key and its mask of shards.
    pub(crate) fn apply_live(&self, tenant: TenantNumber, routes: Vec<(&Bytes, u64)>) {
        let held = self.tenants.pin().get(&tenant).cloned();
        if let Some(held) = held {
            self.update(&held, |index| index.apply_live(routes));
        }
    }

    /// Removes the routes with these keys, of any tenants.
    pub(crate) fn removed(&self, keys: Vec<Bytes>) {
        for key in keys {
            if let Some(tenant) = key.first_chunk().copied().map(u64::from_be_bytes) {
                self.apply(TenantNumber(tenant), Change::new(key, None));
            }
        }
    }

    /// Drops the tenant's index; its next new topic loads the routes again.
    pub(crate) fn forget(&self, tenant: TenantNumber) {
        let held = self.tenants.pin().remove(&tenant).cloned();
        if let Some(held) = held {
            self.close(&held);
        }
    }

    /// Drops all indexes.
    pub(crate) fn clear(&self) {
        let tenants: Vec<_> = self.tenants.pin().keys().copied().collect();
        for tenant in tenants {
            self.forget(tenant);
        }
    }

    /// The tenant's index and the start of its next page, if the caller has to read one. Then call
    /// [`Self::load`] or [`Self::pause`].
    pub(crate) fn begin(&self, tenant: TenantNumber) -> Option<(Arc<Held>, Bytes)> {
        let tenants = self.tenants.pin();
        let held = tenants.get_or_insert_with(tenant, || Arc::new(Held::new(tenant)));
        if held.is_busy.load(Ordering::Relaxed) || held.is_busy.swap(true, Ordering::AcqRel) {
            return None;
        }
        let from = held.write().as_mut()?.next_page()?;
        Some((held.clone(), from))
    }

    /// Adds a page. Returns the start of the next one, if the caller has to read it.
    pub(crate) fn load(&self, held: &Held, page: Page) -> Option<Bytes> {
        held.note_use();
        self.update(held, |index| index.load(page));
        let mut index = held.write();
        let next = index.as_mut()?.next_page();
        held.is_complete.store(next.is_none(), Ordering::Release);
        next
    }

    /// A page could not be read. The next [`Self::begin`] continues there.
    pub(crate) fn pause(&self, held: &Held) {
        held.is_busy.store(false, Ordering::Release);
    }

    fn update(&self, held: &Held, change: impl FnOnce(&mut RouteIndex) -> Result<(), RecordError>) {
        let mut guard = held.write();
        let Some(index) = &mut *guard else {
            return;
        };
        let changed = change(index);
        self.account(held, index.bytes());
        drop(guard);
        if let Err(error) = changed {
            // Matching by reading rows reports the damaged one.
            tracing::error!(%error, "could not decode a stored route, so the index in memory does not have it");
            self.close(held);
        }
        if self.bytes.load(Ordering::Relaxed) > self.bytes_max {
            self.make_room();
        }
    }

    /// Drops the largest indexes until the others are within the limit.
    fn make_room(&self) {
        while self.bytes.load(Ordering::Relaxed) > self.bytes_max {
            let tenants = self.tenants.pin();
            let largest = tenants.values().max_by_key(|held| held.bytes());
            let Some(largest) = largest.filter(|held| held.bytes() > 0) else {
                return;
            };
            self.refusals.add(1);
            self.close(largest);
        }
    }

    /// Frees an index. If it stays in the map, it is a sign not to load the routes again.
    fn close(&self, held: &Held) {
        let mut index = held.write();
        held.is_complete.store(false, Ordering::Release);
        held.rounds.store(0, Ordering::Relaxed);
        let dropped = index.take();
        self.account(held, 0);
        drop(index);
        drop(dropped);
    }

    /// Only called with the index locked.
    fn account(&self, held: &Held, bytes: usize) {
        let before = held.bytes.swap(bytes, Ordering::Relaxed);
        // The difference wraps around if there are fewer; the wrapping addition is still right.
        let growth = bytes.wrapping_sub(before);
        self.bytes.fetch_add(growth, Ordering::Relaxed);
        self.size.add(growth as i64);
    }

    /// Drops what was not used for a while, at most once in [`ROUND_MS`].
    pub(crate) fn tidy(&self, now_ms: u64) {
        if now_ms < self.round_at_ms.load(Ordering::Relaxed) {
            return;
        }
        self.round_at_ms.store(now_ms + ROUND_MS, Ordering::Relaxed);
        let tenants = self.tenants.pin();
        for (tenant, held) in &tenants {
            let rounds = held.rounds.fetch_add(1, Ordering::Relaxed);
            let is_refused = held.bytes() == 0;
            let rounds_max = if is_refused {
                REFUSED_ROUNDS
            } else {
                UNUSED_ROUNDS
            };
            if rounds >= rounds_max {
                self.forget(*tenant);
            }
        }
    }
}

impl Held {
    fn new(tenant: TenantNumber) -> Self {
        Self {
            index: RwLock::new(Some(RouteIndex::new(tenant))),
            bytes: AtomicUsize::new(0),
            is_complete: AtomicBool::new(false),
            is_busy: AtomicBool::new(false),
            rounds: AtomicU8::new(0),
        }
    }

    fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Reads the number before writing it, so that the cache line stays shared between publishing
    /// cores.
    fn note_use(&self) {
        if self.rounds.load(Ordering::Relaxed) != 0 {
            self.rounds.store(0, Ordering::Relaxed);
        }
    }

    fn write(&self) -> RwLockWriteGuard<'_, Option<RouteIndex>> {
        self.index.write()
    }
}
