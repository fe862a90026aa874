//! What tenants do now: their rates of the last hour, and which of them are the largest.

use std::cmp::Reverse;
use std::future::ready;

use bifrust_formats::fields::Time;
use bifrust_formats::paging::Longest;
use bifrust_management::nodes::{NodeRequest, Nodes};
use bifrust_model::TenantNumber;
use bifrust_registry::TenantStatus;
use bifrust_usage::{Activity, Ledger, Level, STEP, STEPS};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::extract::{Json, OfTenant, Query, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{CurrentUse, MissingNode, Rates, TenantUse, TenantUseList};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(get_rates))
        .routes(routes!(list_largest_tenants))
}

/// Asks a node what the tenant with this number did on it.
#[derive(Serialize, Deserialize)]
struct LastHour(u64);

impl NodeRequest for LastHour {
    const NAME: &'static str = "usage.last_hour";
    type Answer = Vec<Activity>;
}

pub(super) fn serve(nodes: &Nodes, ledger: &Ledger) {
    let ledger = ledger.clone();
    nodes.serve(move |LastHour(tenant)| ready(ledger.last_hour(TenantNumber(tenant))));
}

/// Show a tenant's connections and messages of the last hour
///
/// Each node keeps its part in memory, so that part is lost when the node restarts.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/rates", tag = "usage", security(("key" = ["viewer"])),
    responses((status = 200, description = "The sums of all nodes", body = Rates)))]
async fn get_rates(
    Running(broker): Running,
    OfTenant(name): OfTenant,
) -> Result<Json<Rates>, Problem> {
    let tenant = broker.existing_tenant(&name).await?.number;
    let answers = broker.nodes.ask_all(&LastHour(tenant.0)).await;
    let steps = || {
        let parts = &answers.answered;
        (0..STEPS as usize).map(move |at| parts.iter().filter_map(move |(_, part)| part.get(at)))
    };
    let rates = |of: fn(&Activity) -> f32| steps().map(|step| step.map(of).sum()).collect();
    let step_seconds = STEP.as_secs();
    let first = (Time::now().0 / step_seconds).saturating_sub(u64::from(STEPS) - 1);
    Ok(Json(Rates {
        from: Time(first * step_seconds).to_string(),
        step_seconds,
        connections: steps()
            .map(|step| step.map(|it| u64::from(it.connections)).sum())
            .collect(),
        messages_in_per_second: rates(|it| it.messages_in),
        messages_out_per_second: rates(|it| it.messages_out),
        missing_nodes: MissingNode::all(&answers.missing),
    }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Ranking {
    /// What makes a tenant large. Default: `connections`.
    #[param(inline)]
    by: Option<Size>,
    /// Only tenants whose name starts with this text.
    prefix: Option<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum Size {
    Connections,
    PersistentSessions,
    SessionMemoryBytes,
    QueuedBytes,
    RetainedBytes,
}

/// List the tenants with their present use, largest first
///
/// Tenants of equal size are in the order of their names. The list has only one page.
#[utoipa::path(get, path = "/v1/usage/tenants", tag = "usage", security(("key" = ["viewer"])), params(Ranking, Longest),
    responses((status = 200, description = "The largest tenants", body = TenantUseList)))]
async fn list_largest_tenants(
    Running(broker): Running,
    Query(ranking): Query<Ranking>,
    Query(longest): Query<Longest>,
) -> Result<Json<TenantUseList>, Problem> {
    let (registry, usage, limit) = (
        &broker.services.registry,
        &broker.services.usage,
        longest.limit()?,
    );
    let level = match ranking.by.unwrap_or(Size::Connections) {
        Size::Connections => Level::Connections,
        Size::PersistentSessions => Level::PersistentSessions,
        Size::SessionMemoryBytes => Level::SessionMemoryBytes,
        Size::QueuedBytes => Level::QueuedBytes,
        Size::RetainedBytes => Level::RetainedBytes,
    };
    let prefix = ranking.prefix.unwrap_or_default();
    let mut all = registry.tenants(None, registry.tenant_count());
    all.retain(|tenant| tenant.name.as_str().starts_with(&prefix));
    all.sort_by_cached_key(|tenant| Reverse(usage.total(tenant.number).amount(level)));
    let items = all.iter().take(limit).map(|tenant| TenantUse {
        tenant: tenant.name.to_string(),
        suspended: registry.tenant_status(tenant.number) == TenantStatus::Suspended,
        current: CurrentUse::of(&usage.total(tenant.number)),
    });
    Ok(Json(TenantUseList {
        items: items.collect(),
        total: all.len(),
    }))
}
