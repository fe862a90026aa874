//! Carries out the decisions of [`balance`](crate::balance) for the ranges that this node leads.
//!
//! ```text
//! landscape: live nodes, each with its load --+
//! driver: ranges that this node leads --------+--> Outlook --> changes, transfers, splits, back to the driver
//! ```
//!
//! This runs once a second, and more often for ranges that are getting their first copies. A step that the range refuses is decided again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bifrust_cluster::{Cluster, Departure, HostState, MemberState, PROTOCOL_0_2, Snapshot};
use bifrust_model::NodeId;
use tokio::sync::{oneshot, watch};
use tokio::time::MissedTickBehavior;
use xxhash_rust::xxh3::xxh3_64;

use crate::balance::load::{Load, Placement, Willingness};
use crate::balance::rates::Rates;
use crate::balance::{Health, NodeView, Nodes, RangeView, Rules, Step, next_step, next_transfer};
use crate::core::RangeInfo;
use crate::fitness::{Fitness, Observed, gives_way, unreachable};
use crate::group::mix;
use crate::{Driver, RangeId, Role, RuleBook};

const INTERVAL: Duration = Duration::from_secs(1);

/// Time between two steps for a range with too few voters. Each voter takes two steps, and a new cluster waits for them.
const GROWTH_INTERVAL: Duration = Duration::from_millis(100);

/// Time after its start in which a node always takes such short steps: it may get ranges, leads and peers at any moment.
const START: Duration = Duration::from_secs(3);

/// Pause after a transfer of leadership. Until then other nodes have published how many ranges they
/// lead.
const TRANSFER_PAUSE: Duration = Duration::from_secs(5);

