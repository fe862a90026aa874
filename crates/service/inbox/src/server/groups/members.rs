//! Tells the queue of a group about its persistent members. The first one creates the queue of a group that is not declared.
//!
//! The rows of the session are the truth, and each call reads them anew. A [review](super::review) repairs what a crash or
//! an overtaken call has left wrong.

use std::sync::Arc;

use bifrust_dist::MemberId;
use bifrust_kv::{Ack, Then};
use bifrust_model::{Hlc, Qos, SessionKey, TopicFilter};

use super::Groups;
use crate::gather::{Start, gather};
use crate::schema::Prefix;
use crate::server::{Hub, RouteEnd, Task};
use crate::store::group::{
    Action, GroupAnswer, GroupQuery, GroupReply, MemberRow, MemberSession, Membership,
};
use crate::store::{Answer, Command, MarkMember, Query};
use crate::{PartitionKey, SeatKey};

/// Up to this many nodes, every node has a replica of every range, and further partitions would spread little work.
const NODES_OF_ONE_PARTITION: usize = 3;

/// Each member has a seat in each partition.
const PARTITIONS_MAX: usize = 16;

impl Hub {
    /// Tells the queue of a group about a change of a session, without waiting.
    pub(crate) fn enroll_soon(&self, member: &RouteEnd, filter: &TopicFilter) {
        self.timer.add_now(Task::enroll(member, filter.clone()));
    }

    /// Number of partitions of a new automatic queue.
    pub(crate) fn automatic_partitions(&self) -> u8 {
        match self.others.get().map_or(1, |others| others.storing()) {
            ..=NODES_OF_ONE_PARTITION => 1,
            nodes => nodes.min(PARTITIONS_MAX) as u8,
        }
    }

    /// `None` if this node has not read the tenant's settings yet, as shortly after its start.
    fn membership(&self, member: &RouteEnd, session: Option<MemberSession>) -> Option<Membership> {
        let Some(session) = session else {
            return Some(Membership::Ended);
        };
        let Some(options) = session.options.filter(|it| it.qos > Qos::AtMostOnce) else {
            return Some(Membership::Unsubscribed);
        };
        let tenant = self.tenants.tenant(member.tenant)?;
        let (own, none) = (session.limits, crate::Declaration::MEMBER_MAX);
        let (messages, bytes) = self.chosen_limits(&tenant.settings.load());
        Some(Membership::Subscribed(MemberRow {
            options,
            messages: own.messages.or(messages).map_or(none, u64::from),
            bytes: own.bytes.or(bytes).unwrap_or(none).min(none),
            refuses_publishers: own.refuses_publishers,
            left_at: None,
        }))
    }
}

/// Why a queue is told about a member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Occasion {
    Change,
    /// The caller gives a new queue its route and its further partitions.
    Unsettled,
    /// An UNSUBSCRIBE with this stamp. The removal of its route has moved the clocks of all publishers past that stamp, so
    /// the backlog that the member may still take has no message from after the UNSUBACK (guarantee C2).
    Unsubscribe(Hlc),
}

impl Groups {
    /// The result says whether the queue knows the session's state, and publishers know the queue.
    pub(crate) fn enroll(&self, member: RouteEnd, filter: TopicFilter, done: Then<bool>) {
        let occasion = Occasion::Change;
        (self.clone()).enroll_unless(member, filter, occasion, |found, _| Some(found), done);
    }

    /// Like [`Self::enroll`], but the caller has to [settle](Self::settle) the queue. Many members that settle one queue
    /// at once make each other fail.
    pub(crate) fn enroll_unsettled(&self, member: RouteEnd, filter: TopicFilter, done: Then<bool>) {
        let occasion = Occasion::Unsettled;
        (self.clone()).enroll_unless(member, filter, occasion, |found, _| Some(found), done);
    }

    /// Tells the queue about each persistent session that has a route to the group. A declared queue may lack the rows of
    /// members from old data.
    pub(crate) fn enroll_all(&self, first: &PartitionKey, done: Then<bool>) {
        let Some(routes) = self.hub.routes.upgrade() else {
            return done(false);
        };
        let (groups, key) = (self.clone(), first.clone());
        let enroll: Start<MemberId, bool> = Arc::new(move |member, done| match member {
            MemberId::Inbox {
                client,
                incarnation,
            } => {
                let member = RouteEnd {
                    tenant: key.tenant,
                    client,
                    incarnation,
                };
                groups.enroll(member, key.filter.clone(), done);
            }
            MemberId::Live(_) | MemberId::Queue(_) => done(true),
        });
        let read = move |members: Result<Vec<MemberId>, _>| match members {
            Ok(members) => gather(
                members,
                enroll,
                Box::new(move |all| done(!all.contains(&false))),
            ),
            Err(_) => done(false),
        };
        routes.members(first, Box::new(read));
    }

