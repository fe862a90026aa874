//! Gives a new or older data folder the version [`OLDEST`], before the node opens its ranges. This program sends commands
//! of that version without a check, so it must never share data with a cluster that has a lower one.
//!
//! Until then the node changes neither the format nor the ranges of its folder, so that the previous release still opens it.

use std::time::{Duration, Instant};

use bifrust_api::ClusterSlot;
use bifrust_cluster::{Cluster, Gone, Host, Snapshot, Status};
use bifrust_kv::Replica;
use bifrust_storage::Store;
use bifrust_versions::OLDEST;

use crate::cluster::version::{
    ANSWERS_WITHIN, Published, STORED_LOOK, has_majority, log_raised, version_to_store,
};
use crate::sharing::{NO_DATA, SERVICES, StartWait};
use crate::{StartError, waiting};

const NO_MAJORITY: &str = "the data folder has a cluster version below that of release 0.5.0, and is upgraded once most \
     nodes that store data run this program, and no node runs another; stop all nodes and start them with this program, or \
     see docs/operating/upgrades.md if most nodes are lost for good";

/// A running node whose program is too old.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "node {} at {} runs with a cluster version below {OLDEST}, so this program cannot share data with it. Stop all \
     nodes, and start them with this program. A cluster of release 0.4.0 can instead be upgraded node by node to 0.5.0 \
     first, which still opens this data folder (docs/operating/upgrades.md)",
    .0.node.id,
    .0.udp
)]
struct OlderCluster(Host);

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Wait,
    Store(u16),
    Refuse(OlderCluster),
}

/// Decides when a node may take the version.
struct Admission {
    /// The replicas of each range in the folder.
    ranges: Vec<Vec<Replica>>,
    /// Whether the folder has been in a cluster, whose nodes may still run older programs.
    was_replicated: bool,
    /// Since when a node stands in the way.
    blocked_since: Option<Duration>,
}

impl Admission {
    /// The version that this node agrees to, and its next step. `running` is the time since the start, and `older` the
    /// node with the oldest program.
    fn step(
        &mut self,
        running: Duration,
        status: &Status,
        older: Option<Host>,
        seen: &Snapshot,
    ) -> (u16, Step) {
        let too_old = older.filter(|host| host.protocol < OLDEST);
        let agrees = too_old.is_none() && (running >= ANSWERS_WITHIN || !self.was_replicated);
        let agreed = if agrees { OLDEST } else { 0 };
        let may_raise = agrees
            && status.cluster.is_some()
            && !self.ranges.is_empty()
            && self.ranges.iter().all(|it| has_majority(status, it));
        // The first node of a cluster has the only data, so it asks no other node. Empty nodes of the previous
        // release would not agree before they have seen a version.
        let of_first_node = (may_raise && !self.was_replicated).then_some(OLDEST);
        let of_cluster = version_to_store(&Published::of_all(seen), may_raise);
        if let Some(version) = of_cluster.or(of_first_node) {
            return (agreed, Step::Store(version));
        }
        // An old program may be a straggler of a cluster that has the version, so the other nodes get time to answer.
        self.blocked_since = too_old.map(|_| self.blocked_since.unwrap_or(running));
        match too_old.zip(self.blocked_since) {
            Some((host, since)) if running >= since + ANSWERS_WITHIN => {
                (agreed, Step::Refuse(OlderCluster(host)))
            }
            _ => (agreed, Step::Wait),
        }
    }
}

/// Returns when the folder of a node in a cluster has at least the version [`OLDEST`].
pub(super) fn wait_for_oldest(
    cluster: &Cluster,
    store: &Store,
    operators: &ClusterSlot,
) -> Result<(), StartError> {
    let stored = store.format().version.unwrap_or_default();
    if stored >= OLDEST {
        return Ok(());
    }
    let calls = tokio::runtime::Builder::new_current_thread().build();
    let calls = calls.map_err(StartError::service("cluster"))?;
    let mut admission = Admission {
        ranges: Vec::new(),
        was_replicated: store.manifest().is_replicated(),
        blocked_since: None,
    };
    let (started, mut wait) = (Instant::now(), StartWait::new(operators));
    loop {
        // The founder of a new cluster creates its ranges meanwhile.
        if admission.ranges.is_empty() {
            admission.ranges =
                bifrust_kv::stored_replicas(store, &SERVICES).map_err(StartError::service("kv"))?;
            // A replica that still waits for its rows names no replicas.
            admission.ranges.retain(|replicas| !replicas.is_empty());
        }
        let step = calls.block_on(look(&mut admission, cluster, stored, started.elapsed()));
        match step {
            Ok(Step::Store(version)) => {
                // Shared first: after a crash, a folder with the format of a single node would count as separate data.
                let raised = store.share().and_then(|()| store.raise_version(version));
                raised.map_err(StartError::service("storage"))?;
                log_raised(version);
                // The membership can only have ended if the node is about to stop.
                let _ = calls.block_on(announce(cluster, version));
                return Ok(());
            }
            Ok(Step::Refuse(older)) => return Err(StartError::service("this node")(older)),
            // Without a cluster, the membership reports what it waits for.
            Ok(Step::Wait) if cluster.landscape().topology().cluster.is_some() => {
                let has_ranges = !admission.ranges.is_empty();
                wait.report(if has_ranges { NO_MAJORITY } else { NO_DATA }.to_owned());
            }
            Ok(Step::Wait) | Err(Gone) => {}
        }
        waiting::sleep(STORED_LOOK)?;
    }
}

