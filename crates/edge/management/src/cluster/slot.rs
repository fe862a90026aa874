//! What the running node reports about its cluster, and lets operations do to it.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use bifrust_cluster::{Cluster, MemberState, NodeId};
use bifrust_formats::types::{LastBackup, RunningCopy, StuckReplica};
use bifrust_kv::StuckReplicas;
use bifrust_registry::Registry;
use parking_lot::{Mutex, MutexGuard};

use crate::cluster::health::findings::Findings;
use crate::cluster::maintenance::{Gatekeeper, OR_FORCE};
use crate::cluster::moves::Mover;
use crate::cluster::notices::FileCertificate;
use crate::cluster::notices::ScheduleStatus;
use crate::erased::Erased;
use crate::error::{Error, ErrorKind, LEFT_CLUSTER};
use crate::node_names::with_names;
use crate::nodes::Nodes;

/// How long a refused link is shown. Nodes without a cluster try again every 5 s.
const REFUSED_FOR: Duration = Duration::from_secs(30);

/// Maximum number of refused links that are shown.
const REFUSED_MAX: usize = 16;

/// Moves the clients of this node, and the data that it leads, to other nodes before it is stopped.
pub trait Drains: Send + Sync {
    /// Begins, and disconnects this many clients per second; or returns why that is impossible.
    fn begin(&self, clients_per_second: NonZeroU32) -> Result<(), String>;

    /// Accepts clients again.
    fn end(&self);

    /// Number of connected clients.
    fn clients(&self) -> usize;

    /// Whether a drain has begun, and the node still accepts clients until load balancers have noticed.
    fn is_announcing(&self) -> bool;
}

/// The node's cluster membership. It is set once the node has started. Clones share it.
#[derive(Clone, Default)]
pub struct ClusterSlot(Erased<Inner>);

#[derive(Default)]
struct Inner {
    membership: OnceLock<Option<Cluster>>,
    refused: Mutex<Vec<RefusedLink>>,
    waiting: Mutex<Option<String>>,
    differing: Mutex<Vec<(NodeId, &'static str)>>,
    replicas_differ: AtomicBool,
    stuck_replicas: Mutex<StuckReplicas>,
    running_copies: Mutex<Vec<RunningCopy>>,
    certificates: Mutex<Vec<FileCertificate>>,
    last_backup: Mutex<Option<LastBackup>>,
    schedule_status: Mutex<Option<ScheduleStatus>>,
    findings: Mutex<Findings>,
    drains: OnceLock<Box<dyn Drains>>,
    /// Weak, because it holds the links, which hold this slot.
    gatekeeper: OnceLock<Weak<Gatekeeper>>,
    /// Weak, like the gatekeeper.
    mover: OnceLock<Weak<Mover>>,
}

pub(crate) struct RefusedLink {
    pub(crate) address: SocketAddr,
    pub(crate) reason: String,
    at: Instant,
}

impl ClusterSlot {
    /// Sets the node's membership; `None` for a node without a cluster. Further calls have no
    /// effect.
    pub fn set(&self, cluster: Option<Cluster>) {
        let _ = self.0.membership.set(cluster); // as said above
    }

    /// Sets why the node serves no clients yet, although it belongs to a cluster.
    pub fn set_waiting(&self, reason: Option<String>) {
        *self.waiting() = reason;
    }

