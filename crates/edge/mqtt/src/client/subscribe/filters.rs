//! Keeps the shard's subscriptions, and the members of groups that are online, in step with the filters of a session.

use bifrust_dist::MemberId;
use bifrust_model::{SubscriptionOptions, TenantNumber, TopicFilter};

use crate::id::Seat;
use crate::session::share::Shares;
use crate::shard::Shard;
use crate::subscriptions::RouteStep;

impl Shard {
    /// Adds a filter of a transient session. Returns the filter's index and the next step for its
    /// route.
    pub(super) fn add_filter(
        &mut self,
        seat: Seat,
        tenant: TenantNumber,
        filter: &TopicFilter,
        options: SubscriptionOptions,
    ) -> (usize, RouteStep) {
        if !filter.is_shared() {
            return self.subscriptions.add(seat.slot, tenant, filter, options);
        }
        let id = MemberId::Live(self.member(seat));
        self.attend(seat, &id);
        self.subscriptions.join(seat, tenant, filter, options)
    }

    /// Removes a filter of a transient session.
    pub(crate) fn remove_filter(
        &mut self,
        seat: Seat,
        tenant: TenantNumber,
        filter: &TopicFilter,
    ) -> Option<(usize, RouteStep)> {
        self.copy_series();
        let removed = if filter.is_shared() {
            self.subscriptions.leave(seat, filter)
        } else {
            self.subscriptions.remove(seat.slot, tenant, filter)
        };
        if removed.is_some() {
            self.count_filters(seat, [filter], -1);
        }
        removed
    }

    /// Reports a persistent session as connected, so that publishers prefer it.
    pub(crate) fn attend_inbox(&mut self, seat: Seat) {
        let Some(session) = self.session(seat) else {
            return;
        };
        let Some(durable) = &session.durable else {
            return;
        };
        let id = MemberId::Inbox {
            client: session.client.client.clone(),
            incarnation: durable.incarnation,
        };
        self.attend(seat, &id);
    }

    fn attend(&mut self, seat: Seat, id: &MemberId) {
        let edge = self.edge.clone();
        let Some(session) = self.session(seat) else {
            return;
        };
        if session.shares.is_none() {
            let attendance = edge.services.dist.attend(session.tenant.number, id);
            session.shares = Some(Box::new(Shares::new(attendance)));
        }
    }
}
