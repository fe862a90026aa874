//! Removes the marks of pruned users that have no session any more, so that these marks do not fill the registry.
//!
//! A mark that stays too long does no harm. So this work is rare.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bifrust_inbox::{Inbox, Sessions, StoredSession};
use bifrust_model::Tenant;
use bifrust_registry::{Kind, Mark, Registry, steps};
use parking_lot::Mutex;

use super::deletions::{Failure, ask};
use super::rounds::repeat;

/// Time before each round.
const INTERVAL: Duration = Duration::from_secs(1800);

/// Never ends.
pub(crate) async fn forget_ended_sessions(registry: Registry, inbox: Inbox) {
    let round = || forget_all(&registry, &inbox);
    repeat("forgetting pruned users", INTERVAL, INTERVAL, round).await;
}

/// A failure does not hold up the other tenants.
async fn forget_all(registry: &Registry, inbox: &Inbox) -> Result<(), Failure> {
    let mut result = Ok(());
    if registry.is_leader() {
        for tenant in registry.tenants(None, usize::MAX) {
            if registry.count(tenant.number, Kind::Mark) > 0 {
                result = forget(registry, inbox, &tenant).await.and(result);
            }
        }
    }
    result
}

async fn forget(registry: &Registry, inbox: &Inbox, tenant: &Tenant) -> Result<(), Failure> {
    let users = registry
        .marks_of(&tenant.name)
        .into_iter()
        .filter_map(|mark| match mark {
            Mark::KeptSessions(_, user) => Some(user),
            _ => None,
        });
    let users: HashSet<String> = users.collect();
    if users.is_empty() {
        return Ok(());
    }
    let unseen = Arc::new(Mutex::new(users));
    let looking = unseen.clone();
    let choose_none = move |session: &StoredSession| {
        looking
            .lock()
            .remove(session.user.as_deref().unwrap_or_default());
        false
    };
    let all = Sessions::Of(tenant.number, String::new());
    ask(|done| inbox.end_chosen_sessions(all, Box::new(choose_none), done)).await?;
    let unseen = std::mem::take(&mut *unseen.lock());
    let clear = |user| registry.clear_mark(&Mark::KeptSessions(tenant.name.clone(), user));
    let changes = Vec::from_iter(unseen.into_iter().filter_map(clear));
    for step in steps(&changes) {
        ask(|done| registry.change(step.to_vec(), done)).await?;
    }
    Ok(())
}