    /// Sets which nodes have other files than this one, and what differs.
    pub fn set_differing(&self, differing: Vec<(NodeId, &'static str)>) {
        *self.0.differing.lock() = differing;
    }

    /// What [`Self::set_differing`] has set.
    pub fn differing(&self) -> Vec<(NodeId, &'static str)> {
        self.0.differing.lock().clone()
    }

    /// Sets whether a check has found a range whose replicas have different rows.
    pub fn set_replicas_differ(&self, differ: bool) {
        self.0.replicas_differ.store(differ, Ordering::Relaxed);
    }

    /// Sets the replicas that cannot follow the log of their range.
    pub fn set_stuck_replicas(&self, stuck: StuckReplicas) {
        *self.0.stuck_replicas.lock() = stuck;
    }

    /// Sets the copies of ranges that nodes fetch or install.
    pub fn set_running_copies(&self, copies: Vec<RunningCopy>) {
        *self.0.running_copies.lock() = copies;
    }

    /// Sets what moves clients to other nodes, and what decides how many. Further calls have no effect.
    pub fn set_drains(&self, drains: impl Drains + 'static, mover: Weak<Mover>) {
        let _ = self.0.mover.set(mover); // as said above
        let _ = self.0.drains.set(Box::new(drains)); // as said above
    }

    /// What [`Self::set_drains`] has set. Fails on a node that cannot be drained.
    pub fn drains(&self) -> Result<&dyn Drains, Error> {
        self.cluster()?;
        let drains = self.0.drains.get().map(|drains| &**drains);
        drains.ok_or(Error::fixed(
            ErrorKind::Conflict,
            "this node has not started yet",
        ))
    }

    /// What decides how many clients are moved. Fails like [`Self::drains`].
    pub fn mover(&self) -> Result<Arc<Mover>, Error> {
        self.drains()?;
        (self.0.mover.get().and_then(Weak::upgrade)).ok_or(LEFT_CLUSTER)
    }

    /// Checks drains, leaves and evictions, until the returned task is dropped.
    pub fn start_gatekeeper(
        &self,
        cluster: Cluster,
        nodes: Nodes,
        registry: Registry,
    ) -> impl Future<Output = ()> + use<> {
        let gatekeeper = Arc::new(Gatekeeper::new(cluster, nodes, registry));
        let _ = self.0.gatekeeper.set(Arc::downgrade(&gatekeeper)); // There is one call.
        gatekeeper.run()
    }

    /// Number of connected clients; `None` while the node starts.
    pub(crate) fn clients(&self) -> Option<usize> {
        self.0.drains.get().map(|drains| drains.clients())
    }

    /// Sets the certificates that this node uses from the files of its config.
    pub fn set_certificates(&self, certificates: Vec<FileCertificate>) {
        *self.0.certificates.lock() = certificates;
    }

    pub(crate) fn certificates(&self) -> Vec<FileCertificate> {
        self.0.certificates.lock().clone()
    }

    pub(crate) fn set_last_backup(&self, backup: LastBackup) {
        *self.0.last_backup.lock() = Some(backup);
    }

    /// The last backup that this node knows of.
    pub(crate) fn last_backup(&self) -> Option<LastBackup> {
        self.0.last_backup.lock().clone()
    }

    pub(crate) fn set_schedule_status(&self, status: ScheduleStatus) {
        *self.0.schedule_status.lock() = Some(status);
    }

    /// `None` if this node schedules no backups.
    pub(crate) fn schedule_status(&self) -> Option<ScheduleStatus> {
        self.0.schedule_status.lock().clone()
    }

    pub(crate) fn set_findings(&self, findings: Findings) {
        *self.0.findings.lock() = findings;
    }

    /// What the health depends on, besides the membership. A node without a cluster has findings too.
    pub fn findings(&self) -> Findings {
        self.0.findings.lock().clone()
    }

    pub(crate) fn replicas_differ(&self) -> bool {
        self.0.replicas_differ.load(Ordering::Relaxed)
    }

    pub(crate) fn running_copies(&self) -> Vec<RunningCopy> {
        let copies = self.0.running_copies.lock();
        copies.clone()
    }

    /// The replicas that cannot follow the log of their range.
    pub fn stuck_replicas(&self) -> Vec<StuckReplica> {
        let stuck = self.0.stuck_replicas.lock();
        let replicas = stuck.iter().map(|((range, node), reason)| StuckReplica {
            range: format!("{:016x}", range.0),
            node: node.to_string(),
            reason: reason.name().to_owned(),
            explanation: reason.explanation().to_owned(),
        });
        replicas.collect()
    }

    /// `None` until the node has opened replicated ranges.
    pub fn gatekeeper(&self) -> Result<Option<Arc<Gatekeeper>>, Error> {
        let gatekeeper = self.0.gatekeeper.get();
        gatekeeper
            .map(|it| it.upgrade().ok_or(LEFT_CLUSTER))
            .transpose()
    }

    /// Runs `stop` unless a range needs `node`, which is this one if it is `None`.
    pub async fn let_stop(
        &self,
        node: Option<NodeId>,
        is_forced: bool,
        stop: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), Error> {
        let (status, _) = self.cluster()?.status().await.map_err(|_| LEFT_CLUSTER)?;
        let node = node.unwrap_or(status.own.node.id);
        let may_vote = status.members.iter().any(|member| {
            let is_alive = member.state == MemberState::Alive;
            member.host.node.id == node && is_alive
        });
        match self.gatekeeper()? {
            Some(gatekeeper) => gatekeeper.let_stop(node, is_forced, stop).await?,
            None if may_vote && !is_forced => {
                return Err(Error::conflict(with_names(&format!(
                    "this node is starting, so it cannot tell whether the cluster needs node \
                     {node}; ask another node, {OR_FORCE}"
                ))));
            }
            None => stop.await?,
        }
        Ok(())
    }

    /// This node and all members, in whatever state.
    pub async fn member_ids(&self) -> Result<Vec<NodeId>, Error> {
        self.ids_of(|_| true).await
    }

    /// This node and the members that are not known to be down or gone.
    pub async fn running_ids(&self) -> Result<Vec<NodeId>, Error> {
        (self.ids_of(|state| matches!(state, MemberState::Alive | MemberState::Suspect))).await
    }

    async fn ids_of(&self, is_wanted: fn(MemberState) -> bool) -> Result<Vec<NodeId>, Error> {
        let (status, _) = self.cluster()?.status().await.map_err(|_| LEFT_CLUSTER)?;
        let members = status.members.iter().filter(|it| is_wanted(it.state));
        let ids = members.map(|member| member.host.node.id);
        Ok(ids.chain([status.own.node.id]).collect())
    }

    pub(crate) fn waiting(&self) -> MutexGuard<'_, Option<String>> {
        self.0.waiting.lock()
    }

