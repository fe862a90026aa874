//! The routes that this node holds in memory: an index for each tenant that publishes to new topics.
//!
//! An index begins when a topic of the tenant is not in the match cache, or a client repeats a SUBSCRIBE. Searches add the
//! pages that they miss, and the loader adds all others in the background. An index is dropped when it was not used for a
//! minute. If the indexes together exceed their room, the largest one becomes *partial*: it loses the loader's pages, and
//! keeps only the small spans that topics use. The loader tries again ten minutes after its last eviction.
//!
//! A change of a route looks for the tenant's index after the row has changed, and an index is in the
//! map before a page is read for it. So the index either gets the change or reads the changed row.

use std::collections::BinaryHeap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};

use ahash::RandomState;
use bifrust_model::TenantNumber;
use bifrust_model::record::RecordError;
use bifrust_plugin_api::{Counter, Gauge, Meter, Meters};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use crate::route_index::{Change, LeasedPage, Progress, RouteIndex, Span, Steps, Stop, Ticket};
use crate::schema::route_value::Wanted;

#[cfg(test)]
mod tests;

/// Time between two searches for indexes that are not used, in milliseconds.
const ROUND_MS: u64 = 30_000;

/// Rounds after which an unused index is dropped.
const UNUSED_ROUNDS: u8 = 2;

/// Rounds without an eviction after which the loader may try a tenant again.
const REFUSED_ROUNDS: u8 = 20;

/// Room that each connection of the node adds, in bytes: enough for the span of a device's own topics.
const CONNECTION_BYTES: usize = 512;

/// An eviction frees this fraction of the room, because finding the largest index visits all of them.
const EVICTED_FRACTION: usize = 64;

/// The indexes of all tenants, see the module's description.
pub(crate) struct Indexes {
    tenants: papaya::HashMap<TenantNumber, Arc<Held>, RandomState>,
    bytes: AtomicUsize,
    bytes_max: usize,
    connections: AtomicUsize,
    /// Locked by the thread that makes room.
    evicting: Mutex<()>,
    /// Time of the next round.
    round_at_ms: AtomicU64,
    matches: Counter,
    unmatched: Counter,
    refusals: Counter,
    size: Gauge,
    partial: Gauge,
}

/// The index of one tenant. Its flags change only while the index is locked for writing, except for the rounds.
pub(crate) struct Held {
    index: RwLock<RouteIndex>,
    bytes: AtomicUsize,
    /// Whether the index has left the map, and so gets no changes.
    is_closed: AtomicBool,
    is_loading: AtomicBool,
    /// Whether the index has lost spans for lack of room, and was not complete since.
    is_partial: AtomicBool,
    /// Rounds until the loader may read pages again.
    refused_rounds: AtomicU8,
    /// Rounds since the last use.
    rounds: AtomicU8,
}

/// A read of a page under a lease.
pub(crate) struct Read {
    held: Arc<Held>,
    ticket: Ticket,
}

impl Indexes {
    pub(crate) fn new(bytes_max: usize, meters: &dyn Meters) -> Self {
        Self {
            tenants: papaya::HashMap::with_hasher(RandomState::new()),
            bytes: AtomicUsize::new(0),
            bytes_max,
            connections: AtomicUsize::new(0),
            evicting: Mutex::default(),
            round_at_ms: AtomicU64::new(0),
            matches: meters.counter(Meter::new(
                "bifrust_dist_index_matches",
                "Topics that were not in the match cache and were matched by routes in memory.",
            )),
            unmatched: meters.counter(Meter::new(
                "bifrust_dist_known_unmatched",
                "Uncached topics of tenants whose routes do not fit that were found to match no filter without a read.",
            )),
            refusals: meters.counter(Meter::new(
                "bifrust_dist_index_refusals",
                "Times that a tenant's routes did not fit into memory, so that only those in use stay there.",
            )),
            size: meters.gauge(Meter::new(
                "bifrust_dist_index_bytes",
                "Memory of the routes that are held to match topics, in bytes.",
            )),
            partial: meters.gauge(Meter::new(
                crate::PARTIAL_TENANTS_METER,
                "Tenants whose routes do not fit into this node's memory.",
            )),
        }
    }

    /// Goes on with the search for a topic's receivers, in the spans with a lease at this time.
    #[inline]
    pub(crate) fn search(
        &self,
        tenant: TenantNumber,
        topic: &str,
        progress: &mut Progress,
        now_ms: u64,
        steps: &Steps,
    ) -> Result<(), Stop> {
        let tenants = self.tenants.pin();
        let held = tenants.get(&tenant).ok_or(Stop::Missing)?;
        held.note_use();
        let is_whole = progress.from.is_empty();
        held.index.read().search(topic, progress, now_ms, steps)?;
        if is_whole {
            self.matches.add(1);
            if held.is_partial.load(Ordering::Relaxed) && progress.found.targets.is_empty() {
                self.unmatched.add(1);
            }
        }
        Ok(())
    }

