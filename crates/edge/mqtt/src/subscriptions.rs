//! The subscriptions of this shard: which sessions a topic leads to, and which filters the node
//! needs routes for.
//!
//! Filters without wildcards are found by their text, the others by a trie per tenant. The result
//! for a topic is cached from its second use on. A change of a filter without wildcards removes the
//! one result that it affects; a change of a wildcard filter invalidates all results of the tenant, which are
//! recomputed when needed.

mod members;
mod numbers;
mod route;
mod tenants;
#[cfg(test)]
mod tests;
pub(crate) mod trie;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use ahash::RandomState;
use bifrust_dist::Recent;
use bifrust_model::{Qos, SubscriptionOptions, TenantNumber, TopicFilter};
use bytestring::ByteString;
use hashbrown::{Equivalent, HashMap};
use slab::Slab;
use smallvec::SmallVec;

use crate::id::ConnectionId;
use numbers::Numbers;
use tenants::Tenants;

pub(crate) use route::Route;
pub(crate) use route::RouteStep;

/// For the fuzz targets: the indexes of the matching filters.
#[cfg(feature = "testing")]
pub(crate) fn matching(filters: &[TopicFilter], topic: &str) -> Vec<usize> {
    let mut trie = trie::Trie::default();
    for (number, filter) in filters.iter().enumerate() {
        trie.insert(filter.plain(), number);
    }
    let mut found = SmallVec::new();
    trie.find(topic, &mut found);
    found.sort_unstable();
    for filter in filters {
        trie.remove(filter.plain());
    }
    let mut left = SmallVec::new();
    trie.find(topic, &mut left);
    assert!(left.is_empty(), "filters stay behind");
    found.to_vec()
}

/// Estimated memory of a subscription without the text of its filter, in bytes.
const SUBSCRIPTION_BYTES: usize = 512;

/// Bytes that a cached result needs in addition to its topic and its sessions.
const RESULT_BYTES: usize = 224;

#[derive(Clone, PartialEq, Eq, Hash)]
struct Key {
    tenant: TenantNumber,
    text: ByteString,
}

#[derive(PartialEq, Eq, Hash)]
struct KeyRef<'a> {
    tenant: TenantNumber,
    text: &'a str,
}

impl Equivalent<Key> for KeyRef<'_> {
    fn equivalent(&self, key: &Key) -> bool {
        self.tenant == key.tenant && self.text == &*key.text
    }
}

/// A session that a topic leads to, with the combined options of its matching subscriptions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) slot: u32,
    /// Highest granted QoS.
    pub(crate) qos: Qos,
    /// Whether any subscription has Retain As Published.
    pub(crate) retain_as_published: bool,
    /// Whether any subscription has No Local.
    pub(crate) has_no_local: bool,
    /// If so, the options for the session's own messages, from its other subscriptions; `None` if it has no others.
    pub(crate) own: Option<Box<Self>>,
    pub(crate) ids: Option<Arc<[u32]>>,
    /// The options of each copy, if there are several. Node-RED ignores a message with several subscription identifiers,
    /// so each identifier gets a copy.
    #[expect(clippy::box_collection, reason = "one pointer in each cached match")]
    pub(crate) copies: Option<Box<Vec<Self>>>,
}

/// All sessions of this shard that a topic leads to.
#[derive(Debug)]
pub(crate) struct LocalMatch {
    pub(crate) targets: Vec<Target>,
    is_stale: AtomicBool,
    /// The tenant's counter of wildcard changes, whose value at the time of the lookup is `seen`.
    wildcards: Arc<AtomicU64>,
    seen: u64,
}

impl LocalMatch {
    #[inline]
    pub(crate) fn is_stale(&self) -> bool {
        self.is_stale.load(Relaxed) || self.wildcards.load(Relaxed) != self.seen
    }
}

/// A filter and its subscribers.
struct Filter {
    tenant: TenantNumber,
    filter: TopicFilter,
    subscribers: SmallVec<(u32, SubscriptionOptions), 1>,
    /// Set for the filter of one member of a shared subscription.
    member: Option<ConnectionId>,
    route: Route,
    /// The first of the filter's [`Waiters`]; mostly there is no other.
    waiter: Option<ConnectionId>,
}