    /// Records that a link with another node was refused.
    pub fn handle_refused_link(&self, address: SocketAddr, reason: String) {
        let mut refused = self.recently_refused();
        // The port of a node that has connected to this one changes with each attempt.
        refused.retain(|link| link.address.ip() != address.ip() || link.reason != reason);
        if refused.len() == REFUSED_MAX {
            refused.remove(0);
        }
        refused.push(RefusedLink {
            address,
            reason,
            at: Instant::now(),
        });
    }

    /// Forgets the failed attempts to reach an address that has a link now. Refusals stay, because they need an operator.
    pub fn handle_established_link(&self, address: SocketAddr) {
        self.recently_refused()
            .retain(|link| link.address != address || !link.reason.starts_with("failed"));
    }

    pub(crate) fn recently_refused(&self) -> MutexGuard<'_, Vec<RefusedLink>> {
        let mut refused = self.0.refused.lock();
        refused.retain(|link| link.at.elapsed() < REFUSED_FOR);
        refused
    }

    /// The membership. Fails while the node starts, and on a node without a cluster.
    pub fn cluster(&self) -> Result<Cluster, Error> {
        match self.0.membership.get() {
            None => Err(Error::fixed(ErrorKind::Unavailable, "the node is starting")),
            Some(None) => Err(Error::fixed(
                ErrorKind::NotFound,
                "this node is in no cluster: its config has no cluster.bind",
            )),
            Some(Some(cluster)) => Ok(cluster.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_link_is_kept_once_and_only_a_few_are_kept() {
        let slot = ClusterSlot::default();
        let refuse = |host: u8, port: u16| {
            let address = ([10, 0, 0, host], port).into();
            slot.handle_refused_link(address, "the cluster keys differ".to_owned());
        };
        refuse(1, 1);
        refuse(1, 2);
        let ports = |slot: &ClusterSlot| -> Vec<u16> {
            let refused = slot.recently_refused();
            refused.iter().map(|link| link.address.port()).collect()
        };
        let replaced = SocketAddr::from(([10, 0, 0, 1], 2));
        slot.handle_refused_link(replaced, "failed: Connection refused".to_owned());
        slot.handle_established_link(replaced);
        assert_eq!(ports(&slot), [2]);
        (2..40).for_each(|host| refuse(host, host.into()));
        assert_eq!(ports(&slot), Vec::from_iter(24..40));
    }
}
