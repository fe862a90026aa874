//! Whether the other nodes still count on this one. After a while without it, they give up its connections: their wills
//! are sent, and other nodes may serve their sessions. So a node that is cut off closes its clients first, and one that
//! stood still does so when it goes on. So does one that they exclude because of its [links](bifrust_kv::fitness).
//!
//! A node is cut off if it lacks the [votes](bifrust_kv::has_votes) of the nodes that store the data.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bifrust_api::{Health, Readiness};
use bifrust_cluster::{Cluster, Host, MemberState, PROTOCOL_0_3, Status};
use bifrust_kv::fitness::Observed;
use bifrust_kv::{Clock, StoredServices, has_votes};
use bifrust_registry::NodeLease;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use super::known_stores::KnownStores;
use crate::timing::Timing;

/// Time between two looks.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// How long clients are refused after a standstill, in milliseconds: connection shards look every 250 ms.
const PAUSE_MS: u64 = 1_000;

/// A shorter lack of votes, in milliseconds, is too short for this node to declare another one down.
const DISCONNECTED_AFTER_MS: u64 = 2_000;

/// Whether this node may serve clients. Connection shards close them if not.
pub(crate) struct Reach {
    may_serve: AtomicBool,
    is_cut_off: AtomicBool,
    /// [`Judge::connected_ms`].
    connected_ms: AtomicU64,
    /// [`Nodes::known`].
    known: AtomicUsize,
    health: Health,
    timing: Timing,
}

impl NodeLease for Reach {
    fn is_held(&self) -> bool {
        self.may_serve.load(Ordering::Relaxed)
    }
}

impl Reach {
    pub(super) fn new(health: Health, timing: Timing) -> Arc<Self> {
        let may_serve = AtomicBool::new(true);
        Arc::new(Self {
            may_serve,
            is_cut_off: AtomicBool::new(false),
            connected_ms: AtomicU64::new(u64::MAX),
            known: AtomicUsize::new(usize::MAX),
            health,
            timing,
        })
    }

    /// Number of the nodes that share their data, including this one and those that are down.
    pub(super) fn known(&self) -> usize {
        self.known.load(Ordering::Relaxed)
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
        let mut looks = tokio::time::interval(LOOK_EVERY);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut judge, mut stores) = (Judge::new(self.timing), KnownStores::default());
        while let Ok((status, _)) = cluster.status().await {
            stores.exchange(&cluster, &status).await;
            let status = super::replaced::leave_out(&cluster, status).await;
            let nodes = Nodes::of(&status, &stores);
            self.known.store(nodes.known, Ordering::Relaxed);
            let is_excluded = observed.borrow().closes_clients;
            let may_serve = judge.may_serve(clock.boot_ms(), nodes.has_votes) && !is_excluded;
            self.is_cut_off.store(judge.is_cut_off, Ordering::Relaxed);
            (self.connected_ms).store(judge.connected_ms(), Ordering::Relaxed);
            if self.may_serve.swap(may_serve, Ordering::Relaxed) != may_serve {
                tell(may_serve, is_excluded, nodes);
            }
            // A node that starts or stops stays as it is.
            let (before, after) = if may_serve {
                (Readiness::CutOff, Readiness::Ready)
            } else {
                (Readiness::Ready, Readiness::CutOff)
            };
            self.health.change(before, after);
            looks.tick().await;
        }
    }
}

