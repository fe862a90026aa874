//! Passes messages of shared subscriptions from an ended session or queue to other members of the group.

use std::sync::Arc;

use ahash::RandomState;
use bifrust_dist::{MemberId, Publication};
use bifrust_kv::Then;
use bifrust_model::{Expiry, Hlc, Message, Qos, SessionKey, Tenant, TopicFilter};
use hashbrown::HashMap;
use parking_lot::MutexGuard;

use super::tasks::{SWEEP_ROWS, Tasks};
use super::{Hub, Outcome, RouteEnd};
use crate::gather::{Start, gather};
use crate::schema::{Entry, Prefix};
use crate::store::group::Cause;
use crate::store::{Answer, Query};
use crate::{InboxError, PartitionKey};

/// Most messages that are passed on at once because their member had ended before they were queued.
const PASSING_ON_MAX: usize = 16_384;

/// One cleanup step passes on messages of at most this many bytes, or a single larger one.
const PASSED_BYTES_MAX: usize = 512 << 10;

/// How often a message may come back to one ended member. The routes of ended members stay for a moment, and two of
/// them would pass a message back and forth.
const VISITS_MAX: u8 = 8;

/// The messages that are passed on because their member had ended before they were queued.
#[derive(Default)]
pub(crate) struct PassingOn {
    under_way: usize,
    /// By member and stamp of the message. Emptied when it is full.
    visits: HashMap<(RouteEnd, Hlc), u8, RandomState>,
}

impl PassingOn {
    /// Counts a message as under way. Returns whether it may be passed on.
    fn begin(&mut self, member: &RouteEnd, stamp: Hlc) -> bool {
        if self.visits.len() >= PASSING_ON_MAX {
            self.visits = HashMap::default();
        }
        let visits = self.visits.entry((member.clone(), stamp)).or_default();
        *visits = visits.saturating_add(1);
        self.under_way += 1;
        *visits <= VISITS_MAX && self.under_way <= PASSING_ON_MAX
    }
}

impl Hub {
    fn passing_on(&self) -> MutexGuard<'_, PassingOn> {
        self.passing_on.lock()
    }

    /// Passes on a message whose member had ended when it was to be queued. Its publisher may repeat a message of
    /// QoS 2, so that one is dropped: two members could get it.
    pub(super) fn member_ended(
        self: &Arc<Self>,
        member: &RouteEnd,
        message: Arc<Message>,
        group: TopicFilter,
    ) {
        let Some(tenant) = self.tenants.tenant(member.tenant) else {
            return;
        };
        let (hub, filter) = (self.clone(), group.clone());
        let may_pass =
            self.passing_on().begin(member, message.stamp) && message.qos < Qos::ExactlyOnce;
        let publication = publication(&tenant, &message);
        let passed = move |passed: Result<bool, InboxError>| {
            hub.passing_on().under_way -= 1;
            if passed != Ok(true) {
                hub.unfinished(&tenant, &message, &filter, "its member's session has ended");
            }
        };
        match self.routes.upgrade().filter(|_| may_pass) {
            Some(routes) => routes.pass_on(member.member(), publication, group, Box::new(passed)),
            None => passed(Ok(false)),
        }
    }

    /// Passes a message to a member, because it was routed to a queue that has ended.
    pub(super) fn queue_ended(self: &Arc<Self>, key: PartitionKey, message: Arc<Message>) {
        let (Some(tenant), Some(routes)) = (self.tenants.tenant(key.tenant), self.routes.upgrade())
        else {
            return;
        };
        let (hub, from, filter) = (
            self.clone(),
            MemberId::Queue(key.number),
            key.filter.clone(),
        );
        let may_pass = {
            let mut passing_on = self.passing_on();
            passing_on.under_way += 1;
            passing_on.under_way <= PASSING_ON_MAX
        };
        let publication = publication(&tenant, &message);
        let passed = move |passed: Result<bool, InboxError>| {
            hub.passing_on().under_way -= 1;
            if passed != Ok(true) {
                hub.dropped_by_group(
                    &key,
                    Cause::Abandoned,
                    1,
                    Some((message.topic.clone(), message.qos)),
                );
            }
        };
        match may_pass {
            true => routes.pass_on(from, publication, filter, Box::new(passed)),
            false => passed(Ok(false)),
        }
    }
}

fn publication(tenant: &Arc<Tenant>, message: &Message) -> Arc<Publication> {
    Arc::new(Publication {
        tenant: tenant.clone(),
        message: message.clone(),
        key: None,
        chain: None,
    })
}

impl Tasks {
    /// Passes on the messages that the next cleanup step deletes, then runs this step. After a
    /// crash in between, the messages are passed on again, which QoS 1 allows.
    pub(super) fn pass_entries_on(
        &self,
        session: SessionKey,
        incarnation: u64,
        filters: Vec<TopicFilter>,
        done: Then<Outcome>,
    ) {
        let tasks = self.clone();
        let key = Prefix::new(&session);
        let query = Query::Shared {
            session: session.clone(),
            incarnation,
            limit: SWEEP_ROWS as usize,
            bytes_max: PASSED_BYTES_MAX,
        };
        let found = move |answer| {
            let Ok(Answer::Shared { entries, cut_after }) = answer else {
                return done(Outcome::Failed);
            };
            let rows = Some(cut_after.0).filter(|it| *it > 0).unwrap_or(SWEEP_ROWS);
            if entries.is_empty() {
                return tasks.sweep_rows(session, incarnation, filters, rows, done);
            }
            let Some(tenant) = tasks.hub.tenants.tenant(session.tenant) else {
                return done(Outcome::Failed);
            };
            let end = RouteEnd::of(&session, incarnation);
            let pass_on = tasks.passing_on(&tenant, end);
            let passed = move |results: Vec<Result<(), InboxError>>| {
                if results.iter().any(Result::is_err) {
                    return done(Outcome::Failed);
                }
                tasks.sweep_rows(session, incarnation, filters, rows, done);
            };
            gather(entries, pass_on, Box::new(passed));
        };
        self.client.query(key.as_bytes(), query, Box::new(found));
    }

    fn passing_on(
        &self,
        tenant: &Arc<Tenant>,
        end: RouteEnd,
    ) -> Start<Entry, Result<(), InboxError>> {
        let (hub, routes, tenant) = (
            self.hub.clone(),
            self.route_repair.routes.clone(),
            tenant.clone(),
        );
        Arc::new(move |entry: Entry, done: Then<Result<(), InboxError>>| {
            let Some(group) = entry.header.group else {
                return done(Ok(()));
            };
            let message = entry.message;
            if message.expiry(hub.clock.now_ms()) == Expiry::Expired {
                hub.expired_in_group(&tenant, &message);
                return done(Ok(()));
            }
            if entry.header.qos == Qos::ExactlyOnce {
                // The client may already have received it, so no other member may get it
                // (MQTT-4.8.2-5).
                hub.unfinished(&tenant, &message, &group, "its member's session has ended");
                return done(Ok(()));
            }
            let publication = publication(&tenant, &message);
            let (hub, tenant, filter) = (hub.clone(), tenant.clone(), group.clone());
            let passed = Box::new(move |passed: Result<bool, InboxError>| {
                if passed == Ok(false) {
                    hub.unfinished(&tenant, &message, &filter, "no other member is left");
                }
                done(passed.map(|_| ()));
            });
            routes.pass_on(&end, publication, group, passed);
        })
    }
}