/// Maximum number of replicas that this node moves to other nodes at the same time: each move copies a range.
const MOVES_MAX: usize = 2;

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
            let own = Load {
                is_starting,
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
            let now = Instant::now();
            let nodes = self.history.update(now, (self.node, own), &seen, &ranges);
            let rules = book.newest();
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
            Step::SplitBusy => core.split_busy(range),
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

/// What the balancer remembers between two rounds.
#[derive(Debug, Default)]
struct History {
    /// Nodes with replicas of ranges here that the cluster does not see, and since when.
    missing_since: BTreeMap<NodeId, Instant>,
    evicted: BTreeSet<NodeId>,
    /// Nodes that have stopped answering. In a range without traffic, their replicas never fall behind.
    suspects: BTreeSet<NodeId>,
    /// When leadership of a range may be transferred again.
    next_transfer: Option<Instant>,
    rates: Rates,
    /// What the live nodes have published.
    loads: BTreeMap<NodeId, Load>,
    /// The zones of the last round. A node that is down or starts publishes none.
    zones: BTreeMap<NodeId, u64>,
    rounds: u64,
}

impl History {
    /// All live nodes that share their data, and missing ones that hold replicas.
    fn update(
        &mut self,
        now: Instant,
        (own, load): (NodeId, Load),
        seen: &Snapshot,
        ranges: &[RangeInfo],
    ) -> Nodes {
        self.rates.update(now, ranges);
        self.loads.clear();
        let suspects = (seen.hosts.iter()).filter(|(_, host)| host.state == HostState::Suspect);
        self.suspects = suspects.map(|(id, _)| *id).collect();
        // A node that gives way must not hand its ranges to the other end of its broken link.
        if seen.own.is_some_and(|own| gives_way(seen, own)) {
            self.suspects.extend(unreachable(seen));
        }
        let mut nodes = Nodes::new();
        let sharing = seen
            .hosts
            .iter()
            .filter(|(_, view)| view.host.shares_data());
        // A leader that knows no zones would move the replicas back.
        let are_zones_known = (sharing.clone()).all(|(_, view)| view.host.protocol >= PROTOCOL_0_2);
        for (id, host) in sharing {
            let has = if *id == own {
                load.clone()
            } else {
                Load::of(host).unwrap_or_else(Load::unknown)
            };
            let zone = match &has.zone {
                Some(name) => Some(xxh3_64(name.as_bytes())),
                None => self.zones.get(id).copied().filter(|_| has.is_starting),
            };
            let view = NodeView {
                health: Health::Up,
                replicas: has.replicas,
                leads: has.leads,
                is_draining: has.is_draining,
                is_starting: has.is_starting,
                gives_way: gives_way(seen, *id),
                is_strained: Fitness::of(seen, *id).is_some_and(|fitness| !fitness.is_sound()),
                zone: zone.filter(|_| are_zones_known),
            };
            nodes.insert(*id, view);
            self.loads.insert(*id, has);
        }
        let named = ranges.iter().flat_map(|range| &range.replicas);
        let missing = named
            .map(|one| one.node)
            .filter(|node| !nodes.contains_key(node));
        let since = missing.map(|node| (node, *self.missing_since.get(&node).unwrap_or(&now)));
        self.missing_since = since.collect();
        for (node, since) in &self.missing_since {
            let has_successor = self.loads.values().any(|load| load.is_replacing(*node));
            let view = NodeView {
                health: if has_successor || self.evicted.contains(node) {
                    Health::Gone
                } else {
                    Health::Down(now.saturating_duration_since(*since))
                },
                replicas: 0,
                leads: 0,
                is_draining: false,
                is_starting: false,
                gives_way: false,
                is_strained: false,
                zone: self.zones.get(node).copied(),
            };
            nodes.insert(*node, view);
        }
        let zones = nodes
            .iter()
            .filter_map(|(id, view)| Some((*id, view.zone?)));
        self.zones = zones.collect();
        nodes
    }

    /// How many replicas may begin to move to other nodes in this round.
    ///
    /// The nodes decide by what the others published about a second ago. So they take turns, at random: if all moved
    /// replicas to the emptiest node at once, it would have too many, and they would move back.
    fn moves_left(
        &mut self,
        rules: &Rules,
        nodes: &Nodes,
        own: NodeId,
        ranges: &[RangeInfo],
    ) -> usize {
        self.rounds += 1;
        let up = nodes.values().filter(|view| view.health == Health::Up);
        let low = own.0 as u64 ^ (own.0 >> 64) as u64;
        let is_turn = mix(low ^ mix(self.rounds)).is_multiple_of((up.count() as u64).max(1));
        let is_moving = |range: &&RangeInfo| {
            let learners = range.replicas.iter().filter(|one| one.role != Role::Voter);
            range.status.is_leading && learners.count() > usize::from(rules.learners)
        };
        let moving = ranges.iter().filter(is_moving).count();
        if is_turn {
            MOVES_MAX.saturating_sub(moving)
        } else {
            0
        }
    }

    /// The nodes that should not store ranges of a service, because enough others are more willing.
    fn avoids(&self, rules: &Rules, service: &str) -> BTreeSet<NodeId> {
        let live = self.loads.values().map(|load| load.willingness(service));
        // A node that is down may come back.
        let missing = self.missing_since.keys().map(|_| Willingness::HasRole);
        let mut all: Vec<_> = live.chain(missing).collect();
        all.sort_unstable();
        let last = all.get(usize::from(rules.voters.get()) - 1);
        let needed = last.copied().unwrap_or(Willingness::StoresNothing);
        let avoided = (self.loads.iter()).filter(|(_, load)| load.willingness(service) > needed);
        avoided.map(|(node, _)| *node).collect()
    }

    /// Ids of the replicas that a range cannot count on.
    fn behind(&self, range: &RangeInfo) -> Vec<u64> {
        let replicas = range.replicas.iter();
        let behind = replicas
            .filter(|one| range.behind.contains(&one.id) || self.suspects.contains(&one.node));
        behind.map(|one| one.id).collect()
    }

    /// At most one step for each range that this node leads. Each decision takes the steps before
    /// it into account.
    fn steps(
        &mut self,
        now: Instant,
        rules: &Rules,
        mut nodes: Nodes,
        own: NodeId,
        ranges: &[RangeInfo],
    ) -> Vec<(RangeId, Step)> {
        let mut steps = Vec::new();
        let gives_way = nodes.get(&own).is_some_and(|view| view.gives_way);
        let hands_over_all = gives_way || nodes.get(&own).is_some_and(|view| view.is_draining);
        // A leader whose disk hangs since its election never begins to lead, but keeps the others from leading.
        let leads = |RangeInfo { status, .. }: &&RangeInfo| {
            status.is_leading || (gives_way && status.leader == Some(status.replica))
        };
        let mut moves_left = self.moves_left(rules, &nodes, own, ranges);
        for range in ranges.iter().filter(leads) {
            let avoids = self.avoids(rules, range.service);
            let leaves = hands_over_all || avoids.contains(&own);
            let view = RangeView {
                avoids,
                id: range.id,
                leader: own,
                boundary: range.status.boundary,
                configuration: range.status.configuration,
                replicas: range.replicas.clone(),
                behind: self.behind(range),
                // A range that was never measured may be large. It is measured before it is split.
                bytes: range.bytes.unwrap_or(u64::MAX),
                commands: self.rates.of(range.id),
                may_move: moves_left > 0,
            };
            let urgent = gives_way.then(|| next_transfer(rules, &nodes, &view));
            let Some(step) = urgent.flatten().or_else(|| next_step(rules, &nodes, &view)) else {
                continue;
            };
            let mut add = |node: NodeId, replicas: u32, leads: u32| {
                if let Some(view) = nodes.get_mut(&node) {
                    view.replicas += replicas;
                    view.leads += leads;
                }
            };
            match &step {
                Step::Change { replicas, .. } => {
                    let is_new = |node| range.replicas.iter().all(|one| one.node != node);
                    for (node, _) in replicas.iter().filter(|(node, _)| is_new(*node)) {
                        add(*node, 1, 0);
                        moves_left = moves_left.saturating_sub(1);
                    }
                }
                Step::Transfer { to } => {
                    if !leaves && self.next_transfer.is_some_and(|at| now < at) {
                        continue;
                    }
                    let to = range.replicas.iter().find(|one| one.id == *to);
                    to.into_iter().for_each(|one| add(one.node, 0, 1));
                    if let Some(view) = nodes.get_mut(&own) {
                        view.leads = view.leads.saturating_sub(1);
                    }
                }
                Step::Split { .. } | Step::SplitBusy => {}
            }
            steps.push((range.id, step));
        }
        if steps
            .iter()
            .any(|(_, step)| matches!(step, Step::Transfer { .. }))
        {
            self.next_transfer = Some(now + TRANSFER_PAUSE);
        }
        steps
    }
}

#[cfg(test)]
mod tests;
