//! The nodes and ranges of the cluster.

use serde::Serialize;
use utoipa::ToSchema;
use utoipa_axum::routes;

use crate::extract::{Json, Running};
use crate::handler::Routes;
use crate::page::MissingNode;
use crate::replicas::Replicas;
use crate::survey::{AskRanges, AskState, NodeState, Range};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_nodes))
        .routes(routes!(list_ranges))
}

#[derive(Serialize, ToSchema)]
struct NodeList {
    /// By id.
    items: Vec<NodeReport>,
}

#[derive(Serialize, ToSchema)]
struct NodeReport {
    id: String,
    /// Whether this node has answered the request.
    is_this_node: bool,
    /// Null if the node did not answer.
    state: Option<NodeState>,
    /// Why the node did not answer.
    error: Option<String>,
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
        is_this_node: id == broker.nodes.own(),
        state,
        error,
    };
    let mut items: Vec<_> = answered.chain(missing).map(report).collect();
    items.sort_by(|a, b| a.id.cmp(&b.id));
    Json(NodeList { items })
}

#[derive(Serialize, ToSchema)]
struct RangeList {
    /// By service and first key.
    items: Vec<Range>,
    /// Nodes that did not answer. A range is missing only if all its replicas are on these nodes.
    missing_nodes: Vec<MissingNode>,
}

/// List the ranges with their leaders and replicas
///
/// A node without a cluster has one range per service.
#[utoipa::path(get, path = "/v1/ranges", tag = "cluster", security(("key" = ["viewer"])),
    responses((status = 200, description = "The ranges", body = RangeList)))]
async fn list_ranges(Running(broker): Running) -> Json<RangeList> {
    let answers = broker.nodes.ask_all(&AskRanges).await;
    let mut items: Vec<_> = Replicas::new(answers.answered).ranges().cloned().collect();
    items.sort_by(|a, b| (&a.service, &a.start).cmp(&(&b.service, &b.start)));
    Json(RangeList {
        items,
        missing_nodes: MissingNode::all(&answers.missing),
    })
}