/// Connections whose SUBACK or UNSUBACK waits for a change of the route.
type Waiters = SmallVec<ConnectionId, 1>;

/// The subscriptions of all transient sessions of a shard.
pub(crate) struct Subscriptions {
    filters: Slab<Filter>,
    /// Filters by tenant and text.
    by_text: Numbers,
    /// Those after [`Filter::waiter`], by index of the filter.
    more_waiters: HashMap<usize, Waiters, RandomState>,
    hasher: RandomState,
    tenants: Tenants,
    cache: HashMap<Key, Arc<LocalMatch>, RandomState>,
    recent: Recent,
    /// Filters of shared subscriptions: one for each member.
    members: HashMap<(ConnectionId, TopicFilter), members::Member, RandomState>,
    cache_bytes: usize,
    /// The cache is emptied above this size.
    cache_bytes_max: usize,
    steps: u64,
}

#[cfg(test)]
impl Default for Subscriptions {
    fn default() -> Self {
        Self::within(crate::Config::default().max_result_bytes, Recent::new())
    }
}

impl Subscriptions {
    /// No subscriptions, and a limit for the cache in bytes. `recent` decides which topics get into the cache.
    pub(crate) fn within(cache_bytes_max: usize, recent: Recent) -> Self {
        Self {
            filters: Slab::new(),
            by_text: Numbers::default(),
            more_waiters: HashMap::default(),
            hasher: RandomState::new(),
            tenants: Tenants::default(),
            cache: HashMap::default(),
            recent,
            members: HashMap::default(),
            cache_bytes: 0,
            cache_bytes_max,
            steps: 0,
        }
    }

    /// Adds a subscription or replaces its options. Returns the filter's index and the next step
    /// for its route.
    pub(crate) fn add(
        &mut self,
        slot: u32,
        tenant: TenantNumber,
        filter: &TopicFilter,
        options: SubscriptionOptions,
    ) -> (usize, RouteStep) {
        let at = self.entry(tenant, filter);
        let entry = &mut self.filters[at];
        match entry.subscribers.iter_mut().find(|(s, _)| *s == slot) {
            Some((_, held)) => *held = options,
            None => entry.subscribers.push((slot, options)),
        }
        let step = entry.route.wanted();
        self.outdate(tenant, filter);
        (at, step)
    }

    /// The stored filter with this text, or a copy. A filter from a packet would keep the memory of
    /// the whole packet alive.
    pub(crate) fn own(&self, tenant: TenantNumber, filter: &TopicFilter) -> TopicFilter {
        if let Some(at) = self.find(tenant, filter.as_str()) {
            return self.filters[at].filter.clone();
        }
        let text = ByteString::from(filter.as_str());
        TopicFilter::new(text).unwrap_or_else(|_| filter.clone())
    }

    fn find(&self, tenant: TenantNumber, text: &str) -> Option<usize> {
        let is_it = |at: u32| {
            let entry = &self.filters[at as usize];
            entry.tenant == tenant && entry.filter.as_str() == text
        };
        let hash = self.hasher.hash_one((tenant, text));
        self.by_text.find(hash, is_it).map(|at| at as usize)
    }

    fn entry(&mut self, tenant: TenantNumber, filter: &TopicFilter) -> usize {
        let text = filter.as_str();
        if let Some(at) = self.find(tenant, text) {
            return at;
        }
        let at = self.filters.insert(Filter {
            tenant,
            filter: filter.clone(),
            subscribers: SmallVec::new(),
            member: None,
            route: Route::default(),
            waiter: None,
        });
        if filter.has_wildcard() {
            self.tenants.open(tenant).trie.insert(text, at);
        }
        let number = u32::try_from(at).expect("the number of filters in memory fits into 32 bits");
        (self.by_text).insert(self.hasher.hash_one((tenant, text)), number);
        at
    }

    /// Removes a subscription; `None` if there was none.
    pub(crate) fn remove(
        &mut self,
        slot: u32,
        tenant: TenantNumber,
        filter: &TopicFilter,
    ) -> Option<(usize, RouteStep)> {
        let text = filter.as_str();
        let at = self.find(tenant, text)?;
        let entry = &mut self.filters[at];
        let position = entry.subscribers.iter().position(|(s, _)| *s == slot)?;
        entry.subscribers.swap_remove(position);
        let step = if entry.subscribers.is_empty() {
            entry.route.unwanted()
        } else {
            RouteStep::Nothing
        };
        self.outdate(tenant, filter);
        Some((at, step))
    }

