//! The clients that send the most.

use bifrust_formats::paging::Longest;
use bifrust_management::access::caller::Caller;
use bifrust_management::broker::Broker;
use bifrust_management::clients::{Filters, busiest_clients};
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::client_summary::client_of;
use super::search;
use super::selection::{Wanted, Whose};
use crate::extract::{Json, OfTenant, Query, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{BusyClient, ClusterPage};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_all_busiest_clients))
        .routes(routes!(list_busiest_clients))
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum Measure {
    Messages,
    Bytes,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Order {
    /// What decides the order; `messages` by default.
    #[param(inline)]
    by: Option<Measure>,
}

async fn list(
    broker: &Broker,
    caller: &Caller,
    filters: Filters,
    order: Order,
    limit: usize,
) -> Result<Json<ClusterPage<BusyClient>>, Problem> {
    // Each request keeps the counters of all selected connections while it watches them.
    let _turn = search::turn(caller, true).await?;
    let listed = busiest_clients(broker, filters, order.by == Some(Measure::Bytes), limit).await;
    let rounded = |rate: f64| (rate * 10.0).round() / 10.0;
    let items = listed.entries.into_iter().filter_map(|(rates, found)| {
        Some(BusyClient {
            client: client_of(broker, found)?,
            messages_per_second: rounded(rates.messages),
            bytes_per_second: rounded(rates.bytes),
        })
    });
    Ok(Json(ClusterPage::new(
        items.collect(),
        None,
        &listed.missing,
    )))
}

/// List the busiest clients of all tenants
#[utoipa::path(get, path = "/v1/busiest-clients", tag = "clients", security(("key" = ["viewer"])),
    params(Whose, Wanted, Order, Longest),
    responses((status = 200, description = "The clients that send the most", body = ClusterPage<BusyClient>)))]
async fn list_all_busiest_clients(
    Running(broker): Running,
    caller: Caller,
    Query(whose): Query<Whose>,
    Query(wanted): Query<Wanted>,
    Query(order): Query<Order>,
    Query(longest): Query<Longest>,
) -> Result<Json<ClusterPage<BusyClient>>, Problem> {
    let filters = wanted.narrow(whose.of(None))?;
    list(&broker, &caller, filters, order, longest.limit()?).await
}

/// List the busiest clients of a tenant
///
/// The nodes watch their clients for 2 s. The list has those that have sent the most and are still connected, and only
/// one page.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/busiest-clients", tag = "clients", security(("key" = ["viewer"])),
    params(Whose, Wanted, Order, Longest),
    responses((status = 200, description = "The clients that send the most", body = ClusterPage<BusyClient>)))]
async fn list_busiest_clients(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Query(whose): Query<Whose>,
    Query(wanted): Query<Wanted>,
    Query(order): Query<Order>,
    Query(longest): Query<Longest>,
) -> Result<Json<ClusterPage<BusyClient>>, Problem> {
    let limit = longest.limit()?;
    let Some(tenant) = broker.find_tenant(&tenant).await? else {
        return Ok(Json(ClusterPage::empty()));
    };
    let filters = wanted.narrow(whose.of(Some(tenant.number)))?;
    list(&broker, &caller, filters, order, limit).await
}
