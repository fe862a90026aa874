//! Limits the number of route changes in flight. When hundreds of sessions subscribe at once, they
//! need more changes than the range of routes can queue. Without this limit, some clients would get
//! an error.

use std::sync::Arc;

use bifrust_dist::{Publication, RouteCalls, RouteError};
use bifrust_fair_queue::Weights;
use bifrust_kv::Then;
use bifrust_model::{Hlc, Subscription, TenantNumber, TopicFilter};
use parking_lot::{Mutex, MutexGuard};

use super::{Hub, RouteEnd, Routes, Task};
use crate::InboxError;

/// Persistent sessions may use one of this many equal shares of the route changes in flight. One
/// sync completes thousands of them, so a larger share would not be faster.
const CALLERS: usize = 4;

/// Changes of routes that are older are not sent any more, in milliseconds. Records of removed routes
/// are kept for 60 s, and a change that arrives after that could bring a removed route back.
const LATE_MS: u64 = 40_000;

/// Pause before a tenant continues after all its calls were refused, in milliseconds.
const RETRY_MS: u64 = 100;

/// Access to the routes with a limited number of calls in flight. Each session has a bounded number
/// of calls waiting here.
#[derive(Clone)]
pub(crate) struct RouteLimit(Arc<Inner>);

struct Inner {
    routes: Arc<dyn Routes>,
    hub: Arc<Hub>,
    state: Mutex<State>,
}

struct State {
    calls: RouteCalls<Box<Call>>,
    /// Whether a thread is sending calls. Others then leave their calls to it. A call may be
    /// answered before it returns, so answers never start calls themselves: the stack would grow
    /// with the number of waiting calls.
    is_calling: bool,
}

struct Call {
    end: RouteEnd,
    change: Change,
    as_of: AsOf,
    done: Then<Result<(), RouteError>>,
}

/// The state of a session's subscriptions that a change of its routes comes from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AsOf {
    /// The stamp of the latest change of the subscriptions. A node that stands still may send its
    /// changes of routes after another node has changed the subscriptions again; then the later
    /// stamp wins.
    pub(crate) changed_at: Hlc,
    /// When this was still the latest change, in milliseconds of the node's time.
    pub(crate) known_ms: u64,
}

impl AsOf {
    /// For a change of the subscriptions with this stamp.
    pub(crate) fn change(stamp: Hlc) -> Self {
        Self {
            changed_at: stamp,
            known_ms: stamp.millis(),
        }
    }
}

enum Change {
    Add(Subscription),
    Join(Subscription, usize),
    Remove(TopicFilter),
}

impl RouteLimit {
    pub(crate) fn new(routes: Arc<dyn Routes>, hub: Arc<Hub>, weights: Weights) -> Self {
        let state = Mutex::new(State {
            calls: RouteCalls::new(CALLERS, weights),
            is_calling: false,
        });
        Self(Arc::new(Inner { routes, hub, state }))
    }

    pub(crate) fn add(
        &self,
        end: &RouteEnd,
        subscription: Subscription,
        as_of: AsOf,
        done: Then<Result<(), RouteError>>,
    ) {
        self.add_call(end, Change::Add(subscription), as_of, done);
    }

    pub(crate) fn join(
        &self,
        end: &RouteEnd,
        subscription: Subscription,
        as_of: AsOf,
        members_max: usize,
        done: Then<Result<(), RouteError>>,
    ) {
        let change = Change::Join(subscription, members_max);
        self.add_call(end, change, as_of, done);
    }

    pub(crate) fn remove(
        &self,
        end: &RouteEnd,
        filter: TopicFilter,
        as_of: AsOf,
        done: Then<Result<(), RouteError>>,
    ) {
        self.add_call(end, Change::Remove(filter), as_of, done);
    }

    /// See [`Routes::pass_on`].
    pub(crate) fn pass_on(
        &self,
        end: &RouteEnd,
        publication: Arc<Publication>,
        group: TopicFilter,
        done: Then<Result<bool, InboxError>>,
    ) {
        self.0
            .routes
            .pass_on(end.member(), publication, group, done);
    }

    /// Lets a tenant continue that waited after its calls were refused.
    pub(crate) fn wake(&self, tenant: TenantNumber) {
        self.lock().calls.wake(tenant);
        self.call();
    }

    fn add_call(
        &self,
        end: &RouteEnd,
        change: Change,
        as_of: AsOf,
        done: Then<Result<(), RouteError>>,
    ) {
        let call = Call {
            end: end.clone(),
            change,
            as_of,
            done,
        };
        self.lock().calls.add(end.tenant, Box::new(call));
        self.call();
    }

    /// Sends calls until the limit is reached.
    fn call(&self) {
        if std::mem::replace(&mut self.lock().is_calling, true) {
            return;
        }
        loop {
            let next = {
                let mut state = self.lock();
                let next = state.calls.begin();
                state.is_calling = next.is_some();
                next
            };
            let Some((tenant, call)) = next else {
                return;
            };
            self.make(tenant, call);
        }
    }

    fn make(&self, tenant: TenantNumber, call: Box<Call>) {
        if self.0.hub.clock.now_ms() > call.as_of.known_ms.saturating_add(LATE_MS) {
            self.lock().calls.ended(tenant);
            // An earlier attempt may have changed the route.
            return (call.done)(Err(RouteError::Unknown));
        }
        let (end, as_of, routes) = (call.end.clone(), call.as_of.changed_at, &self.0.routes);
        let route_limit = self.clone();
        match &call.change {
            Change::Add(subscription) => {
                let subscription = subscription.clone();
                let done = Box::new(move |result| route_limit.answered(tenant, call, result));
                routes.add(&end, &subscription, as_of, done);
            }
            Change::Join(subscription, members_max) => {
                let (subscription, max) = (subscription.clone(), *members_max);
                let done = Box::new(move |result| route_limit.answered(tenant, call, result));
                routes.join(&end, &subscription, as_of, max, done);
            }
            Change::Remove(filter) => {
                let filter = filter.clone();
                let done = Box::new(move |result| route_limit.answered(tenant, call, result));
                routes.remove(&end, &filter, as_of, done);
            }
        }
    }

    fn answered(&self, tenant: TenantNumber, call: Box<Call>, result: Result<(), RouteError>) {
        if result.is_err_and(RouteError::is_temporary) {
            if self.lock().calls.refused(tenant, call) {
                let hub = &self.0.hub;
                let at_ms = hub.clock.now_ms() + RETRY_MS;
                hub.timer.add(at_ms, Task::CallRoutes { tenant });
            }
            return;
        }
        self.lock().calls.ended(tenant);
        (call.done)(result);
        self.call();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }
}