async fn look(
    admission: &mut Admission,
    cluster: &Cluster,
    stored: u16,
    running: Duration,
) -> Result<Step, Gone> {
    let (status, _) = cluster.status().await?;
    let older = cluster.older_host().await?;
    let (agreed, step) = admission.step(running, &status, older, &cluster.landscape().topology());
    publish(cluster, Published { stored, agreed }).await?;
    Ok(step)
}

/// Tells the other nodes at once, because opening the ranges can take long.
async fn announce(cluster: &Cluster, version: u16) -> Result<(), Gone> {
    cluster.set_version(version).await?;
    publish(
        cluster,
        Published {
            stored: version,
            agreed: version,
        },
    )
    .await
}

/// A row that is refused is written again by the next look. An unchanged row is not sent again.
async fn publish(cluster: &Cluster, own: Published) -> Result<(), Gone> {
    cluster
        .put_row(Published::key(), own.encode().into())
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bifrust_cluster::{ClusterId, HostState, HostView, MemberState, MemberStatus, NodeId, Row};
    use bifrust_kv::Role;
    use bifrust_versions::CURRENT;

    use super::*;
    use crate::cluster::version::tests::host;

    /// The program of another node, its stored version, and the version that it agrees to.
    type Other = (u16, u16, u16);

    const AGREES: Other = (CURRENT, 5, OLDEST);

    fn program(id: u128, protocol: u16) -> Host {
        Host {
            protocol,
            ..host(id)
        }
    }

    /// Node 1, whose only range has the voters 1 to 3.
    fn admission() -> Admission {
        let voter = |id: u64| Replica {
            id,
            node: NodeId(id.into()),
            role: Role::Voter,
        };
        Admission {
            ranges: vec![(1..=3).map(voter).collect()],
            was_replicated: true,
            blocked_since: None,
        }
    }

    /// The step when the nodes from 2 on are `others`.
    fn step(
        admission: &mut Admission,
        seconds: u64,
        others: &[Other],
        older: Option<Host>,
    ) -> Step {
        let view = |(id, (protocol, stored, agreed)): (u128, Other)| {
            let (host, key) = (program(id, protocol), Published::key());
            let value = Published { stored, agreed }.encode().into();
            let row = Row {
                owner: host.node,
                key: key.clone(),
                sequence: 1,
                value,
            };
            let view = HostView {
                host,
                state: HostState::Alive,
                rows: [(key, row)].into(),
            };
            (host.node.id, Arc::new(view))
        };
        let seen = Snapshot {
            hosts: (2..).zip(others.iter().copied()).map(view).collect(),
            ..Snapshot::default()
        };
        let member = |view: &Arc<HostView>| MemberStatus {
            host: view.host,
            state: MemberState::Alive,
        };
        let status = Status {
            own: host(1),
            cluster: ClusterId::new(7),
            stored_version: Some(5),
            waiting: None,
            members: seen.hosts.values().map(member).collect(),
        };
        admission
            .step(Duration::from_secs(seconds), &status, older, &seen)
            .1
    }

    #[test]
    fn a_majority_takes_the_version_once_older_nodes_have_had_time_to_answer() {
        let at = |seconds, others: &[Other]| step(&mut admission(), seconds, others, None);
        assert_eq!(at(3_600, &[]), Step::Wait, "a minority");
        assert_eq!(at(4, &[AGREES]), Step::Wait);
        assert_eq!(at(5, &[(CURRENT, 5, 0)]), Step::Wait, "it has just started");
        assert_eq!(at(5, &[AGREES]), Step::Store(OLDEST));
    }

    #[test]
    fn a_node_without_ranges_only_follows() {
        let mut empty = Admission {
            ranges: Vec::new(),
            ..admission()
        };
        assert_eq!(step(&mut empty, 60, &[AGREES, AGREES], None), Step::Wait);
        assert_eq!(
            step(&mut empty, 60, &[(OLDEST, OLDEST, OLDEST)], None),
            Step::Store(OLDEST)
        );
    }

    #[test]
    fn a_running_older_node_is_refused_also_by_a_majority() {
        let (mut admission, old) = (admission(), program(3, OLDEST - 1));
        assert_eq!(step(&mut admission, 10, &[AGREES], Some(old)), Step::Wait);
        assert_eq!(
            step(&mut admission, 15, &[AGREES], Some(old)),
            Step::Refuse(OlderCluster(old))
        );
    }

    #[test]
    fn a_late_node_follows_its_cluster_although_an_old_program_runs() {
        let (raised, old) = ((CURRENT, CURRENT, CURRENT), program(3, OLDEST - 1));
        assert_eq!(
            step(&mut admission(), 0, &[raised], Some(old)),
            Step::Store(CURRENT)
        );
    }

    #[test]
    fn only_the_first_node_of_a_cluster_overrules_a_node_that_agrees_to_less() {
        let hesitant = [(OLDEST, 0, OLDEST - 1)];
        assert_eq!(step(&mut admission(), 60, &hesitant, None), Step::Wait);
        let mut first = Admission {
            was_replicated: false,
            ..admission()
        };
        assert_eq!(step(&mut first, 0, &hesitant, None), Step::Store(OLDEST));
    }
}
