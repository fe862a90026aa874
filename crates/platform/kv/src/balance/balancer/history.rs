//! What the balancer knows and remembers, and the steps that follow from it. Time and the landscape are passed in.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bifrust_cluster::{HostState, Snapshot};
use bifrust_model::NodeId;
use xxhash_rust::xxh3::xxh3_64;

use crate::balance::load::{Load, Willingness};
use crate::balance::rates::{Rates, WorkLimits};
use crate::balance::work::{BusyRanges, LedWork};
use crate::balance::{
    Health, NodeView, Nodes, RangeView, RangeWork, Rules, Step, next_step, next_transfer,
};
use crate::core::RangeInfo;
use crate::fitness::{Fitness, Symptom, gives_way, unreachable};
use crate::group::mix;
use crate::{RangeId, Role};

/// Pause after a transfer of leadership. Until then other nodes have published how many ranges they
/// lead.
pub(super) const TRANSFER_PAUSE: Duration = Duration::from_secs(5);

/// Maximum number of replicas that this node moves to other nodes at the same time: each move copies a range.
pub(super) const MOVES_MAX: usize = 2;

/// Units of work per second up to which a range is not split for its share of the work. Smaller ranges cost more than
/// they spread, because their commands no longer share syncs and messages.
const SPLIT_WORK_MIN: u32 = 200;

/// Time for which the highest work of a service decides about splits. A range is missing from the published work for
/// a few seconds after its lead has moved, and the other ranges must not seem too large meanwhile.
const PEAK_KEPT: Duration = Duration::from_secs(20);

/// What the balancer remembers between two rounds.
#[derive(Debug, Default)]
pub(super) struct History {
    /// Nodes with replicas of ranges here that the cluster does not see, and since when.
    missing_since: BTreeMap<NodeId, Instant>,
    /// The health of these nodes in the last round.
    missing: Vec<Health>,
    pub(super) evicted: BTreeSet<NodeId>,
    /// Nodes that have stopped answering. In a range without traffic, their replicas never fall behind.
    suspects: BTreeSet<NodeId>,
    /// When leadership of a range may be transferred again.
    next_transfer: Option<Instant>,
    rates: Rates,
    /// What the live nodes have published.
    pub(super) loads: BTreeMap<NodeId, Load>,
    /// The last result of [`Self::measure`].
    work: Vec<LedWork>,
    /// By service, the highest work per second of all nodes together, and when it was last reached.
    peaks: BTreeMap<&'static str, (u32, Instant)>,
    /// The limits of the services that this node leads, if they have more nodes than copies. Otherwise a split would give
    /// no node less to store.
    limits: BTreeMap<&'static str, WorkLimits>,
    /// The zones of the last round. A node that is down or starts publishes none.
    zones: BTreeMap<NodeId, u64>,
    rounds: u64,
}

impl History {
    /// Measures the ranges that this node leads, and returns their work for the node's load.
    pub(super) fn measure(
        &mut self,
        now: Instant,
        rules: &Rules,
        ranges: &[RangeInfo],
    ) -> Vec<LedWork> {
        let led = ranges.iter().filter(|range| range.status.is_leading);
        let services = BTreeMap::from_iter(led.map(|range| (range.service, range)));
        let limits = (services.into_iter())
            .filter_map(|(service, range)| Some((service, self.work_limits(now, rules, range)?)));
        self.limits = limits.collect();
        (self.rates).update(now, ranges, |range| self.limits.get(range.service).copied());
        self.work = LedWork::of(ranges, &self.rates, &self.work);
        self.work.clone()
    }

    /// The limits for the service of a range.
    fn work_limits(
        &mut self,
        now: Instant,
        rules: &Rules,
        range: &RangeInfo,
    ) -> Option<WorkLimits> {
        let avoids = self.avoids(rules, range.service);
        let stores = (self.loads.iter()).filter(|(node, load)| {
            !load.is_starting && !load.is_draining && !avoids.contains(node)
        });
        let stores = u32::try_from(stores.count()).ok()?;
        if stores <= rules.voters.get().into() {
            return None;
        }
        let led = self.loads.values().flat_map(|load| &load.work);
        let total = (led.filter(|led| led.service == range.service))
            .fold(0, |sum: u32, led| sum.saturating_add(led.per_second));
        let (peak, reached) = self.peaks.entry(range.service).or_insert((total, now));
        if total >= *peak || now > *reached + PEAK_KEPT {
            (*peak, *reached) = (total, now);
        }
        let parts = stores * range.busy_ranges_per_node;
        let split = peak.checked_div(parts)?.max(SPLIT_WORK_MIN);
        // Only a smaller share ends being busy, not a quiet time of the whole service. Otherwise the ranges of a fleet
        // that reports every few minutes would move back and forth.
        let quiet = if total < SPLIT_WORK_MIN {
            0
        } else {
            total / parts / 8
        };
        Some(WorkLimits {
            split,
            busy: split / 4,
            quiet,
        })
    }

