//! What a persistent session has to do with the automatic queues of its groups.

use std::sync::Arc;

use bifrust_kv::Then;
use bifrust_model::TopicFilter;

use super::Inbox;
use crate::gather::{Start, gather};
use crate::schema::Prefix;
use crate::server::RouteEnd;
use crate::store::{Answer, Query};
use crate::{GroupError, GroupState, InboxError, StoredSession};

/// Subscriptions that are read at a time.
const PAGE: usize = 256;

/// Groups, each with whether the session still subscribes to it.
type Filters = Result<Vec<(TopicFilter, bool)>, InboxError>;

impl Inbox {
    /// The session's share of the messages in the automatic queues of its groups, without those in flight to a connection.
    /// Those that it has left count if no other persistent session subscribes to them.
    pub fn share_of_groups(&self, session: &StoredSession, done: Then<Result<u64, InboxError>>) {
        let (inbox, tenant, client) =
            (self.clone(), session.key.tenant, session.key.client.clone());
        let share: Start<(TopicFilter, bool), Result<u64, InboxError>> =
            Arc::new(move |(filter, is_subscribed), done| {
                let client = client.clone();
                let read = move |state: Result<GroupState, _>| {
                    done(match state {
                        Ok(state)
                            if state.declaration.is_automatic
                                && (is_subscribed || state.subscribers == 0) =>
                        {
                            let absent = state
                                .members
                                .iter()
                                .filter(|it| it.client == client && it.node.is_none());
                            let waiting = state.size.waiting + state.size.withheld;
                            Ok(waiting.div_ceil(state.subscribers.max(1).into())
                                + absent.map(|it| it.lent).sum::<u64>())
                        }
                        Ok(_) | Err(GroupError::NoQueue) => Ok(0),
                        Err(_) => Err(InboxError::Refused),
                    });
                };
                inbox.group(tenant, filter, Box::new(read));
            });
        let found = move |groups| match groups {
            Ok(groups) => gather(
                groups,
                share,
                Box::new(move |shares| done(shares.into_iter().sum())),
            ),
            Err(error) => done(Err(error)),
        };
        self.clone().groups_of(
            RouteEnd::of(&session.key, session.incarnation),
            None,
            Vec::new(),
            Box::new(found),
        );
    }

    /// Tells the queues of the session's groups that its limits have changed.
    pub(super) fn enroll_in_groups(&self, member: RouteEnd, done: Then<Result<(), InboxError>>) {
        let (groups, enrolled) = (self.groups(), member.clone());
        let enroll: Start<(TopicFilter, bool), bool> =
            Arc::new(move |(filter, _), done| groups.enroll(enrolled.clone(), filter, done));
        let found = move |groups| match groups {
            Ok(groups) => {
                let finish = move |all: Vec<bool>| {
                    done(if all.contains(&false) {
                        Err(InboxError::Unknown)
                    } else {
                        Ok(())
                    })
                };
                gather(groups, enroll, Box::new(finish));
            }
            Err(error) => done(Err(error)),
        };
        self.clone()
            .groups_of(member, None, Vec::new(), Box::new(found));
    }

    /// Adds the groups with a queue in which the session is or was a member, from the subscription `after` on.
    fn groups_of(
        self,
        member: RouteEnd,
        after: Option<TopicFilter>,
        mut found: Vec<(TopicFilter, bool)>,
        done: Then<Filters>,
    ) {
        let (session, client) = (member.session(), self.inner.client.clone());
        let prefix = Prefix::new(&session);
        let query = Query::Subscriptions {
            session,
            incarnation: member.incarnation,
            after,
            limit: PAGE,
        };
        let answered = move |answer| {
            let Ok(Answer::Subscriptions {
                leaving,
                last,
                marks,
                ..
            }) = answer
            else {
                return done(Err(InboxError::Refused));
            };
            found.extend(marks.0.seated.into_iter().map(|filter| {
                let is_subscribed = !leaving.contains(&filter);
                (filter, is_subscribed)
            }));
            match last {
                Some(last) => self.groups_of(member, Some(last), found, done),
                None => done(Ok(found)),
            }
        };
        client.query(prefix.as_bytes(), query, Box::new(answered));
    }
}
