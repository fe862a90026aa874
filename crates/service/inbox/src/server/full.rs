//! The sessions for which this node refuses publishers. It learns of one from the reply to an insert, and then asks
//! until the session has room again. So a session exceeds its limits by at most what each node had under way.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ahash::RandomState;
use bifrust_kv::{ExecuteError, Then};
use bifrust_model::{ClientId, SessionKey, TenantNumber};
use hashbrown::{HashMap, HashSet};
use parking_lot::RwLock;

use super::{Hub, Outcome, Task, Tasks};
use crate::store::{CheckRoom, Command, Reply};

/// Milliseconds between two questions about a full session.
const CHECK_EVERY_MS: u64 = 500;

/// Clients, each with the incarnation of its session.
pub(crate) type OfTenant = HashSet<(ClientId, u64), RandomState>;

/// Each entry has one [`Task::CheckRoom`], which removes it.
#[derive(Default)]
pub(crate) struct FullSessions {
    /// Saves publishers the lock while no session is full.
    has_any: AtomicBool,
    by_tenant: RwLock<HashMap<TenantNumber, OfTenant, RandomState>>,
}

impl FullSessions {
    /// Searches the tenant's full sessions, if it has any.
    #[inline]
    pub(crate) fn find<T>(
        &self,
        tenant: TenantNumber,
        search: impl FnOnce(&OfTenant) -> Option<T>,
    ) -> Option<T> {
        if !self.has_any.load(Ordering::Acquire) {
            return None;
        }
        let all = self.by_tenant.read();
        search(all.get(&tenant)?)
    }

    /// Returns whether the session was not known to be full.
    fn add(&self, session: &SessionKey, incarnation: u64) -> bool {
        let mut all = self.by_tenant.write();
        self.has_any.store(true, Ordering::Release);
        (all.entry(session.tenant).or_default()).insert((session.client.clone(), incarnation))
    }

    fn remove(&self, session: SessionKey, incarnation: u64) {
        let mut all = self.by_tenant.write();
        if let Some(of_tenant) = all.get_mut(&session.tenant) {
            of_tenant.remove(&(session.client, incarnation));
            if of_tenant.is_empty() {
                all.remove(&session.tenant);
            }
        }
        self.has_any.store(!all.is_empty(), Ordering::Release);
    }
}

impl Hub {
    /// Notes the full sessions that the reply to an insert names.
    #[inline]
    pub(crate) fn note_full(&self, tenant: TenantNumber, result: &Result<Reply, ExecuteError>) {
        let Ok(sessions) = result.as_ref().map(Reply::full_sessions) else {
            return;
        };

        for (client, incarnation) in sessions {
            let session = SessionKey {
                tenant,
                client: client.clone(),
            };
            if self.full.add(&session, *incarnation) {
                self.check_room_later(session, *incarnation);
            }
        }
    }

    fn check_room_later(&self, session: SessionKey, incarnation: u64) {
        self.note_full_session(session.tenant, &session.client);
        let at_ms = self.clock.now_ms() + CHECK_EVERY_MS;
        self.timer.add_urgent(
            at_ms,
            Task::CheckRoom {
                session,
                incarnation,
            },
        );
    }
}

impl Tasks {
    pub(super) fn check_room(&self, session: SessionKey, incarnation: u64, done: Then<Outcome>) {
        let Some(tenant) = self.hub.tenants.tenant(session.tenant) else {
            done(Outcome::Done);
            return self.hub.full.remove(session, incarnation);
        };
        let command = Command::CheckRoom(CheckRoom {
            session: session.clone(),
            incarnation,
            bounds: self.hub.bounds(&tenant),
        });
        let (hub, key) = (Arc::clone(&self.hub), session.clone());
        let replied = move |result| {
            // First, because the schedule drops a task that is still running.
            done(Outcome::Done);
            match result {
                Ok(Reply::Done) => hub.full.remove(session, incarnation),
                _ => hub.check_room_later(session, incarnation),
            }
        };
        self.execute(&key, command, Box::new(replied));
    }
}