    /// Makes the connection's acknowledgement wait for the current change of the filter's route.
    pub(crate) fn wait(&mut self, at: usize, id: ConnectionId) {
        match self.filters.get_mut(at).map(|entry| &mut entry.waiter) {
            Some(first @ None) => *first = Some(id),
            Some(_) => self.more_waiters.entry(at).or_default().push(id),
            None => {}
        }
    }

    /// Tenant and text of a filter.
    pub(crate) fn filter(&self, at: usize) -> Option<(TenantNumber, &TopicFilter)> {
        let entry = self.filters.get(at)?;
        Some((entry.tenant, &entry.filter))
    }

    /// Handles the result of a route change. Returns the next step and the connections that waited.
    pub(crate) fn routed(&mut self, at: usize, is_done: bool) -> (RouteStep, Waiters) {
        let Some(entry) = self.filters.get_mut(at) else {
            return (RouteStep::Nothing, SmallVec::new());
        };
        let is_wanted = !entry.subscribers.is_empty();
        let was_adding = entry.route.is_adding();
        let step = entry.route.ended(is_done, is_wanted);
        let is_forgotten = entry.route.is_absent() && !is_wanted;
        let mut waiters = Waiters::new();
        if was_adding || !is_wanted {
            waiters.extend(entry.waiter.take());
            if !self.more_waiters.is_empty() {
                waiters.extend(self.more_waiters.remove(&at).unwrap_or_default());
            }
        }
        if is_forgotten {
            self.forget(at);
        }
        (step, waiters)
    }

    /// The current change of a filter's route.
    pub(crate) fn step_under_way(&self, at: usize) -> Option<RouteStep> {
        self.filters.get(at)?.route.under_way()
    }

    /// The step that repeats a failed removal, if it is still needed.
    pub(crate) fn retry_removal(&mut self, at: usize) -> RouteStep {
        match self.filters.get_mut(at) {
            Some(entry) if entry.subscribers.is_empty() => entry.route.unwanted(),
            _ => RouteStep::Nothing,
        }
    }

    fn forget(&mut self, at: usize) {
        let entry = self.filters.remove(at);
        if let Some(id) = entry.member {
            self.members.remove(&(id, entry.filter));
            return;
        }
        let tenant = entry.tenant;
        let text = entry.filter.as_str();
        let hash = self.hasher.hash_one((tenant, text));
        self.by_text.remove(hash, at as u32); // `entry` has checked that it fits
        if entry.filter.has_wildcard()
            && let Some(of_tenant) = self.tenants.get(tenant)
        {
            of_tenant.trie.remove(text);
        }
        if self.filters.is_empty() {
            // Free the memory of the empty tables.
            self.filters = Slab::new();
            self.by_text = Numbers::default();
        }
    }

    fn outdate(&mut self, tenant: TenantNumber, filter: &TopicFilter) {
        if filter.has_wildcard() {
            if let Some(tenant) = self.tenants.get(tenant) {
                tenant
                    .wildcards
                    .store(tenant.wildcards.load(Relaxed) + 1, Relaxed);
            }
            return;
        }
        let text = filter.as_str();
        if let Some(held) = self.cache.remove(&KeyRef { tenant, text }) {
            held.is_stale.store(true, Relaxed);
            self.cache_bytes -= result_bytes(text, &held);
        }
    }

    /// The sessions that `topic` leads to. At the first use of a topic, the result is stale from the start: use it for
    /// this call, but do not keep it.
    pub(crate) fn matches(&mut self, tenant: TenantNumber, topic: &str) -> Arc<LocalMatch> {
        let key = KeyRef {
            tenant,
            text: topic,
        };
        if let Some(held) = self.cache.get(&key)
            && !held.is_stale()
        {
            return held.clone();
        }
        let mut found: SmallVec<usize, 8> = SmallVec::new();
        found.extend(self.find(tenant, topic));
        let of_tenant = self.tenants.open(tenant);
        let visited = of_tenant.trie.find(topic, &mut found);
        let subscribers = found.iter().map(|at| self.filters[*at].subscribers.len());
        self.steps += (visited + subscribers.sum::<usize>()) as u64;
        let wildcards = of_tenant.wildcards.clone();
        let is_known = self.recent.note(tenant, topic);
        let local = Arc::new(LocalMatch {
            targets: self.targets(&found),
            is_stale: AtomicBool::new(!is_known),
            seen: wildcards.load(Relaxed),
            wildcards,
        });
        if is_known {
            self.keep(tenant, topic, local.clone());
        }
        local
    }

