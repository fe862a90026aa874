//! Whether the other nodes still count on this one. After a while without it, they give up its connections: their wills
//! are sent, and other nodes may serve their sessions. So a node that is cut off closes its clients first, and one that
//! stood still does so when it goes on. So does one that they exclude because of its [links](bifrust_kv::fitness).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bifrust_api::{Health, Readiness};
use bifrust_cluster::{Cluster, MemberState, Status};
use bifrust_kv::Clock;
use bifrust_kv::fitness::Observed;
use bifrust_registry::NodeLease;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use crate::timing::Timing;

/// Time between two looks.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// How long clients are refused after a standstill, in milliseconds: connection shards look every 250 ms.
const PAUSE_MS: u64 = 1_000;

/// Whether this node may serve clients. Connection shards close them if not.
pub(crate) struct Reach {
    may_serve: AtomicBool,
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
            known: AtomicUsize::new(usize::MAX),
            health,
            timing,
        })
    }

    /// Number of the nodes that share their data, including this one and those that are down.
    pub(super) fn known(&self) -> usize {
        self.known.load(Ordering::Relaxed)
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
        let mut judge = Judge::new(self.timing);
        while let Ok((status, _)) = cluster.status().await {
            let nodes = Nodes::of(&super::replaced::leave_out(&cluster, status).await);
            self.known.store(nodes.known, Ordering::Relaxed);
            let is_excluded = observed.borrow().closes_clients;
            let may_serve = judge.may_serve(clock.boot_ms(), nodes) && !is_excluded;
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

fn tell(may_serve: bool, is_excluded: bool, Nodes { reached, known }: Nodes) {
    if may_serve {
        tracing::info!("this node serves clients again");
    } else if is_excluded {
        tracing::warn!("this node closes its clients, because its links to other nodes are broken");
    } else {
        tracing::warn!(
            "this node stood still, or was cut off from the others, so it closes its clients; it reaches {reached} of \
             {known} nodes"
        );
    }
}

/// The nodes that share their data, including this one.
#[derive(Clone, Copy, Debug)]
struct Nodes {
    reached: usize,
    /// Without those that have left, were evicted or were replaced.
    known: usize,
}

impl Nodes {
    fn of(status: &Status) -> Self {
        let members = status.members.iter();
        let sharing = members.filter(|member| member.host.shares_data());
        let states = sharing.map(|member| member.state);
        let count =
            |is_counted: fn(&MemberState) -> bool| 1 + states.clone().filter(is_counted).count();
        Self {
            // Suspects do not answer. A node that is cut off suspects all others within seconds, but declares
            // them down much later, because its own network may be the cause.
            reached: count(|one| matches!(one, MemberState::Alive)),
            known: count(|one| !matches!(one, MemberState::Departed(_))),
        }
    }
}

struct Judge {
    timing: Timing,
    looked_at: Option<u64>,
    cut_off_since: Option<u64>,
    closed_until: u64,
}

impl Judge {
    fn new(timing: Timing) -> Self {
        Self {
            timing,
            looked_at: None,
            cut_off_since: None,
            closed_until: 0,
        }
    }

    /// `now` includes the time in which the system was suspended.
    fn may_serve(&mut self, now: u64, Nodes { reached, known }: Nodes) -> bool {
        let since = self.looked_at.replace(now).unwrap_or(now);
        if Duration::from_millis(now - since) >= self.timing.standstill {
            self.closed_until = now + PAUSE_MS;
        }
        if 2 * reached >= known {
            self.cut_off_since = None;
        } else {
            self.cut_off_since.get_or_insert(now);
        }
        let is_cut_off = self
            .cut_off_since
            .is_some_and(|since| Duration::from_millis(now - since) >= self.timing.cut_off);
        !is_cut_off && now >= self.closed_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_reaches_fewer_than_half_closes_its_clients_until_it_reaches_them() {
        let mut judge = Judge::new(Timing::REAL);
        let mut at = |seconds: u64, reached, known| {
            judge.may_serve(seconds * 1000, Nodes { reached, known })
        };
        assert!(at(0, 3, 3));
        assert!(at(1, 1, 3) && at(8, 1, 3));
        assert!(!at(9, 1, 3) && !at(15, 1, 3));
        assert!(at(16, 2, 3) && at(17, 1, 3));
        // Half of the nodes suffice: with two nodes, neither can tell which one failed.
        assert!(at(18, 1, 2) && at(27, 1, 2));
    }

    #[test]
    fn a_node_that_stood_still_closes_its_clients_once() {
        let mut judge = Judge::new(Timing::REAL);
        let mut at = |ms| {
            judge.may_serve(
                ms,
                Nodes {
                    reached: 3,
                    known: 3,
                },
            )
        };
        assert!(at(0) && at(11_999));
        assert!(!at(24_000) && !at(24_900));
        assert!(at(25_000) && at(25_500));
    }
}
