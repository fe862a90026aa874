//! Compares the replicas of all ranges, and repairs those that differ.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::http::StatusCode;
use bifrust_management::broker::Broker;
use bifrust_management::cluster::checks::{AskChecks, BeginCheck, BeginRepair};
use bifrust_management::cluster::replicas::{Replicas, SERVICES};
use bifrust_management::cluster::slot::ClusterSlot;
use bifrust_management::node_names::{resolve, with_names};
use bifrust_management::nodes::NoAnswer;
use bifrust_model::NodeId;

use crate::extract::{Json, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{CheckReport, CheckStart, CheckedRange, MissingNode, Outcome, RepairOrder};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(get_check, begin_check))
        .routes(routes!(repair_range))
}

/// The ranges of all nodes, each as the replica with the latest comparison knows it, and the nodes without an answer.
async fn gather(broker: &Broker) -> Result<(Vec<CheckedRange>, Vec<(NodeId, NoAnswer)>), Problem> {
    if broker.services.others.is_none() {
        return Err(Problem::conflict(
            "this node is in no cluster, so there are no replicas to compare",
        ));
    }
    let answers = broker.nodes.ask_all(&AskChecks).await;
    let mut best: BTreeMap<_, (_, CheckedRange)> = BTreeMap::new();
    for (rank, mut range) in answers.answered.into_iter().flat_map(|(_, ranges)| ranges) {
        // The leader is the first to stop waiting for a replica that is stuck.
        let rank = (rank, !range.is_running);
        let key = (range.service.clone(), range.id.clone());
        if let Some((known_rank, known)) = best.get_mut(&key) {
            // Only the node with the kept replica knows of a repair.
            range.repairs.append(&mut known.repairs);
            if rank <= *known_rank {
                known.repairs = range.repairs;
                continue;
            }
        }
        best.insert(key, (rank, range));
    }
    let ranges = best.into_values().map(|(_, range)| range);
    Ok((ranges.collect(), answers.missing))
}

/// Show the last comparison of each range's replicas
///
/// Answers 409 on a node that shares no data.
#[utoipa::path(get, path = "/v1/cluster/check", tag = "cluster", security(("key" = ["viewer"])),
    responses((status = 200, description = "The ranges", body = CheckReport)))]
async fn get_check(
    State(slot): State<ClusterSlot>,
    Running(broker): Running,
) -> Result<Json<CheckReport>, Problem> {
    let (items, mut missing) = gather(&broker).await?;
    // A node that was replaced is listed as down for an hour.
    let is_named = |node: NodeId| {
        let named = |range: &CheckedRange| [&range.nodes[..], &range.unchecked_nodes].concat();
        items
            .iter()
            .flat_map(named)
            .any(|one| one == node.to_string())
    };
    if missing.iter().any(|one| !is_named(one.0))
        && Replicas::ask(&broker.nodes).await.cover(&SERVICES)
    {
        missing.retain(|one| is_named(one.0));
    }
    let missing_nodes = MissingNode::all(&missing);
    Ok(Json(CheckReport {
        items,
        missing_nodes,
        stuck_replicas: slot.stuck_replicas(),
    }))
}

/// Compare the replicas of all ranges now
///
/// Each replica hashes its rows as of the same log entry. `GET` shows the results.
#[utoipa::path(post, path = "/v1/cluster/check", tag = "cluster", security(("key" = ["operator"])),
    request_body = CheckStart, responses((status = 200, description = "The check has begun", body = CheckStart)))]
async fn begin_check(
    Running(broker): Running,
    Json(start): Json<CheckStart>,
) -> Result<Json<CheckStart>, Problem> {
    let (ranges, _) = gather(&broker).await?;
    // Later than each earlier check, also one that a node with a faster clock has led.
    let earlier = ranges.iter().filter_map(|range| range.checked_at_ms);
    let after_all = earlier.max().map_or(0, |last| last.saturating_add(1));
    let now_ms = broker.services.clock.now_ms().max(after_all);
    let since_ms = start.since_ms.map_or(now_ms, |given| given.min(now_ms));
    broker.nodes.ask_all(&BeginCheck { since_ms }).await;
    let since_ms = Some(since_ms);
    Ok(Json(CheckStart { since_ms }))
}

/// Replace the replicas of a range that differ from the one on a node
///
/// What only the others have is lost. They are replaced one at a time, while the range serves. `GET /v1/cluster/check`
/// shows the progress; check again afterwards.
#[utoipa::path(post, path = "/v1/cluster/repair", tag = "cluster", security(("key" = ["admin"])),
    request_body = RepairOrder, responses((status = 204, description = "The repair has begun")))]
async fn repair_range(
    State(slot): State<ClusterSlot>,
    Running(broker): Running,
    Json(order): Json<RepairOrder>,
) -> Result<StatusCode, Problem> {
    let (ranges, missing) = gather(&broker).await?;
    let range = ranges.iter().find(|range| range.id == order.range);
    let range = range.ok_or_else(|| {
        Problem::not_found("no range has this id; `bifrust cluster check` names those that differ")
    })?;
    if range.outcome != Outcome::Different {
        return Err(Problem::conflict(
            "no difference between the replicas of this range is known; run `bifrust cluster check` first",
        ));
    }
    let keep = resolve(&order.keep, slot.member_ids()).await?.to_string();
    if !range.nodes.contains(&keep) {
        let nodes = with_names(&range.nodes.join(", "));
        return Err(Problem::conflict(format!(
            "the node to keep has no replica of this range; these have one: {nodes}"
        )));
    }
    let has_replica = |node: String| range.nodes.contains(&node);
    if let Some((node, why)) = missing.iter().find(|one| has_replica(one.0.to_string())) {
        let node = with_names(&node.to_string());
        return Err(Problem::conflict(format!(
            "node {node} {why}; a repair needs all nodes that have a replica of the range"
        )));
    }
    let range = order.range;
    broker.nodes.ask_all(&BeginRepair { range, keep }).await;
    Ok(StatusCode::NO_CONTENT)
}
