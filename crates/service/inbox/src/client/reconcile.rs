//! Makes sessions, queues of groups and routes agree after a rollback, in which ranges of either service may have lost
//! writes. The subscriptions of the sessions and the declarations of the groups count.
//!
//! ```text
//! each session --> Reconcile --> its routes are stored again, with a new stamp
//! each route   --> an older stamp, and no such subscription --> it is removed
//!              --> a persistent member of a group           --> the group's queue learns of it, or is created
//!              --> a queue that is lost                     --> it is removed
//! each queue   --> its partitions and its route are stored again
//! ```
//!
//! Each step can be repeated, and is safe while clients are served.

use std::collections::BTreeSet;
use std::sync::Arc;

use bifrust_dist::{Dist, DurableRoutes, RouteError, SessionRoute};
use bifrust_kv::Then;
use bifrust_model::{Hlc, TenantNumber, TopicFilter};
use bytes::Bytes;

use super::Inbox;
use crate::gather::{Start, gather};
use crate::schema::Prefix;
use crate::server::{AsOf, RouteEnd};
use crate::store::group::{GroupAnswer, GroupQuery};
use crate::store::{Answer, AtEnd, Command, Due, Query, Reconcile};
use crate::{InboxError, PartitionKey};

/// Deadlines or subscriptions read per page.
const PAGE: usize = 512;

/// The progress of a reconciliation.
#[derive(Clone, Debug)]
pub struct Reconciliation {
    rollback: u64,
    /// Routes that were stored since then need no check.
    began: Hlc,
    position: Position,
    /// The number of sessions whose routes were stored again.
    pub sessions: u64,
    /// The number of routes that were removed, because their session lacks the subscription.
    pub removed_routes: u64,
    /// The tenants that have sessions, wills or queues of groups.
    pub owners: BTreeSet<TenantNumber>,
}

/// Where the next page begins.
#[derive(Clone, Debug)]
enum Position {
    Sessions(Bytes),
    Routes(Bytes),
    Queues(Bytes),
    End,
}

impl Reconciliation {
    /// Whether all sessions, queues and routes agree.
    pub fn is_complete(&self) -> bool {
        matches!(self.position, Position::End)
    }
}

type Stepped = Then<Result<Reconciliation, InboxError>>;

impl Inbox {
    /// A reconciliation after the rollback with this number, before its first step.
    pub fn reconciliation(&self, rollback: u64) -> Reconciliation {
        Reconciliation {
            rollback,
            began: self.hub().clock.stamp(),
            position: Position::Sessions(Bytes::new()),
            sessions: 0,
            removed_routes: 0,
            owners: BTreeSet::new(),
        }
    }

    /// Reconciles the next page of sessions, routes or queues. After an error, call it again with the same progress.
    pub fn reconcile(&self, dist: &Dist, progress: Reconciliation, done: Stepped) {
        match progress.position.clone() {
            Position::Sessions(from) => self.reconcile_sessions(&from, progress, done),
            Position::Routes(from) => self.reconcile_routes(dist, from, progress, done),
            Position::Queues(from) => self.reconcile_queues(&from, progress, done),
            Position::End => done(Ok(progress)),
        }
    }

    fn reconcile_sessions(&self, from: &Bytes, mut progress: Reconciliation, done: Stepped) {
        let query = Query::Deadlines {
            from: Some(from.clone()).filter(|from| !from.is_empty()),
            limit: PAGE,
            until: AtEnd(None),
        };
        let inbox = self.clone();
        let answered = move |answer| {
            let Ok((Answer::Deadlines { found, next }, range_end)) = answer else {
                return done(Err(InboxError::Refused));
            };
            let mut sessions = Vec::new();
            for (session, due) in found {
                progress.owners.insert(session.tenant);
                if let Due::Session(deadline) = due {
                    sessions.push(RouteEnd::of(&session, deadline.incarnation));
                }
            }
            progress.sessions += sessions.len() as u64;
            let first_route = Position::Routes(Bytes::new());
            progress.position = next.or(range_end).map_or(first_route, Position::Sessions);
            let rollback = progress.rollback;
            let reconcile: Start<RouteEnd, _> =
                Arc::new(move |end, done| inbox.reconcile_session(end, rollback, done));
            let reconciled = move |results: Vec<Result<(), InboxError>>| {
                done(
                    results
                        .into_iter()
                        .collect::<Result<(), _>>()
                        .map(|()| progress),
                );
            };
            gather(sessions, reconcile, Box::new(reconciled));
        };
        (self.inner.client).query_range(from, query, Box::new(answered));
    }

    fn reconcile_session(&self, end: RouteEnd, rollback: u64, done: Then<Result<(), InboxError>>) {
        let session = end.session();
        let command = Command::Reconcile(Reconcile {
            session: session.clone(),
            rollback,
            stamp: self.hub().clock.stamp(),
        });
        let route_repair = self.inner.route_repair.clone();
        let marked = move |result: Result<(), InboxError>| {
            if result.is_err() {
                return done(result);
            }
            let repaired =
                move |agrees: bool| done(agrees.then_some(()).ok_or(InboxError::Unknown));
            route_repair.repair(end, Box::new(repaired));
        };
        self.expect_done(&session, command, Box::new(marked));
    }

