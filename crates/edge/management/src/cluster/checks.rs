//! Each node's part in checks and repairs: the requests of other nodes, and what it reports of its ranges.

use bifrust_formats::types::{CheckedRange, Outcome, Repair, ReplicaDigest};
use bifrust_kv::{Compared, Core, Driver, RangeChecks, RangeId, RepairState};
use bifrust_model::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::nodes::{NodeRequest, Nodes};

/// Asks a node for the ranges of which it has a replica.
#[derive(Serialize, Deserialize)]
pub struct AskChecks;

impl NodeRequest for AskChecks {
    const NAME: &'static str = "ranges.checks";
    type Answer = Vec<(Rank, CheckedRange)>;
}

/// Makes a node check the ranges that it leads, unless they were checked since this time.
#[derive(Serialize, Deserialize)]
pub struct BeginCheck {
    /// In the node's time.
    pub since_ms: u64,
}

impl NodeRequest for BeginCheck {
    const NAME: &'static str = "ranges.check";
    type Answer = ();
}

/// Makes a node take its part in the repair of a range. Both ids are in hex.
#[derive(Serialize, Deserialize)]
pub struct BeginRepair {
    /// The range to repair.
    pub range: String,
    /// The node whose replica is kept.
    pub keep: String,
}

impl NodeRequest for BeginRepair {
    const NAME: &'static str = "ranges.repair";
    type Answer = ();
}

/// How much a replica knows: the index of its latest check, the number of digests that it has of it, and whether it
/// remembers a difference.
pub type Rank = (u64, usize, bool);

fn digest_of(replica: &Compared) -> Option<ReplicaDigest> {
    replica.digest.map(|digest| ReplicaDigest {
        node: replica.node().to_string(),
        hash: format!("{:016x}", digest.hash),
        rows: digest.rows,
        bytes: digest.bytes,
    })
}

fn report(range: &RangeChecks, own: NodeId) -> (Rank, CheckedRange) {
    let latest = range.comparisons.latest.as_ref();
    let difference = range.comparisons.difference.as_ref();
    let outcome = match latest {
        _ if difference.is_some() => Outcome::Different,
        Some(latest) if latest.is_complete() => Outcome::Equal,
        Some(_) => Outcome::Incomplete,
        None => Outcome::Unchecked,
    };
    let compared = latest.into_iter().flat_map(|one| &one.replicas);
    let (checked, unchecked): (Vec<&Compared>, _) = compared.partition(|one| one.digest.is_some());
    let shown = difference
        .or(latest)
        .into_iter()
        .flat_map(|one| &one.replicas);
    let repair = range.repair.map(|state| Repair {
        keep: own.to_string(),
        is_running: state == RepairState::Running,
        error: match state {
            RepairState::Failed(why) => Some(why.to_string()),
            RepairState::Running | RepairState::Done => None,
        },
    });
    let rank = (
        latest.map_or(0, |one| one.index),
        checked.len(),
        difference.is_some(),
    );
    let range = CheckedRange {
        id: format!("{:016x}", range.id.0),
        service: range.service.to_owned(),
        nodes: range
            .replicas
            .iter()
            .map(|one| one.node.to_string())
            .collect(),
        outcome,
        checked_at_ms: latest.map(|one| one.time_ms),
        is_running: latest.is_some_and(|one| one.is_running()),
        unchecked_nodes: unchecked.iter().map(|one| one.node().to_string()).collect(),
        digests: shown.filter_map(digest_of).collect(),
        repairs: repair.into_iter().collect(),
    };
    (rank, range)
}

/// Runs `act` on the thread of the replicas. A node whose replicas have stopped gives the default.
fn with_core<T, F>(driver: &Driver, act: F) -> impl Future<Output = T> + use<T, F>
where
    T: Default + Send + 'static,
    F: FnOnce(&mut Core) -> T + Send + 'static,
{
    let (tell, told) = oneshot::channel();
    driver.call(move |core| drop(tell.send(act(core))));
    async { told.await.unwrap_or_default() }
}

/// Makes this node take part in checks and repairs.
pub fn serve_checks(nodes: &Nodes, driver: &Driver) {
    let (own, replicas) = (nodes.own(), driver.clone());
    nodes.serve(move |AskChecks| {
        let ranges = with_core(&replicas, |core| core.checks());
        async move {
            ranges
                .await
                .iter()
                .map(|range| report(range, own))
                .collect()
        }
    });
    let replicas = driver.clone();
    nodes.serve(move |BeginCheck { since_ms }| {
        with_core(&replicas, move |core| core.check_since(since_ms))
    });
    let replicas = driver.clone();
    nodes.serve(move |BeginRepair { range, keep }| {
        let ids = u64::from_str_radix(&range, 16)
            .ok()
            .zip(u128::from_str_radix(&keep, 16).ok());
        with_core(&replicas, move |core| {
            if let Some((range, keep)) = ids {
                core.repair(RangeId(range), NodeId(keep));
            }
        })
    });
}