    /// All live nodes that share their data, and missing ones that hold replicas.
    pub(super) fn update(
        &mut self,
        now: Instant,
        (own, load): (NodeId, Load),
        seen: &Snapshot,
        ranges: &[RangeInfo],
    ) -> Nodes {
        self.loads.clear();
        let suspects = (seen.hosts.iter()).filter(|(_, host)| host.state == HostState::Suspect);
        self.suspects = suspects.map(|(id, _)| *id).collect();
        // A node that gives way must not hand its ranges to the other end of its broken link.
        if seen.own.is_some_and(|own| gives_way(seen, own)) {
            self.suspects.extend(unreachable(seen));
        }
        let mut nodes = Nodes::new();
        for (id, host) in &seen.hosts {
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
                has_slow_disk: Fitness::of(seen, *id)
                    .is_some_and(|it| it.symptom == Some(Symptom::SlowDisk)),
                zone,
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
                has_slow_disk: false,
                zone: self.zones.get(node).copied(),
            };
            nodes.insert(*node, view);
        }
        self.missing = Vec::from_iter(self.missing_since.keys().map(|node| nodes[node].health));
        let zones = nodes
            .iter()
            .filter_map(|(id, view)| Some((*id, view.zone?)));
        self.zones = zones.collect();
        nodes
    }

    /// How many replicas may begin to move to other nodes in this round.
    ///
    /// The nodes decide by what the others published about a second ago. So the leaders take turns, at random: if all moved
    /// replicas to the emptiest node at once, it would have too many, and they would move back.
    fn moves_left(
        &mut self,
        rules: &Rules,
        nodes: &Nodes,
        own: NodeId,
        ranges: &[RangeInfo],
    ) -> usize {
        self.rounds += 1;
        let leaders = nodes.values().filter(|view| view.leads > 0);
        let low = own.0 as u64 ^ (own.0 >> 64) as u64;
        let is_turn = mix(low ^ mix(self.rounds)).is_multiple_of((leaders.count() as u64).max(1));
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
    pub(super) fn avoids(&self, rules: &Rules, service: &str) -> BTreeSet<NodeId> {
        let live = self.loads.values().map(|load| load.willingness(service));
        // A node that is down may come back. Once it is to be replaced, nodes that store other services take its copies,
        // but not nodes that only serve clients: they may have no lasting disk.
        let missing = self.missing.iter().map(|health| match health {
            Health::Down(since) if *since < rules.replace_after => Willingness::HasRole,
            _ => Willingness::StoresOthers,
        });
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
    pub(super) fn steps(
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
        let published = self.loads.iter();
        let mut busy = BusyRanges::of(
            published.flat_map(|(node, load)| load.work.iter().map(|led| (*node, led))),
        );
        for range in ranges.iter().filter(leads) {
            let rate = self.rates.of(range.id);
            let on = |node: &NodeId| (*node, busy.on(*node, range.service));
            let work = self.limits.get(range.service).map(|limits| RangeWork {
                per_second: rate.work,
                max: limits.split,
                is_new: rate.is_new,
                busy: rate.is_busy.then(|| nodes.keys().map(on).collect()),
            });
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
                commands: rate.commands,
                work,
                may_move: moves_left > 0,
            };
            let urgent = gives_way.then(|| next_transfer(rules, &nodes, &view));
            let Some(step) = urgent.flatten().or_else(|| next_step(rules, &nodes, &view)) else {
                continue;
            };
            // The parts of a range that is split during a copy would need further copies.
            if matches!(step, Step::SplitBusy(_)) && range.is_copied {
                continue;
            }
            let is_paused = range.is_copied || self.next_transfer.is_some_and(|at| now < at);
            if matches!(step, Step::Transfer { .. }) && is_paused && !leaves {
                continue;
            }
            for (node, replicas, leads) in changes_of(&step, own, range) {
                moves_left = moves_left.saturating_sub(usize::from(replicas > 0));
                if let Some(view) = nodes.get_mut(&node) {
                    view.replicas = view.replicas.saturating_add_signed(replicas);
                    view.leads = view.leads.saturating_add_signed(leads);
                }
                if rate.is_busy {
                    busy.change(node, range.service, replicas, leads);
                }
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

/// How a step changes the numbers of replicas and of leads on nodes.
fn changes_of(step: &Step, leader: NodeId, range: &RangeInfo) -> Vec<(NodeId, i32, i32)> {
    let before = range.replicas.iter();
    match step {
        Step::Change { replicas, .. } => {
            let after = replicas.iter().map(|(node, _)| *node);
            let added = after.filter(|node| before.clone().all(|one| one.node != *node));
            added.map(|node| (node, 1, 0)).collect()
        }
        Step::Transfer { to } => {
            let next = before.filter(|one| one.id == *to);
            (next.map(|one| (one.node, 0, 1)).chain([(leader, 0, -1)])).collect()
        }
        Step::Split { .. } | Step::SplitBusy(_) => Vec::new(),
    }
}