    fn reconcile_routes(
        &self,
        dist: &Dist,
        from: Bytes,
        mut progress: Reconciliation,
        done: Stepped,
    ) {
        let inbox = self.clone();
        let listed = move |page: Result<DurableRoutes, _>| {
            let Ok(page) = page else {
                return done(Err(InboxError::Refused));
            };
            let first_queue = Position::Queues(Bytes::new());
            progress.position = page.next.map_or(first_queue, Position::Routes);
            let queues = page.queues.into_iter();
            let queues = queues.map(|(tenant, filter)| PartitionKey::first(tenant, filter));
            let (checking, began) = (inbox.clone(), progress.began);
            let check: Start<SessionRoute, _> =
                Arc::new(move |route, done| checking.reconcile_route(route, began, done));
            let checked = move |results: Vec<Result<bool, InboxError>>| {
                let removed = results.into_iter().map(|result| result.map(u64::from));
                match removed.sum::<Result<u64, _>>() {
                    Ok(removed) => progress.removed_routes += removed,
                    Err(error) => return done(Err(error)),
                }
                inbox.settle_queues(queues.collect(), progress, done);
            };
            gather(page.sessions, check, Box::new(checked));
        };
        dist.durable_routes(from, Box::new(listed));
    }

    /// The result says whether the route was removed.
    fn reconcile_route(
        &self,
        route: SessionRoute,
        began: Hlc,
        done: Then<Result<bool, InboxError>>,
    ) {
        let member = RouteEnd::of(&route.session, route.incarnation);
        // The sessions of a tenant that the registry has lost are about to be removed.
        let is_member =
            route.filter.is_shared() && self.hub().tenants.tenant(member.tenant).is_some();
        let (groups, filter) = (self.groups(), route.filter.clone());
        let checked = move |is_removed: Result<bool, InboxError>| {
            if !is_member || is_removed != Ok(false) {
                return done(is_removed);
            }
            let enrolled =
                move |is_done: bool| done(is_done.then_some(false).ok_or(InboxError::Unknown));
            groups.enroll_unsettled(member, filter, Box::new(enrolled));
        };
        if route.stamp < began {
            self.remove_if_stray(route, None, Box::new(checked));
        } else {
            checked(Ok(false));
        }
    }

    fn reconcile_queues(&self, from: &Bytes, mut progress: Reconciliation, done: Stepped) {
        let query = Query::Group(GroupQuery::Partitions {
            from: from.clone(),
            until: None,
        });
        let inbox = self.clone();
        let answered = move |answer| {
            let Ok((Answer::Group(GroupAnswer::Partitions { found, next }), range_end)) = answer
            else {
                return done(Err(InboxError::Refused));
            };
            progress.position = next.or(range_end).map_or(Position::End, Position::Queues);
            let mut keys = Vec::from_iter(found.into_iter().map(|(key, _)| key));
            progress.owners.extend(keys.iter().map(|key| key.tenant));
            keys.retain(|key| key.number == 0);
            inbox.settle_queues(keys, progress, done);
        };
        (self.inner.client).query_range(from, query, Box::new(answered));
    }

    /// Gives each of these groups the route and the partitions that its partition 0 asks for.
    fn settle_queues(&self, keys: Vec<PartitionKey>, progress: Reconciliation, done: Stepped) {
        let groups = self.groups();
        let settle: Start<PartitionKey, bool> =
            Arc::new(move |key, done| groups.settle(&key, done));
        let settled = move |all: Vec<bool>| match all.contains(&false) {
            true => done(Err(InboxError::Unknown)),
            false => done(Ok(progress)),
        };
        gather(keys, settle, Box::new(settled));
    }

    /// Removes a route unless its session has the subscription. The stamp alone does not decide: a session that is created
    /// meanwhile is not reconciled, and the clock of its node may be behind.
    fn remove_if_stray(
        &self,
        route: SessionRoute,
        after: Option<TopicFilter>,
        done: Then<Result<bool, InboxError>>,
    ) {
        let session = route.session.clone();
        let key = Prefix::new(&session);
        let query = Query::Subscriptions {
            session,
            incarnation: route.incarnation,
            after,
            limit: PAGE,
        };
        let inbox = self.clone();
        let answered = move |answer| {
            let Ok(Answer::Subscriptions {
                subscriptions,
                last,
                ..
            }) = answer
            else {
                return done(Err(InboxError::Refused));
            };
            if subscriptions.iter().any(|it| it.filter == route.filter) {
                done(Ok(false));
            } else if last.is_some() {
                inbox.remove_if_stray(route, last, done);
            } else {
                inbox.remove_stray(route, done);
            }
        };
        (self.inner.client).query(key.as_bytes(), query, Box::new(answered));
    }

    fn remove_stray(&self, route: SessionRoute, done: Then<Result<bool, InboxError>>) {
        // With the route's own stamp, a SUBSCRIBE that has stored the route again meanwhile wins.
        let as_of = AsOf {
            changed_at: route.stamp,
            known_ms: self.hub().clock.now_ms(),
        };
        let removed = move |result| {
            done(match result {
                Ok(()) => Ok(true),
                Err(RouteError::Late) => Ok(false),
                Err(_) => Err(InboxError::Unknown),
            });
        };
        let end = RouteEnd::of(&route.session, route.incarnation);
        (self.inner.route_repair.routes).remove(&end, route.filter, as_of, Box::new(removed));
    }
}
