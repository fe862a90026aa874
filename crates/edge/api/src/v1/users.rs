//! The users in the registry and in the users files, with their topic rules. Only an export shows hashes.

mod export;
pub(super) mod files;
mod import;
mod passwords;
pub(super) mod removals;
mod rights;
mod showing;

use axum::http::StatusCode;

use bifrust_formats::binding;
use bifrust_formats::fields::{Rule, Time, UserName, texts};
use bifrust_formats::paging::Paging;
use bifrust_management::access::caller::Caller;

use bifrust_management::broker::Broker;

use bifrust_management::registry::{self, update_as};

use bifrust_registry::{Change, ChangeError, ITEM_BYTES_MAX, Item, Registry, Target};
use serde::Deserialize;
use utoipa::IntoParams;

use self::files::FileUser;
use self::passwords::{HASHING, Hashes};
use super::missing_rules;
use super::roles;
use super::search;

use crate::extract::{Json, OfTenant, Path, Query, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{ClusterPage, User, UserChanges};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_all_users))
        .routes(routes!(list_users))
        .routes(routes!(get_user, put_user, delete_user))
        .merge(import::routes())
        .merge(export::routes())
        .merge(passwords::routes())
        .merge(rights::routes())
}

fn rule_bytes(given: &Option<Option<Vec<Rule>>>) -> usize {
    given
        .iter()
        .flatten()
        .flatten()
        .map(|rule| rule.0.len())
        .sum()
}

fn check_size(changes: &UserChanges, target: &Target) -> Result<(), Problem> {
    if rule_bytes(&changes.publish) + rule_bytes(&changes.subscribe) > ITEM_BYTES_MAX {
        return Err(ChangeError::TooLarge(target.clone()).into());
    }
    Ok(())
}

fn has_scram_after(
    changes: &UserChanges,
    old: Option<&bifrust_registry::User>,
    hidden: Option<&FileUser>,
) -> bool {
    let before = old.map(|old| old.scram.is_some());
    let before = before.or_else(|| Some(hidden?.user.scram));
    changes.scram.or(before).unwrap_or(false)
}

/// The user after the changes. A new one starts with the rules of the user that it hides.
fn changed_user(
    changes: &UserChanges,
    old: Option<bifrust_registry::User>,
    hidden: Option<&FileUser>,
    hashes: Option<&Hashes>,
) -> Result<bifrust_registry::User, Problem> {
    let wants_scram = has_scram_after(changes, old.as_ref(), hidden);
    let (password_hash, scram) = match (hashes, &old) {
        (Some(new), _) => (new.password.clone(), new.scram.clone()),
        (None, Some(old)) => (old.password_hash.clone(), old.scram.clone()),
        (None, None) if hidden.is_some() => {
            return Err(Problem::invalid(
                "this user is in the users file, and a new user that hides it needs a password; give one, or edit the file",
            ));
        }
        (None, None) => return Err(Problem::invalid("a new user needs a password")),
    };
    if wants_scram && scram.is_none() {
        return Err(Problem::invalid("to turn SCRAM on, also give the password"));
    }
    let rules = |given: &Option<Option<Vec<Rule>>>, old| match given {
        Some(rules) => rules.as_deref().map(texts),
        None => old,
    };
    let keep_until = passwords::keep_until(changes.keep_old_password_seconds);
    if keep_until.is_some() && old.is_none() && hidden.is_some() {
        return Err(Problem::invalid(passwords::NOT_IN_REGISTRY));
    }
    let mut user = old.clone().unwrap_or_default();
    user.scram = scram.filter(|_| wants_scram);
    passwords::change(&mut user, &password_hash, keep_until).map_err(Problem::invalid)?;
    let roles = (changes.roles.clone()).unwrap_or_else(|| old.as_ref()?.roles.clone());
    let answer = changes
        .bind_client_id
        .or_else(|| earlier_binding(old.as_ref(), hidden));
    let (publish, subscribe, acl) = match (old, hidden) {
        _ if changes.publish.is_some() && changes.subscribe.is_some() => (None, None, None),
        (Some(old), _) => (old.publish, old.subscribe, old.acl),
        (None, Some(hidden)) => {
            let hidden = hidden.agreed().map_err(Problem::conflict)?.clone();
            (hidden.publish, hidden.subscribe, hidden.acl)
        }
        (None, None) => (None, None, None),
    };
    let user = bifrust_registry::User {
        publish: rules(&changes.publish, publish),
        subscribe: rules(&changes.subscribe, subscribe),
        acl,
        roles,
        ..user
    };
    binding::answered(user, answer).map_err(Problem::invalid)
}

