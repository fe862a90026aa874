//! Tenants with their settings and quotas.

use axum::http::StatusCode;
use bifrust_formats::paging::Paging;
use bifrust_formats::plans::check_settings;
use bifrust_management::access::caller::Caller;
use bifrust_management::clients::lockouts;
use bifrust_management::registry::{self, update};
use bifrust_model::TenantName;
use bifrust_registry::{Change, DEFAULT_PLAN, Item, Quota, Registry, Target, TenantState};
use serde::Deserialize;
use utoipa::IntoParams;

use super::search;
use super::users::removals;
use crate::extract::{Json, OfTenant, Query, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{Lockouts, NewTenant, Page, QuotaLimit, QuotaLimitList, Tenant, TenantChanges};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_tenants, create_tenant))
        .routes(routes!(get_tenant, change_tenant, delete_tenant))
        .routes(routes!(preview_tenant))
        .routes(routes!(suspend_tenant))
        .routes(routes!(resume_tenant))
        .routes(routes!(get_quotas))
}

fn tenant_of(name: &TenantName, state: &TenantState) -> Tenant {
    Tenant {
        name: name.to_string(),
        suspended: state.is_suspended,
        weight: state.weight.get(),
        plan: state.plan.clone(),
        labels: state.labels.clone(),
        settings: (state.settings.iter())
            .map(|(name, value)| (name.to_string(), value))
            .collect(),
        quotas: (state.quotas.iter())
            .map(|(quota, limit)| (quota.name().to_owned(), limit))
            .collect(),
    }
}

fn suspension(is_suspended: bool) -> TenantChanges {
    TenantChanges {
        suspended: Some(is_suspended),
        ..TenantChanges::default()
    }
}

/// The state of a tenant after the changes, if they are valid.
fn changed(
    mut state: TenantState,
    changes: &TenantChanges,
    registry: &Registry,
    name: &TenantName,
) -> Result<TenantState, Problem> {
    state.is_suspended = changes.suspended.unwrap_or(state.is_suspended);
    state.is_suspended_by_apply &= changes.suspended.is_none();
    state.weight = changes.weight.map_or(state.weight, |weight| weight.0);
    if let Some(plan) = &changes.plan {
        state.plan = plan.stored();
        (state.plan.iter())
            .try_for_each(|it| registry::existing(registry, &Target::plan(it)).map(drop))?;
    }
    changes.quotas.apply(&mut state.quotas);
    changes.labels.apply(&mut state).map_err(Problem::invalid)?;
    changes
        .settings
        .apply(&mut state.settings)
        .map_err(Problem::invalid)?;
    check_settings(&state, &registry.plan_of(&state), name, registry).map_err(Problem::invalid)?;
    Ok(state)
}

/// Changes the tenant that `before` returns, or creates it if that is `None`.
async fn make(
    changes: &TenantChanges,
    registry: &Registry,
    name: &TenantName,
    before: impl Fn() -> Result<Option<TenantState>, Problem>,
) -> Result<Json<Tenant>, Problem> {
    let mut state = TenantState::default();
    let plan = || -> Result<_, Problem> {
        let before = before()?;
        state = changed(before.clone().unwrap_or_default(), changes, registry, name)?;
        Ok(vec![Change {
            target: Target::tenant(name),
            before: before.map(Item::Tenant),
            after: Some(Item::Tenant(state.clone())),
        }])
    };
    update(registry, plan).await?;
    Ok(Json(tenant_of(name, &state)))
}

async fn apply(
    changes: &TenantChanges,
    registry: &Registry,
    name: &TenantName,
) -> Result<Json<Tenant>, Problem> {
    make(changes, registry, name, || {
        state_of(registry, name).map(Some)
    })
    .await
}

