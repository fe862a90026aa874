//! Takes publishes to their transient receivers on this node.

use std::sync::Arc;

use bifrust_dist::Publication;

use super::Fanout;
use crate::client::deliver::templates::Templates;
use crate::client::publish::route::Route;
use crate::client::{Connected, WithSession};
use crate::connection::Phase;
use crate::connection::closing::Leaving;
use crate::context::outbox::Backlog;
use crate::context::scheduler::DELIVERY_WORK;
use crate::id::ConnectionId;
use crate::mailbox::{Completion, Mail, PublishStep};
use crate::subscriptions::LocalMatch;

impl Fanout<'_> {
    /// Routes the publish that a client has just sent.
    pub(super) fn route(&mut self, publisher: ConnectionId, route: &Route) {
        self.route_here(publisher, route);
        if let Some(mut client) = self.in_flow::<Connected>(publisher) {
            client.routed(route);
        }
    }

    /// Routes the publishes at the head of a client's pipeline that are ready. What exceeds a connection's allowance waits
    /// for the tenant's next turn.
    pub(crate) fn advance(&mut self, publisher: ConnectionId) {
        match self.connections.session(publisher) {
            Some(_) => self.advance_in::<Connected>(publisher),
            None => self.advance_in::<Leaving>(publisher),
        }
    }

    /// Routing only marks connections to be closed, so the publisher stays in its phase.
    fn advance_in<P: WithSession>(&mut self, publisher: ConnectionId) {
        let until = self.cx.work + self.cx.scheduler.allowance(self.cx.now_ms).packets;
        while self.cx.work < until {
            let route = self
                .publisher::<P>(publisher)
                .and_then(|mut it| it.next_route());
            self.route_orphans(publisher);
            let Some(route) = route else {
                return self.resume_filter_request(publisher);
            };
            self.route_here(publisher, &route);
            if let Some(mut client) = self.publisher::<P>(publisher) {
                client.routed(&route);
            }
        }
        (self.cx).reply(publisher, |()| Completion::Step(0, PublishStep::Turn))(());
    }

    /// Continues with a SUBSCRIBE or UNSUBSCRIBE that has waited for the publishes before it, or for its turn.
    fn resume_filter_request(&mut self, id: ConnectionId) {
        let session = self.connections.session(id);
        let request = session.and_then(|session| session.filter_request.as_ref());
        if request.is_some_and(|request| request.is_delayed) {
            self.serve::<Connected>(id, |client| client.permitted_filters());
        }
    }

    /// Delivers a publish in this shard, and adds it to the mail for the others.
    #[inline]
    fn route_here(&mut self, publisher: ConnectionId, route: &Route) {
        let publication = &route.publication;
        if let Some(local) = &route.local {
            self.deliver_live(publication, local);
        }
        let mut shards = route.other_shards;
        while shards != 0 {
            let shard = shards.trailing_zeros() as usize;
            shards &= shards - 1;
            let mail = Mail::Publish(publication.clone());
            let backlog = self
                .cx
                .route_to_shard(shard, publication.tenant.number, mail);
            self.slow_publisher(publisher, backlog);
        }
        if !route.picks.is_empty() {
            self.route_shared(publisher, publication, &route.matched, &route.picks);
        }
    }

    /// Stops reading from a publisher whose tenant has a long backlog.
    #[inline]
    pub(super) fn slow_publisher(&mut self, publisher: ConnectionId, backlog: Backlog) {
        if backlog == Backlog::Long
            && let Some(mut client) = self.in_flow::<Phase>(publisher)
        {
            client.hold_publisher();
        }
    }

    /// Delivers a publication to its matching sessions in this shard.
    pub(crate) fn deliver_live(&mut self, publication: &Arc<Publication>, local: &Arc<LocalMatch>) {
        if self.transit.repeats.is_repeated(publication, ()) {
            return;
        }
        let (message, receivers) = (&publication.message, local.targets.len());
        let Ok(expiry) = self.cx.left_of(message) else {
            return self.cx.drop_expired_copies(publication, receivers);
        };
        self.cx.work += DELIVERY_WORK * receivers as u64;
        if self.cx.usage_counters.has_limits()
            && let Some(first) = local.targets.first()
            && let Some(client) = self.in_flow_at::<Phase>(first.slot)
        {
            client.charge_copies(receivers, message);
        }
        let is_broadcast = self.begin_broadcast(message, receivers);
        if is_broadcast && self.join_series(publication, local) {
            return;
        }
        let mut templates = Templates::new(message, expiry, receivers, is_broadcast);
        for target in &local.targets {
            if let Some(mut client) = self.receiver::<Connected>(target.slot) {
                client.deliver_if_wanted(publication, target, &mut templates);
            }
        }
    }
}
