//! Whether the other nodes still count on this one. After a while without it, they give up its connections: their wills
//! are sent, and other nodes may serve their sessions. So a node that is cut off closes its clients first, and one that
//! stood still does so when it goes on. So does one that they exclude because of its [links](bifrust_kv::fitness).
//!
//! A node is cut off if it lacks the [votes](bifrust_kv::has_votes) of the nodes that store the data.
//! [`ServingJudge`] decides; this module connects it to the membership.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use bifrust_api::{Health, Readiness};
use bifrust_cluster::{Cluster, Host, MemberState, Status};
use bifrust_kv::fitness::{Observed, ServingJudge};
use bifrust_kv::{Clock, StoredServices};
use bifrust_registry::NodeLease;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use super::known_stores::KnownStores;
use crate::timing::Timing;

/// Whether this node may serve clients. Connection shards close them if not.
pub(crate) struct Reach {
    may_serve: AtomicBool,
    is_halted: AtomicBool,
    has_shards: AtomicBool,
    is_cut_off: AtomicBool,
    /// [`ServingJudge::connected_ms`].
    connected_ms: AtomicU64,
    known: AtomicUsize,
    storing_sessions: AtomicUsize,
    health: Health,
    timing: Timing,
}

impl NodeLease for Reach {
    fn is_held(&self) -> bool {
        self.may_serve.load(Ordering::Relaxed) && !self.is_halted()
    }

    fn is_halted(&self) -> bool {
        self.is_halted.load(Ordering::SeqCst)
    }
}

impl Reach {
    pub(super) fn new(health: Health, timing: Timing) -> Arc<Self> {
        let may_serve = AtomicBool::new(true);
        Arc::new(Self {
            may_serve,
            is_halted: AtomicBool::new(false),
            has_shards: AtomicBool::new(false),
            is_cut_off: AtomicBool::new(false),
            connected_ms: AtomicU64::new(u64::MAX),
            known: AtomicUsize::new(usize::MAX),
            storing_sessions: AtomicUsize::new(1),
            health,
            timing,
        })
    }

    /// Gives up the lease until the node restarts. Returns whether this call has done so.
    pub(super) fn halt(&self) -> bool {
        let was_halted = self.is_halted.swap(true, Ordering::SeqCst);
        self.health.change(Readiness::Ready, Readiness::Stopping);
        !was_halted
    }

    /// Call this before the shards start.
    pub(crate) fn expect_shards(&self) {
        self.has_shards.store(true, Ordering::SeqCst);
    }

    /// Whether shards may have clients. If not, they will see an earlier [`Self::halt`] from their start.
    pub(super) fn has_shards(&self) -> bool {
        self.has_shards.load(Ordering::SeqCst)
    }

    /// Number of the nodes, including this one and those that are down.
    pub(super) fn known(&self) -> usize {
        self.known.load(Ordering::Relaxed)
    }

    /// Number of those that store persistent sessions.
    pub(super) fn storing_sessions(&self) -> usize {
        self.storing_sessions.load(Ordering::Relaxed)
    }

    /// Whether this node has closed its clients for lack of votes. The nodes that it cannot reach may be serving theirs.
    pub(super) fn is_cut_off(&self) -> bool {
        self.is_cut_off.load(Ordering::Relaxed)
    }

    /// For how many milliseconds this node has had its votes. Before that, other nodes may only have seemed silent.
    pub(super) fn connected_ms(&self) -> u64 {
        self.connected_ms.load(Ordering::Relaxed)
    }

    /// Looks again and again, until the membership ends.
    pub(super) async fn follow(
        self: Arc<Self>,
        cluster: Cluster,
        clock: Clock,
        observed: watch::Receiver<Observed>,
    ) {
        let mut looks = tokio::time::interval(ServingJudge::LOOK_EVERY);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut judge = ServingJudge::new(self.timing.cut_off, self.timing.standstill);
        let mut stores = KnownStores::default();
        while let Ok((status, _)) = cluster.status().await {
            stores.exchange(&cluster, &status).await;
            let status = super::replaced::leave_out(&cluster, status).await;
            let nodes = nodes(&status, &stores);
            self.known.store(nodes.len(), Ordering::Relaxed);
            let storing = nodes.iter().filter(|(stored, _)| stored.has_sessions());
            self.storing_sessions
                .store(storing.count(), Ordering::Relaxed);
            let is_excluded = observed.borrow().closes_clients;
            let may_serve = judge.may_serve(clock.boot_ms(), &nodes) && !is_excluded;
            self.is_cut_off.store(judge.is_cut_off(), Ordering::Relaxed);
            (self.connected_ms).store(judge.connected_ms(), Ordering::Relaxed);
            if self.may_serve.swap(may_serve, Ordering::Relaxed) != may_serve {
                tell(may_serve, is_excluded, &nodes);
            }
            // A node that starts or stops stays as it is.
            let (before, after) = if self.is_halted() {
                // It may have finished its start since it halted.
                (Readiness::Ready, Readiness::Stopping)
            } else if may_serve {
                (Readiness::CutOff, Readiness::Ready)
            } else {
                (Readiness::Ready, Readiness::CutOff)
            };
            self.health.change(before, after);
            looks.tick().await;
        }
    }
}

fn tell(may_serve: bool, is_excluded: bool, nodes: &[(StoredServices, bool)]) {
    let storing = nodes.iter().filter(|(stored, _)| stored.number() != 0);
    let reached = storing
        .clone()
        .filter(|(_, is_reached)| *is_reached)
        .count();
    let storing = storing.count();
    if may_serve {
        tracing::info!("this node serves clients again");
    } else if is_excluded {
        tracing::warn!("this node closes its clients, because its links to other nodes are broken");
    } else {
        tracing::warn!(
            "this node stood still, or was cut off from the others, so it closes its clients; it reaches {reached} of \
             {storing} nodes that store data"
        );
    }
}

/// What the nodes store, and whether this node reaches them. The list includes this node, but none
/// that has left, was evicted or was replaced.
fn nodes(status: &Status, stores: &KnownStores) -> Vec<(StoredServices, bool)> {
    let stored = |host: Host| stores.of(host.node.id);
    let members = status.members.iter();
    let members = members.filter(|member| !matches!(member.state, MemberState::Departed(_)));
    // Suspects do not answer. A node that is cut off suspects all others within seconds, but declares
    // them down much later, because its own network may be the cause.
    let members = members.map(|one| (stored(one.host), one.state == MemberState::Alive));
    members.chain([(stored(status.own), true)]).collect()
}