pub(super) fn state_of(registry: &Registry, name: &TenantName) -> Result<TenantState, Problem> {
    let state = registry.known(name).map(|it| registry.state(it.number));
    Ok(state.ok_or_else(|| registry::missing(&Target::tenant(name)))?)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Only {
    /// Only tenants with this label: `NAME`, or `NAME=TEXT`.
    label: Option<String>,
    /// Only tenants with this plan.
    plan: Option<String>,
}

impl Only {
    fn has(&self, tenant: &Tenant) -> bool {
        let has_label = |label: &str| match label.split_once('=') {
            Some((name, text)) => tenant.labels.get(name).is_some_and(|it| it == text),
            None => tenant.labels.contains_key(label),
        };
        let plan = tenant.plan.as_deref().unwrap_or(DEFAULT_PLAN);
        self.label.as_deref().is_none_or(has_label)
            && self.plan.as_ref().is_none_or(|it| it == plan)
    }
}

/// List the tenants
#[utoipa::path(get, path = "/v1/tenants", tag = "tenants", security(("key" = ["viewer", "filtered"])), params(Only, Paging),
    responses((status = 200, description = "Tenants in the order of their names", body = Page<Tenant>)))]
async fn list_tenants(
    Running(broker): Running,
    caller: Caller,
    Query(only): Query<Only>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Tenant>>, Problem> {
    let (registry, limit) = (&broker.services.registry, paging.limit()?);
    let after = paging.after.as_deref().map(TenantName::new).transpose();
    let after = after.map_err(|error| Problem::invalid(format!("after: {error}")))?;
    let tenants = match &caller.tenant {
        Some(own) => Vec::from_iter(registry.known(own).filter(|_| after.as_ref() < Some(own))),
        None => registry.tenants(after.as_ref(), limit),
    };
    let last = tenants.last().filter(|_| tenants.len() == limit);
    let items = (tenants.iter()).map(|it| tenant_of(&it.name, &registry.state(it.number)));
    Ok(Json(Page {
        items: items.filter(|it| only.has(it)).collect(),
        next: last.map(|tenant| tenant.name.to_string()),
    }))
}

/// Create a tenant
#[utoipa::path(post, path = "/v1/tenants", tag = "tenants", security(("key" = ["admin"])), request_body = NewTenant,
    responses((status = 201, description = "The new tenant", body = Tenant),
        (status = 409, description = "The tenant exists, or there are too many")))]
async fn create_tenant(
    Running(broker): Running,
    Json(new): Json<NewTenant>,
) -> Result<(StatusCode, Json<Tenant>), Problem> {
    let (registry, name) = (&broker.services.registry, &new.name.0);
    let changes = TenantChanges {
        suspended: Some(new.suspended),
        weight: new.weight,
        settings: new.settings,
        quotas: new.quotas,
        plan: new.plan,
        labels: new.labels,
    };
    let before = || match registry.known(name) {
        None => Ok(None),
        Some(_) => Err(Problem::conflict(format!(
            "the tenant {name} exists; `bifrust tenant set` changes it"
        ))),
    };
    let tenant = make(&changes, registry, name, before).await?;
    Ok((StatusCode::CREATED, tenant))
}

/// Show a tenant
#[utoipa::path(get, path = "/v1/tenants/{tenant}", tag = "tenants", security(("key" = ["viewer"])),
    responses((status = 200, description = "The tenant", body = Tenant)))]
async fn get_tenant(
    Running(broker): Running,
    OfTenant(name): OfTenant,
) -> Result<Json<Tenant>, Problem> {
    let state = state_of(&broker.services.registry, &name)?;
    Ok(Json(tenant_of(&name, &state)))
}

/// Change the plan, settings, quotas, labels, weight or suspension of a tenant
///
/// The change is durable and in effect on this node when it is answered, and on all nodes within a second.
#[utoipa::path(patch, path = "/v1/tenants/{tenant}", tag = "tenants", security(("key" = ["admin", "unscoped"])),
    request_body = TenantChanges, responses((status = 200, description = "The changed tenant", body = Tenant)))]
