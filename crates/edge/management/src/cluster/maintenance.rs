//! Lets operators stop a node only if each range keeps its majority.
//!
//! ```text
//! read the record of maintenance --> ask all nodes for their ranges --> write the record, if unchanged --> act
//! ```
//!
//! Of two commands at once, one finds the record changed, and decides again. The record is read first, so that a node
//! whose entry has ended meanwhile has to answer for itself.

mod entries;

use std::sync::Arc;
use std::time::Duration;

use bifrust_cluster::{Cluster, MemberState, NodeId, Status};
use bifrust_registry::{Maintenance, MaintenanceEntry, MaintenanceError, Registry, Then};
use tokio::sync::{Mutex, oneshot};

use crate::cluster::replicas::{Replicas, Shortfall};
use crate::cluster::service_shares::service_word;
use crate::cluster::survey::AskRanges;
use crate::error::{Error, LEFT_CLUSTER};
use crate::node_names::with_names;
use crate::nodes::Nodes;
use crate::outage;

/// How long the registry may take to answer. Longer than an election.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// Number of attempts to change the record while other nodes change it too, or while a replica is behind.
const TRIES: usize = 5;

/// Pause after a replica was behind. After each change of leader, followers are behind until their next sync.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(250);

/// Pause between two attempts to bring this node's entries up to date.
const UPDATE_EVERY: Duration = Duration::from_secs(1);

/// How to act in spite of a refusal.
pub(crate) const OR_FORCE: &str = "or use --force (force=true in the API)";

/// Checks drains, leaves and evictions, and keeps the entries that this node makes in the record of maintenance.
pub struct Gatekeeper {
    cluster: Cluster,
    nodes: Nodes,
    registry: Registry,
    /// Held during a command, so that the commands of one node run in turn.
    own: Mutex<Own>,
}

#[derive(Default)]
struct Own {
    /// Whether this node is drained or leaves.
    is_stopping: bool,
    /// Whether the record may lack this node, or have an entry of a command that failed or was given up.
    is_outdated: bool,
}

/// Why the record was not read or changed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Registry(#[from] MaintenanceError),
    #[error("the registry did not answer")]
    Silence,
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        Self::conflict(format!(
            "cannot use the record of the nodes in maintenance ({failure}), so the cluster may lack a majority \
             already; start the nodes that are down and try again, {OR_FORCE}"
        ))
    }
}

impl Gatekeeper {
    pub(crate) fn new(cluster: Cluster, nodes: Nodes, registry: Registry) -> Self {
        Self {
            cluster,
            nodes,
            registry,
            own: Mutex::default(),
        }
    }

    /// Keeps this node's entries up to date. Never ends.
    pub async fn run(self: Arc<Self>) {
        loop {
            tokio::time::sleep(UPDATE_EVERY).await;
            self.update(&mut *self.own.lock().await).await;
        }
    }

    /// Runs `stop`, after which `node` may stop at any moment. Unless `is_forced`, refuses if that would cost a range
    /// its majority.
    pub async fn let_stop(
        &self,
        node: NodeId,
        is_forced: bool,
        stop: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), Error> {
        let is_checked = !is_forced && self.can_cost_majority(node).await?;
        let is_own = node == self.nodes.own();
        if !is_checked && !is_own {
            return stop.await;
        }
        let mut own = self.own.lock().await;
        if is_checked {
            self.enter(&mut own, node).await?;
        }
        stop.await?;
        own.is_stopping |= is_own;
        own.is_outdated = !is_checked;
        self.update(&mut own).await;
        Ok(())
    }

    /// Runs `resume`, and ends the maintenance of this node. Needs no majority: the entry is removed when there is one.
    pub async fn resume(&self, resume: impl FnOnce()) {
        let mut own = self.own.lock().await;
        resume();
        own.is_stopping = false;
        own.is_outdated = true;
        self.update(&mut own).await;
    }

    /// False for a node that is down or has no replica, and for the last node of a cluster.
    async fn can_cost_majority(&self, node: NodeId) -> Result<bool, Error> {
        let status = self.status().await?;
        let is_alone =
            (status.members.iter()).all(|member| matches!(member.state, MemberState::Departed(_)));
        if is_alone {
            return Ok(false);
        }
        let ranges = self.nodes.ask(node, &AskRanges).await;
        Ok(ranges.is_ok_and(|ranges| !ranges.is_empty()))
    }