    /// Whether the route with this key has this value. `None` if no span with a lease at this time has the key.
    pub(crate) fn contains(
        &self,
        tenant: TenantNumber,
        key: &[u8],
        value: Wanted,
        now_ms: u64,
    ) -> Option<bool> {
        let tenants = self.tenants.pin();
        let held = tenants.get(&tenant)?;
        held.note_use();
        held.index.read().contains(key, value, now_ms)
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

    /// Drops the tenant's index; its next new topic reads the routes again.
    pub(crate) fn forget(&self, tenant: TenantNumber) {
        let held = self.tenants.pin().get(&tenant).cloned();
        if let Some(held) = held {
            self.close(&held);
        }
    }

    /// Drops all indexes.
    pub(crate) fn clear(&self) {
        self.tenants
            .pin()
            .values()
            .for_each(|held| self.close(held));
    }

    /// Drops the spans of these tenants whose lease has ended for good.
    pub(crate) fn remove_unleased(&self, tenants: &RangeInclusive<TenantNumber>) {
        for (tenant, held) in &self.tenants.pin() {
            if tenants.contains(tenant) {
                self.write(held, RouteIndex::remove_unleased);
            }
        }
    }

    /// The tenant's index, which is new if it had none.
    pub(crate) fn of(&self, tenant: TenantNumber) -> Arc<Held> {
        let new = || Arc::new(Held::new(tenant));
        self.tenants.pin().get_or_insert_with(tenant, new).clone()
    }

    /// The key, without the tenant, from which the caller has to load a page. Afterwards call [`Self::go_on_loading`] or
    /// [`Held::stop_loading`].
    pub(crate) fn begin_loading(&self, held: &Held) -> Option<Vec<u8>> {
        let is_taken = held.is_refused()
            || held.is_loading.load(Ordering::Relaxed)
            || held.is_loading.swap(true, Ordering::AcqRel);
        if is_taken {
            return None;
        }
        self.go_on_loading(held)
    }

    /// The same for the caller that has loaded a page. Loading has stopped if this returns `None`.
    pub(crate) fn go_on_loading(&self, held: &Held) -> Option<Vec<u8>> {
        let index = held.index.write();
        let hole = index.first_hole();
        if hole.is_none() {
            self.set_partial(held, false);
        }
        let hole = hole.filter(|_| !held.is_refused() && !held.is_closed.load(Ordering::Relaxed));
        if hole.is_none() {
            held.stop_loading();
        }
        hole.map(<[u8]>::to_vec)
    }

    /// Ends a read: see [`RouteIndex::finish_read`]. `is_valid` is asked with the index locked, so that a page is never
    /// kept after the spans of its lease were dropped.
    pub(crate) fn finish_read(
        &self,
        Read { held, ticket }: Read,
        page: &LeasedPage<'_>,
        span: &mut Span,
        is_valid: impl FnOnce() -> bool,
    ) -> bool {
        let finish = |index: &mut RouteIndex| {
            if held.is_closed.load(Ordering::Relaxed) || !is_valid() {
                index.cancel_read(ticket);
                return Ok(false);
            }
            index.finish_read(ticket, page, span)
        };
        self.update(&held, finish).unwrap_or(false)
    }

    fn update<T>(
        &self,
        held: &Held,
        change: impl FnOnce(&mut RouteIndex) -> Result<T, RecordError>,
    ) -> Option<T> {
        let changed = self.write(held, change);
        if let Err(error) = &changed {
            // The next read of its page reports the damaged route.
            tracing::error!(%error, "could not decode a stored route, so the index in memory does not have it");
            self.close(held);
        }
        if self.bytes.load(Ordering::Relaxed) > self.room() {
            self.make_room();
        }
        changed.ok()
    }

    /// Changes an index, and counts its new size.
    fn write<T>(&self, held: &Held, change: impl FnOnce(&mut RouteIndex) -> T) -> T {
        let mut index = held.index.write();
        let result = change(&mut index);
        let before = held.bytes.swap(index.bytes(), Ordering::Relaxed);
        // The difference wraps around if there are fewer; the wrapping addition is still right.
        let growth = index.bytes().wrapping_sub(before);
        self.bytes.fetch_add(growth, Ordering::Relaxed);
        self.size.add(growth as i64);
        result
    }

    fn room(&self) -> usize {
        let connections = self.connections.load(Ordering::Relaxed);
        (self.bytes_max).saturating_add(connections * CONNECTION_BYTES)
    }

    /// Evicts spans of the largest indexes until all are within their room.
    fn make_room(&self) {
        let Some(_evicting) = self.evicting.try_lock() else {
            return;
        };
        let left = self.room() - self.room() / EVICTED_FRACTION;
        let tenants = self.tenants.pin();
        let sizes = tenants.iter().map(|(tenant, held)| (held.bytes(), *tenant));
        let mut sizes: BinaryHeap<_> = sizes.filter(|(bytes, _)| *bytes > 0).collect();
        while let Some(excess @ 1..) = self.bytes.load(Ordering::Relaxed).checked_sub(left)
            && let Some((bytes, tenant)) = sizes.pop()
        {
            let Some(held) = tenants.get(&tenant) else {
                continue;
            };
            self.write(held, |index| {
                if held.refused_rounds.swap(REFUSED_ROUNDS, Ordering::Relaxed) == 0 {
                    self.refusals.add(1);
                }
                self.set_partial(held, !held.is_closed.load(Ordering::Relaxed));
                // In steps, because another index may be the largest one soon.
                index.evict(excess.min(bytes.div_ceil(8)))
            });
            if held.bytes() > 0 {
                sizes.push((held.bytes(), tenant));
            }
        }
    }

    /// Only called with the index locked.
    fn set_partial(&self, held: &Held, is_partial: bool) {
        let was_partial = held.is_partial.swap(is_partial, Ordering::Relaxed);
        (self.partial).add(i64::from(is_partial) - i64::from(was_partial));
    }

    /// Empties an index, and then takes it out of the map: a search must not find spans that get no changes.
    fn close(&self, held: &Held) {
        self.write(held, |index| {
            held.is_closed.store(true, Ordering::Relaxed);
            self.set_partial(held, false);
            let is_same = |_: &_, other: &Arc<Held>| std::ptr::eq(&**other, held);
            let _ = self.tenants.pin().remove_if(&index.tenant(), is_same); // A newer index stays.
            index.clear()
        });
    }

    /// Adapts the room to the number of connections. Drops what was not used for a while, at most once in [`ROUND_MS`].
    pub(crate) fn tidy(&self, now_ms: u64, connections: usize) {
        self.connections.store(connections, Ordering::Relaxed);
        if self.bytes.load(Ordering::Relaxed) > self.room() {
            self.make_room();
        }
        if now_ms < self.round_at_ms.load(Ordering::Relaxed) {
            return;
        }
        self.round_at_ms.store(now_ms + ROUND_MS, Ordering::Relaxed);
        for held in self.tenants.pin().values() {
            let (order, one_less) = (Ordering::Relaxed, |left: u8| left.checked_sub(1));
            let _ = held.refused_rounds.try_update(order, order, one_less); // It stays at 0.
            if held.rounds.fetch_add(1, order) >= UNUSED_ROUNDS {
                self.close(held);
            }
        }
    }
}

impl Held {
    fn new(tenant: TenantNumber) -> Self {
        Self {
            index: RwLock::new(RouteIndex::new(tenant)),
            bytes: AtomicUsize::new(0),
            is_closed: AtomicBool::new(false),
            is_loading: AtomicBool::new(false),
            is_partial: AtomicBool::new(false),
            refused_rounds: AtomicU8::new(0),
            rounds: AtomicU8::new(0),
        }
    }

    /// Call this before a page is read that is to be kept. Then call [`Indexes::finish_read`] or [`Read::cancel`].
    pub(crate) fn begin_read(self: Arc<Self>) -> Read {
        self.note_use();
        let ticket = self.index.write().begin_read();
        Read { held: self, ticket }
    }

    /// The loader has no page. The next [`Indexes::begin_loading`] continues at the same key.
    pub(crate) fn stop_loading(&self) {
        self.is_loading.store(false, Ordering::Release);
    }

    /// Whether the loader has to leave this tenant alone.
    pub(crate) fn is_refused(&self) -> bool {
        self.refused_rounds.load(Ordering::Relaxed) > 0
    }

    fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Reads the number before writing it, so that the cache line stays shared between publishing
    /// cores.
    #[inline]
    fn note_use(&self) {
        if self.rounds.load(Ordering::Relaxed) != 0 {
            self.rounds.store(0, Ordering::Relaxed);
        }
    }
}

impl Read {
    pub(crate) fn cancel(self) {
        self.held.index.write().cancel_read(self.ticket);
    }
}
