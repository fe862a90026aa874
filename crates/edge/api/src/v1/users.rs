//! The users in the registry, with their topic rules. No operation here shows a hash.

use std::time::Duration;

use axum::http::StatusCode;
use base64::Engine as _;
use bifrust_providers::{ScramVerifier, hash_password, is_password};
use bifrust_registry::{Change, Item, Kind, Registry, Target};
use serde::Deserialize;
use tokio::sync::Semaphore;
use utoipa::IntoParams;

use crate::caller::Caller;
use crate::declared::fields::{Rule, Time, UserName, texts};
use crate::declared::{self, update_as};
use crate::extract::{Json, OfTenant, Path, Query, Running};
use crate::handler::{Routes, routes};
use crate::page::Paging;
use crate::problem::Problem;
use crate::types::{Page, User, UserChanges};

/// One password is hashed at a time: a hash takes 19 MiB and a core, which the connections need.
static HASHING: Semaphore = Semaphore::const_new(1);

/// Maximum time that a password waits for those of other requests.
const PERMIT_WITHIN: Duration = Duration::from_secs(20);

/// Maximum length of a password in CONNECT.
const PASSWORD_BYTES_MAX: usize = u16::MAX as usize;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_all_users))
        .routes(routes!(list_users))
        .routes(routes!(get_user, put_user, delete_user))
}

fn user_of(target: Target, item: Item) -> Option<User> {
    let Item::User(user) = item else {
        return None;
    };
    Some(User {
        tenant: target.tenant?.to_string(),
        name: target.name,
        scram: user.scram.is_some(),
        publish: user.publish,
        subscribe: user.subscribe,
    })
}

/// The hashes of a password.
struct Hashes {
    password: String,
    /// `None` if the user will have no SCRAM.
    scram: Option<String>,
}

fn password_of(changes: &UserChanges) -> Result<Option<Vec<u8>>, Problem> {
    let password = match (&changes.password, &changes.password_base64) {
        (None, None) => return Ok(None),
        (Some(text), None) => text.clone().into_bytes(),
        (None, Some(encoded)) => (base64::engine::general_purpose::STANDARD.decode(encoded))
            .map_err(|_| Problem::invalid("password_base64 is not valid Base64"))?,
        (Some(_), Some(_)) => {
            return Err(Problem::invalid(
                "give password or password_base64, not both",
            ));
        }
    };
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        let why = format!("a password has 1 to {PASSWORD_BYTES_MAX} bytes");
        return Err(Problem::invalid(why));
    }
    Ok(Some(password))
}

fn has_scram_after(changes: &UserChanges, old: Option<&bifrust_registry::User>) -> bool {
    changes
        .scram
        .unwrap_or_else(|| old.is_some_and(|old| old.scram.is_some()))
}

fn changed_user(
    changes: &UserChanges,
    old: Option<bifrust_registry::User>,
    hashes: Option<&Hashes>,
) -> Result<bifrust_registry::User, Problem> {
    let wants_scram = has_scram_after(changes, old.as_ref());
    let (password_hash, scram) = match (hashes, &old) {
        (Some(new), _) => (new.password.clone(), new.scram.clone()),
        (None, Some(old)) => (old.password_hash.clone(), old.scram.clone()),
        (None, None) => return Err(Problem::invalid("a new user needs a password")),
    };
    if wants_scram && scram.is_none() {
        return Err(Problem::invalid("to turn SCRAM on, also give the password"));
    }
    let rules = |given: &Option<Option<Vec<Rule>>>, old| match given {
        Some(rules) => rules.as_deref().map(texts),
        None => old,
    };
    let (publish, subscribe) = old.map_or((None, None), |old| (old.publish, old.subscribe));
    Ok(bifrust_registry::User {
        password_hash,
        scram: scram.filter(|_| wants_scram),
        publish: rules(&changes.publish, publish),
        subscribe: rules(&changes.subscribe, subscribe),
    })
}

