//! Repairs the routes of sessions. The rows of the subscriptions say which routes must exist and
//! which must not.

use std::sync::Arc;

use bifrust_dist::RouteError;
use bifrust_kv::{Ack, Client, Clock, ExecuteError, Then};
use bifrust_model::{Hlc, Subscription, TopicFilter};

use super::{AsOf, RouteEnd, RouteLimit, RouteLocks};
use crate::gather::{Start, gather};
use crate::schema::Prefix;
use crate::store::{Answer, Command, ConfirmRoutes, Query, Reply, RouteChange, Store};

/// Subscriptions read per page.
const PAGE: usize = 256;

/// Repairs routes, with at most one change of a session's routes at a time.
#[derive(Clone)]
pub(crate) struct RouteRepair {
    pub(crate) clock: Clock,
    pub(crate) client: Client<Store>,
    pub(crate) routes: RouteLimit,
    pub(crate) locks: RouteLocks,
}

/// A repair in progress.
struct Repairing {
    route_repair: RouteRepair,
    end: RouteEnd,
    changed_at: u64,
    /// Number of the latest connection, which is a stamp.
    epoch: u64,
    /// Ended subscriptions whose routes were removed by this repair.
    gone: Vec<TopicFilter>,
    done: Then<bool>,
}

/// What the row of a subscription demands of its route.
enum Wanted {
    There(Subscription),
    Gone(TopicFilter),
}

impl RouteRepair {
    /// Adds all routes that must exist, and removes those of ended subscriptions. Repeating this is
    /// harmless. The result says whether all routes now agree with the rows.
    pub(crate) fn repair(&self, end: RouteEnd, done: Then<bool>) {
        let route_repair = self.clone();
        self.locks.take(end.clone(), move |lock| {
            let done = Box::new(move |agrees| {
                done(agrees);
                drop(lock); // Allows the next change of this session.
            });
            route_repair.find_change(end, done);
        });
    }

    fn find_change(self, end: RouteEnd, done: Then<bool>) {
        let session = end.session();
        let key = Prefix::new(&session);
        let client = self.client.clone();
        let found = move |answer| match answer {
            Ok(Answer::RouteChange(Some(RouteChange {
                incarnation,
                changed_at,
                epoch,
            }))) if incarnation == end.incarnation => {
                let repairing = Repairing {
                    route_repair: self,
                    end,
                    changed_at,
                    epoch,
                    gone: Vec::new(),
                    done,
                };
                repairing.after(None);
            }
            Ok(Answer::RouteChange(_)) => done(true), // Ended; its sweep removes the routes.
            _ => done(false),
        };
        client.query(key.as_bytes(), Query::RouteChange(session), Box::new(found));
    }
}

impl Repairing {
    /// Continues with the subscriptions after the given filter.
    fn after(self, after: Option<TopicFilter>) {
        let session = self.end.session();
        let key = Prefix::new(&session);
        let query = Query::Subscriptions {
            session,
            incarnation: self.end.incarnation,
            after,
            limit: PAGE,
        };
        let client = self.route_repair.client.clone();
        let as_of = AsOf {
            changed_at: match self.changed_at {
                // Not known: the row has lost it when the client connected again. The change was earlier.
                0 => Hlc(self.epoch),
                changed_at => Hlc(changed_at),
            },
            known_ms: self.route_repair.clock.now_ms(),
        };
        let found = move |answer| match answer {
            Ok(Answer::Subscriptions {
                subscriptions,
                leaving,
                last,
                ..
            }) => self.settle(as_of, subscriptions, leaving, last),
            _ => (self.done)(false),
        };
        client.query(key.as_bytes(), query, Box::new(found));
    }

    fn settle(
        mut self,
        as_of: AsOf,
        subscriptions: Vec<Subscription>,
        leaving: Vec<TopicFilter>,
        last: Option<TopicFilter>,
    ) {
        let there = subscriptions.into_iter().map(Wanted::There);
        let gone = leaving.iter().cloned().map(Wanted::Gone);
        let wanted: Vec<Wanted> = there.chain(gone).collect();
        let (routes, end) = (self.route_repair.routes.clone(), self.end.clone());
        let settle: Start<Wanted, Result<(), RouteError>> =
            Arc::new(move |wanted, done| match wanted {
                Wanted::There(subscription) => routes.add(&end, subscription, as_of, done),
                Wanted::Gone(filter) => routes.remove(&end, filter, as_of, done),
            });
        let settled = move |results: Vec<Result<(), RouteError>>| {
            if results.iter().any(Result::is_err) {
                return (self.done)(false);
            }
            self.gone.extend(leaving);
            match last {
                Some(last) => self.after(Some(last)),
                None => self.confirm(),
            }
        };
        gather(wanted, settle, Box::new(settled));
    }

    fn confirm(self) {
        let session = self.end.session();
        let key = Prefix::new(&session);
        let lane = session.tenant;
        let command = Command::ConfirmRoutes(ConfirmRoutes {
            session,
            incarnation: self.end.incarnation,
            changed_at: self.changed_at,
            gone: self.gone,
        });
        let done = self.done;
        let confirmed = move |result: Result<Reply, ExecuteError>| done(result.is_ok());
        let client = self.route_repair.client;
        client.execute(
            lane,
            key.as_bytes(),
            command,
            Ack::Durable,
            Box::new(confirmed),
        );
    }
}