/// The `bind_client_id` of a user before a change. A new one starts with that of the user that it hides.
fn earlier_binding(
    old: Option<&bifrust_registry::User>,
    hidden: Option<&FileUser>,
) -> Option<bool> {
    old.map_or_else(|| hidden?.user.bind_client_id, binding::shown)
}

fn stored(registry: &Registry, target: &Target) -> Option<bifrust_registry::User> {
    match registry.get(target)? {
        Item::User(user) => Some(user),
        _ => None,
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct Named {
    /// The name of the user within its tenant.
    #[param(value_type = String, min_length = 1, max_length = 1024, example = "alice")]
    user: UserName,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Wanted {
    /// Only users whose name contains this text, in any letter case.
    #[param(max_length = 1024)]
    search: Option<String>,
}

/// What the users files of the nodes have under the name of this user.
async fn in_files(broker: &Broker, target: &Target) -> Result<Option<FileUser>, Problem> {
    let found = files::find(&broker.nodes, vec![files::key_of(target)]).await?;
    Ok(found.into_values().next())
}

/// List the users of all tenants
///
/// The list has the users of the registry, and those in the users files of all nodes that no user of the registry hides.
#[utoipa::path(get, path = "/v1/users", tag = "users", security(("key" = ["viewer", "filtered"])), params(Wanted, Paging),
    responses((status = 200, description = "Users by tenant and name", body = ClusterPage<User>)))]
async fn list_all_users(
    Running(broker): Running,
    caller: Caller,
    Query(wanted): Query<Wanted>,
    Query(paging): Query<Paging>,
) -> Result<Json<ClusterPage<User>>, Problem> {
    let search = search::parse(wanted.search.as_deref())?;
    let _turn = search::turn(&caller, !search.is_empty()).await?;
    let page = showing::page(&broker, caller.tenant.as_ref(), &search, &paging).await;
    page.map(Json)
}

/// List the users of a tenant
///
/// The list has the users of the registry, and those in the users files of all nodes that no user of the registry hides.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/users", tag = "users", security(("key" = ["viewer"])), params(Wanted, Paging),
    responses((status = 200, description = "Users by name", body = ClusterPage<User>)))]
async fn list_users(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Query(wanted): Query<Wanted>,
    Query(paging): Query<Paging>,
) -> Result<Json<ClusterPage<User>>, Problem> {
    let search = search::parse(wanted.search.as_deref())?;
    let _turn = search::turn(&caller, !search.is_empty()).await?;
    let page = showing::page(&broker, Some(&tenant), &search, &paging).await?;
    // A tenant with users only in files is created by its first client.
    if page.items.is_empty() && search.is_empty() {
        registry::existing(&broker.services.registry, &Target::tenant(&tenant))?;
    }
    Ok(Json(page))
}

/// Show a user
#[utoipa::path(get, path = "/v1/tenants/{tenant}/users/{user}", tag = "users", security(("key" = ["viewer"])),
    params(Named), responses((status = 200, description = "The user", body = User)))]
async fn get_user(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
) -> Result<Json<User>, Problem> {
    let (registry, target) = (
        &broker.services.registry,
        Target::user(&tenant, &named.user.0),
    );
    if registry.get(&target).is_none() {
        registry::catch_up(registry).await?;
    }
    let in_files = in_files(&broker, &target).await?;
    let mut user = match (stored(registry, &target), in_files) {
        (Some(user), hidden) => showing::of_registry(&target, user, hidden.is_some()),
        (None, Some(user)) => showing::of_file(user),
        (None, None) => return Err(registry::missing(&target).into()),
    };
    roles::add_defaults(&broker.objects, &mut user);
    Ok(Json(user))
}

