//! Decides what the leader of a range does by itself: replace lost replicas, spread replicas and leadership, split
//! large and busy ranges.
//!
//! ```text
//! rules + known nodes + the range --> at most one step, for the versions that were read
//! ```
//!
//! This uses no clock, network or memory. The leader decides again when the step is done or
//! something has changed; a step that comes too late is refused because of its version. Nothing
//! here replaces a lost majority: only an operator may decide that.

pub(crate) mod balancer;
pub(crate) mod load;
mod rates;
mod redundancy;
pub(crate) mod rulebook;
mod rules;
pub(crate) mod votes;
mod work;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bifrust_model::NodeId;
use bifrust_planted::{planted, ranges::Fault};

pub use self::rules::Rules;
pub use self::work::BusyCounts;
use crate::group::mix;
pub use crate::replica::traffic::Excess;
use crate::{RangeId, Replica, Role};

#[cfg(test)]
mod tests;

/// Number of ranges per node from which busy ranges are no longer split.
pub const BUSY_RANGES_MAX: u32 = 32;

/// The lower limit for splits that spread work. It leaves room for ranges with more commands than a thread can apply.
const SPREAD_RANGES_MAX: u32 = 24;

/// Whether a node is alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// The cluster sees the node.
    Up,
    /// The cluster has not seen the node for this long. It may come back.
    Down(Duration),
    /// The cluster does not see the node, and does not wait for it: an operator has evicted it, or an empty node has
    /// joined to take its place.
    Gone,
}

/// A node that may hold replicas, as the cluster's landscape shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeView {
    /// Whether it is alive.
    pub health: Health,
    /// Number of its replicas, of all ranges.
    pub replicas: u32,
    /// Number of ranges that it leads.
    pub leads: u32,
    /// Whether an operator wants to stop it: it leads no range, and gets no replicas.
    pub is_draining: bool,
    /// Whether its replicas and roles are still unknown: it keeps what it has, and gets nothing more.
    pub is_starting: bool,
    /// Whether it is [unfit](crate::fitness) among fitter nodes: it leads no range, and gets no replicas.
    pub gives_way: bool,
    /// Whether it is unfit, or has just had a slow sync.
    pub is_strained: bool,
    /// Whether it is unfit because its disk is slow.
    pub has_slow_disk: bool,
    /// A hash of the name of its zone. A node without one shares a zone with no other.
    pub zone: Option<u64>,
}

/// A range as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeView {
    /// Its id.
    pub id: RangeId,
    /// The node that leads it and takes this decision.
    pub leader: NodeId,
    /// Version of its bounds.
    pub boundary: u64,
    /// Version of its replicas.
    pub configuration: u64,
    /// Its replicas. During a change of replicas, some have a temporary role.
    pub replicas: Vec<Replica>,
    /// Ids of the replicas that do not keep up.
    pub behind: Vec<u64>,
    /// Size of its rows in bytes.
    pub bytes: u64,
    /// Commands per second, on average of the last ten seconds.
    pub commands: u32,
    /// Its work, if its service has more nodes than copies. Otherwise each node stores every range anyway.
    pub work: Option<RangeWork>,
    /// Nodes that should not store it, because they only serve clients or store other services: its replicas move to
    /// other nodes.
    pub avoids: BTreeSet<NodeId>,
    /// Whether one of its replicas may move to another node at present. Moves copy rows, so only a few run at a time.
    pub may_move: bool,
}

/// The work of a range, beside the work of other ranges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeWork {
    /// Units per second, on average of the last ten seconds.
    pub per_second: u32,
    /// Units per second above which the range is split.
    pub max: u32,
    /// Whether the measurement has only just begun. The range does not move to even out numbers before it is known
    /// which numbers count.
    pub is_new: bool,
    /// If the range is busy, the busy ranges of each node. These numbers are evened out first: splits make busy ranges
    /// similar, and their numbers do not swing as their work does.
    pub busy: Option<BTreeMap<NodeId, BusyCounts>>,
}

