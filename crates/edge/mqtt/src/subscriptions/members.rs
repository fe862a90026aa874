//! Members of shared subscriptions. Each has its own route, because publishers choose between the
//! members.

use bifrust_model::{SubscriptionOptions, TenantNumber, TopicFilter};
use smallvec::SmallVec;

use super::{Filter, RouteStep, Subscriptions};
use crate::id::ConnectionId;

/// One member of one group.
pub(super) struct Member {
    /// The index of its filter.
    at: usize,
    /// The tenant's limit for the group when the member joined.
    members_max: u32,
}

impl Subscriptions {
    /// Adds the connection to the group of `filter`, or replaces its options. The group may have `members_max` members.
    pub(crate) fn join(
        &mut self,
        id: ConnectionId,
        tenant: TenantNumber,
        filter: &TopicFilter,
        options: SubscriptionOptions,
        members_max: u32,
    ) -> (usize, RouteStep) {
        let key = (id, filter.clone());
        if let Some(member) = self.members.get_mut(&key) {
            member.members_max = members_max;
            let at = member.at;
            let entry = &mut self.filters[at];
            entry.subscribers.clear();
            entry.subscribers.push((id.slot, options));
            return (at, entry.route.wanted_anew());
        }
        let at = self.filters.insert(Filter {
            tenant,
            filter: filter.clone(),
            subscribers: SmallVec::from([(id.slot, options)]),
            member: Some(id),
            route: Default::default(),
            waiter: None,
        });
        self.members.insert(key, Member { at, members_max });
        (at, self.filters[at].route.wanted())
    }

    /// Removes the connection from its group; `None` if it is not a member.
    pub(crate) fn leave(
        &mut self,
        id: ConnectionId,
        filter: &TopicFilter,
    ) -> Option<(usize, RouteStep)> {
        let at = self.members.get(&(id, filter.clone()))?.at;
        let entry = &mut self.filters[at];
        entry.subscribers.pop()?;
        Some((at, entry.route.unwanted()))
    }

    /// The group member that the filter belongs to, with its options and the limit of its group; `None` for a filter
    /// that is not shared.
    pub(crate) fn member(&self, at: usize) -> Option<(ConnectionId, SubscriptionOptions, u32)> {
        let entry = self.filters.get(at)?;
        let options = entry.subscribers.first().map(|(_, options)| *options);
        let id = entry.member?;
        let member = self.members.get(&(id, entry.filter.clone()))?;
        Some((id, options.unwrap_or_default(), member.members_max))
    }
}
