//! Carries out the decisions of [`balance`](crate::balance) for the ranges that this node leads.
//!
//! ```text
//! landscape: live nodes, each with its load --+
//! driver: ranges that this node leads --------+--> Outlook --> changes, transfers, splits, back to the driver
//! ```
//!
//! This runs once a second, and more often for ranges that are getting their first copies. A step that the range refuses is decided again.

mod history;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bifrust_cluster::{Cluster, Departure, MemberState};
use bifrust_model::NodeId;
use tokio::sync::{oneshot, watch};
use tokio::time::MissedTickBehavior;

use self::history::History;
use crate::balance::load::{Load, Placement};
use crate::balance::{Health, Nodes, Rules, Step};
use crate::core::RangeInfo;
use crate::fitness::{Observed, gives_way};
use crate::{Driver, RangeId, Role, RuleBook};

const INTERVAL: Duration = Duration::from_secs(1);

/// Time between two steps for a range with too few voters. Each voter takes two steps, and a new cluster waits for them.
const GROWTH_INTERVAL: Duration = Duration::from_millis(100);

/// Time after its start in which a node always takes such short steps: it may get ranges, leads and peers at any moment.
const START: Duration = Duration::from_secs(3);

/// Balances the ranges that this node leads.
pub struct Balancer {
    node: NodeId,
    cluster: Cluster,
    driver: Driver,
    is_draining: Arc<AtomicBool>,
    is_starting: watch::Receiver<bool>,
    /// Whether the node has stored replicas, and has opened none of them yet.
    is_opening: bool,
    placement: watch::Receiver<Placement>,
    replaces: watch::Receiver<BTreeSet<NodeId>>,
    observed: watch::Receiver<Observed>,
    zone: Option<String>,
    published: Option<Load>,
    history: History,
}

impl Balancer {
    /// A balancer for the replicas that `driver` drives on `node`.
    pub fn new(node: NodeId, cluster: Cluster, driver: Driver) -> Self {
        Self {
            node,
            cluster,
            driver,
            is_draining: Arc::default(),
            is_starting: watch::channel(false).1,
            is_opening: false,
            placement: watch::channel(Placement::All).1,
            replaces: watch::channel(BTreeSet::new()).1,
            observed: watch::channel(Observed::default()).1,
            zone: None,
            published: None,
            history: History::default(),
        }
    }

    /// While this is true, the node hands over the ranges that it leads, because it is to be stopped.
    #[must_use]
    pub fn drained_while(mut self, is_draining: Arc<AtomicBool>) -> Self {
        self.is_draining = is_draining;
        self
    }

    /// While this is true, other nodes give this one no replica and no lead.
    #[must_use]
    pub fn starting_while(mut self, is_starting: watch::Receiver<bool>) -> Self {
        self.is_starting = is_starting;
        self
    }

    /// A node with stored replicas publishes no load until it has opened one. A load without replicas would tell other
    /// nodes that it has no data.
    #[must_use]
    pub fn opening(mut self, has_stored_replicas: bool) -> Self {
        self.is_opening = has_stored_replicas;
        self
    }

    /// The ranges that the node should store. Its other replicas move to other nodes.
    #[must_use]
    pub fn storing(mut self, placement: watch::Receiver<Placement>) -> Self {
        self.placement = placement;
        self
    }

    /// The nodes whose place this one takes. Leaders that do not see them replace their replicas at once.
    #[must_use]
    pub fn replacing(mut self, nodes: watch::Receiver<BTreeSet<NodeId>>) -> Self {
        self.replaces = nodes;
        self
    }

    /// The node's zone. The voters of each range are spread over the zones.
    #[must_use]
    pub fn in_zone(mut self, zone: Option<String>) -> Self {
        self.zone = zone;
        self
    }

    /// Decides at once when this changes, so that an unfit node does not wait for the next round.
    #[must_use]
    pub(crate) fn woken_by(mut self, observed: watch::Receiver<Observed>) -> Self {
        self.observed = observed;
        self
    }

    /// Runs until the driver ends.
    pub async fn run(self, book: Arc<RuleBook>) {
        // Apart from the decisions, because it waits for the disk.
        let exchange = async {
            loop {
                if let Err(error) = book.exchange().await {
                    tracing::warn!(%error, "could not persist range rules received from other nodes");
                }
                tokio::time::sleep(INTERVAL).await;
            }
        };
        tokio::select! {
            () = self.decide(&book) => {}
            () = exchange => {}
        }
    }

