//! Keeps the other nodes from serving clients between this node's start with an accepted loss of data and the registry's
//! record of that rollback. The node's replicas vote before the registry can record anything.
//!
//! ```text
//! publish the loss --> running nodes halt and restart --> open the ranges --> record the rollback --> withdraw the loss
//! ```
//!
//! Nodes that start wait for a published loss as they do for a recorded one.

use std::time::Duration;

use bifrust_api::Nodes;
use bifrust_cluster::{Cluster, NodeId};

use crate::cluster::published;

/// Under this name, a node publishes whether it has lost writes that the registry does not know of: 1 or 0.
const ROW: &str = "loss";

/// Time for the row to reach the nodes that are starting, and for this node to learn of all members.
const SPREAD_WITHIN: Duration = Duration::from_secs(3);

/// Returns when this node may open its ranges.
pub(crate) async fn announce_loss(cluster: &Cluster, nodes: &Nodes) {
    published::publish(cluster, ROW, [1]).await;
    tokio::time::sleep(SPREAD_WITHIN).await;
    bifrust_api::halt_for_loss(nodes).await;
}

/// The registry has recorded the rollback.
pub(crate) async fn withdraw_loss(cluster: Cluster) {
    published::publish(&cluster, ROW, [0]).await;
}

/// Whether another node has a loss that the registry has yet to record.
pub(crate) fn is_loss_announced(cluster: &Cluster, this: NodeId) -> bool {
    let rows = published::of_others::<1>(&cluster.landscape().load(), ROW, this);
    rows.iter().any(|(_, [has_loss])| *has_loss != 0)
}
