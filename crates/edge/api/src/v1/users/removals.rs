//! Removes users and tenants so that they stay removed. A removal follows its [marks](Mark), so a failure in between admits
//! nobody.

use bifrust_formats::fields::Time;
use bifrust_management::access::caller::Caller;
use bifrust_management::broker::Broker;
use bifrust_management::registry::{self, TRIES};
use bifrust_model::TenantName;
use bifrust_providers::OTHER_USERS;
use bifrust_registry::{Author, Change, ChangeError, Item, Kind, Mark, Target, steps};

use super::files::{FindNames, FoundNames, Key, key_of};
use crate::problem::Problem;

const OLDER_NODE: &str = "a node of the cluster runs an older program, which cannot store this removal; finish the upgrade \
     first. Until then, `bifrust tenant suspend` and `bifrust ban` keep clients out";

/// What becomes of the persistent sessions of a removed user.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::v1) enum Sessions {
    End,
    Stay,
}

/// The changes with the marks that their removals need. Fails if an older node could not read the result.
pub(in crate::v1) async fn marked(
    broker: &Broker,
    changes: &[Change],
    sessions: Sessions,
) -> Result<Vec<Change>, Problem> {
    let (registry, Time(now)) = (&broker.services.registry, Time::now());
    let removed = |kind: Kind| {
        let all = changes
            .iter()
            .filter(|it| it.after.is_none() && it.target.kind == kind);
        Vec::from_iter(all.map(|it| key_of(&it.target)))
    };
    let (users, tenants) = (removed(Kind::User), removed(Kind::Tenant));
    let mut all = match tenants.len() {
        0 => Vec::new(),
        more => registry.forget_deletions(more),
    };
    let found = find_with_others(broker, users.clone()).await;
    // Older nodes do not answer this request.
    let is_unsure = !found.is_complete && registry.stores_marks();
    let mut namesakes = Vec::new();
    for key in users {
        if found.names.contains(&key) {
            namesakes.push(key);
        } else if is_unsure
            || found
                .names
                .contains(&(key.0.clone(), OTHER_USERS.to_owned()))
        {
            let mark = TenantName::new(&key.0).map(|tenant| Mark::RemovedName(tenant, key.1));
            all.extend(mark.ok().and_then(|it| registry.set_mark(&it, now)));
        }
    }
    namesakes.extend(
        FindNames::ask(broker, FindNames::HiddenInTenantsOf, &tenants)
            .await
            .names,
    );
    all.extend(namesakes.into_iter().filter_map(|(tenant, user)| {
        registry.set_mark(
            &Mark::RemovedUser(TenantName::new(&tenant).ok()?, user),
            now,
        )
    }));
    for change in changes {
        let target = &change.target;
        let owner = target.tenant.clone().filter(|_| change.after.is_none());
        all.extend(owner.and_then(|tenant| match target.kind {
            Kind::Tenant => registry.set_mark(&Mark::DeletedTenant(tenant), now),
            Kind::User => {
                let mark = Mark::KeptSessions(tenant, target.name.clone());
                match sessions {
                    Sessions::Stay => registry.set_mark(&mark, now),
                    Sessions::End => registry.clear_mark(&mark),
                }
            }
            _ => None,
        }));
        all.push(change.clone());
    }
    let mut stored = all.iter().flat_map(|it| &it.after);
    if !registry.stores_marks() && stored.any(is_of_removal) {
        return Err(Problem::conflict(OLDER_NODE));
    }
    Ok(all)
}

/// Which of these names the users files have, and which of their tenants have a user for all other names there.
async fn find_with_others(broker: &Broker, mut keys: Vec<Key>) -> FoundNames {
    let others = Vec::from_iter(keys.iter().map(|it| (it.0.clone(), OTHER_USERS.to_owned())));
    keys.extend(others);
    keys.sort_unstable();
    keys.dedup();
    FindNames::ask(broker, FindNames::Among, &keys).await
}

fn is_of_removal(item: &Item) -> bool {
    match item {
        Item::Tenant(state) => state.is_suspended_by_apply,
        item => item.kind() == Kind::Mark,
    }
}

/// Removes a user or a tenant. Fails if it does not exist.
pub(in crate::v1) async fn remove(
    broker: &Broker,
    caller: &Caller,
    target: Target,
) -> Result<(), Problem> {
    let registry = &broker.services.registry;
    'tries: for _ in 0..TRIES {
        registry::catch_up(registry).await?;
        let removal = [Change {
            before: Some(registry::existing(registry, &target)?),
            target: target.clone(),
            after: None,
        }];
        let changes = marked(broker, &removal, Sessions::End).await?;
        caller.confirm(registry, Time::now())?;
        for step in steps(&changes) {
            match registry::commit(Author::Operator, registry, step.to_vec()).await {
                Ok(()) => {}
                Err(ChangeError::Conflict(_)) => continue 'tries,
                Err(error) => return Err(error.into()),
            }
        }
        return Ok(());
    }
    Err(ChangeError::Conflict(target).into())
}

/// Removes what is left of a removed user: the sessions that pruning has kept, and the record of its removal once no users
/// file stands for its name. Returns whether there was anything to remove.
pub(in crate::v1) async fn remove_remains(
    broker: &Broker,
    caller: &Caller,
    tenant: &TenantName,
    user: &str,
) -> Result<bool, Problem> {
    let registry = &broker.services.registry;
    let sessions = registry.clear_mark(&Mark::KeptSessions(tenant.clone(), user.to_owned()));
    let mut changes = Vec::from_iter(sessions);
    let marks =
        [Mark::RemovedUser, Mark::RemovedName].map(|mark| mark(tenant.clone(), user.to_owned()));
    let records = Vec::from_iter(marks.iter().filter_map(|it| registry.clear_mark(it)));
    if !records.is_empty() {
        let found = find_with_others(broker, vec![(tenant.to_string(), user.to_owned())]).await;
        if found.is_complete && found.names.is_empty() {
            changes.extend(records);
        }
    }
    let has_remains = !changes.is_empty();
    caller.confirm(registry, Time::now())?;
    registry::commit(Author::Operator, registry, changes).await?;
    Ok(has_remains)
}