    /// Adds `node` to the record if all ranges can do without it.
    async fn enter(&self, own: &mut Own, node: NodeId) -> Result<(), Error> {
        for attempt in 1..=TRIES {
            let mut record = answer(|done| self.registry.maintenance(done)).await?;
            let status = self.status().await?;
            let replicas = Replicas::ask(&self.nodes).await;
            entries::update(&mut record.entries, &status, own.is_stopping);
            // Nodes that were lost during their maintenance, and have been replaced and forgotten.
            let is_known = |id| entries::current(&status, id).is_some() || replicas.are_on(id);
            record.entries.retain(|entry| is_known(entry.node.id));
            let in_maintenance: Vec<_> = record.entries.iter().map(|it| it.node.id).collect();
            if let Some(shortfall) = replicas.shortfall(node, &in_maintenance) {
                if shortfall.behind.is_empty() || attempt == TRIES {
                    return Err(refusal(node, &shortfall));
                }
                tokio::time::sleep(CATCH_UP_PAUSE).await;
                continue;
            }
            let by = status.own.node;
            let entry = entries::current(&status, node).map(|node| MaintenanceEntry { node, by });
            let entry = entry.filter(|entry| !record.entries.contains(entry));
            record.entries.extend(entry);
            own.is_outdated = true;
            match self.write(record).await {
                Err(Failure::Registry(MaintenanceError::Conflict)) => {}
                written => return Ok(written?),
            }
        }
        Err(Failure::from(MaintenanceError::Conflict).into())
    }

    /// Makes the record say whether this node is stopping, if it may not say so yet.
    async fn update(&self, own: &mut Own) {
        if !own.is_outdated {
            return;
        }
        let Ok(status) = self.status().await else {
            return; // This node has left, which ends its entries.
        };
        let updated = async {
            let mut record = answer(|done| self.registry.maintenance(done)).await?;
            entries::update(&mut record.entries, &status, own.is_stopping);
            // Also if nothing changes: the new revision voids an earlier command that is still on its way.
            self.write(record).await
        };
        match updated.await {
            Ok(()) => own.is_outdated = false,
            Err(error) => tracing::debug!(%error, "the record of maintenance is not updated yet"),
        }
    }

    async fn write(&self, record: Maintenance) -> Result<(), Failure> {
        answer(|done| self.registry.set_maintenance(record, done)).await
    }

    async fn status(&self) -> Result<Status, Error> {
        Ok(self.cluster.status().await.map_err(|_| LEFT_CLUSTER)?.0)
    }
}

async fn answer<T: Send + 'static>(
    ask: impl FnOnce(Then<Result<T, MaintenanceError>>),
) -> Result<T, Failure> {
    let (tell, told) = oneshot::channel();
    ask(Box::new(move |answer| drop(tell.send(answer))));
    match outage::wait(outage::REGISTRY, ANSWER_WITHIN, told).await {
        Some(Ok(answer)) => Ok(answer?),
        _ => Err(Failure::Silence),
    }
}

fn refusal(node: NodeId, shortfall: &Shortfall) -> Error {
    let in_maintenance = shortfall.in_maintenance.iter();
    let in_maintenance = in_maintenance.map(|other| format!("node {other} is in maintenance"));
    let silent = shortfall.silent.iter();
    let silent = silent.map(|other| format!("node {other} does not answer"));
    let behind = shortfall.behind.iter();
    let behind = behind.map(|other| format!("the replica on node {other} is behind, or that node is unfit (see `bifrust cluster status`)"));
    let causes: Vec<_> = in_maintenance.chain(silent).chain(behind).collect();
    let (cause, remedy) = if causes.is_empty() {
        let cause = format!(
            "it has only {} of the 3 replicas that it needs for that",
            shortfall.voters
        );
        (cause, "add a node")
    } else {
        (
            causes.join(" and "),
            "repair, restart, resume or replace the other node first",
        )
    };
    Error::conflict(with_names(&format!(
        "a range of the service {} would lose its majority if node {node} stopped: {cause}; {remedy}, {OR_FORCE}",
        service_word(&shortfall.service)
    )))
}
