//! The members of groups that this node avoids because their queues are full. It learns of one from the reply to an insert,
//! and then asks until the member has room again.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ahash::RandomState;
use bifrust_dist::FullGuard;
use bifrust_kv::Then;
use hashbrown::HashMap;

use super::{Hub, Outcome, RouteEnd, Task, Tasks};
use crate::client::bounds;
use crate::store::{CheckRoom, Command, Reply};

/// Milliseconds between two questions about a member that is making room.
const CHECK_EVERY_MS: u64 = 250;

/// Milliseconds between two questions about an absent or stalled member, whose queue rarely gets shorter. Each question is a command.
const CHECK_RARELY_MS: u64 = 30_000;

/// Each member with the time of the last question about it. Each entry has one [`Task::CheckMember`], which removes it.
#[derive(Default)]
pub(crate) struct FullMembers(Mutex<HashMap<RouteEnd, (FullGuard, u64), RandomState>>);

impl FullMembers {
    fn lock(&self) -> MutexGuard<'_, HashMap<RouteEnd, (FullGuard, u64), RandomState>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether it is time for a question about the member, which then counts as asked.
    fn is_due(&self, member: &RouteEnd, now_ms: u64) -> bool {
        let mut all = self.lock();
        let due = all.get_mut(member).filter(|(guard, asked_ms)| {
            guard.is_making_room() || now_ms >= asked_ms + CHECK_RARELY_MS
        });
        due.map(|(_, asked_ms)| *asked_ms = now_ms).is_some()
    }
}

impl Hub {
    /// Notes a member that the reply to an insert has named as full.
    pub(super) fn note_full_member(&self, member: RouteEnd) {
        let Some(routes) = self.routes.upgrade() else {
            return;
        };
        let mut all = self.full_members.lock();
        if !all.contains_key(&member) {
            let guard = routes.mark_full(&member);
            all.insert(member.clone(), (guard, self.clock.now_ms()));
            self.check_member_later(&member);
        }
    }

    fn check_member_later(&self, member: &RouteEnd) {
        let (session, incarnation) = (member.session(), member.incarnation);
        let at_ms = self.clock.now_ms() + CHECK_EVERY_MS;
        self.timer.add_urgent(
            at_ms,
            Task::CheckMember {
                session,
                incarnation,
            },
        );
    }
}

impl Tasks {
    pub(super) fn check_member(&self, member: RouteEnd, done: Then<Outcome>) {
        let (hub, session) = (Arc::clone(&self.hub), member.session());
        let (tenant, incarnation) = (hub.tenants.tenant(member.tenant), member.incarnation);
        let is_due = hub.full_members.is_due(&member, hub.clock.now_ms());
        let finish = move |has_room: bool| {
            // First, because the schedule drops a task that is still running.
            done(Outcome::Done);
            if has_room {
                hub.full_members.lock().remove(&member);
            } else {
                hub.check_member_later(&member);
            }
        };
        match tenant {
            None => finish(true),
            Some(_) if !is_due => finish(false),
            Some(tenant) => {
                let command = Command::CheckMember(CheckRoom {
                    session: session.clone(),
                    incarnation,
                    bounds: self.hub.timed(bounds(&tenant.settings.load())),
                });
                let replied = move |result| finish(matches!(result, Ok(Reply::Done)));
                self.execute(&session, command, Box::new(replied));
            }
        }
    }
}
