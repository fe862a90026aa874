//! Groups of shared subscriptions: joining them, and choosing the members that get a message.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bifrust_model::{Qos, TenantNumber, TopicFilter};
use bytes::Bytes;

use super::joining::Joining;
use super::{Dist, Inner, Unbound};
use crate::schema::route_key::{self, ReceiverKey};
use crate::share::{Group, GroupRoutes, Member, Picks, hash_publisher};
use crate::store::{Answer, Query, RoomQuery};
use crate::{
    Deliverer, Load, MatchError, Matched, MemberId, OnlineGuard, Publication, PublishError,
    QueueNews, QueueObserver, QueueRoute, Receiver, RouteError, Then,
};

impl Dist {
    /// Adds a member's route to the group that `filter` names, unless the group already has `members_max` other
    /// connected members, or ten times as many in all. Members that join at the same moment may exceed these bounds.
    pub fn join_group(
        &self,
        tenant: TenantNumber,
        filter: &TopicFilter,
        receiver: Receiver,
        members_max: usize,
        done: Then<Result<(), RouteError>>,
    ) {
        let prefix = Bytes::from(route_key::prefix(tenant, filter));
        let query = Query::Room(RoomQuery {
            prefix: prefix.clone(),
            key: route_key::encode(tenant, filter, &ReceiverKey::of(&receiver)),
            members_max,
        });
        let (dist, filter) = (self.clone(), filter.clone());
        let position = prefix.slice(size_of::<TenantNumber>()..);
        let answered = move |answer| match answer {
            Ok(Answer::Room(true)) => dist.add_route(tenant, &filter, receiver, done),
            Ok(Answer::Room(false)) => {
                let joining = Joining {
                    dist,
                    tenant,
                    filter,
                    receiver,
                    members_max,
                    counts: (0, 0),
                    done,
                };
                joining.count_from(&position);
            }
            _ => done(Err(RouteError::Unread)),
        };
        self.0.range.ask(&prefix, query, Box::new(answered));
    }

    /// Sets the function that is told when the queue of a group gets or loses its route, on whichever node. Further
    /// calls have no effect.
    pub fn observe_queues(&self, observer: QueueObserver) {
        let _ = self.0.queue_observer.set(observer);
    }

    /// Marks a member as online until the returned value is dropped. Call this before its route is
    /// added.
    pub fn mark_online(&self, tenant: TenantNumber, id: &MemberId) -> OnlineGuard {
        self.0.loads.mark_online(tenant, id, &self.0.online_members)
    }

    /// What this node knows about a member.
    pub fn load_of(&self, tenant: TenantNumber, id: &MemberId) -> Arc<Load> {
        self.0.loads.of(tenant, id)
    }

    /// Delivers a message to a member of the group other than `from`, which ended before it received the message. That
    /// can also be the group's queue. The result is false if there is no other member.
    pub fn pass_on(
        &self,
        publication: Arc<Publication>,
        filter: TopicFilter,
        from: MemberId,
        done: Then<Result<bool, PublishError>>,
    ) {
        let dist = self.clone();
        let tenant = publication.tenant.number;
        let topic = publication.message.topic.clone();
        let known = self.in_memory(&publication);
        let hand_over = move |matched: Result<Arc<Matched>, MatchError>| match matched {
            Ok(matched) => dist.pass_to(&publication, &matched, &filter, &from, done),
            Err(error) => done(Err(error.into())),
        };
        match known {
            Some(matched) => hand_over(Ok(matched)),
            None => self.match_topic(tenant, &topic, Box::new(hand_over)),
        }
    }