/// Hashes a password on another thread. Hashes that the user has of the same password stay, because new ones would
/// disconnect its clients.
async fn hash(
    password: Vec<u8>,
    old: Option<bifrust_registry::User>,
    wants_scram: bool,
) -> Result<Hashes, Problem> {
    let permit = tokio::time::timeout(PERMIT_WITHIN, HASHING.acquire()).await;
    let _permit =
        permit.map_err(|_| Problem::unavailable("too many passwords wait to be hashed"))?;
    let hashed = tokio::task::spawn_blocking(move || {
        let same = old.filter(|old| is_password(&password, &old.password_hash));
        let (hash, scram) = match same {
            Some(old) => (old.password_hash, old.scram),
            None => (hash_password(&password).ok()?, None),
        };
        let scram = match scram {
            None if wants_scram => Some(ScramVerifier::new(&password).ok()?.to_string()),
            scram => scram,
        };
        Some(Hashes {
            password: hash,
            scram,
        })
    });
    let hashes = hashed.await.ok().flatten();
    hashes.ok_or_else(|| Problem::unavailable("the system gave no random bytes for the salt"))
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

/// List the users of all tenants
///
/// Users in the users file are not listed.
#[utoipa::path(get, path = "/v1/users", tag = "users", security(("key" = ["viewer", "filtered"])), params(Paging),
    responses((status = 200, description = "Users by tenant and name", body = Page<User>)))]
async fn list_all_users(
    Running(broker): Running,
    caller: Caller,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<User>>, Problem> {
    let (registry, only) = (&broker.services.registry, caller.tenant.as_ref());
    declared::page(registry, Kind::User, only, &paging, user_of).map(Json)
}

/// List the users of a tenant
///
/// Users in the users file are not listed.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/users", tag = "users", security(("key" = ["viewer"])), params(Paging),
    responses((status = 200, description = "Users by name", body = Page<User>)))]
async fn list_users(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<User>>, Problem> {
    let registry = &broker.services.registry;
    declared::existing(registry, &Target::tenant(&tenant))?;
    declared::page(registry, Kind::User, Some(&tenant), &paging, user_of).map(Json)
}

/// Show a user
#[utoipa::path(get, path = "/v1/tenants/{tenant}/users/{user}", tag = "users", security(("key" = ["viewer"])),
    params(Named), responses((status = 200, description = "The user", body = User)))]
async fn get_user(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
) -> Result<Json<Option<User>>, Problem> {
    let target = Target::user(&tenant, &named.user.0);
    let item = declared::find(&broker.services.registry, &target).await?;
    Ok(Json(user_of(target, item)))
}

/// Create a user, or change its password or rules
///
/// The user hides the one of the same name in the users file. Within a second, clients with an earlier password are
/// disconnected, and subscriptions that the rules no longer allow end. A missing tenant is created, unless
/// `tenants.must_exist` is set.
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
    let mut hashes = None;
    if let Some(password) = password_of(&changes)? {
        declared::catch_up(registry).await?;
        let old = stored(registry, &target);
        let wants_scram = has_scram_after(&changes, old.as_ref());
        hashes = Some(hash(password, old, wants_scram).await?);
    }
    let (mut status, mut shown) = (StatusCode::OK, None);
    let plan = || {
        caller.confirm(registry, Time::now())?;
        let old = stored(registry, &target);
        status = old.as_ref().map_or(StatusCode::CREATED, |_| StatusCode::OK);
        let new = Item::User(changed_user(&changes, old.clone(), hashes.as_ref())?);
        shown = user_of(target.clone(), new.clone());
        let change = Change {
            target: target.clone(),
            before: old.map(Item::User),
            after: Some(new),
        };
        declared::with_tenant(registry, change)
    };
    update_as(caller.author(), registry, plan).await?;
    Ok((status, Json(shown)))
}

/// Remove a user
///
/// Its clients are disconnected within a second. A user of the same name in the users file applies again.
#[utoipa::path(delete, path = "/v1/tenants/{tenant}/users/{user}", tag = "users", security(("key" = ["admin"])),
    params(Named), responses((status = 204, description = "The user was removed")))]
async fn delete_user(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
) -> Result<StatusCode, Problem> {
    let target = Target::user(&tenant, &named.user.0);
    declared::remove(&broker.services.registry, &caller, target).await?;
    Ok(StatusCode::NO_CONTENT)
}
