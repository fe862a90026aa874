//! What only authorities and bans need: no change drops a revocation, and the sessions of refused clients can end.

use std::collections::BTreeSet;
use std::sync::Arc;

use bifrust_formats::fields::Time;
use bifrust_inbox::{Sessions, StoredSession};
use bifrust_management::access::caller::Caller;
use bifrust_management::access::holder::{Account, Holder};
use bifrust_management::broker::Broker;
use bifrust_management::clients::end_refused_sessions;
use bifrust_management::registry::{self, TRIES};
use bifrust_objects::{Fields, StoredAuthorities, revocation_count};
use bifrust_registry::{Change, ChangeError, Item, Kind, Mark, Registry, Target};
use serde_json::Value;

use super::CHECKING;
use crate::problem::Problem;

pub(crate) fn stored_authorities(
    registry: &Registry,
    tenant: &bifrust_model::TenantName,
) -> StoredAuthorities {
    let all = Target::new(Some(tenant), Kind::Authority, "");
    let items = registry.list(&all, usize::MAX);
    let waiting = registry.get(&Mark::KeptRevocations(tenant.clone()).target());
    StoredAuthorities::new(tenant, items).with_waiting(waiting)
}

/// The changes that make this one without dropping a revocation, unless the request `drops` them.
pub(super) async fn complete(
    registry: &Registry,
    change: Change,
    drops: bool,
) -> Result<Vec<Change>, Problem> {
    let target = change.target.clone();
    let (Kind::Authority, Some(tenant)) = (target.kind, &target.tenant) else {
        return Ok(vec![change]);
    };
    let (registry, tenant) = (registry.clone(), tenant.clone());
    let holder = Holder::Account(Account::Tenant(tenant.clone()));
    let complete = move || {
        let stored = stored_authorities(&registry, &tenant).outliving(true);
        stored.complete(vec![change], |_| drops)
    };
    let completed = CHECKING.run(holder, complete).await?;
    completed.map_err(|(at_fault, why)| {
        if at_fault == target {
            return Problem::invalid(why);
        }
        Problem::conflict(format!(
            "the {at_fault} cannot take over the revocations: {why}"
        ))
    })
}

/// The deletions of authorities after which their tenant has none, so that their revocations end. The changes may be
/// committed already.
pub(crate) fn last_deletions<'a>(
    registry: &Registry,
    changes: &'a [Change],
) -> BTreeSet<&'a Target> {
    let (mut deleted, mut tenants_with_heir) = (BTreeSet::new(), BTreeSet::new());
    for change in changes
        .iter()
        .filter(|it| it.target.kind == Kind::Authority)
    {
        if change.after.is_some() {
            tenants_with_heir.insert(&change.target.tenant);
        } else {
            deleted.insert(&change.target);
        }
    }
    let waiting = changes
        .iter()
        .filter(|it| it.target.kind == Kind::Mark && it.after.is_some());
    tenants_with_heir.extend(waiting.map(|it| &it.target.tenant));
    let tenants: BTreeSet<_> = deleted.iter().copied().map(|it| &it.tenant).collect();
    for tenant in tenants {
        let target = |name: &str| Target::new(tenant.as_ref(), Kind::Authority, name);
        let stored = registry.list(&target(""), usize::MAX);
        if stored
            .iter()
            .any(|(name, _)| !deleted.contains(&target(name)))
        {
            tenants_with_heir.insert(tenant);
        }
    }
    deleted.retain(|it| !tenants_with_heir.contains(&it.tenant));
    deleted
}

/// The number of revocations that end with a change, if it is one of the [`last_deletions`].
pub(crate) fn dropped_count(change: &Change, last: &BTreeSet<&Target>) -> usize {
    let before = change.before.as_ref().and_then(Item::object);
    before
        .filter(|_| last.contains(&change.target))
        .map_or(0, revocation_count)
}

/// Deletes an authority. Its revocations move to another authority of the tenant in the same step, or wait for the next one.
pub(super) async fn delete_authority(
    registry: &Registry,
    caller: &Caller,
    target: Target,
) -> Result<(), Problem> {
    for _ in 0..TRIES {
        registry::catch_up(registry).await?;
        let removal = Change {
            before: Some(registry::existing(registry, &target)?),
            target: target.clone(),
            after: None,
        };
        let changes = complete(registry, removal, false).await?;
        caller.confirm(registry, Time::now())?;
        match registry::commit(bifrust_registry::Author::Operator, registry, changes).await {
            Ok(()) => return Ok(()),
            Err(ChangeError::Conflict(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(ChangeError::Conflict(target).into())
}

/// Fails if no session can be found for the object. Runs before the object is stored.
pub(super) fn check_ending(target: &Target, fields: &Fields) -> Result<(), Problem> {
    match target.kind {
        Kind::Ban if fields.get("network").is_some_and(|it| !it.is_null()) => {
            Err(Problem::invalid(
                "end_sessions: a persistent session has no address; ban the user or the client id",
            ))
        }
        Kind::Ban | Kind::Authority => Ok(()),
        _ => Err(Problem::invalid(
            "end_sessions: only an authority or a ban can end sessions",
        )),
    }
}

/// Ends the persistent sessions of the clients that a stored ban or authority refuses, and returns their number.
pub(super) async fn end_sessions(
    broker: &Broker,
    target: &Target,
    fields: &Fields,
) -> Result<u64, Problem> {
    let registry = &broker.services.registry;
    let which = match &target.tenant {
        None => Sessions::All,
        Some(name) => match registry.known(name) {
            Some(tenant) => Sessions::Of(tenant.number, String::new()),
            None => return Ok(0),
        },
    };
    if let (Kind::Authority, Some(tenant)) = (target.kind, &target.tenant) {
        let owned = broker.objects.of(tenant);
        let is_revoked = move |it: &StoredSession| owned.has_withdrawn(&it.certificates);
        return Ok(end_refused_sessions(broker, which, Arc::new(is_revoked)).await?);
    }
    let text = |name: &str| fields.get(name).and_then(Value::as_str).map(str::to_owned);
    let (client_id, user) = (text("client_id"), text("user"));
    let is_banned = move |it: &StoredSession| {
        client_id.as_deref() == Some(it.key.client.as_str())
            || (user.is_some() && user.as_deref() == it.user.as_deref())
    };
    Ok(end_refused_sessions(broker, which, Arc::new(is_banned)).await?)
}
