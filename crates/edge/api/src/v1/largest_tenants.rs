//! The tenants that use the most at present.
//!
//! No node knows the totals of all tenants. So each node names its largest ones, and then tells its part of the
//! largest of these.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::future::ready;
use std::sync::Arc;

use bifrust_formats::paging::Longest;
use bifrust_management::broker::Broker;
use bifrust_management::metrics::usage::UsageLevels;
use bifrust_management::nodes::{NodeRequest, Nodes};
use bifrust_model::{Tenant, TenantNumber};
use bifrust_mqtt::Services;
use bifrust_registry::{Registry, TenantStatus};
use bifrust_usage::{Counts, Level, LevelsWanted};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::extract::{Json, Query, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{CurrentUse, TenantUse, TenantUseList};

/// Number of tenants that each node names. No list is longer.
const NAMED_MAX: usize = 1_000;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_largest_tenants))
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

#[derive(Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum Size {
    Connections,
    PersistentSessions,
    SessionMemoryBytes,
    QueuedBytes,
    RetainedBytes,
}

impl Size {
    fn level(self) -> Level {
        match self {
            Self::Connections => Level::Connections,
            Self::PersistentSessions => Level::PersistentSessions,
            Self::SessionMemoryBytes => Level::SessionMemoryBytes,
            Self::QueuedBytes => Level::QueuedBytes,
            Self::RetainedBytes => Level::RetainedBytes,
        }
    }
}

/// Asks a node for the numbers and amounts of the tenants that are largest there.
#[derive(Serialize, Deserialize)]
struct LargestOfNode {
    by: Size,
    prefix: String,
}

impl NodeRequest for LargestOfNode {
    const NAME: &'static str = "usage.largest";
    type Answer = Vec<(u64, u64)>;
}

pub(super) fn serve(nodes: &Nodes, services: &Services) {
    let (usage, registry) = (services.usage.clone(), services.registry.clone());
    nodes.serve(move |LargestOfNode { by, prefix }| {
        let amounts = usage.amounts_on_this_node(by.level());
        let largest = largest(&registry, amounts, &prefix, NAMED_MAX).into_iter();
        ready(Vec::from_iter(
            largest.map(|(amount, tenant)| (tenant.number.0, amount)),
        ))
    });
}

/// List the tenants with their present use, largest first
///
/// Tenants of equal size are in the order of their names. The list has only one page. In a cluster, it may miss a tenant
/// that is among the 1,000 largest on no node.
#[utoipa::path(get, path = "/v1/usage/tenants", tag = "usage", security(("key" = ["viewer"])), params(Ranking, Longest),
    responses((status = 200, description = "The largest tenants", body = TenantUseList)))]
async fn list_largest_tenants(
    Running(broker): Running,
    Query(ranking): Query<Ranking>,
    Query(longest): Query<Longest>,
) -> Result<Json<TenantUseList>, Problem> {
    let (registry, limit) = (&broker.services.registry, longest.limit()?);
    let by = ranking.by.unwrap_or(Size::Connections);
    let prefix = ranking.prefix.unwrap_or_default();
    // These fill the list if few tenants use anything.
    let (first_by_name, total) = with_prefix(registry, &prefix, limit);
    let totals = ask_totals(&broker, by, &prefix, &first_by_name).await;
    let levels_of = |tenant: &Tenant| totals.get(&tenant.number).copied().unwrap_or_default();
    let amounts = (totals.iter()).map(|(tenant, levels)| (levels.amount(by.level()), *tenant));
    let amounts = amounts.filter(|(amount, _)| *amount > 0).collect();
    let using = largest(registry, amounts, &prefix, limit).into_iter();
    let unused = (first_by_name.into_iter()).filter(|it| levels_of(it).amount(by.level()) == 0);
    let tenants = using.map(|(_, tenant)| tenant).chain(unused).take(limit);
    let items = tenants.map(|tenant| TenantUse {
        tenant: tenant.name.to_string(),
        suspended: registry.tenant_status(tenant.number) == TenantStatus::Suspended,
        current: CurrentUse::of(&levels_of(&tenant)),
    });
    Ok(Json(TenantUseList {
        items: items.collect(),
        total,
    }))
}

/// The first tenants whose names have this prefix, and the number of all such tenants.
fn with_prefix(registry: &Registry, prefix: &str, limit: usize) -> (Vec<Arc<Tenant>>, usize) {
    if prefix.is_empty() {
        return (registry.tenants(None, limit), registry.tenant_count());
    }
    let mut all = registry.tenants(None, registry.tenant_count());
    all.retain(|tenant| tenant.name.as_str().starts_with(prefix));
    let total = all.len();
    all.truncate(limit);
    (all, total)
}

/// The totals of the largest tenants of all nodes, and those of `further`.
async fn ask_totals(broker: &Broker, by: Size, prefix: &str, further: &[Arc<Tenant>]) -> Counts {
    let prefix = prefix.to_owned();
    let answers = broker.nodes.ask_all(&LargestOfNode { by, prefix }).await;
    let mut sums = HashMap::<_, u64>::new();
    for (tenant, amount) in answers.answered.iter().flat_map(|(_, named)| named) {
        let sum = sums.entry(TenantNumber(*tenant)).or_default();
        *sum = sum.saturating_add(*amount);
    }
    let sums = Vec::from_iter(sums.into_iter().map(|(tenant, sum)| (sum, tenant)));
    let room = bifrust_usage::ASKED_MAX - further.len();
    let largest = largest(&broker.services.registry, sums, "", room);
    let tenants = largest.iter().map(|(_, tenant)| tenant).chain(further);
    let mut tenants = Vec::from_iter(tenants.map(|tenant| tenant.number));
    tenants.sort_unstable();
    tenants.dedup();
    let wanted = UsageLevels(LevelsWanted::of(tenants));
    // A node that has not answered once would delay the list again.
    let asked = (answers.answered.iter()).map(|(node, _)| broker.nodes.ask(*node, &wanted));
    let parts = futures_util::future::join_all(asked).await;
    let mut totals = Counts::default();
    for (tenant, levels) in parts.iter().flatten().flat_map(|part| part.tenants()) {
        *totals.entry(tenant).or_default() += levels;
    }
    totals
}

/// The existing tenants with this prefix that have the largest amounts, in the order of the list.
fn largest(
    registry: &Registry,
    mut amounts: Vec<(u64, TenantNumber)>,
    prefix: &str,
    limit: usize,
) -> Vec<(u64, Arc<Tenant>)> {
    amounts.sort_unstable_by_key(|(amount, _)| Reverse(*amount));
    let mut largest = Vec::new();
    // Only tenants that can still get into the list are looked up.
    for equal in amounts.chunk_by(|one, other| one.0 == other.0) {
        if largest.len() >= limit {
            break;
        }
        let found = (equal.iter()).filter_map(|it| Some((it.0, registry.by_number(it.1)?)));
        largest.extend(found.filter(|(_, tenant)| tenant.name.as_str().starts_with(prefix)));
    }
    let order = |one: &(u64, Arc<Tenant>), other: &(u64, Arc<Tenant>)| {
        (other.0, one.1.name.as_str()).cmp(&(one.0, other.1.name.as_str()))
    };
    if largest.len() > limit {
        largest.select_nth_unstable_by(limit, order);
        largest.truncate(limit);
    }
    largest.sort_unstable_by(order);
    largest
}