/// Create a user, or change its password, rules or roles
///
/// A new user needs `publish`, `subscribe` or `roles`, which may be empty, unless its tenant has a default role.
/// The user hides the one of the same name in the users file, and keeps the rules of that one unless the request gives
/// others. Within a second, clients with an earlier password are disconnected unless the request keeps it, and subscriptions that the rules no
/// longer allow end. A missing tenant is created, unless it was deleted or `tenants.must_exist` is set.
#[utoipa::path(put, path = "/v1/tenants/{tenant}/users/{user}", tag = "users", security(("key" = ["admin"])),
    params(Named), request_body = UserChanges,
    responses((status = 200, description = "The changed user", body = User),
        (status = 201, description = "The new user", body = User)))]
async fn put_user(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
    Json(changes): Json<UserChanges>,
) -> Result<(StatusCode, Json<Option<User>>), Problem> {
    let (registry, target) = (
        &broker.services.registry,
        Target::user(&tenant, &named.user.0),
    );
    // Before a password is hashed, and before the rules are copied.
    check_size(&changes, &target)?;
    let password = passwords::password_of(&changes)?;
    let hidden = in_files(&broker, &target).await?;
    let (hidden, mut hashes, mut secret) = (hidden.as_ref(), None, None);
    if password.is_some() || changes.generate_secret {
        registry::catch_up(registry).await?;
        let old = stored(registry, &target);
        let wants_scram = has_scram_after(&changes, old.as_ref(), hidden);
        match password {
            Some(password) => {
                hashes = Some(passwords::hash(&caller, password, old, wants_scram).await?)
            }
            None => (secret, hashes) = Some(passwords::generate_hashed(wants_scram)?).unzip(),
        }
    }
    let (mut status, mut shown) = (StatusCode::OK, None);
    let plan = || -> Result<_, Problem> {
        caller.confirm(registry, Time::now())?;
        let old = stored(registry, &target);
        status = old.as_ref().map_or(StatusCode::CREATED, |_| StatusCode::OK);
        let new = changed_user(&changes, old.clone(), hidden, hashes.as_ref())?;
        shown = Some(showing::of_registry(&target, new.clone(), hidden.is_some()));
        let change = Change {
            target: target.clone(),
            before: old.map(Item::User),
            after: Some(Item::User(new)),
        };
        roles::check_one(registry, &change)?;
        missing_rules::check_one(registry, &change)?;
        Ok(registry::with_tenant(registry, change)?)
    };
    update_as(caller.author(), registry, plan).await?;
    if let Some(user) = &mut shown {
        roles::add_defaults(&broker.objects, user);
        user.secret = secret;
    }
    Ok((status, Json(shown)))
}

/// Remove a user from the registry
///
/// Its clients are disconnected within a second, and its persistent sessions end. A user of the same name in the users file
/// stays without effect. For a user that is removed already, this ends the sessions that pruning has kept, and frees the name
/// for the users file if no node's file has the name any more.
#[utoipa::path(delete, path = "/v1/tenants/{tenant}/users/{user}", tag = "users", security(("key" = ["admin"])),
    params(Named), responses((status = 204, description = "The user was removed")))]
async fn delete_user(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
) -> Result<StatusCode, Problem> {
    let (registry, name) = (&broker.services.registry, &named.user.0);
    let target = Target::user(&tenant, name);
    registry::catch_up(registry).await?;
    if registry.get(&target).is_some() {
        removals::remove(&broker, &caller, target).await?;
    } else if in_files(&broker, &target).await?.is_some() {
        return Err(Problem::not_found(format!(
            "the {target} is not in the registry, but in the users file; remove it there with `bifrust user remove --file`"
        )));
    } else if !removals::remove_remains(&broker, &caller, &tenant, name).await? {
        return Err(registry::missing(&target).into());
    }
    Ok(StatusCode::NO_CONTENT)
}
