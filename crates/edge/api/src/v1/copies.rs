//! Changes how many copies of its data a cluster keeps.

use std::num::NonZeroU16;
use std::time::{Duration, Instant};

use axum::extract::State;
use axum::http::StatusCode;
use bifrust_cluster::{Cluster, Snapshot};
use bifrust_kv::balance::Rules;
use bifrust_kv::{Hosted, Stores};
use bifrust_management::broker::Broker;
use bifrust_management::cluster::replicas::SERVICES;
use bifrust_management::cluster::slot::ClusterSlot;

use crate::extract::{Json, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::Copies;

/// Maximum time until most nodes have stored the number, and the pause between two checks.
const STORED_WITHIN: Duration = Duration::from_secs(20);
const CHECK_EVERY: Duration = Duration::from_millis(100);

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(set_copies))
}

/// Set the number of replicas
///
/// Three copies survive the failure of one node, five that of two. The nodes add or remove copies while they serve;
/// `GET /v1/cluster` shows the progress. Answers 409 to five copies if fewer than five nodes can store them.
#[utoipa::path(put, path = "/v1/cluster/copies", tag = "cluster", security(("key" = ["admin"])),
    request_body = Copies, responses((status = 204, description = "Most nodes have stored the number")))]
async fn set_copies(
    State(slot): State<ClusterSlot>,
    Running(broker): Running,
    Json(Copies { copies }): Json<Copies>,
) -> Result<StatusCode, Problem> {
    let voters = NonZeroU16::new(copies).filter(|_| matches!(copies, 3 | 5));
    let voters = voters.ok_or(Problem::fixed(
        StatusCode::BAD_REQUEST,
        "copies: the number of replicas must be 3 or 5",
    ))?;
    let Some(book) = &broker.rule_book else {
        return Err(Problem::conflict(
            "this node is in no cluster, so it has the only replica",
        ));
    };
    let (cluster, rules) = (slot.cluster()?, book.rules());
    if voters > rules.voters {
        check_stores(&cluster.landscape().load(), copies)?;
    }
    // Fails on a node that is cut off, whose decision would take effect whenever it returns.
    broker.read_registry().await?;
    let until = Instant::now() + STORED_WITHIN;
    let decided = tokio::time::timeout(STORED_WITHIN, book.decide(Rules { voters, ..rules })).await;
    while matches!(decided, Ok(Ok(()))) && Instant::now() < until {
        if is_stored(&cluster, &broker, copies) {
            return Ok(StatusCode::NO_CONTENT);
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
    Err(Problem::unavailable(
        "too few nodes have stored the number of replicas, which may still take effect; see `bifrust cluster status`, \
         and repeat the request on a healthy node",
    ))
}

fn check_stores(seen: &Snapshot, copies: u16) -> Result<(), Problem> {
    let stores = Stores::of(seen);
    for service in SERVICES {
        let nodes = (seen.hosts.keys())
            .filter(|node| stores.takes(**node, service))
            .count();
        if nodes < copies.into() {
            return Err(Problem::conflict(format!(
                "{copies} replicas need {copies} nodes that store data, but only {nodes} can store the data of the service \
                 {service}; add, start or resume nodes first"
            )));
        }
    }
    Ok(())
}

/// Whether this node and most of the others have published that the number is on their disks.
fn is_stored(cluster: &Cluster, broker: &Broker, copies: u16) -> bool {
    let wanted = Hosted::of(&cluster.landscape().load()).voters_wanted;
    let copies = u32::from(copies);
    let agreeing = wanted.values().filter(|voters| **voters == copies).count();
    wanted.get(&broker.nodes.own()) == Some(&copies) && 2 * agreeing > wanted.len()
}
