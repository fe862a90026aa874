//! Restarts this node after ranges were recovered: what it has in memory may follow from writes that are lost.

use std::sync::Arc;
use std::time::Duration;

use bifrust_api::Nodes;
use bifrust_cluster::Cluster;
use bifrust_registry::Registry;

use crate::cluster::WhenEnded;

/// Time for the answers to reach the operator before the node stops.
const ANSWERED_WITHIN: Duration = Duration::from_secs(1);

/// Lets this node take part in `bifrust cluster recover`.
pub(crate) fn serve_recovery(
    nodes: &Nodes,
    ranges: &bifrust_kv::Node,
    registry: &Registry,
    cluster: &Cluster,
    when_ended: &Arc<WhenEnded>,
) {
    let when_ended = when_ended.clone();
    bifrust_api::serve_recovery(
        nodes,
        ranges.clone(),
        registry.clone(),
        cluster.clone(),
        move || {
            tokio::spawn(restart(when_ended.clone()));
        },
    );
}

async fn restart(when_ended: Arc<WhenEnded>) {
    tracing::warn!(
        "this node has to restart, because `bifrust cluster recover` has recovered ranges"
    );
    tokio::time::sleep(ANSWERED_WITHIN).await;
    when_ended.ask_for_restart();
}
