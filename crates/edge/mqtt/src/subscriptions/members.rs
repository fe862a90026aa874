//! Members of shared subscriptions. Each has its own route, because publishers choose between the
//! members.

use bifrust_model::{SubscriptionOptions, TenantNumber, TopicFilter};
use smallvec::smallvec;

use super::{Filter, RouteStep, Subscriptions};
use crate::id::Seat;

impl Subscriptions {
    /// Adds the connection to the group of `filter`, or replaces its options.
    pub(crate) fn join(
        &mut self,
        seat: Seat,
        tenant: TenantNumber,
        filter: &TopicFilter,
        options: SubscriptionOptions,
    ) -> (usize, RouteStep) {
        let key = (seat, filter.clone());
        if let Some(&at) = self.members.get(&key) {
            let entry = &mut self.filters[at];
            entry.subscribers.clear();
            entry.subscribers.push((seat.slot, options));
            return (at, entry.route.wanted_anew());
        }
        let at = self.filters.insert(Filter {
            tenant,
            filter: filter.clone(),
            subscribers: smallvec![(seat.slot, options)],
            member: Some(seat),
            route: Default::default(),
            waiter: None,
        });
        self.members.insert(key, at);
        (at, self.filters[at].route.wanted())
    }

    /// Removes the connection from its group; `None` if it is not a member.
    pub(crate) fn leave(&mut self, seat: Seat, filter: &TopicFilter) -> Option<(usize, RouteStep)> {
        let at = *self.members.get(&(seat, filter.clone()))?;
        let entry = &mut self.filters[at];
        entry.subscribers.pop()?;
        Some((at, entry.route.unwanted()))
    }

    /// The group member that the filter belongs to, with its options; `None` for a filter that is
    /// not shared.
    pub(crate) fn member(&self, at: usize) -> Option<(Seat, SubscriptionOptions)> {
        let entry = self.filters.get(at)?;
        let options = entry.subscribers.first().map(|(_, options)| *options);
        Some((entry.member?, options.unwrap_or_default()))
    }
}
