//! The operations of `bifrust cluster recover`.

use axum::extract::State;
use axum::http::StatusCode;
use bifrust_management::cluster::recovery;
use bifrust_management::nodes::Nodes;

use crate::extract::Json;
use crate::handler::{ApiState, Routes, routes};
use crate::problem::Problem;
use crate::types::{LostNodes, Recovery};

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(get_recovery, recover_cluster))
}

fn nodes_of(api: &ApiState) -> Result<Nodes, Problem> {
    api.cluster.cluster()?;
    api.broker.sharing_nodes().ok_or(Problem::fixed(
        StatusCode::CONFLICT,
        "this node has not joined a cluster yet; use a node that has the cluster's data",
    ))
}

/// Show what a recovery from a lost majority would do
///
/// Changes nothing. Nodes that do not answer count as lost. Takes a few seconds if ranges have no leader. Answers 404
/// if the node has no cluster.
#[utoipa::path(get, path = "/v1/cluster/recovery", tag = "cluster", security(("key" = ["admin"])),
    responses((status = 200, description = "The lost nodes, and the ranges without a majority", body = Recovery)))]
async fn get_recovery(State(api): State<ApiState>) -> Result<Json<Recovery>, Problem> {
    let nodes = nodes_of(&api)?;
    Ok(Json(recovery::preview(&nodes).await))
}

/// Give up lost nodes, and let their ranges go on with the replicas that are left
///
/// Writes that only the lost nodes have are gone for good. If a range was recovered, the lost nodes are evicted, and
/// all others restart after the answer. Answers 409 if a named node answers.
#[utoipa::path(post, path = "/v1/cluster/recovery", tag = "cluster", security(("key" = ["admin"])),
    request_body = LostNodes,
    responses((status = 200, description = "The ranges that were recovered, and those that were not", body = Recovery)))]
async fn recover_cluster(
    State(api): State<ApiState>,
    Json(LostNodes { lost }): Json<LostNodes>,
) -> Result<Json<Recovery>, Problem> {
    Ok(Json(recovery::give_up(nodes_of(&api)?, lost).await?))
}
