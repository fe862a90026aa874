//! Restarts this node after ranges were recovered: what it has in memory may follow from writes that are lost.

use std::sync::Arc;
use std::time::Duration;

use bifrust_api::{Health, Nodes, Readiness};
use bifrust_cluster::Cluster;

use crate::cluster::WhenEnded;

/// Time for the answers to reach the operator before the node stops.
const ANSWERED_WITHIN: Duration = Duration::from_secs(1);

/// Time between two checks whether the node's start has ended.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Lets this node take part in `bifrust cluster recover`.
pub(crate) fn serve_recovery(
    nodes: &Nodes,
    ranges: &bifrust_kv::Node,
    cluster: &Cluster,
    (health, when_ended): (&Health, &Arc<WhenEnded>),
) {
    let (health, when_ended) = (health.clone(), when_ended.clone());
    bifrust_api::serve_recovery(nodes, ranges.clone(), cluster.clone(), move || {
        tokio::spawn(restart(health.clone(), when_ended.clone()));
    });
}

async fn restart(health: Health, when_ended: Arc<WhenEnded>) {
    tracing::warn!(
        "this node has to restart, because `bifrust cluster recover` has recovered ranges"
    );
    // Only a node that has started can be stopped in order.
    while health.readiness() == Readiness::Starting {
        tokio::time::sleep(CHECK_EVERY).await;
    }
    tokio::time::sleep(ANSWERED_WITHIN).await;
    when_ended.ask_for_restart();
}
