//! Lets a cluster go on after ranges have lost the majority of their voters for good.
//!
//! ```text
//! preview: all nodes list their ranges --> lost nodes --> all nodes examine their leaderless replicas
//! give_up: all nodes examine their replicas without the named nodes --> the registry records a rollback
//!          --> all nodes halt --> the best replica of each range becomes its only voter
//!          --> all nodes evict the lost ones, and restart
//! ```
//!
//! A recovered range may lack writes that were committed. Nodes have the results of such writes in memory (tenants,
//! routes, leases, the numbers of commands), so all of them restart and read the rows anew. Other ranges have such results
//! in their rows, so no node serves clients from before the first range goes back until the recorded rollback is reconciled.
//! Running nodes halt for that, and nodes that start find the record.
//!
//! Both operations work on a node that still waits in its start.

mod accepted_loss;
mod report;

use std::sync::Arc;
use std::time::Duration;

use bifrust_cluster::Cluster;
use bifrust_formats::types::Recovery;
use bifrust_kv::Intent;
use bifrust_model::NodeId;
use bifrust_registry::Registry;
use serde::{Deserialize, Serialize};

pub use self::accepted_loss::{halt_for_loss, serve_accepted_losses};
use self::report::{Finding, recovery_of};
use crate::cluster::survey::AskRanges;
use crate::error::{Error, ErrorKind};
use crate::node_names::{resolve, with_names};
use crate::nodes::{Answers, NoAnswer, NodeRequest, Nodes};

/// Asks a node what is left of its leaderless ranges, and perhaps to recover those of which it has the best replica.
#[derive(Serialize, Deserialize)]
struct Examine {
    lost: Vec<u128>,
    recovers: bool,
}

impl NodeRequest for Examine {
    const NAME: &'static str = "recovery.examine";
    /// A node needs two seconds for each 256 ranges.
    const TIMEOUT: Duration = Duration::from_secs(40);
    type Answer = Vec<Finding>;
}

/// Asks a node to record a rollback in the registry. The answer has the reason of a failure.
#[derive(Serialize, Deserialize)]
struct RecordRollback;

impl NodeRequest for RecordRollback {
    const NAME: &'static str = "recovery.record";
    /// A command is given up after 10 s.
    const TIMEOUT: Duration = Duration::from_secs(15);
    type Answer = Result<(), String>;
}

/// Asks a node to halt, or only whether it can.
#[derive(Serialize, Deserialize)]
struct Halt {
    is_trial: bool,
}

impl NodeRequest for Halt {
    const NAME: &'static str = "recovery.halt";
    const TIMEOUT: Duration = Duration::from_secs(10);
    type Answer = ();
}

/// Tells a node to restart, and that ranges were recovered without these nodes.
#[derive(Serialize, Deserialize)]
struct Recovered {
    lost: Vec<u128>,
}

impl NodeRequest for Recovered {
    const NAME: &'static str = "recovery.finish";
    type Answer = ();
}

/// What a recovery does to a node.
pub trait RecoveringNode: Send + Sync + 'static {
    /// Stops serving clients until the node restarts, which it has to do by itself if [`Self::restart`] is not called.
    /// The node acknowledges no message after the future has ended.
    fn halt(&self) -> impl Future<Output = ()> + Send;

    /// Restarts the node, which has given up the `lost` nodes. Must not block, and must leave time to answer the request.
    fn restart(&self, lost: Vec<NodeId>);
}

/// Makes this node take part in recoveries.
pub fn serve_recovery(
    nodes: &Nodes,
    ranges: bifrust_kv::Node,
    registry: Registry,
    cluster: Cluster,
    node: impl RecoveringNode,
) {
    let node = Arc::new(node);
    let halting = node.clone();
    nodes.serve(move |Halt { is_trial }| {
        let node = halting.clone();
        async move {
            if !is_trial {
                node.halt().await;
            }
        }
    });
    let own = nodes.own();
    nodes.serve(move |RecordRollback| {
        let (tell, told) = tokio::sync::oneshot::channel();
        registry.record_rollback(Box::new(move |result| drop(tell.send(result))));
        async move {
            let recorded = told.await.map_err(|_| "the node is stopping".to_owned())?;
            recorded.map_err(|error| error.to_string())
        }
    });
    let examined = node.clone();
    nodes.serve(move |Examine { lost, recovers }| {
        let (ranges, lost) = (ranges.clone(), Vec::from_iter(lost.into_iter().map(NodeId)));
        let intent = if recovers {
            Intent::Recover
        } else {
            Intent::Look
        };
        let (first_command, node) = (Some(Registry::first_command()), examined.clone());
        async move {
            // This node may have restarted since it halted.
            if recovers {
                node.halt().await;
            }
            let reports = ranges.recover(&lost, intent, first_command).await;
            reports.iter().map(|one| Finding::of(own, one)).collect()
        }
    });
    nodes.serve(move |Recovered { lost }| {
        let (cluster, node) = (cluster.clone(), node.clone());
        async move {
            let lost = Vec::from_iter(lost.into_iter().map(NodeId));
            for id in &lost {
                // Otherwise they would count for whether this node is cut off. A node that has
                // restarted since they were lost does not know them.
                let _ = cluster.evict(*id).await;
            }
            node.restart(lost);
        }
    });
}