async fn change_tenant(
    Running(broker): Running,
    OfTenant(name): OfTenant,
    Json(changes): Json<TenantChanges>,
) -> Result<Json<Tenant>, Problem> {
    apply(&changes, &broker.services.registry, &name).await
}

/// Show which clients a change of a tenant would lock out
///
/// Changes nothing. It compares the ids, users and MQTT versions of the connected clients and persistent sessions with
/// the new settings, and the numbers of connections with the new limits. It checks neither wills nor topics.
#[utoipa::path(post, path = "/v1/tenants/{tenant}/preview", tag = "tenants", security(("key" = ["admin", "unscoped"])),
    request_body = TenantChanges, responses((status = 200, description = "The clients", body = Lockouts)))]
async fn preview_tenant(
    Running(broker): Running,
    caller: Caller,
    OfTenant(name): OfTenant,
    Json(changes): Json<TenantChanges>,
) -> Result<Json<Lockouts>, Problem> {
    let registry = &broker.services.registry;
    registry::catch_up(registry).await?;
    let tenant =
        (registry.known(&name)).ok_or_else(|| registry::missing(&Target::tenant(&name)))?;
    let state = changed(registry.state(tenant.number), &changes, registry, &name)?;
    let _turn = search::turn(&caller, true).await?;
    Ok(Json(lockouts(&broker, &tenant, &state).await?))
}

/// Suspend a tenant
///
/// Its clients are disconnected within a second, and refused from then on. Its data is kept.
#[utoipa::path(post, path = "/v1/tenants/{tenant}/suspend", tag = "tenants", security(("key" = ["admin", "unscoped"])),
    responses((status = 200, description = "The suspended tenant", body = Tenant)))]
async fn suspend_tenant(
    Running(broker): Running,
    OfTenant(name): OfTenant,
) -> Result<Json<Tenant>, Problem> {
    apply(&suspension(true), &broker.services.registry, &name).await
}

/// Accept the clients of a suspended tenant again
#[utoipa::path(post, path = "/v1/tenants/{tenant}/resume", tag = "tenants", security(("key" = ["admin", "unscoped"])),
    responses((status = 200, description = "The tenant", body = Tenant)))]
async fn resume_tenant(
    Running(broker): Running,
    OfTenant(name): OfTenant,
) -> Result<Json<Tenant>, Problem> {
    apply(&suspension(false), &broker.services.registry, &name).await
}

/// Delete a tenant with everything that it owns
///
/// Its clients are disconnected, and its users, keys, objects, sessions and retained messages are removed. No login and no new
/// user creates it again. A tenant that is created under the name sees nothing of this one.
#[utoipa::path(delete, path = "/v1/tenants/{tenant}", tag = "tenants", security(("key" = ["admin", "unscoped"])),
    responses((status = 204, description = "The tenant was deleted")))]
async fn delete_tenant(
    Running(broker): Running,
    caller: Caller,
    OfTenant(name): OfTenant,
) -> Result<StatusCode, Problem> {
    removals::remove(&broker, &caller, Target::tenant(&name)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List the quotas of a tenant with their limits
#[utoipa::path(get, path = "/v1/tenants/{tenant}/quotas", tag = "tenants", security(("key" = ["viewer"])),
    responses((status = 200, description = "All quotas", body = QuotaLimitList)))]
async fn get_quotas(
    Running(broker): Running,
    OfTenant(name): OfTenant,
) -> Result<Json<QuotaLimitList>, Problem> {
    let registry = &broker.services.registry;
    let tenant = registry
        .known(&name)
        .ok_or_else(|| registry::missing(&Target::tenant(&name)))?;
    let limits = registry.limits(tenant.number);
    let items = Quota::ALL.iter().map(|quota| QuotaLimit {
        name: quota.name().to_owned(),
        limit: limits.get(*quota),
        default_limit: quota.default_limit(),
        unit: quota.unit().name().to_owned(),
        description: quota.help().to_owned(),
    });
    let items = items.collect();
    Ok(Json(QuotaLimitList { items }))
}
