//! Lets a cluster go on after ranges have lost the majority of their voters for good.
//!
//! ```text
//! preview: all nodes list their ranges --> lost nodes --> all nodes examine their leaderless replicas
//! give_up: all nodes examine their replicas without the named nodes --> the registry records a rollback
//!          --> the best replica of each range becomes its only voter --> all nodes evict the lost ones, and restart
//! ```
//!
//! A recovered range may lack writes that were committed. Nodes have the results of such writes in memory (tenants,
//! routes, leases, the numbers of commands), so all of them restart and read the rows anew. Other ranges have such results
//! in their rows, so the nodes serve no clients until the recorded rollback is reconciled.
//!
//! Both operations work on a node that still waits in its start.

mod report;

use std::sync::Arc;
use std::time::Duration;

use bifrust_cluster::Cluster;
use bifrust_formats::types::Recovery;
use bifrust_kv::Intent;
use bifrust_model::NodeId;
use bifrust_registry::Registry;
use serde::{Deserialize, Serialize};

use self::report::{Finding, recovery_of};
use crate::cluster::survey::AskRanges;
use crate::error::{Error, ErrorKind};
use crate::node_names::{resolve, with_names};
use crate::nodes::{NodeRequest, Nodes};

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

/// Tells a node that ranges were recovered without these nodes.
#[derive(Serialize, Deserialize)]
struct Recovered {
    lost: Vec<u128>,
}

impl NodeRequest for Recovered {
    const NAME: &'static str = "recovery.finish";
    type Answer = ();
}

/// Makes this node take part in recoveries. `restart` gets the lost nodes. It must not block, and must leave time to
/// answer the request.
pub fn serve_recovery(
    nodes: &Nodes,
    ranges: bifrust_kv::Node,
    registry: Registry,
    cluster: Cluster,
    restart: impl Fn(Vec<NodeId>) + Send + Sync + 'static,
) {
    let own = nodes.own();
    nodes.serve(move |RecordRollback| {
        let (tell, told) = tokio::sync::oneshot::channel();
        registry.record_rollback(Box::new(move |result| drop(tell.send(result))));
        async move {
            let recorded = told.await.map_err(|_| "the node is stopping".to_owned())?;
            recorded.map_err(|error| error.to_string())
        }
    });
    nodes.serve(move |Examine { lost, recovers }| {
        let (ranges, lost) = (ranges.clone(), Vec::from_iter(lost.into_iter().map(NodeId)));
        let intent = if recovers {
            Intent::Recover
        } else {
            Intent::Look
        };
        let first_command = Some(Registry::first_command());
        async move {
            let reports = ranges.recover(&lost, intent, first_command).await;
            reports.iter().map(|one| Finding::of(own, one)).collect()
        }
    });
    let restart = Arc::new(restart);
    nodes.serve(move |Recovered { lost }| {
        let (cluster, restart) = (cluster.clone(), restart.clone());
        async move {
            let lost = Vec::from_iter(lost.into_iter().map(NodeId));
            for node in &lost {
                // Otherwise they would count for whether this node is cut off. A node that has
                // restarted since they were lost does not know them.
                let _ = cluster.evict(*node).await;
            }
            restart(lost);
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
    let plan = recovery_of(&lost, &survey, &nodes.ask_all(&examine(false)).await);
    if !report::has_recoverable(&plan) {
        return Ok(plan);
    }
    // A registry without a majority records the rollback itself, as the first command after its recovery.
    if report::has_registry(&plan) {
        let recorded = nodes.ask(nodes.own(), &RecordRollback).await;
        recorded.unwrap_or_else(|why| Err(format!("this node {why}"))).map_err(|why| {
            let why = format!("could not record the recovery in the registry of tenants: {why}; nothing was recovered, try again");
            Error::new(ErrorKind::Unavailable, why)
        })?;
    }
    let found = nodes.ask_all(&examine(true)).await;
    let mut recovery = recovery_of(&lost, &survey, &found);
    if report::has_recoverable(&recovery) {
        let told = nodes.ask_all(&Recovered { lost: ids }).await;
        report::add_missing(&mut recovery, &lost, &told.missing);
    }
    Ok(recovery)
}
