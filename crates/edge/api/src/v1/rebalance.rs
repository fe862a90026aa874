//! Evens out the clients of the nodes.

use std::num::NonZeroU32;

use axum::extract::State;
use axum::http::StatusCode;
use bifrust_management::cluster::slot::ClusterSlot;
use serde::Deserialize;
use utoipa::IntoParams;

use crate::extract::{Json, Query};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::Rebalance;

const DEFAULT_RATE: NonZeroU32 = NonZeroU32::new(500).expect("it is not 0");

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(get_rebalance, begin_rebalance, stop_rebalance))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct RebalanceOptions {
    /// Maximum number of clients to move per second, over all nodes; 500 by default.
    #[param(value_type = Option<u32>, minimum = 1)]
    rate: Option<NonZeroU32>,
    /// Only report how many clients each node has above its share.
    #[serde(default)]
    dry_run: bool,
}

/// Even out the clients of the nodes
///
/// Crowded nodes disconnect some clients, no faster than the nodes admit them, until the nodes are even or that does not
/// help. The rebalance goes on after the answer. If one runs already, the answer shows that one.
#[utoipa::path(post, path = "/v1/cluster/rebalance", tag = "cluster", security(("key" = ["operator"])),
    params(RebalanceOptions), responses((status = 200, description = "The rebalance or its plan", body = Rebalance)))]
async fn begin_rebalance(
    State(slot): State<ClusterSlot>,
    Query(options): Query<RebalanceOptions>,
) -> Result<Json<Rebalance>, Problem> {
    let (mover, rate) = (slot.mover()?, options.rate.unwrap_or(DEFAULT_RATE));
    let rebalance = mover.rebalance(rate, options.dry_run).await?;
    Ok(Json(rebalance))
}

/// Show the rebalance that runs, or the last one
///
/// Answers 404 if there was none. A rebalance ends and is forgotten when the node stops that began it.
#[utoipa::path(get, path = "/v1/cluster/rebalance", tag = "cluster", security(("key" = ["viewer"])),
    responses((status = 200, description = "The rebalance", body = Rebalance)))]
async fn get_rebalance(State(slot): State<ClusterSlot>) -> Result<Json<Rebalance>, Problem> {
    let mover = slot.mover()?;
    let rebalance = mover.last_rebalance().await?;
    Ok(Json(rebalance))
}

/// Stop the rebalance
///
/// The moved clients stay where they are.
#[utoipa::path(delete, path = "/v1/cluster/rebalance", tag = "cluster", security(("key" = ["operator"])),
    responses((status = 204, description = "No rebalance runs")))]
async fn stop_rebalance(State(slot): State<ClusterSlot>) -> Result<StatusCode, Problem> {
    let mover = slot.mover()?;
    mover.stop_rebalance().await?;
    Ok(StatusCode::NO_CONTENT)
}