    async fn decide(mut self, book: &RuleBook) {
        let mut rounds = tokio::time::interval(INTERVAL);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (began, mut is_growing) = (Instant::now(), false);
        loop {
            let is_regular = tokio::select! {
                _ = rounds.tick() => true,
                () = tokio::time::sleep(GROWTH_INTERVAL), if is_growing => false,
                Ok(()) = self.is_starting.changed() => false,
                Ok(()) = self.observed.changed() => self.observed.borrow().fitness.gives_way,
            };
            // Read first: once it is false, the ranges and the placement below are complete.
            let is_starting = *self.is_starting.borrow();
            let Some(mut ranges) = self.survey().await else {
                return;
            };
            let seen = self.cluster.landscape().load();
            let placement = self.placement.borrow().clone();
            let (now, rules) = (Instant::now(), book.newest());
            let own = Load {
                is_starting,
                work: self.history.measure(now, &rules, &ranges),
                zone: self.zone.clone(),
                voters_wanted: book.rules().voters.get().into(),
                has_no_store: placement == Placement::None,
                only: match placement {
                    Placement::Only(services) => services,
                    Placement::All | Placement::None => Vec::new(),
                },
                ..Load::new(&ranges, &seen, self.is_draining.load(Ordering::Relaxed))
            };
            let own = own.replacing(&self.replaces.borrow());
            self.is_opening &= is_starting && ranges.is_empty();
            if !self.is_opening {
                self.publish_load(&own).await;
            }
            self.history.evicted = evicted(&self.cluster).await;
            let nodes = self.history.update(now, (self.node, own), &seen, &ranges);
            let grows = |range: &RangeInfo| can_grow(&rules, &nodes, range);
            is_growing = now < began + START || ranges.iter().any(grows);
            if !is_regular {
                ranges.retain(grows);
            }
            for (range, step) in self.history.steps(now, &rules, nodes, self.node, &ranges) {
                self.take(range, step, rules.split_bytes);
            }
        }
    }

    /// The ranges of this node; `None` if the driver has ended.
    async fn survey(&mut self) -> Option<Vec<RangeInfo>> {
        let (reply, mut answer) = oneshot::channel();
        self.driver.call(move |core| {
            let _ = reply.send(core.survey()); // Fails only while the node stops.
        });
        loop {
            if let Ok(ranges) = tokio::time::timeout(INTERVAL, &mut answer).await {
                return ranges.ok();
            }
            // A driver that hangs in a write sends no heartbeats, so other nodes elect new leaders.
            if gives_way(&self.cluster.landscape().load(), self.node)
                && let Some(last) = self.published.clone()
            {
                let is_draining = self.is_draining.load(Ordering::Relaxed);
                self.publish_load(&Load {
                    leads: 0,
                    leaderless: 0,
                    work: Vec::new(),
                    is_draining,
                    ..last
                })
                .await;
            }
        }
    }

    /// Publishes this node's load.
    async fn publish_load(&mut self, has: &Load) {
        let Some((key, row)) = has.row() else {
            return;
        };
        if Some(has) != self.published.as_ref()
            && matches!(self.cluster.put_row(key, row).await, Ok(Ok(())))
        {
            self.published = Some(has.clone());
        }
    }

    fn take(&self, range: RangeId, step: Step, split_bytes: u64) {
        self.driver.call(move |core| match &step {
            Step::Change {
                configuration,
                replicas,
            } => match core.change(range, *configuration, replicas) {
                Ok(()) => tracing::info!(range = range.0, ?replicas, "changing the replicas of a range"),
                Err(why) => tracing::debug!(range = range.0, %why, "the replicas of a range cannot change yet"),
            },
            Step::Transfer { to } => core.transfer(range, *to),
            Step::Split { .. } => core.split_large(range, split_bytes),
            Step::SplitBusy(excess) => core.split_busy(range, *excess),
        });
    }
}

/// Whether this node leads the range, and both the rules and the live nodes allow it more voters.
fn can_grow(rules: &Rules, nodes: &Nodes, range: &RangeInfo) -> bool {
    let voters = range.replicas.iter().filter(|one| one.role == Role::Voter);
    let live = (nodes.values()).filter(|view| view.health == Health::Up && !view.is_draining);
    range.status.is_leading && voters.count() < live.count().min(rules.voters.get().into())
}

/// The nodes that an operator has evicted, and that have not been started again.
async fn evicted(cluster: &Cluster) -> BTreeSet<NodeId> {
    let members = cluster.status().await.map(|(status, _)| status.members);
    (members.into_iter().flatten())
        .filter(|member| member.state == MemberState::Departed(Departure::Evicted))
        .map(|member| member.host.node.id)
        .collect()
}

#[cfg(test)]
mod tests;