    fn pass_to(
        &self,
        publication: &Arc<Publication>,
        matched: &Matched,
        filter: &TopicFilter,
        from: &MemberId,
        done: Then<Result<bool, PublishError>>,
    ) {
        let message = &publication.message;

        let seed = self.0.seed.fetch_add(1, Ordering::Relaxed);
        let group = matched.groups.iter().find(|group| group.filter == *filter);
        let picked = group.and_then(|group| {
            let picked = match from {
                // A partition beyond those of the route is left from a deleted queue, and the present queue takes over.
                MemberId::Queue(number)
                    if group.queue.is_none_or(|it| it.has_partition(*number)) =>
                {
                    group.pick(
                        (hash_publisher(&message.publisher), message.qos),
                        seed,
                        |_| true,
                    )
                }
                _ => group.choose(message, seed, |member| member.id != *from),
            };
            Some((group, group.receiver(picked?)?))
        });
        let Some((group, member)) = picked else {
            return done(Ok(false));
        };
        member.load.add();
        let (only, picks) = group.only(member);
        let done: Then<Result<(), PublishError>> = Box::new(|result| done(result.map(|()| true)));
        match member.id {
            MemberId::Live(_) => self.live().deliver(publication, &only, &picks, done),
            MemberId::Inbox { .. } | MemberId::Queue(_) => {
                self.durable().deliver(publication, &only, &picks, done)
            }
        }
    }

    /// The deliverer for live sessions.
    pub(super) fn live(&self) -> &dyn Deliverer {
        match self.0.deliverers.get() {
            Some(deliverers) => &*deliverers.live,
            None => &Unbound,
        }
    }

    /// Returns the number of groups beyond `groups_max`, and treats those without a queue as full, so that their members learn of
    /// the gap. The deliverer for persistent sessions finds the other ones, which have a queue and no pick.
    #[inline]
    pub fn leave_out(
        &self,
        publication: &Publication,
        matched: &Matched,
        groups_max: usize,
    ) -> usize {
        let groups = matched.groups_left_out(groups_max);
        if !groups.is_empty() && publication.message.qos > Qos::AtMostOnce {
            // The member that is told loses its route, which ends this match. So only a lost notice needs a repetition.
            let second = (publication.message.stamp.millis() / 1_000) as u32;
            if matched.left_out_second.fetch_max(second, Ordering::Relaxed) < second {
                let queues = groups.iter().take_while(|it| it.queue.is_some()).count();
                self.live().leave_out(publication, &groups[queues..]);
            }
        }
        groups.len()
    }

    /// Picks a member of each matching group, of as many groups as the tenant's `MaxGroupFanout`
    /// allows.
    pub(super) fn picks(&self, publication: &Publication, matched: &Matched) -> Picks {
        if matched.groups.is_empty() {
            return Picks::new();
        }
        let max = publication.tenant.settings.load().max_group_fanout as usize;
        let left_out = self.leave_out(publication, matched, max);
        self.0.groups_left_out.add(left_out as u64);
        self.0.dropped.add(left_out as u64);
        if let Some(observe) = self.0.left_out_observer.get().filter(|_| left_out > 0) {
            observe(publication, left_out as u64);
        }
        let seed = self.0.seed.fetch_add(1, Ordering::Relaxed);
        matched.pick_members(&publication.message, seed, max)
    }
}

impl Inner {
    pub(super) fn note_queue(&self, news: QueueNews<'_>) {
        if let Some(observe) = self.queue_observer.get() {
            observe(news);
        }
    }

    /// Adds to each group what this node knows about its members' load. Leaves out live sessions of
    /// earlier incarnations of this node, which have ended.
    pub(super) fn groups(&self, tenant: TenantNumber, found: Vec<GroupRoutes>) -> Vec<Group> {
        let is_over = |id: &MemberId| match id {
            MemberId::Live(live) => live.node.id == self.this.id && live.node != self.this,
            MemberId::Inbox { .. } | MemberId::Queue(_) => false,
        };
        let of_routes = |mut routes: GroupRoutes| {
            let queue = routes
                .members
                .pop_if(|(id, _)| matches!(id, MemberId::Queue(_)));
            let members = routes.members.into_iter();
            let members = members.filter(|(id, _)| !is_over(id)).map(|(id, options)| {
                let load = self.loads.of(tenant, &id);
                Member::new(id, options, load)
            });
            let mut members: Vec<_> = members.collect();
            // It may have the spare capacity of the list that it was made of, which the cache would not count.
            members.shrink_to_fit();
            let mut group = Group::new(routes.filter, members);
            group.queue = queue.map(|(_, options)| QueueRoute::from_options(&options));
            group
        };
        let groups = found.into_iter().map(of_routes);
        let mut groups =
            Vec::from_iter(groups.filter(|it| !it.members.is_empty() || it.is_declared()));
        groups.sort_by_cached_key(Group::precedence);
        groups
    }
}
