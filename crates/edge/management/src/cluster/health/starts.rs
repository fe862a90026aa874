//! Finds out which nodes have finished their start. A node joins the membership some seconds before it serves clients, and
//! a script that restarts one node after the other must not go on meanwhile.

use std::collections::BTreeSet;
use std::time::Duration;

use bifrust_formats::types::{Cluster, Node};
use bifrust_model::NodeId;
use futures_util::future::join_all;

use crate::cluster::readiness::Readiness;
use crate::cluster::survey::AskState;
use crate::nodes::Nodes;

/// A node that hangs must not delay the other findings for longer.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// The ids and incarnations of the running nodes that have finished their start.
#[derive(Clone, Default)]
pub(crate) struct Starts(BTreeSet<(String, u64)>);

impl Starts {
    pub(crate) fn of<'a>(nodes: impl Iterator<Item = &'a Node>) -> Self {
        Self(nodes.map(|it| (it.id.clone(), it.incarnation)).collect())
    }

    pub(crate) fn has(&self, node: &Node) -> bool {
        self.0.contains(&(node.id.clone(), node.incarnation))
    }

    /// Asks only the nodes that are not known to have started, so a steady cluster causes no request.
    pub(crate) async fn updated(&self, nodes: &Nodes, cluster: &Cluster) -> Self {
        let running = cluster.nodes.iter().filter(|node| node.state == "alive");
        let started = running.map(|node| async move {
            (self.has(node) || has_started(nodes, node).await).then_some(node)
        });
        Self::of(join_all(started).await.into_iter().flatten())
    }
}

async fn has_started(nodes: &Nodes, node: &Node) -> bool {
    let Ok(id) = u128::from_str_radix(&node.id, 16) else {
        return false;
    };
    let answer = tokio::time::timeout(ANSWER_WITHIN, nodes.ask(NodeId(id), &AskState)).await;
    let early = [Readiness::Starting, Readiness::Fetching].map(Readiness::in_words);
    matches!(answer, Ok(Ok(state)) if !early.contains(&&*state.readiness))
}
