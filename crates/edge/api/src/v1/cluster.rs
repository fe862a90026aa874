//! Shows and changes the cluster.

use std::num::NonZeroU32;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use bifrust_cluster::EvictError;
use bifrust_management::cluster::membership::membership;
use bifrust_management::cluster::slot::ClusterSlot;
use bifrust_management::error::{Error, LEFT_CLUSTER};
use bifrust_management::node_names::resolve;
use serde::{Deserialize, Serialize};
use utoipa::IntoParams;

use crate::extract::{Json, Path, Query};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::Cluster;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(get_cluster))
        .routes(routes!(drain_node))
        .routes(routes!(resume_node))
        .routes(routes!(leave_cluster))
        .routes(routes!(evict_node))
}

/// Show the cluster as this node sees it
///
/// Answers 404 if the node has no cluster.
#[utoipa::path(get, path = "/v1/cluster", tag = "cluster", security(("key" = ["viewer"])),
    responses((status = 200, description = "The cluster", body = Cluster)))]
pub(super) async fn get_cluster(State(slot): State<ClusterSlot>) -> Result<Json<Cluster>, Problem> {
    let mut cluster = membership(&slot).await?;
    cluster.health = Some(slot.findings().assess(Some(&cluster)));
    Ok(Json(cluster))
}

#[derive(Clone, Copy, Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Forced {
    /// Act even if a range would lose its majority.
    force: Option<bool>,
}

impl Forced {
    fn is_set(self) -> bool {
        self.force.unwrap_or_default()
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct DrainOptions {
    /// Act even if a range would lose its majority.
    force: Option<bool>,
    /// Move clients faster than the other nodes admit them, up to `rate`, if the drain would otherwise take longer than this.
    within_seconds: Option<u32>,
}

/// Move the clients and leaderships of this node to other nodes
///
/// The node fails `/readyz` at once. After 5 seconds, it accepts no clients until it is resumed or restarted, and moves its
/// clients no faster than the other nodes admit them. Answers 409 if a range would lose its majority when the node stops. Repeat the request to check that again.
#[utoipa::path(post, path = "/v1/cluster/drain/{rate}", tag = "cluster", security(("key" = ["operator"])),
    params(("rate" = u32, Path, minimum = 1, description = "Maximum number of clients to move per second."), DrainOptions),
    responses((status = 204, description = "The drain has begun")))]
pub(super) async fn drain_node(
    State(slot): State<ClusterSlot>,
    Path(clients_per_second): Path<NonZeroU32>,
    Query(options): Query<DrainOptions>,
) -> Result<StatusCode, Problem> {
    let (drains, mover) = (slot.drains()?, slot.mover()?);
    let within = (options.within_seconds).map(|seconds| Duration::from_secs(seconds.into()));
    let begin = async {
        mover.drain(clients_per_second, within, |rate| {
            drains.begin(rate).map_err(Error::conflict)
        })
    };
    let is_forced = options.force.unwrap_or_default();
    slot.let_stop(None, is_forced, begin).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Let this node accept clients again
#[utoipa::path(post, path = "/v1/cluster/resume", tag = "cluster", security(("key" = ["operator"])),
    responses((status = 204, description = "The node accepts clients")))]
pub(super) async fn resume_node(State(slot): State<ClusterSlot>) -> Result<StatusCode, Problem> {
    let drains = slot.drains()?;
    match slot.gatekeeper()? {
        Some(gatekeeper) => gatekeeper.resume(|| drains.end()).await,
        None => drains.end(),
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Make this node leave its cluster and stop
///
/// Answers 409 if a range would lose its majority.
#[utoipa::path(post, path = "/v1/cluster/leave", tag = "cluster", security(("key" = ["admin"])), params(Forced),
    responses((status = 204, description = "The node is stopping")))]
async fn leave_cluster(
    State(slot): State<ClusterSlot>,
    Query(forced): Query<Forced>,
) -> Result<StatusCode, Problem> {
    let cluster = slot.cluster()?;
    let leave = async { cluster.leave().await.map_err(|_| LEFT_CLUSTER) };
    slot.let_stop(None, forced.is_set(), leave).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Evict another node
///
/// It stops if it still runs, and the others replace its copies of the data at once. Answers 409 if it runs and a range
/// would lose its majority, and 400 to a name that several nodes have, also if some of them are down.
#[utoipa::path(delete, path = "/v1/cluster/nodes/{node}", tag = "cluster", security(("key" = ["admin"])),
    params(("node" = String, Path, pattern = "^[0-9A-Za-z][0-9A-Za-z._-]{0,63}$", description = "The id or name of the node."), Forced),
    responses((status = 204, description = "The node was evicted")))]
async fn evict_node(
    State(slot): State<ClusterSlot>,
    Path(node): Path<String>,
    Query(forced): Query<Forced>,
) -> Result<StatusCode, Problem> {
    let cluster = slot.cluster()?;
    let id = resolve(&node, slot.member_ids()).await?;
    let refusal = |why: EvictError| match why {
        EvictError::Unknown => Error::not_found(why.to_string()),
        EvictError::Own => Error::conflict(why.to_string()),
    };
    let (status, _) = cluster.status().await.map_err(|_| LEFT_CLUSTER)?;
    if status.own.node.id == id {
        return Err(refusal(EvictError::Own).into());
    }
    let evict = async { (cluster.evict(id).await.map_err(|_| LEFT_CLUSTER)?).map_err(refusal) };
    slot.let_stop(Some(id), forced.is_set(), evict).await?;
    Ok(StatusCode::NO_CONTENT)
}