    fn keep(&mut self, tenant: TenantNumber, topic: &str, local: Arc<LocalMatch>) {
        let bytes = result_bytes(topic, &local);
        if self.cache_bytes + bytes > self.cache_bytes_max {
            for (_, held) in self.cache.drain() {
                held.is_stale.store(true, Relaxed);
            }
            self.cache_bytes = 0;
        }
        self.cache_bytes += bytes;
        let key = Key {
            tenant,
            text: topic.into(),
        };
        if let Some(outdated) = self.cache.insert(key, local) {
            self.cache_bytes -= result_bytes(topic, &outdated);
        }
    }

    fn targets(&self, found: &[usize]) -> Vec<Target> {
        if let [only] = found {
            let subscribers = self.filters[*only].subscribers.iter();
            return subscribers
                .map(|(slot, options)| merge(*slot, std::iter::once(options)))
                .collect();
        }
        let mut all: Vec<(u32, SubscriptionOptions)> = found
            .iter()
            .flat_map(|at| self.filters[*at].subscribers.iter().copied())
            .collect();
        all.sort_by_key(|(slot, _)| *slot);
        all.chunk_by(|a, b| a.0 == b.0)
            .map(|of_one| merge(of_one[0].0, of_one.iter().map(|(_, options)| options)))
            .collect()
    }

    /// Number of filters and nodes of tries that matches have visited so far.
    #[inline]
    pub(crate) fn steps(&self) -> u64 {
        self.steps
    }
}

/// Estimated memory of a subscription, in bytes.
pub(crate) fn filter_bytes(filter: &TopicFilter) -> usize {
    // A trie has a copy of the text.
    let copies = 1 + usize::from(filter.has_wildcard());
    SUBSCRIPTION_BYTES + copies * filter.as_str().len()
}

fn result_bytes(topic: &str, local: &LocalMatch) -> usize {
    let own = local.targets.iter().filter(|target| target.own.is_some());
    let copies = local.targets.iter().filter_map(|it| it.copies.as_ref());
    let targets = local.targets.len() + own.count() + copies.map(|it| it.len()).sum::<usize>();
    RESULT_BYTES + topic.len() + targets * size_of::<Target>()
}

fn merge<'a>(slot: u32, all: impl Iterator<Item = &'a SubscriptionOptions> + Clone) -> Target {
    let mut target = merge_into_one(slot, all.clone());
    if target.ids.is_some() {
        let copies = SubscriptionOptions::by_identifier(all);
        let copies = copies.map(|all| {
            all.iter()
                .map(|it| merge_into_one(slot, it.iter()))
                .collect()
        });
        target.copies = copies.map(Box::new);
    }
    target
}

fn merge_into_one<'a>(
    slot: u32,
    all: impl Iterator<Item = &'a SubscriptionOptions> + Clone,
) -> Target {
    let mut target = combine(slot, all.clone());
    if target.has_no_local {
        let mut others = all.filter(|options| !options.no_local).peekable();
        target.own = others
            .peek()
            .is_some()
            .then(|| Box::new(combine(slot, others)));
    }
    target
}

fn combine<'a>(slot: u32, all: impl Iterator<Item = &'a SubscriptionOptions>) -> Target {
    let mut target = Target {
        slot,
        qos: Qos::AtMostOnce,
        retain_as_published: false,
        has_no_local: false,
        own: None,
        ids: None,
        copies: None,
    };
    let mut ids: SmallVec<u32, 8> = SmallVec::new();
    for options in all {
        target.qos = target.qos.max(options.qos);
        target.retain_as_published |= options.retain_as_published;
        target.has_no_local |= options.no_local;
        ids.extend(options.id.map(u32::from));
    }
    if !ids.is_empty() {
        target.ids = Some(Arc::from(ids.as_slice()));
    }
    target
}