/// A step for a range. It is refused if the range's versions have changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Change the replicas to these voters and learners.
    Change {
        /// Version of the replicas that the decision is based on.
        configuration: u64,
        /// All replicas that the range should have.
        replicas: Vec<(NodeId, Role)>,
    },
    /// Make another replica the leader.
    Transfer {
        /// Id of the replica.
        to: u64,
    },
    /// Split the range in the middle of its rows.
    Split {
        /// Version of the bounds that the decision is based on.
        boundary: u64,
    },
    /// Split the range in the middle of its work.
    SplitBusy(Excess),
}

/// Nodes by id, including those that are down.
pub type Nodes = BTreeMap<NodeId, NodeView>;

/// The next step for a range, if there is any. Restoring replicas comes before spreading load.
pub fn next_step(rules: &Rules, nodes: &Nodes, range: &RangeView) -> Option<Step> {
    let is_changing = |one: &Replica| !matches!(one.role, Role::Voter | Role::Learner);
    if range.replicas.iter().any(is_changing) {
        return None;
    }
    let decision = Decision {
        rules,
        nodes,
        range,
    };
    let replicas = decision.voters().or_else(|| decision.learners());
    let replicas = replicas.or_else(|| decision.spread());
    let replicas = replicas.filter(|target| decision.has_majority(target));
    let change = replicas.map(|replicas| Step::Change {
        configuration: range.configuration,
        replicas,
    });
    change
        .or_else(|| decision.leader())
        .or_else(|| decision.split())
        .or_else(|| decision.split_busy())
}

/// The transfer of the lead that a range needs, if any. Unlike the other steps, it needs no write to the leader's disk.
fn next_transfer(rules: &Rules, nodes: &Nodes, range: &RangeView) -> Option<Step> {
    Decision {
        rules,
        nodes,
        range,
    }
    .leader()
}

/// The replicas that a range should have.
type Target = Vec<(NodeId, Role)>;

/// Numbers of ranges on a node, the most important first: busy ones of a range's service, all busy ones, and all. The
/// first two are 0 for a quiet range.
type Counts = [i64; 3];

/// What the move of a voter improves. The order of the fields makes zones count before numbers of replicas.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Gain {
    /// How many fewer voters of the range share its zone.
    neighbours: i64,
    /// How many fewer replicas share its node.
    replicas: Counts,
}

fn difference(one: Counts, other: Counts) -> Counts {
    std::array::from_fn(|at| one[at] - other[at])
}

struct Decision<'a> {
    rules: &'a Rules,
    nodes: &'a Nodes,
    range: &'a RangeView,
}

