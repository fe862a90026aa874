//! The subscriptions of a connected session that its rules forbid at present, and when they end.
//!
//! Only a connection can check a right. The right may have returned while the client was offline, the broker was stopped,
//! or checks failed, so the length of such a gap proves nothing. With the period `DormantSubscriptionSeconds`, a
//! subscription ends in two cases:
//!
//! - One connection has found it forbidden for a whole period without a gap.
//! - It was refused [`REPEATS_MAX`] more times, at least a period apart, and never allowed in between. This ends the
//!   subscriptions of clients with short connections. A mistake that lasts less than a period counts at most once, and so
//!   does a gap of any length.

use std::collections::BTreeMap;

use bifrust_inbox::{DormantMark, ListedSubscription};
use bifrust_model::{Subscription, SubscriptionOptions, Topic, TopicFilter};
use smallvec::SmallVec;

use super::Session;
use crate::subscriptions::filter_bytes;
use crate::subscriptions::trie::Trie;

/// Milliseconds between two checks of dormant subscriptions. An HTTP service does not announce that a right is back.
pub(crate) const CHECK_EVERY_MS: u64 = 60_000;

/// More milliseconds than these between two refusals are a gap.
const GAP_MS: u64 = 2 * CHECK_EVERY_MS;

/// A week with the default period.
const REPEATS_MAX: u32 = 7;

struct DormantSubscription {
    options: SubscriptionOptions,
    mark: DormantMark,
    /// The first and the latest refusal since the last gap, on the shard's clock.
    refused_ms: Option<(u64, u64)>,
}

/// What a refusal means for a subscription.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Unchanged,
    /// The subscription is dormant, and has this new mark.
    Marked(DormantMark),
    Overdue,
}

/// Dormant subscriptions. This value outlives the last of them by a minute or two, so that messages which were on their
/// way to an ended subscription are still checked.
#[derive(Default)]
pub(crate) struct Dormancy {
    filters: BTreeMap<TopicFilter, DormantSubscription>,
    /// Built for the first message after a change.
    trie: Option<Trie>,
    bytes: usize,
    /// When the rights are checked next, on the shard's clock.
    pub(crate) check_ms: Option<u64>,
    /// Whether no subscription has been dormant since the last check.
    pub(crate) is_idle: bool,
}

impl Dormancy {
    /// A subscription that is already dormant keeps the times of its refusals.
    pub(crate) fn insert(
        &mut self,
        Subscription { filter, options }: Subscription,
        mark: DormantMark,
    ) {
        let refused_ms = self.filters.get(&filter).and_then(|it| it.refused_ms);
        self.remove(&filter);
        self.bytes += filter_bytes(&filter);
        self.filters.insert(
            filter,
            DormantSubscription {
                options,
                mark,
                refused_ms,
            },
        );
        (self.trie, self.is_idle) = (None, false);
    }

    /// Records that a dormant subscription is forbidden at this time of the shard's clock and of the node's clock. Also
    /// returns when its period is over, on the shard's clock.
    pub(crate) fn refuse(
        &mut self,
        filter: &TopicFilter,
        (shard_ms, node_ms): (u64, u64),
        period_ms: u64,
    ) -> Option<(Outcome, u64)> {
        let DormantSubscription {
            mark, refused_ms, ..
        } = self.filters.get_mut(filter)?;
        let first_ms = match *refused_ms {
            Some((first_ms, latest_ms)) if shard_ms <= latest_ms + GAP_MS => first_ms,
            _ => shard_ms,
        };
        *refused_ms = Some((first_ms, shard_ms));
        // A mark from a clock that was far ahead must not keep the subscription for ever.
        let is_counted = node_ms.abs_diff(mark.counted_ms) >= period_ms;
        if is_counted {
            mark.counted_ms = node_ms;
            mark.repeats = mark.repeats.saturating_add(1);
        }
        let end_ms = first_ms + period_ms;
        let outcome = if shard_ms >= end_ms || mark.repeats >= REPEATS_MAX {
            Outcome::Overdue
        } else if is_counted {
            Outcome::Marked(*mark)
        } else {
            Outcome::Unchanged
        };
        Some((outcome, end_ms))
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

    pub(crate) fn is_dormant(&self, filter: &TopicFilter) -> bool {
        self.dormancy()
            .is_some_and(|it| it.filters.contains_key(filter))
    }

    /// Returns whether the subscription was dormant.
    pub(crate) fn remove_dormant(&mut self, filter: &TopicFilter) -> bool {
        self.dormancy_mut().is_some_and(|it| it.remove(filter))
    }

    pub(crate) fn dormant_subscriptions(&self) -> impl Iterator<Item = ListedSubscription> {
        let filters = self.dormancy().into_iter().flat_map(|it| &it.filters);
        filters.map(|(filter, it)| ListedSubscription {
            subscription: Subscription {
                filter: filter.clone(),
                options: it.options,
            },
            dormant: Some(it.mark),
        })
    }

    /// Lets the groups of a persistent member's dormant subscriptions prefer the members that still have the right.
    pub(crate) fn report_dormant_groups(&mut self) {
        let dormancy = self
            .authenticated
            .as_ref()
            .and_then(|it| it.dormancy.as_ref());
        if let (Some(shares), Some(dormancy)) = (&mut self.shares, dormancy) {
            shares.online.set_dormant(dormancy.filters.keys());
        }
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
