//! Ends the stored sessions of users that were removed from the registry. The node that leads the registry's range does
//! this. Nothing about it is stored: a session that it misses expires as usual, and a later user of the name gets only
//! those of its messages that the new rules allow. The sessions of a pruned user stay as long as its mark does.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_inbox::{Inbox, Sessions, StoredSession};
use bifrust_kv::Clock;
use bifrust_model::{Hlc, Tenant, TenantName};
use bifrust_providers::PasswordAuth;
use bifrust_registry::{Mark, Registry};
use bifrust_threads::JobStatus;
use parking_lot::{Mutex, MutexGuard};

use super::deletions::{Failure, ask};

/// Interval between two looks for new removals.
const INTERVAL: Duration = Duration::from_millis(100);

/// Pause after a round. Within it, all nodes have disconnected the clients of a removed user.
const PAUSE: Duration = Duration::from_secs(1);

/// A removal is done after a round that begins this late and finds no connection of the user.
const SETTLED_AFTER: Duration = Duration::from_secs(2);

/// A node gives up after this time. Until then it may become the leader.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// Maximum number of a tenant's removals that wait.
const WAITING_MAX: usize = 200_000;

#[derive(Clone, Copy)]
struct Removal {
    stamp: Hlc,
    since: Instant,
}

/// By the name of the user.
type Removals = HashMap<String, Removal>;

/// The removals that this node has learnt of. Clones share them.
#[derive(Clone)]
pub(crate) struct RemovedUsers {
    waiting: Arc<Mutex<HashMap<TenantName, Removals>>>,
    clock: Clock,
}

impl RemovedUsers {
    pub(crate) fn new(clock: Clock) -> Self {
        let waiting = Arc::default();
        Self { waiting, clock }
    }

    pub(super) fn add(&self, tenant: TenantName, user: String) {
        let (stamp, since) = (self.clock.stamp(), Instant::now());
        let mut waiting = self.waiting();
        let removals = waiting.entry(tenant).or_default();
        if removals.len() < WAITING_MAX {
            removals.insert(user, Removal { stamp, since });
        }
    }

    pub(crate) async fn run(self, registry: Registry, inbox: Inbox, passwords: Arc<PasswordAuth>) {
        let status = JobStatus::new("ending the sessions of removed users");
        loop {
            let (all, mut result) = (std::mem::take(&mut *self.waiting()), Ok(()));
            let pause = if all.is_empty() { INTERVAL } else { PAUSE };
            for (name, mut removals) in all {
                let Some(tenant) = registry.known(&name) else {
                    continue;
                };
                removals.retain(|user, _| {
                    !registry.has_mark(&Mark::KeptSessions(name.clone(), user.clone()))
                });
                let begun = Instant::now();
                if !removals.is_empty() && registry.is_leader() {
                    match end_sessions(&inbox, &passwords, tenant, removals.clone()).await {
                        Ok(true) => removals.retain(|_, it| begun < it.since + SETTLED_AFTER),
                        Ok(false) => {}
                        Err(error) => {
                            tracing::warn!(tenant = %name, %error, "could not end the sessions of removed users; trying again");
                            result = Err(error);
                        }
                    }
                }
                removals.retain(|_, removal| removal.since.elapsed() < KEPT_FOR);
                if !removals.is_empty() {
                    let mut waiting = self.waiting();
                    removals.extend(waiting.remove(&name).unwrap_or_default());
                    waiting.insert(name, removals);
                }
            }
            status.report(&result);
            tokio::time::sleep(pause).await;
        }
    }

    fn waiting(&self) -> MutexGuard<'_, HashMap<TenantName, Removals>> {
        self.waiting.lock()
    }
}

/// Returns whether none of these users' sessions is left. Those that a new user of the same name has used stay.
async fn end_sessions(
    inbox: &Inbox,
    passwords: &Arc<PasswordAuth>,
    tenant: Arc<Tenant>,
    removals: Removals,
) -> Result<bool, Failure> {
    let (passwords, name) = (passwords.clone(), tenant.name.clone());
    let is_chosen = move |session: &StoredSession| {
        let user = session.user.as_deref().unwrap_or_default();
        (removals.get(user)).is_some_and(|it| {
            session.connected_at <= it.stamp || !passwords.has_account(&name, user)
        })
    };
    let which = Sessions::Of(tenant.number, String::new());
    let ended = ask(|done| inbox.end_chosen_sessions(which, Box::new(is_chosen), done));
    Ok(ended.await?.connected == 0)
}