fn tell(may_serve: bool, is_excluded: bool, nodes: Nodes) {
    let (reached, storing) = (nodes.reached, nodes.storing);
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

/// The nodes that share their data, including this one.
#[derive(Clone, Copy, Debug)]
struct Nodes {
    /// Without those that have left, were evicted or were replaced.
    known: usize,
    /// The known nodes that store data, and how many of these this node reaches.
    storing: usize,
    reached: usize,
    has_votes: bool,
}

impl Nodes {
    fn of(status: &Status, stores: &KnownStores) -> Self {
        // All nodes have to count alike, and older programs ignore what a node stores.
        let counts_votes = status.version() >= Some(PROTOCOL_0_3);
        let stored = |host: Host| {
            let known = counts_votes.then(|| stores.of(host.node.id));
            known.unwrap_or(StoredServices::ALL)
        };
        let members = status.members.iter().filter(|member| {
            member.host.shares_data() && !matches!(member.state, MemberState::Departed(_))
        });
        // Suspects do not answer. A node that is cut off suspects all others within seconds, but declares
        // them down much later, because its own network may be the cause.
        let members = members.map(|one| (stored(one.host), one.state == MemberState::Alive));
        let nodes: Vec<_> = members.chain([(stored(status.own), true)]).collect();
        let storing = nodes.iter().filter(|(stored, _)| stored.number() != 0);
        Self {
            known: nodes.len(),
            storing: storing.clone().count(),
            reached: storing.filter(|(_, is_reached)| *is_reached).count(),
            has_votes: has_votes(&nodes),
        }
    }
}

struct Judge {
    timing: Timing,
    looked_at: Option<u64>,
    without_votes_since: Option<u64>,
    is_cut_off: bool,
    /// The last look at which this node had lacked its votes for [`DISCONNECTED_AFTER_MS`].
    disconnected_at: Option<u64>,
    closed_until: u64,
}

impl Judge {
    fn new(timing: Timing) -> Self {
        Self {
            timing,
            looked_at: None,
            without_votes_since: None,
            is_cut_off: false,
            disconnected_at: None,
            closed_until: 0,
        }
    }

    /// `now` includes the time in which the system was suspended.
    fn may_serve(&mut self, now: u64, has_votes: bool) -> bool {
        let since = self.looked_at.replace(now).unwrap_or(now);
        if Duration::from_millis(now - since) >= self.timing.standstill {
            self.closed_until = now + PAUSE_MS;
        }
        self.without_votes_since = (!has_votes).then(|| self.without_votes_since.unwrap_or(now));
        self.is_cut_off = (self.without_votes_since)
            .is_some_and(|since| Duration::from_millis(now - since) >= self.timing.cut_off);
        if (self.without_votes_since).is_some_and(|since| now - since >= DISCONNECTED_AFTER_MS) {
            self.disconnected_at = Some(now);
        }
        !self.is_cut_off && now >= self.closed_until
    }

    /// Milliseconds from the last lack of votes to the last look.
    fn connected_ms(&self) -> u64 {
        let times = self.looked_at.zip(self.disconnected_at);
        times.map_or(u64::MAX, |(now, disconnected)| now - disconnected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_votes_closes_its_clients_until_it_has_them_again() {
        let mut judge = Judge::new(Timing::REAL);
        let mut at = |seconds: u64, has_votes| judge.may_serve(seconds * 1000, has_votes);
        assert!(at(0, true));
        assert!(at(1, false) && at(8, false));
        assert!(!at(9, false) && !at(15, false));
        assert!(at(16, true) && at(17, false));
        assert!(at(18, true) && at(27, true));
    }

    #[test]
    fn a_node_counts_as_connected_from_the_end_of_a_lasting_lack_of_votes() {
        let mut judge = Judge::new(Timing::REAL);
        let mut at = |seconds: u64, has_votes| {
            judge.may_serve(seconds * 1000, has_votes);
            judge.connected_ms()
        };
        assert_eq!([at(0, false), at(1, false), at(2, true)], [u64::MAX; 3]);
        assert_eq!(
            [at(3, false), at(5, false), at(8, true)],
            [u64::MAX, 0, 3_000]
        );
    }

    #[test]
    fn a_node_that_stood_still_closes_its_clients_once() {
        let mut judge = Judge::new(Timing::REAL);
        let mut at = |ms| judge.may_serve(ms, true);
        assert!(at(0) && at(11_999));
        assert!(!at(24_000) && !at(24_900));
        assert!(at(25_000) && at(25_500));
    }
}
