//! Placement rules: the data that a node should store.

use axum::extract::State;
use axum::http::StatusCode;
use bifrust_formats::declared_state::PlacementRoles;
use bifrust_management::access::caller::Caller;
use bifrust_management::cluster::slot::ClusterSlot;
use bifrust_management::node_names::{parse_id, resolve};
use bifrust_management::registry::{self, update};
use bifrust_registry::{Change, Item, Kind, Placement, Registry, Target};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::extract::{Json, Path, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_placement_rules))
        .routes(routes!(put_placement_rule, delete_placement_rule))
}

/// The placement rule of a node.
#[derive(Serialize, ToSchema)]
struct PlacementRule {
    /// The id of the node.
    node: String,
    roles: Vec<String>,
}

#[derive(Serialize, ToSchema)]
struct PlacementRuleList {
    items: Vec<PlacementRule>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct Named {
    /// The id or name of the node.
    #[param(pattern = "^[0-9A-Za-z][0-9A-Za-z._-]{0,63}$")]
    node: String,
}

impl Named {
    /// The rule of this node. A name may also mean a node that is gone and has left its rule behind.
    async fn target(&self, slot: &ClusterSlot, registry: &Registry) -> Result<Target, Problem> {
        let candidates = async {
            let mut ids = slot.member_ids().await?;
            let rules = registry.list(&target(""), usize::MAX);
            ids.extend(rules.iter().filter_map(|(node, _)| parse_id(node)));
            Ok(ids)
        };
        Ok(Target::placement(resolve(&self.node, candidates).await?))
    }
}

/// The rule of a node. An empty name stands for the beginning of the list.
pub(super) fn target(node: &str) -> Target {
    Target::new(None, Kind::Placement, node)
}

/// List the placement rules
#[utoipa::path(get, path = "/v1/placement", tag = "cluster", security(("key" = ["viewer"])),
    responses((status = 200, description = "The rules in the registry", body = PlacementRuleList)))]
async fn list_placement_rules(Running(broker): Running) -> Json<PlacementRuleList> {
    let rules = broker.services.registry.list(&target(""), usize::MAX);
    let items = rules.into_iter().filter_map(|(node, item)| match item {
        Item::Placement(Placement { roles }) => Some(PlacementRule { node, roles }),
        _ => None,
    });
    let items = items.collect();
    Json(PlacementRuleList { items })
}

/// Set the placement rule of a node
///
/// Replicas then move to the nodes that should have them. Other nodes keep copies, too, if there are fewer such nodes
/// than copies.
#[utoipa::path(put, path = "/v1/placement/{node}", tag = "cluster", security(("key" = ["admin"])), params(Named),
    request_body = PlacementRoles, responses((status = 204, description = "The rule was set")))]
async fn put_placement_rule(
    State(slot): State<ClusterSlot>,
    Running(broker): Running,
    Path(named): Path<Named>,
    Json(roles): Json<PlacementRoles>,
) -> Result<StatusCode, Problem> {
    let registry = &broker.services.registry;
    let target = named.target(&slot, registry).await?;
    let plan = || -> Result<_, Problem> {
        Ok(vec![Change {
            target: target.clone(),
            before: registry.get(&target),
            after: Some(roles.item()),
        }])
    };
    update(registry, plan).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove the placement rule of a node
///
/// The node's `cluster.roles` apply again.
#[utoipa::path(delete, path = "/v1/placement/{node}", tag = "cluster", security(("key" = ["admin"])), params(Named),
    responses((status = 204, description = "The rule was removed")))]
async fn delete_placement_rule(
    State(slot): State<ClusterSlot>,
    Running(broker): Running,
    caller: Caller,
    Path(named): Path<Named>,
) -> Result<StatusCode, Problem> {
    let registry = &broker.services.registry;
    let target = named.target(&slot, registry).await?;
    registry::remove(registry, &caller, target).await?;
    Ok(StatusCode::NO_CONTENT)
}
