//! Keeps the shard's subscriptions, and the members of groups that are online, in step with the filters of a session.

use bifrust_dist::MemberId;
use bifrust_model::{SubscriptionOptions, TenantNumber, TopicFilter};

use super::Subscribing;
use crate::session::balance::Balance;
use crate::session::share::Shares;
use crate::subscriptions::RouteStep;

impl Subscribing<'_> {
    /// Adds a filter of a transient session. Returns the filter's index and the next step for its
    /// route.
    pub(super) fn add_filter(
        &mut self,
        tenant: TenantNumber,
        filter: &TopicFilter,
        options: SubscriptionOptions,
    ) -> (usize, RouteStep) {
        if !filter.is_shared() {
            return self
                .cx
                .subscriptions
                .add(self.id.slot, tenant, filter, options);
        }
        let id = MemberId::Live(self.cx.member(self.id));
        self.mark_online(&id);
        let settings = self
            .connection
            .session()
            .map(|session| session.tenant.settings.load());
        let members_max = settings.map_or(0, |settings| settings.max_shared_group_members);
        self.cx
            .subscriptions
            .join(self.id, tenant, filter, options, members_max)
    }

    /// Removes a filter of a transient session.
    pub(crate) fn remove_filter(
        &mut self,
        tenant: TenantNumber,
        filter: &TopicFilter,
    ) -> Option<(usize, RouteStep)> {
        let removed = if filter.is_shared() {
            self.cx.subscriptions.leave(self.id, filter)
        } else {
            self.cx.subscriptions.remove(self.id.slot, tenant, filter)
        };
        if removed.is_some() {
            self.client().count_filters([filter], -1);
        }
        removed
    }

    /// Reports a persistent session as connected, so that publishers prefer it.
    pub(crate) fn mark_persistent_online(&mut self) {
        let Some(session) = self.connection.session() else {
            return;
        };
        let Some(persistent) = &session.persistent else {
            return;
        };
        let id = MemberId::Inbox {
            client: session.client.client.clone(),
            incarnation: persistent.incarnation,
        };
        self.mark_online(&id);
    }

    fn mark_online(&mut self, id: &MemberId) {
        let Some(session) = self.connection.session() else {
            return;
        };
        if session.shares.is_none() {
            let online = self
                .cx
                .edge
                .services
                .dist
                .mark_online(session.tenant.number, id);
            let loan = self.cx.queues.room(session.tenant.number).lend();
            let balance = match (id, &self.cx.edge.services.others) {
                (MemberId::Inbox { .. }, Some(_)) => Balance::resumed(),
                _ => Balance::default(),
            };
            session.shares = Some(Box::new(Shares::new(online, balance, loan)));
        }
    }
}