    /// Follows an UNSUBSCRIBE with this stamp. Calls `done` after one attempt, and leaves further ones to the schedule.
    pub(crate) fn enroll_left(
        &self,
        member: RouteEnd,
        filter: TopicFilter,
        stamp: Hlc,
        done: Then<()>,
    ) {
        let (hub, again) = (self.hub.clone(), Task::enroll(&member, filter.clone()));
        let enrolled = move |is_done: bool| {
            if !is_done {
                hub.timer.add_now(again);
            }
            done(());
        };
        let (occasion, done) = (Occasion::Unsubscribe(stamp), Box::new(enrolled));
        (self.clone()).enroll_unless(member, filter, occasion, |found, _| Some(found), done);
    }

    /// Like [`Self::enroll`], but `revise` can change the membership, or leave the queue as it is.
    pub(super) fn enroll_unless(
        self,
        member: RouteEnd,
        filter: TopicFilter,
        occasion: Occasion,
        revise: impl FnOnce(Membership, Option<MemberSession>) -> Option<Membership> + Send + 'static,
        done: Then<bool>,
    ) {
        let (session, client) = (member.session(), self.client.clone());
        let prefix = Prefix::new(&session);
        let query = GroupQuery::Session {
            session,
            incarnation: member.incarnation,
            filter: filter.clone(),
        };
        let answered = move |answer| {
            let Ok(Answer::Group(GroupAnswer::Session(session))) = answer else {
                return done(false);
            };
            let Some(found) = self.hub.membership(&member, session) else {
                return done(false);
            };
            let Some(membership) = revise(found, session) else {
                return done(true);
            };
            let key = PartitionKey::first(member.tenant, filter);
            if !matches!(membership, Membership::Subscribed(_))
                || session.is_some_and(|it| it.is_marked)
            {
                return self.store_membership(key, member, membership, occasion, done);
            }
            let (groups, session, filter, incarnation) = (
                self.clone(),
                member.session(),
                key.filter.clone(),
                member.incarnation,
            );
            let marked = move |is_done| match is_done {
                true => self.store_membership(key, member, membership, occasion, done),
                false => done(false),
            };
            groups.mark(session, incarnation, filter, Box::new(marked));
        };
        client.query(prefix.as_bytes(), Query::Group(query), Box::new(answered));
    }

    fn mark(&self, session: SessionKey, incarnation: u64, filter: TopicFilter, done: Then<bool>) {
        let (tenant, prefix) = (session.tenant, Prefix::new(&session));
        let command = Command::MarkMember(MarkMember {
            session,
            incarnation,
            filter,
        });
        let replied = Box::new(move |result: Result<_, _>| done(result.is_ok()));
        self.client
            .execute(tenant, prefix.as_bytes(), command, Ack::Durable, replied);
    }

    fn store_membership(
        self,
        key: PartitionKey,
        member: RouteEnd,
        membership: Membership,
        occasion: Occasion,
        done: Then<bool>,
    ) {
        let stamp = match (occasion, membership) {
            (Occasion::Unsubscribe(stamp), Membership::Unsubscribed) => stamp,
            _ => self.hub.clock.stamp(),
        };
        let action = Action::Enroll {
            member: SeatKey {
                incarnation: member.incarnation,
                client: member.client,
            },
            membership,
            partitions: self.hub.automatic_partitions(),
            stamp: stamp.0,
        };
        let (groups, first) = (self.clone(), key.clone());
        let replied = move |reply| match reply {
            Ok(GroupReply::Enrolled {
                declaration,
                is_changed,
            }) if occasion != Occasion::Unsettled => {
                let is_subscribed = matches!(membership, Membership::Subscribed(_));
                if is_changed
                    || is_subscribed
                        && declaration.is_automatic
                        && !self.is_routed(&key, declaration.route())
                {
                    self.settle(&key, done);
                } else {
                    done(true);
                }
            }
            reply => done(reply.is_ok()),
        };
        groups.execute(&first, action, Box::new(replied));
    }
}
