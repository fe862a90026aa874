//! Registers the shard's filters in the node's routes, and removes them there.

use std::sync::Arc;

use bifrust_dist::{Dist, Publication, Receiver, RouteError, Steps};
use bifrust_model::{TenantNumber, Topic};
use bifrust_planted::{charges::Fault, planted};
use smallvec::SmallVec;

use super::Context;
use super::scheduler::{MATCH_WORK, ROUTE_WORK};
use super::timer::Timer;
use crate::id::ConnectionId;
use crate::mailbox::{Mail, Then};
use crate::subscriptions::{LocalMatch, RouteStep};

/// Milliseconds until a failed removal of a route is repeated.
const ROUTE_RETRY_MS: u64 = 1000;

/// Maximum number of routes that one call adds.
const TOGETHER_MAX: usize = 256;

impl Context {
    /// The transient sessions of this shard that a topic leads to. A search counts as work, because a tenant's filters
    /// decide how long it takes.
    #[inline]
    pub(crate) fn local_match(&mut self, publication: &Publication) -> Arc<LocalMatch> {
        self.match_locally(publication.tenant.number, &publication.message.topic)
    }

    /// The same for a topic.
    #[inline]
    pub(crate) fn match_locally(&mut self, tenant: TenantNumber, topic: &Topic) -> Arc<LocalMatch> {
        let before = self.subscriptions.steps();
        let local = self.subscriptions.matches(tenant, topic.as_str());
        if !planted(Fault::SearchesFree) {
            self.work += MATCH_WORK * (self.subscriptions.steps() - before);
        }
        local
    }

    /// Counts a search in the node's routes as work.
    #[inline]
    pub(crate) fn charge_route_search(&mut self, steps: &Steps) {
        self.route_steps += steps.get() as u64;
        if !planted(Fault::SearchesFree) {
            self.work += ROUTE_WORK * steps.get() as u64;
        }
    }

    /// Performs the next step for a filter's route.
    pub(crate) fn step_route(&mut self, at: usize, step: RouteStep) {
        self.step_routes([(at, step)]);
    }

    /// The same for several filters, whose routes may then be added together.
    pub(crate) fn step_routes(&mut self, steps: impl IntoIterator<Item = (usize, RouteStep)>) {
        let mut has_calls = false;
        for (at, step) in steps {
            match (step, self.subscriptions.filter(at)) {
                (RouteStep::Add | RouteStep::Remove, Some((tenant, _))) => {
                    self.route_calls.add(tenant, (at, step));
                    has_calls = true;
                }
                (RouteStep::RetryRemoval, _) => self.retry_route_later(at),
                _ => {}
            }
        }
        if has_calls {
            self.call_routes();
        }
    }

    pub(crate) fn call_routes(&mut self) {
        let mut additions = Vec::new();
        while let Some((tenant, (at, step))) = self.route_calls.begin() {
            let filter = self
                .subscriptions
                .filter(at)
                .filter(|_| step == RouteStep::Add);
            if filter.is_some_and(|(_, filter)| Dist::can_add_together(filter)) {
                additions.push((tenant, at));
            } else {
                self.call_route(tenant, at, step);
            }
        }
        additions.sort_by_key(|(tenant, _)| *tenant);
        let of_tenants = additions.chunk_by(|a, b| a.0 == b.0);
        for some in of_tenants.flat_map(|all| all.chunks(TOGETHER_MAX)) {
            let (tenant, indexes): (_, SmallVec<_, _>) =
                (some[0].0, some.iter().map(|(_, at)| *at).collect());
            let filters = indexes
                .iter()
                .filter_map(|at| self.subscriptions.filter(*at));
            let filters = filters.map(|(_, filter)| filter.clone()).collect();
            let done = self.when_routed(tenant, indexes);
            (self.edge.services.dist).add_live_routes(tenant, filters, self.shard, done);
        }
    }

    /// The callback of a call that changes the routes of the filters with these indexes.
    fn when_routed(
        &self,
        tenant: TenantNumber,
        filters: SmallVec<usize, 1>,
    ) -> Then<Result<(), RouteError>> {
        let (mailboxes, shard) = (self.edge.mailboxes.clone(), usize::from(self.shard));
        Box::new(move |result| {
            let mail = Mail::Routed {
                tenant,
                filters,
                result,
            };
            mailboxes.post(shard, mail);
        })
    }

    fn call_route(&mut self, tenant: TenantNumber, at: usize, step: RouteStep) {
        let edge = &self.edge;
        let Some((_, filter)) = self.subscriptions.filter(at) else {
            return self.route_calls.ended(tenant);
        };
        let (receiver, members_max) = match self.subscriptions.member(at) {
            Some((id, options, max)) => {
                let session = self.member(id);
                (Receiver::Member { session, options }, Some(max))
            }
            None => {
                let (node, shard) = (edge.services.node, self.shard);
                (Receiver::Live { node, shard }, None)
            }
        };
        let done = self.when_routed(tenant, SmallVec::from([at]));
        let dist = &edge.services.dist;
        match (step, members_max) {
            (RouteStep::Remove, _) => dist.remove_route(tenant, filter, receiver, done),
            (_, Some(max)) => dist.join_group(tenant, filter, receiver, max as usize, done),
            (_, None) => dist.add_route(tenant, filter, receiver, done),
        }
    }

    pub(crate) fn retry_route_later(&mut self, at: usize) {
        let id = ConnectionId {
            slot: u32::try_from(at).unwrap_or(u32::MAX),
            generation: 0,
        };
        let due = self.now_ms + ROUTE_RETRY_MS;
        self.wheel.arm(due, id, Timer::Route);
    }

    /// Repeats a refused change of a route.
    pub(crate) fn retry_route(&mut self, at: usize) {
        let Some((tenant, _)) = self.subscriptions.filter(at) else {
            return;
        };
        let step = self.subscriptions.retry_removal(at);
        self.step_route(at, step);
        self.route_calls.wake(tenant);
        self.call_routes();
    }
}
