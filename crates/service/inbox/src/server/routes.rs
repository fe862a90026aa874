//! The parts of `bifrust-dist` and `bifrust-registry` that this service needs, as traits for tests.

use std::sync::Arc;

use bifrust_dist::{
    Dist, MatchError, MemberId, Order, Publication, PublishError, QueueObserver, QueueRoute,
    Receiver, RouteError,
};
use bifrust_kv::Then;
use bifrust_model::{
    ClientId, Hlc, SessionKey, Subscription, SubscriptionOptions, Tenant, TenantNumber, TopicFilter,
};
use bifrust_registry::Registry;

use crate::{InboxError, PartitionKey};

/// A session as the receiver of routes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RouteEnd {
    pub(crate) tenant: TenantNumber,
    pub(crate) client: ClientId,
    pub(crate) incarnation: u64,
}

impl RouteEnd {
    pub(crate) fn of(session: &SessionKey, incarnation: u64) -> Self {
        Self {
            tenant: session.tenant,
            client: session.client.clone(),
            incarnation,
        }
    }

    pub(crate) fn member(&self) -> MemberId {
        MemberId::Inbox {
            client: self.client.clone(),
            incarnation: self.incarnation,
        }
    }

    pub(crate) fn session(&self) -> SessionKey {
        SessionKey {
            tenant: self.tenant,
            client: self.client.clone(),
        }
    }
}

/// Changes routes. Of two changes of a route, the one with the later `as_of` wins.
pub(crate) trait Routes: Send + Sync {
    /// Whether the route exists with these options. Reads it unless it is in memory.
    fn find(&self, end: &RouteEnd, subscription: &Subscription, done: Then<bool>);

    fn add(
        &self,
        end: &RouteEnd,
        subscription: &Subscription,
        as_of: Hlc,
        done: Then<Result<(), RouteError>>,
    );

    /// Adds a member to a group, unless the group already has `members_max` other members.
    fn join(
        &self,
        end: &RouteEnd,
        subscription: &Subscription,
        as_of: Hlc,
        members_max: usize,
        done: Then<Result<(), RouteError>>,
    );

    fn remove(
        &self,
        end: &RouteEnd,
        filter: &TopicFilter,
        as_of: Hlc,
        done: Then<Result<(), RouteError>>,
    );

    /// Passes a message that an ended session or queue did not receive to another member of its group. The
    /// result is false if there is no other member.
    fn pass_on(
        &self,
        from: MemberId,
        publication: Arc<Publication>,
        group: TopicFilter,
        done: Then<Result<bool, InboxError>>,
    );

    /// Reads the members of a group.
    fn members(&self, group: &PartitionKey, done: Then<Result<Vec<MemberId>, MatchError>>);

    /// Whether this route to a group's queue is known to exist, without a read.
    fn has_queue(&self, group: &PartitionKey, route: QueueRoute) -> bool;

    /// Adds the route to a group's queue, or removes it if there is no `route`.
    fn set_queue(
        &self,
        group: &PartitionKey,
        route: Option<QueueRoute>,
        as_of: Hlc,
        done: Then<Result<(), RouteError>>,
    );

    /// See [`Dist::observe_queues`].
    fn observe_queues(&self, observer: QueueObserver);
}

/// Finds tenants by number.
pub(crate) trait Tenants: Send + Sync {
    fn tenant(&self, number: TenantNumber) -> Option<Arc<Tenant>>;

    /// See [`Registry::cluster_version`].
    fn cluster_version(&self) -> u16 {
        bifrust_versions::CURRENT
    }
}

impl Tenants for Registry {
    fn tenant(&self, number: TenantNumber) -> Option<Arc<Tenant>> {
        self.by_number(number)
    }

    fn cluster_version(&self) -> u16 {
        Self::cluster_version(self)
    }
}

impl Routes for Dist {
    fn find(&self, end: &RouteEnd, subscription: &Subscription, done: Then<bool>) {
        let receiver = receiver(end, subscription.options, Hlc::default());
        self.find_route(end.tenant, &subscription.filter, &receiver, done);
    }

    fn add(
        &self,
        end: &RouteEnd,
        subscription: &Subscription,
        as_of: Hlc,
        done: Then<Result<(), RouteError>>,
    ) {
        let receiver = receiver(end, subscription.options, as_of);
        self.add_route(end.tenant, &subscription.filter, receiver, done);
    }

    fn join(
        &self,
        end: &RouteEnd,
        subscription: &Subscription,
        as_of: Hlc,
        members_max: usize,
        done: Then<Result<(), RouteError>>,
    ) {
        let receiver = receiver(end, subscription.options, as_of);
        self.join_group(
            end.tenant,
            &subscription.filter,
            receiver,
            members_max,
            done,
        );
    }

    fn remove(
        &self,
        end: &RouteEnd,
        filter: &TopicFilter,
        as_of: Hlc,
        done: Then<Result<(), RouteError>>,
    ) {
        let receiver = receiver(end, SubscriptionOptions::default(), as_of);
        self.remove_route(end.tenant, filter, receiver, done);
    }

    fn pass_on(
        &self,
        from: MemberId,
        publication: Arc<Publication>,
        group: TopicFilter,
        done: Then<Result<bool, InboxError>>,
    ) {
        let done = Box::new(move |result: Result<bool, PublishError>| {
            done(result.map_err(|error| match error {
                PublishError::Refused => InboxError::Refused,
                PublishError::Unknown => InboxError::Unknown,
            }));
        });
        Self::pass_on(self, publication, group, from, done);
    }

    fn members(&self, group: &PartitionKey, done: Then<Result<Vec<MemberId>, MatchError>>) {
        self.members_of_group(group.tenant, &group.filter, done);
    }

    fn has_queue(&self, group: &PartitionKey, route: QueueRoute) -> bool {
        self.has_route(
            group.tenant,
            &group.filter,
            &Receiver::Queue {
                route,
                as_of: Hlc::default(),
            },
        )
    }

    fn set_queue(
        &self,
        group: &PartitionKey,
        route: Option<QueueRoute>,
        as_of: Hlc,
        done: Then<Result<(), RouteError>>,
    ) {
        let change = if route.is_some() {
            Self::add_route
        } else {
            Self::remove_route
        };
        let route = route.unwrap_or_else(|| QueueRoute::new(1, Order::None));
        change(
            self,
            group.tenant,
            &group.filter,
            Receiver::Queue { route, as_of },
            done,
        );
    }

    fn observe_queues(&self, observer: QueueObserver) {
        Self::observe_queues(self, observer);
    }
}

fn receiver(end: &RouteEnd, options: SubscriptionOptions, as_of: Hlc) -> Receiver {
    Receiver::Inbox {
        client: end.client.clone(),
        incarnation: end.incarnation,
        options,
        as_of,
    }
}
