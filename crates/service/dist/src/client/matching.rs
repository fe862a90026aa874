//! Matches topics: from the cache, from the routes in memory, or with a walk that reads pages.

use std::sync::Arc;

use bifrust_model::{Qos, TenantNumber, Topic, TopicFilter};
use bifrust_planted::{planted, ranges::Fault};
use bifrust_storage::KEY_BYTES_MAX;
use bytes::Bytes;

use super::pages::Waiter;
use super::walks::Walk;
use super::{Dist, Inner};
use crate::cache::{Filled, Next};
use crate::route_index::{Progress, Stop, without_tenant};
use crate::schema::route_key::{self, ReceiverKey};
use crate::schema::route_value::{RouteValue, Wanted};
use crate::store::Targets;
use crate::{MatchError, Matched, Publication, QueueRoute, Receiver, Steps, Then};

impl Dist {
    /// The topic's match for a message of this QoS, if this node can tell it from memory. Call this after the message was
    /// received. If this returns `None`, call [`Self::match_topic`]. The match of a topic that was not used lately is
    /// stale from the start: use it for this call, but do not keep it.
    pub fn matched(&self, tenant: TenantNumber, topic: &str, qos: Qos) -> Option<Arc<Matched>> {
        self.matched_counting(tenant, topic, qos, &Steps::default())
    }

    /// The same, and adds the work of the search to `steps`.
    pub fn matched_counting(
        &self,
        tenant: TenantNumber,
        topic: &str,
        qos: Qos,
        steps: &Steps,
    ) -> Option<Arc<Matched>> {
        let inner = &*self.0;
        if let Some(kept) = inner.cache.get(tenant, topic) {
            return self.is_current(&kept, qos).then_some(kept);
        }
        if inner.recent.note(tenant, topic) {
            let search = || inner.search(tenant, topic, (qos, true), steps);
            match inner.cache.fill(tenant, topic, search) {
                Filled::Found(matched) => return Some(matched),
                Filled::Failed(_) => return None,
                Filled::Kept(_) | Filled::Reading => {}
            }
        }
        let matched = inner.search(tenant, topic, (qos, false), steps).ok()?;
        matched.set_stale();
        Some(Arc::new(matched))
    }

    /// The match of a message's topic, if this node can tell it from memory.
    pub(super) fn in_memory(&self, publication: &Publication) -> Option<Arc<Matched>> {
        let (tenant, message) = (publication.tenant.number, &publication.message);
        self.0.holding.note_use(tenant);
        self.matched(tenant, message.topic.as_str(), message.qos)
    }

    /// Passes the topic's match to `done`, from memory or from the stored routes. Concurrent calls for
    /// a topic share their reads. The match includes every route change that was acknowledged before this
    /// call. It may be stale by the time `done` gets it: use it for this call, but do not keep it.
    pub fn match_topic(
        &self,
        tenant: TenantNumber,
        topic: &Topic,
        done: Then<Result<Arc<Matched>, MatchError>>,
    ) {
        self.match_topic_counting(tenant, topic, &Steps::default(), done);
    }

    /// The same, and adds the work on the caller's thread to `steps`.
    pub fn match_topic_counting(
        &self,
        tenant: TenantNumber,
        topic: &Topic,
        steps: &Steps,
        done: Then<Result<Arc<Matched>, MatchError>>,
    ) {
        let (inner, name, qos) = (&self.0, topic.as_str(), Qos::AtLeastOnce);
        inner.holding.note_use(tenant);
        let search = || inner.search(tenant, name, (qos, true), steps);
        let is_long = match inner.cache.fill(tenant, name, search) {
            Filled::Found(matched) => return done(Ok(matched)),
            Filled::Failed(stop) => stop == Stop::Paused,
            Filled::Kept(kept) if self.is_current(&kept, qos) => return done(Ok(kept)),
            Filled::Kept(_) | Filled::Reading => false,
        };
        let is_usable = |matched: &Matched| self.is_current(matched, qos);
        if let Next::Read = inner.cache.begin(tenant, name, is_usable, done) {
            // A slice of the packet would keep the packet's buffer in memory.
            let walk = Walk::new(tenant, name.to_owned().into());
            if is_long {
                inner.walk_on_reader(walk);
            } else {
                inner.walk(tenant, [walk], None, steps);
            }
        }
    }

    /// Whether a topic of the tenant may be waiting until other publishes have dropped their [large](Matched::is_large) matches.
    pub fn has_waiting_broadcast(&self, tenant: TenantNumber) -> bool {
        self.0.large.has_waiting(tenant)
    }

    /// Whether a large match of the tenant is being built. That can take many reads, and ends when one of them fails.
    pub fn is_matching_broadcast(&self, tenant: TenantNumber) -> bool {
        self.0.large.is_building(tenant)
    }