impl Decision<'_> {
    /// Restores the number of live voters. A lost voter is removed only when another takes its
    /// place, because it may still come back with its rows.
    fn voters(&self) -> Option<Target> {
        let wanted = usize::from(self.rules.voters.get());
        let living = self.living(Role::Voter);
        let lost: Vec<_> = self.lost().filter(|one| one.role == Role::Voter).collect();
        if !lost.is_empty() && (living.len() >= wanted || planted(Fault::LostVotersDropped)) {
            return Some(self.without(&lost));
        }
        if living.len() == wanted {
            return None;
        }
        if living.len() > wanted {
            let spare = self.followers().max_by_key(|one| {
                let neighbours = self.voters_in_zone(one.node, Some(one));
                (
                    !self.keeps_up(one),
                    !self.is_available(one.node),
                    neighbours,
                    self.load(one.node),
                )
            })?;
            return Some(self.without(&[spare]));
        }
        let learners = self.living(Role::Learner);
        // Two voters survive no failure, so a range with one makes its next two copies at the same time.
        if (living.len(), learners.len(), self.range.replicas.len()) == (1, 1, 2)
            && wanted > 2
            && let Some(target) = self.with_learner()
        {
            return Some(target);
        }
        let ready = learners
            .iter()
            .find(|one| !self.range.behind.contains(&one.id));
        if let Some(ready) = ready {
            let mut target = self.without(&lost[..lost.len().min(1)]);
            for (node, role) in &mut target {
                if *node == ready.node {
                    *role = Role::Voter;
                }
            }
            return Some(target);
        }
        if learners.is_empty() {
            self.with_learner()
        } else {
            None // The learner is still fetching the rows.
        }
    }

    /// Restores the number of learners, and removes lost ones.
    fn learners(&self) -> Option<Target> {
        let wanted = usize::from(self.rules.learners);
        let lost: Vec<_> = self
            .lost()
            .filter(|one| one.role == Role::Learner)
            .collect();
        if !lost.is_empty() {
            return Some(self.without(&lost));
        }
        // While a voter is missing, a learner is about to take its place.
        let has_voters = self.living(Role::Voter).len() >= usize::from(self.rules.voters.get());
        let living = self.living(Role::Learner);
        if living.len() > wanted && has_voters {
            let spare = living.iter().max_by_key(|one| self.load(one.node))?;
            return self.moved().or_else(|| Some(self.without(&[spare])));
        }
        if living.len() < wanted {
            self.with_learner()
        } else {
            None
        }
    }

    /// Begins to move a replica if that spreads the voters over more zones, or else makes the numbers of replicas on
    /// two nodes more equal: a new node gets its share. It starts there as a learner.
    fn spread(&self) -> Option<Target> {
        let are_up = self.range.replicas.iter().all(|one| self.is_up(one.node));
        if !self.range.may_move || !are_up || self.is_new() {
            return None;
        }
        let moves = (self.free_nodes()).filter_map(|to| {
            Some((
                self.best_move(to, self.with_range(self.replicas(to)))?.0,
                to,
            ))
        });
        let (_, to) = moves.max_by_key(|(gain, to)| (*gain, Reverse(self.load(*to))))?;
        Some(self.with_learner_on(to))
    }

    /// Ends such a move: the learner votes in place of a follower. A learner that has not caught up is refused, and
    /// the next decision tries again.
    fn moved(&self) -> Option<Target> {
        let learners = self.living(Role::Learner).into_iter();
        // A node that is being drained was allowed to stop as a learner; as a voter it might be needed.
        let learners = learners.filter(|one| {
            self.nodes
                .get(&one.node)
                .is_some_and(|view| !view.is_draining)
        });
        let moves = learners
            .filter_map(|one| Some((self.best_move(one.node, self.replicas(one.node))?, one)));
        let ((_, from), learner) =
            moves.max_by_key(|((gain, _), one)| (*gain, Reverse(self.load(one.node))))?;
        let mut target = self.without(&[from]);
        for (node, role) in &mut target {
            if *node == learner.node {
                *role = Role::Voter;
            }
        }
        Some(target)
    }

    /// The follower whose replica gains most by a move to the node `to`, which has `replicas` afterwards; `None` if no
    /// move gains anything.
    fn best_move(&self, to: NodeId, replicas: Counts) -> Option<(Gain, &Replica)> {
        let moves = self.followers().map(|from| {
            let gain = Gain {
                neighbours: self.voters_in_zone(from.node, Some(from))
                    - self.voters_in_zone(to, Some(from)),
                replicas: difference(self.replicas(from.node), replicas),
            };
            (gain, from)
        });
        let best = moves.max_by_key(|(gain, from)| (*gain, self.load(from.node)));
        best.filter(|(gain, _)| *gain > Gain::default())
    }

    /// The voters that stay, except the leader.
    fn followers(&self) -> impl Iterator<Item = &Replica> {
        let voters = self.living(Role::Voter).into_iter();
        voters.filter(|one| one.node != self.range.leader)
    }

    /// Number of the voters that stay in the zone of `node`, without `except`.
    fn voters_in_zone(&self, node: NodeId, except: Option<&Replica>) -> i64 {
        let zone_of = |node| self.nodes.get(&node)?.zone;
        let Some(zone) = zone_of(node) else {
            return 0;
        };
        let voters = self.living(Role::Voter).into_iter();
        voters
            .map(|one| i64::from(Some(one) != except && zone_of(one.node) == Some(zone)))
            .sum()
    }

    /// Whether most voters of `target` keep up. Otherwise the change would stop the range until they do.
    fn has_majority(&self, target: &Target) -> bool {
        let replicas = self.range.replicas.iter();
        let voters = replicas.filter(|one| target.contains(&(one.node, Role::Voter)));
        2 * voters.clone().filter(|one| self.keeps_up(one)).count() > voters.count()
    }

    fn keeps_up(&self, replica: &Replica) -> bool {
        self.is_up(replica.node) && !self.range.behind.contains(&replica.id)
    }

    /// Leading costs more than following. The voter whose node leads the fewest ranges takes over
    /// if that makes the two nodes more equal, or if this node is unfit or to be stopped.
    fn leader(&self) -> Option<Step> {
        let own = self.nodes.get(&self.range.leader)?;
        let others = self.range.replicas.iter();
        let others = others.filter(|one| {
            one.role == Role::Voter && one.node != self.range.leader && self.is_available(one.node)
        });
        // Commands wait until the next leader has the whole log.
        let others = others.filter(|one| self.keeps_up(one));
        let next = others.min_by_key(|one| (self.leads(one.node), self.tie_break(one.node)))?;
        let evens_out = self.leads(self.range.leader) > self.with_range(self.leads(next.node));
        let is_better = own.is_draining
            || own.gives_way
            || self.avoids(self.range.leader)
            || (evens_out && !self.is_new() && self.is_quick_to_elect(next));
        is_better.then_some(Step::Transfer { to: next.id })
    }

    /// An election waits for the disks of the candidate and of a majority. With slow disks it times out again and again.
    fn is_quick_to_elect(&self, candidate: &Replica) -> bool {
        let is_quick = |one: &Replica| {
            self.nodes
                .get(&one.node)
                .is_some_and(|view| !view.is_strained)
        };
        let voters = self.living(Role::Voter);
        is_quick(candidate) && 2 * voters.iter().filter(|one| is_quick(one)).count() > voters.len()
    }

    fn split(&self) -> Option<Step> {
        (self.range.bytes > self.rules.split_bytes).then_some(Step::Split {
            boundary: self.range.boundary,
        })
    }

    /// Ranges are never merged, so their number has to have a limit.
    fn split_busy(&self) -> Option<Step> {
        let stores = self.nodes.iter().filter(|(node, _)| !self.avoids(**node));
        let (mut nodes, mut led) = (0, 0);
        for (_, view) in stores {
            (nodes, led) = (nodes + 1, led + view.leads);
        }
        let excess = match &self.range.work {
            Some(work) if work.per_second > work.max && led < nodes * SPREAD_RANGES_MAX => {
                Excess::Work(work.max)
            }
            _ if self.range.commands > self.rules.split_commands => {
                Excess::Commands(self.rules.split_commands)
            }
            _ => return None,
        };
        (led < nodes * BUSY_RANGES_MAX).then_some(Step::SplitBusy(excess))
    }

    /// Adds a learner in the zone with the fewest voters, on the node with the fewest replicas.
    fn with_learner(&self) -> Option<Target> {
        let free = self.free_nodes();
        let node = free.min_by_key(|node| (self.voters_in_zone(*node, None), self.load(*node)))?;
        Some(self.with_learner_on(node))
    }

    fn with_learner_on(&self, node: NodeId) -> Target {
        let mut target = self.without(&[]);
        target.push((node, Role::Learner));
        target
    }

    /// The nodes that can take a replica of the range.
    fn free_nodes(&self) -> impl Iterator<Item = NodeId> {
        let is_free = |node: NodeId| self.range.replicas.iter().all(|one| one.node != node);
        let nodes = self.nodes.keys().copied();
        nodes.filter(move |node| self.is_available(*node) && is_free(*node))
    }

    fn without(&self, gone: &[&Replica]) -> Target {
        let stays = |one: &&Replica| gone.iter().all(|gone| gone.id != one.id);
        let replicas = self.range.replicas.iter().filter(stays);
        replicas.map(|one| (one.node, one.role)).collect()
    }

    fn living(&self, role: Role) -> Vec<&Replica> {
        let replicas = self.range.replicas.iter();
        let living = replicas.filter(|one| one.role == role && !self.is_lost(one));
        living.collect()
    }

    /// The leader is on a node without a store only until another replica leads.
    fn lost(&self) -> impl Iterator<Item = &Replica> {
        let replicas = self.range.replicas.iter();
        replicas.filter(|one| self.is_lost(one) && one.node != self.range.leader)
    }

    /// Whether a replica is to be replaced. A node that is not listed was forgotten long ago.
    fn is_lost(&self, replica: &Replica) -> bool {
        let view = self.nodes.get(&replica.node);
        // Such a learner may never catch up, and no other is added while it is there.
        // But a copy can itself slow a disk, and without another node it would only begin again.
        let is_hopeless = |view: &NodeView| {
            view.gives_way && (!view.has_slow_disk || self.free_nodes().next().is_some())
        };
        let is_stuck = replica.role == Role::Learner && view.is_some_and(is_hopeless);
        if is_stuck || self.avoids(replica.node) {
            return true;
        }
        match view.map(|view| view.health) {
            Some(Health::Up) => false,
            Some(Health::Down(since)) => since >= self.rules.replace_after,
            Some(Health::Gone) | None => true,
        }
    }

    fn is_up(&self, node: NodeId) -> bool {
        let view = self.nodes.get(&node);
        view.is_some_and(|view| view.health == Health::Up)
    }

    /// Whether a node can take over more work.
    fn is_available(&self, node: NodeId) -> bool {
        let view = self.nodes.get(&node);
        view.is_some_and(|view| {
            let is_draining = view.is_draining && !planted(Fault::DrainedNodesFilled);
            view.health == Health::Up
                && !is_draining
                && !view.gives_way
                && !view.is_starting
                && !self.avoids(node)
        })
    }

    fn avoids(&self, node: NodeId) -> bool {
        self.range.avoids.contains(&node)
    }

    fn is_new(&self) -> bool {
        self.range.work.as_ref().is_some_and(|work| work.is_new)
    }

    fn busy(&self) -> Option<&BTreeMap<NodeId, BusyCounts>> {
        self.range.work.as_ref()?.busy.as_ref()
    }

    fn busy_on(&self, node: NodeId) -> BusyCounts {
        let counts = self.busy().and_then(|busy| busy.get(&node));
        counts.copied().unwrap_or_default()
    }

    fn replicas(&self, node: NodeId) -> Counts {
        let [of_service, busy] = self.busy_on(node).replicas;
        let all = self.nodes.get(&node).map_or(0, |view| view.replicas);
        [of_service, busy, all].map(i64::from)
    }

    fn leads(&self, node: NodeId) -> Counts {
        let [of_service, busy] = self.busy_on(node).leads;
        let all = self.nodes.get(&node).map_or(0, |view| view.leads);
        [of_service, busy, all].map(i64::from)
    }

    /// The numbers of a node after it has got this range too.
    fn with_range(&self, [of_service, busy, all]: Counts) -> Counts {
        let more = i64::from(self.busy().is_some());
        [of_service + more, busy + more, all + 1]
    }

    /// Orders nodes by their numbers of replicas.
    fn load(&self, node: NodeId) -> (Counts, Reverse<u64>) {
        (self.replicas(node), Reverse(self.tie_break(node)))
    }

    /// Breaks ties, in another way for each range, so that leaders that decide at the same moment
    /// do not all choose the same node.
    fn tie_break(&self, node: NodeId) -> u64 {
        let [high, low] = [node.0 >> 64, node.0 & u128::from(u64::MAX)];
        let parts = [high, low].map(|part| u64::try_from(part).unwrap_or_default());
        mix(self.range.id.0 ^ mix(parts[0] ^ mix(parts[1])))
    }
}
