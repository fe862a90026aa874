//! The nodes and ranges of the cluster.

use axum::extract::State;
use bifrust_management::access::caller::Caller;
use bifrust_management::cluster::replicas::Replicas;
use bifrust_management::cluster::survey::{AskRanges, AskState};
use bifrust_management::node_names;

use crate::extract::{Json, Running};
use crate::handler::{ApiState, Routes, routes};
use crate::problem::Problem;
use crate::types::{MissingNode, NodeList, NodeNames, NodeReport, RangeList};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_nodes))
        .routes(routes!(list_node_names))
        .routes(routes!(list_ranges))
}

/// List the nodes with their readiness, version, connections and memory
///
/// Each node is asked. A node without a cluster lists itself. `GET /v1/cluster` shows the membership.
#[utoipa::path(get, path = "/v1/nodes", tag = "cluster", security(("key" = ["viewer"])),
    responses((status = 200, description = "The nodes", body = NodeList)))]
async fn list_nodes(Running(broker): Running) -> Json<NodeList> {
    let answers = broker.nodes.ask_all(&AskState).await;
    let answered = (answers.answered.into_iter()).map(|(id, state)| (id, Some(state), None));
    let missing = (answers.missing.into_iter()).map(|(id, why)| (id, None, Some(why.to_string())));
    let report = |(id, state, error): (bifrust_model::NodeId, _, _)| NodeReport {
        id: id.to_string(),
        name: node_names::profile_of(id).map(|profile| profile.name),
        is_this_node: id == broker.nodes.own(),
        state,
        error,
    };
    let mut items: Vec<_> = answered.chain(missing).map(report).collect();
    items.sort_by(|a, b| a.id.cmp(&b.id));
    Json(NodeList { items })
}

/// List the names of the nodes
///
/// Other answers have only the id of a node. The list includes nodes that are down or gone, and asks no other node. It
/// is empty for a key of one tenant, because names may reveal the operator's hosts.
#[utoipa::path(get, path = "/v1/nodes/names", tag = "cluster", security(("key" = ["viewer", "filtered"])),
    responses((status = 200, description = "The names", body = NodeNames)))]
async fn list_node_names(caller: Caller) -> Json<NodeNames> {
    let names = caller.tenant.is_none().then(node_names::all);
    let names = names.unwrap_or_default();
    Json(NodeNames { names })
}

/// List the ranges with their leaders and replicas
///
/// A node without a cluster has one range per service. A node whose start waits for the cluster's data answers too.
#[utoipa::path(get, path = "/v1/ranges", tag = "cluster", security(("key" = ["viewer"])),
    responses((status = 200, description = "The ranges", body = RangeList)))]
async fn list_ranges(State(api): State<ApiState>) -> Result<Json<RangeList>, Problem> {
    let nodes = match (Running::of(&api), api.broker.sharing_nodes()) {
        (Ok(Running(broker)), _) => broker.nodes.clone(),
        (Err(_), Some(nodes)) if api.broker.get().is_none() => nodes,
        (Err(problem), _) => return Err(problem),
    };
    let answers = nodes.ask_all(&AskRanges).await;
    let mut items: Vec<_> = Replicas::new(answers.answered).ranges().cloned().collect();
    if items.is_empty() {
        // A script would take an empty list for one in which every range has a leader.
        Running::of(&api)?;
    }
    items.sort_by(|a, b| (&a.service, &a.start).cmp(&(&b.service, &b.start)));
    Ok(Json(RangeList {
        items,
        missing_nodes: MissingNode::all(&answers.missing),
    }))
}