/// What a recovery would do. Nodes that do not answer count as lost.
pub async fn preview(nodes: &Nodes) -> Recovery {
    let survey = nodes.ask_all(&AskRanges).await;
    let lost = report::silent_nodes(&survey);
    let examine = Examine {
        lost: lost.iter().map(|node| node.0).collect(),
        recovers: false,
    };
    let found = nodes.ask_all(&examine).await;
    recovery_of(&lost, &survey, &found)
}

/// Gives up the nodes with these ids or names, and recovers their ranges.
pub async fn give_up(nodes: Nodes, lost: Vec<String>) -> Result<Recovery, Error> {
    let mut ids = Vec::new();
    // After a restart, the membership no longer lists the lost nodes, but the ranges do.
    let known = tokio::sync::OnceCell::new();
    let find_known = || async {
        let silent = report::silent_nodes(&nodes.ask_all(&AskRanges).await);
        [silent, nodes.ids().await].concat()
    };
    for node in &lost {
        let candidates = async { Ok(known.get_or_init(find_known).await.clone()) };
        ids.push(resolve(node, candidates).await?);
    }
    // In a task of its own: the nodes must restart even if the caller's connection breaks.
    let recovered = tokio::spawn(recover(nodes, ids)).await;
    recovered.map_err(|_| Error::unavailable("the node is stopping"))?
}

async fn recover(nodes: Nodes, lost: Vec<NodeId>) -> Result<Recovery, Error> {
    let survey = nodes.ask_all(&AskRanges).await;
    if let Some((node, _)) = (survey.answered.iter()).find(|(node, _)| lost.contains(node)) {
        let why = with_names(&format!(
            "node {node} answers, so it is not lost; nothing was changed"
        ));
        return Err(Error::new(ErrorKind::Conflict, why));
    }
    let ids: Vec<_> = lost.iter().map(|node| node.0).collect();
    let examine = |recovers| Examine {
        lost: ids.clone(),
        recovers,
    };
    let examined = nodes.ask_all(&examine(false)).await;
    let plan = recovery_of(&lost, &survey, &examined);
    if !report::has_recoverable(&plan) {
        return Ok(plan);
    }
    let tried = nodes.ask_all(&Halt { is_trial: true }).await;
    check_halted(&tried, &examined, &lost)?;
    // A registry without a majority records the rollback itself, as the first command after its recovery.
    if report::has_registry(&plan) {
        let recorded = nodes.ask(nodes.own(), &RecordRollback).await;
        recorded.unwrap_or_else(|why| Err(format!("this node {why}"))).map_err(|why| {
            let why = format!("could not record the recovery in the registry of tenants: {why}; nothing was recovered, try again");
            Error::new(ErrorKind::Unavailable, why)
        })?;
    }
    // After the record, which holds back the nodes that start too late for this request.
    let halted = nodes.ask_all(&Halt { is_trial: false }).await;
    if let Err(error) = check_halted(&halted, &examined, &lost) {
        nodes.ask_all(&Recovered { lost: Vec::new() }).await;
        return Err(error);
    }
    let found = nodes.ask_all(&examine(true)).await;
    let mut recovery = recovery_of(&lost, &survey, &found);
    // The nodes have halted, so they restart even if no range was recovered.
    let given_up = report::has_recoverable(&recovery).then_some(ids);
    let restart = Recovered {
        lost: given_up.unwrap_or_default(),
    };
    let told = nodes.ask_all(&restart).await;
    report::add_missing(&mut recovery, &lost, &told.missing);
    Ok(recovery)
}

/// Fails if a node that may serve clients has not answered [`Halt`].
fn check_halted<T>(
    halted: &Answers<()>,
    examined: &Answers<T>,
    lost: &[NodeId],
) -> Result<(), Error> {
    for (node, why) in halted.missing.iter().filter(|it| !lost.contains(&it.0)) {
        let takes_part = examined.answered.iter().any(|(other, _)| other == node);
        // Such a node is early in its start, or stops.
        if *why == NoAnswer::Unsupported && !takes_part {
            continue;
        }
        return Err(Error::unavailable(with_names(&format!(
            "node {node} has to stop serving clients first, but {why}; nothing was recovered, try again"
        ))));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_range_goes_back_while_a_node_may_serve_clients() {
        let (running, starting, lost) = (NodeId(1), NodeId(2), NodeId(3));
        let examined = Answers {
            answered: vec![(running, ())],
            missing: Vec::new(),
        };
        let goes_on = |node, why| {
            let halted = Answers {
                answered: Vec::new(),
                missing: vec![(node, why)],
            };
            check_halted(&halted, &examined, &[lost]).is_ok()
        };
        assert!(goes_on(lost, NoAnswer::Down) && goes_on(starting, NoAnswer::Unsupported));
        assert!(!goes_on(running, NoAnswer::Unsupported));
        assert!(!goes_on(running, NoAnswer::TimedOut) && !goes_on(starting, NoAnswer::Busy));
    }
}
