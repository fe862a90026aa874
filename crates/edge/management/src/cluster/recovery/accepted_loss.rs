//! A node that starts with `--accept-data-loss` can give a leaderless range a majority that lacks committed writes. As in
//! a recovery, the nodes that serve clients halt before that, and restart.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::RecoveringNode;
use crate::nodes::{NoAnswer, NodeRequest, Nodes};

/// How long ranges may take to elect leaders without the damaged node, which may have led them until a moment ago.
const ELECTED_WITHIN: Duration = Duration::from_secs(8);

/// Pause between two looks at the ranges, and between two requests to a node.
const AGAIN_AFTER: Duration = Duration::from_millis(250);

/// Tells a node that the sender is about to open replicas that have lost writes.
#[derive(Serialize, Deserialize)]
struct AcceptLoss;

impl NodeRequest for AcceptLoss {
    const NAME: &'static str = "recovery.accept_loss";
    const TIMEOUT: Duration = Duration::from_secs(20);
    type Answer = ();
}

/// Makes this node halt and restart when the loss of another node may take ranges back.
pub fn serve_accepted_losses(nodes: &Nodes, ranges: bifrust_kv::Node, node: impl RecoveringNode) {
    let node = Arc::new(node);
    nodes.serve(move |AcceptLoss| {
        let (ranges, node) = (ranges.clone(), node.clone());
        async move {
            // Leaders that need no vote of the damaged node have all committed writes.
            let led = async {
                while !ranges.are_all_ranges_led().await {
                    tokio::time::sleep(AGAIN_AFTER).await;
                }
            };
            if tokio::time::timeout(ELECTED_WITHIN, led).await.is_err() {
                node.halt().await;
                node.restart(Vec::new());
            }
        }
    });
}

/// Returns when each other node has halted, has no need to, is still starting, or is down.
pub async fn halt_for_loss(nodes: &Nodes) {
    let mut settled = BTreeSet::new();
    loop {
        let mut others = nodes.other_nodes().await;
        others.retain(|other| !settled.contains(&other.id()));
        let answers = join_all(others.iter().map(|other| other.ask(&AcceptLoss))).await;
        let mut is_complete = true;
        for (other, answer) in others.iter().zip(answers) {
            if let Err(why @ (NoAnswer::Busy | NoAnswer::TimedOut)) = answer {
                tracing::warn!(
                    node = %other.id(),
                    "this node cannot open its damaged data yet: another node has to stop serving clients first, but {why}"
                );
                is_complete = false;
            } else {
                settled.insert(other.id());
            }
        }
        if is_complete {
            return;
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}
