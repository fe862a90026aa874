//! The subscriptions of a connected session that its rules forbid at present.

use std::collections::BTreeMap;

use bifrust_inbox::ListedSubscription;
use bifrust_model::{Subscription, SubscriptionOptions, Topic, TopicFilter};
use smallvec::SmallVec;

use super::Session;
use crate::subscriptions::filter_bytes;
use crate::subscriptions::trie::Trie;

/// Dormant subscriptions. This value outlives the last of them by a minute or two, so that messages which were on their
/// way to an ended subscription are still checked.
#[derive(Default)]
pub(crate) struct Dormancy {
    /// The options of each filter, and the node's time at which it became dormant.
    filters: BTreeMap<TopicFilter, (SubscriptionOptions, u64)>,
    /// Built for the first message after a change.
    trie: Option<Trie>,
    bytes: usize,
    /// When the rights are checked next, on the shard's clock.
    pub(crate) check_ms: Option<u64>,
    /// Whether no subscription has been dormant since the last check.
    pub(crate) is_idle: bool,
    /// Whether the session was reported as absent from its groups.
    pub(crate) has_left_groups: bool,
}

impl Dormancy {
    pub(crate) fn insert(&mut self, Subscription { filter, options }: Subscription, since_ms: u64) {
        self.remove(&filter);
        self.bytes += filter_bytes(&filter);
        self.filters.insert(filter, (options, since_ms));
        (self.trie, self.is_idle) = (None, false);
    }

    /// Returns whether the subscription was dormant.
    pub(crate) fn remove(&mut self, filter: &TopicFilter) -> bool {
        let was_dormant = self.filters.remove(filter).is_some();
        if was_dormant {
            self.bytes -= filter_bytes(filter);
            self.trie = None;
        }
        was_dormant
    }

    pub(crate) fn count(&self) -> usize {
        self.filters.len()
    }

    pub(crate) fn has_shared(&self) -> bool {
        self.filters.keys().any(TopicFilter::is_shared)
    }

    /// Whether a dormant subscription matches the topic, and the steps that it took to find out.
    pub(crate) fn covers(&mut self, topic: &Topic) -> (bool, usize) {
        let trie = self.trie.get_or_insert_with(|| {
            let mut trie = Trie::default();
            self.filters
                .keys()
                .for_each(|filter| trie.insert(filter.plain(), 0));
            trie
        });
        let mut found = SmallVec::new();
        let steps = trie.find(topic.as_str(), &mut found);
        (!found.is_empty(), steps)
    }

    /// Estimated memory in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Session {
    pub(crate) fn dormancy(&self) -> Option<&Dormancy> {
        self.authenticated.as_ref()?.dormancy.as_deref()
    }

    pub(crate) fn dormancy_mut(&mut self) -> Option<&mut Dormancy> {
        self.authenticated.as_mut()?.dormancy.as_deref_mut()
    }

    /// The place of the [`Dormancy`], to create or remove it.
    pub(crate) fn dormancy_slot(&mut self) -> &mut Option<Box<Dormancy>> {
        &mut self.authenticated.get_or_insert_default().dormancy
    }

    pub(crate) fn dormant_since_ms(&self, filter: &TopicFilter) -> Option<u64> {
        Some(self.dormancy()?.filters.get(filter)?.1)
    }

    /// Returns whether the subscription was dormant.
    pub(crate) fn remove_dormant(&mut self, filter: &TopicFilter) -> bool {
        self.dormancy_mut().is_some_and(|it| it.remove(filter))
    }

    pub(crate) fn dormant_subscriptions(&self) -> impl Iterator<Item = ListedSubscription> {
        let filters = self.dormancy().into_iter().flat_map(|it| &it.filters);
        filters.map(|(filter, &(options, since_ms))| ListedSubscription {
            subscription: Subscription {
                filter: filter.clone(),
                options,
            },
            dormant_since_ms: Some(since_ms),
        })
    }

    /// The active and the dormant subscriptions of a transient session.
    pub(crate) fn listed_subscriptions(&self) -> Vec<ListedSubscription> {
        let dormant = self
            .dormant_subscriptions()
            .filter(|it| self.persistent.is_none() && self.subscriptions.get(&it.filter).is_none());
        let active = self.subscriptions.all().into_iter().map(Into::into);
        active.chain(dormant).collect()
    }

    /// Whether messages that need a check have to wait, because the permitted subscriptions are not known yet.
    pub(crate) fn awaits_review(&mut self) -> bool {
        // Newer messages of a new subscription must not overtake the held ones that it matches.
        let is_changing = self.dormancy().is_some() && self.filter_request.is_some();
        self.recheck()
            .is_some_and(|it| it.awaited > 0 || it.is_outdated || is_changing)
    }
}
