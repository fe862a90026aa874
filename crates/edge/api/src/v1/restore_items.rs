//! Brings back what the registry had of a tenant. Nothing that exists is replaced.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bifrust_formats::fields::Time;
use bifrust_management::access::caller::Caller;
use bifrust_management::registry;
use bifrust_model::TenantName;
use bifrust_registry::{
    Author, Change, ChangeError, Item, Kind, Registry, Target, TenantState, item_of_row, steps,
};

use super::objects::changing::check_host;
use super::users::files;
use crate::Broker;
use crate::extract::{Json, OfTenant, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{RegistryRow, RegistryRows, RestoredItems};

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(restore_items))
}

/// Restore the plan, state, users, keys and objects of a tenant
///
/// `bifrust restore --tenant --all` uses this operation. What exists stays as it is.
#[utoipa::path(post, path = "/v1/tenants/{tenant}/restore", tag = "backup", security(("key" = ["admin", "unscoped"])),
    request_body = RegistryRows, responses((status = 200, description = "What was restored", body = RestoredItems)))]
async fn restore_items(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Json(given): Json<RegistryRows>,
) -> Result<Json<RestoredItems>, Problem> {
    let registry = &broker.services.registry;
    let items = given.rows.iter().map(|row| decode(row, &tenant));
    let items: Vec<_> = items
        .collect::<Option<_>>()
        .ok_or_else(|| Problem::invalid("a row is not an item of this tenant"))?;
    registry::catch_up(registry).await?;
    let (mut changes, mut done) = (Vec::new(), RestoredItems::default());
    for (target, mut item) in items.iter().cloned() {
        // A repeated restore must not suspend a tenant that was resumed.
        if let (Item::Tenant(state), Some(known)) = (&mut item, registry.known(&tenant))
            && Kind::all().any(|kind| registry.count(known.number, kind) > 0)
        {
            let is_suspended = registry.state(known.number).is_suspended;
            if state.is_suspended && !is_suspended {
                done.warnings.push(format!(
                    "{target}: suspended in the backup, but in use here, so it stays active"
                ));
            }
            state.is_suspended = is_suspended;
            state.is_suspended_by_apply = registry.state(known.number).is_suspended_by_apply;
        }
        let change = Change {
            before: registry.get(&target),
            target,
            after: Some(item),
        };
        match objection(&broker, &caller, &change) {
            Some(why) => done
                .warnings
                .push(format!("{}: left out, because {why}", change.target)),
            None => changes.push(change),
        }
    }
    let new_users =
        (changes.iter()).filter(|it| it.target.kind == Kind::User && it.before.is_none());
    let keys = new_users.map(|it| files::key_of(&it.target)).collect();
    for (tenant, name) in files::find(&broker.nodes, keys).await?.into_keys() {
        done.warnings.push(format!(
            "user {tenant}/{name}: it hides the user of the same name in the users file, and has the rules of the backup"
        ));
    }
    for step in steps(&changes) {
        store(registry, step.to_vec(), &mut done).await?;
    }
    let problems = items
        .iter()
        .filter_map(|(target, _)| Some(format!("{target}: {}", broker.objects.problem(target)?)));
    done.warnings.extend(problems);
    Ok(Json(done))
}

fn decode(row: &RegistryRow, tenant: &TenantName) -> Option<(Target, Item)> {
    let (key, value) = (
        STANDARD.decode(&row.key).ok()?,
        STANDARD.decode(&row.value).ok()?,
    );
    let found = item_of_row(&key, value.into()).ok()?;
    found.filter(|(target, _)| target.kind == Kind::Plan || target.tenant.as_ref() == Some(tenant))
}

fn objection(broker: &Broker, caller: &Caller, change: &Change) -> Option<String> {
    let registry = &broker.services.registry;
    match (&change.before, &change.after) {
        (before, after) if before == after => None,
        (Some(Item::Tenant(state)), _) if *state == TenantState::default() => None,
        (Some(_), _) => Some("it exists here with other contents".to_owned()),
        (None, Some(Item::Key(key))) if registry.key(&key.hash).is_some() => {
            Some("another key has the same secret".to_owned())
        }
        (None, _) => caller
            .check_grant(change, Time::now())
            .map_err(Problem::from)
            .and_then(|()| check_host(broker, &change.target))
            .err()
            .map(|it| it.detail.into_owned()),
    }
}

/// Stores the changes that neither a quota nor another tenant's host name refuses.
async fn store(
    registry: &Registry,
    mut changes: Vec<Change>,
    done: &mut RestoredItems,
) -> Result<(), Problem> {
    while let Err(error) = registry::commit(Author::Operator, registry, changes.clone()).await {
        let (first, why) = match &error {
            ChangeError::Taken(target) => (target, "another tenant has this name".to_owned()),
            ChangeError::Quota(target, quota) => {
                (target, format!("the tenant has reached its quota {quota}"))
            }
            _ => return Err(error.into()),
        };
        let is_full = matches!(error, ChangeError::Quota(..));
        let refused = changes.extract_if(.., |it| {
            it.target == *first
                || is_full
                    && it.before.is_none()
                    && it.target.kind == first.kind
                    && it.target > *first
        });
        done.warnings
            .extend(refused.map(|it| format!("{}: left out, because {why}", it.target)));
    }
    done.restored += changes.len() as u64;
    Ok(())
}