    /// Whether this node can tell from memory that a persistent session has this route, with these options. The answer
    /// includes every change that was acknowledged before the call. If the route is not in memory, this starts to load the
    /// tenant's routes, because a fleet repeats its subscriptions all at once.
    pub fn has_route(
        &self,
        tenant: TenantNumber,
        filter: &TopicFilter,
        receiver: &Receiver,
    ) -> bool {
        let Some((key, value)) = durable_route(tenant, filter, receiver) else {
            return false;
        };
        let found = self.0.route_in_memory(tenant, &key, value);
        if found.is_none() {
            self.0.load(tenant);
        }
        found == Some(true)
    }

    /// Like [`Self::has_route`], but reads a page if the route is not in memory. `done` gets false if that fails.
    pub fn find_route(
        &self,
        tenant: TenantNumber,
        filter: &TopicFilter,
        receiver: &Receiver,
        done: Then<bool>,
    ) {
        let Some((key, value)) = durable_route(tenant, filter, receiver) else {
            return done(false);
        };
        self.find(tenant, key, value, done);
    }

    /// Finds out whether the group of this filter is declared. Like [`Self::find_route`], this answers at once from memory
    /// if it can, and with false if a read fails.
    pub fn find_declared(&self, tenant: TenantNumber, filter: &TopicFilter, done: Then<bool>) {
        let key = route_key::encode(tenant, filter, &ReceiverKey::Queue);
        if key.len() > KEY_BYTES_MAX {
            return done(false);
        }
        let declared = Wanted::Options(|it| !QueueRoute::from_options(it).is_automatic());
        self.find(tenant, key, declared, done);
    }

    fn find(&self, tenant: TenantNumber, key: Bytes, value: Wanted, done: Then<bool>) {
        match self.0.route_in_memory(tenant, &key, value) {
            Some(is_there) => done(is_there),
            None => {
                let from = without_tenant(&key).to_vec();
                (self.0).await_page(tenant, from, vec![Waiter::Route(key, value, done)]);
            }
        }
    }

    /// Frees the routes in memory of tenants that have not published lately. A single node also deletes old records
    /// of removed routes here. Call this at least once a second, with the time in milliseconds and the number of the
    /// node's client connections.
    pub fn tidy(&self, now_ms: u64, connections: usize) {
        self.0.holding.set_has_clients(connections > 0);
        self.0.indexes.tidy(now_ms, connections);
        self.0.admit_large_walks();
        if !self.0.range.is_replicated() {
            self.forget_old_removals();
        }
    }
}

impl Inner {
    fn route_in_memory(&self, tenant: TenantNumber, key: &[u8], value: Wanted) -> Option<bool> {
        self.holding.note_use(tenant);
        let now_ms = self.holding.now_ms(Qos::AtLeastOnce);
        self.indexes.contains(tenant, key, value, now_ms)
    }

    /// The topic's match by the spans alone, for a message of `qos`. A match for the cache gets its leases.
    #[inline]
    fn search(
        &self,
        tenant: TenantNumber,
        topic: &str,
        (qos, is_for_cache): (Qos, bool),
        steps: &Steps,
    ) -> Result<Matched, Stop> {
        let mut progress = Progress::new(is_for_cache && self.holding.is_shared());
        let now_ms = self.holding.now_ms(qos);
        (self.indexes).search(tenant, topic, &mut progress, now_ms, steps)?;
        let until_ms = progress.until_ms;
        let matched = self.match_of(tenant, progress);
        let is_lapsed = || until_ms <= self.holding.now_ms(Qos::AtLeastOnce);
        // See `Dist::is_current`.
        if qos == Qos::AtMostOnce && matched.has_sessions() && is_lapsed() {
            return Err(Stop::Missing);
        }
        Ok(matched)
    }

    #[inline]
    pub(super) fn match_of(&self, tenant: TenantNumber, progress: Progress) -> Matched {
        let Targets {
            mut live,
            mut inboxes,
            groups,
        } = progress.found.targets;
        if planted(Fault::LiveOfOneNode) {
            live.truncate(1);
        }
        if inboxes.len() > crate::large::LARGE_ROUTES {
            inboxes.shrink_to_fit();
        }
        let mut matched = Matched::new(live, inboxes);
        if !groups.is_empty() {
            matched.groups = self.groups(tenant, groups);
        }
        if let Some(mut leases) = progress.leases {
            if planted(Fault::LeaseOfMatchMissing) {
                leases.truncate(1);
            }
            matched.leases = leases.into();
        }
        matched
    }
}

/// The key and the value of a route to a persistent session or a queue.
fn durable_route(
    tenant: TenantNumber,
    filter: &TopicFilter,
    receiver: &Receiver,
) -> Option<(Bytes, Wanted)> {
    let options = match receiver {
        Receiver::Inbox { options, .. } => *options,
        Receiver::Queue { route, .. } => route.to_options(),
        Receiver::Live { .. } | Receiver::Member { .. } => return None,
    };
    let key = route_key::encode(tenant, filter, &ReceiverKey::of(receiver));
    Some((key, Wanted::Value(RouteValue::Options(options))))
}
