//! API keys. The registry has only the SHA-256 hash of a secret. A slow hash would add nothing, because a secret is 256
//! random bits.

use axum::extract::State;
use axum::http::StatusCode;
use base64::Engine as _;
use bifrust_formats::fields::{KeyName, Tenant, Time};
use bifrust_formats::paging::Paging;
use bifrust_management::access::caller::Caller;
use bifrust_management::access::creator;
use bifrust_management::registry::{self, update_as};
use bifrust_model::TenantName;
use bifrust_registry::{ApiKey, Change, Creator, Item, Kind, Target};
use bifrust_text::search::Search;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use utoipa::IntoParams;

use crate::extract::{Json, Path, Query, Running};
use crate::handler::{ApiState, Routes, routes};
use crate::problem::Problem;
use crate::types::{CreatedKey, Key, NewKey, Page};

/// Begins each secret, so that scanners can find leaked ones.
const PREFIX: &str = "bfr_";

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_keys, create_key))
        .routes(routes!(delete_key))
}

fn key_of(target: Target, key: &ApiKey, creator: Option<Creator>) -> Key {
    let (creator, person) = creator.map(|it| (it.name, it.person)).unzip();
    Key {
        creator,
        creator_person: person.flatten(),
        name: target.name,
        role: key.role.into(),
        tenant: target.tenant.map(|tenant| tenant.to_string()),
        expires_at: key.expires_at.map(|at| Time(at).to_string()),
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Scope {
    /// The tenant of the keys. Left out: the same tenants as the caller.
    #[param(value_type = Option<String>, pattern = "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")]
    tenant: Option<Tenant>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Filter {
    /// Only the keys that this caller has created: its name, with or without `TENANT/` and `oidc:`, or its `ISSUER#SUB`.
    creator: Option<String>,
}

/// The tenant that a request concerns. A key of one tenant may name only its own.
pub(super) fn scope(caller: &Caller, named: Option<Tenant>) -> Result<Option<TenantName>, Problem> {
    match (&caller.tenant, named) {
        (Some(own), Some(named)) if *own != named.0 => Err(Problem::forbidden(format!(
            "{} is valid only for the tenant {own}",
            caller.in_words()
        ))),
        (own, named) => Ok(own.clone().or_else(|| Some(named?.0))),
    }
}

/// List the API keys
#[utoipa::path(get, path = "/v1/keys", tag = "keys", security(("key" = ["viewer", "filtered"])), params(Scope, Filter, Paging),
    responses((status = 200, description = "The keys for all tenants, then those of each tenant", body = Page<Key>)))]
async fn list_keys(
    Running(broker): Running,
    caller: Caller,
    Query(named): Query<Scope>,
    Query(filter): Query<Filter>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Key>>, Problem> {
    let (registry, only) = (&broker.services.registry, scope(&caller, named.tenant)?);
    let show = |target, item| {
        let Item::Key(mut key) = item else {
            return None;
        };
        let shown = key.creator.take().map(|it| creator::shown_to(&caller, *it));
        let is_named = |text| shown.as_ref().is_some_and(|it| creator::is_named(it, text));
        (filter.creator.as_deref().is_none_or(is_named)).then(|| key_of(target, &key, shown))
    };
    let any_name = Search::default();
    let page = registry::search(registry, Kind::Key, only.as_ref(), &any_name, &paging, show);
    Ok(Json(page.await?))
}

/// Create an API key
///
/// The key works on this node at once, and on all nodes within a second. Its tenant must exist, unless it is the default
/// tenant or the users file names it.
#[utoipa::path(post, path = "/v1/keys", tag = "keys", security(("key" = ["admin", "filtered"])), request_body = NewKey,
    responses((status = 201, description = "The key with its secret", body = CreatedKey),
        (status = 409, description = "A key of this name exists")))]
async fn create_key(
    State(api): State<ApiState>,
    Running(broker): Running,
    caller: Caller,
    Json(new): Json<NewKey>,
) -> Result<(StatusCode, Json<CreatedKey>), Problem> {
    let registry = &broker.services.registry;
    let target = Target::key(scope(&caller, new.tenant)?.as_ref(), &new.name.0);
    if new.expires_in_seconds == Some(0) {
        let why = "expires_in_seconds is 0; leave it out for a key that never expires";
        return Err(Problem::invalid(why));
    }
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|error| {
        Problem::unavailable(format!("the system gave no random bytes: {error}"))
    })?;
    let secret =
        PREFIX.to_owned() + &base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(random);
    let end = |seconds| Time::now().0.saturating_add(seconds).min(Time::MAX.0);
    let key = ApiKey {
        hash: Sha256::digest(&secret).into(),
        role: new.role.into(),
        expires_at: new.expires_in_seconds.map(end),
        creator: Some(creator::of(&caller, registry)),
    };
    let plan = || -> Result<_, Problem> {
        caller.confirm(registry, Time::now())?;
        if registry.get(&target).is_some() {
            let why = format!("the {target} exists; delete it, or choose another name");
            return Err(Problem::conflict(why));
        }
        let change = Change {
            target: target.clone(),
            before: None,
            after: Some(Item::Key(key.clone())),
        };
        caller.check_grant(&change, Time::now())?;
        (target.tenant.iter()).try_for_each(|it| api.refuse_unknown(it))?;
        Ok(registry::with_tenant(registry, change)?)
    };
    update_as(caller.author(), registry, plan).await?;
    let key = key_of(target, &key, key.creator.as_deref().cloned());
    Ok((StatusCode::CREATED, Json(CreatedKey { key, secret })))
}

/// Delete an API key
///
/// The key stops working on this node at once, and on all nodes within a second. A suspended tenant can delete its keys too.
#[utoipa::path(delete, path = "/v1/keys/{name}", tag = "keys", security(("key" = ["admin", "filtered"])),
    params(("name" = String, Path, pattern = "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$", description = "The name of the key."),
        Scope),
    responses((status = 204, description = "The key was deleted")))]
async fn delete_key(
    Running(broker): Running,
    caller: Caller,
    Path(name): Path<KeyName>,
    Query(named): Query<Scope>,
) -> Result<StatusCode, Problem> {
    let target = Target::key(scope(&caller, named.tenant)?.as_ref(), &name.0);
    registry::remove(&broker.services.registry, &caller, target).await?;
    Ok(StatusCode::NO_CONTENT)
}
