//! What a node knows of the others: a stand-in for the cluster's membership, which `tests/sim` simulates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bifrust_model::{Incarnation, NodeId, NodeRef};

/// A node that was silent for this long counts as down.
pub(crate) const DOWN_AFTER: Duration = Duration::from_millis(2_500);

/// A node that was silent for this long is suspected.
const SUSPECT_AFTER: Duration = Duration::from_millis(700);

/// The connections of a node that was down for this long count as lost, as in the node's program.
pub(crate) const GRACE: Duration = Duration::from_secs(15);

/// A node that reaches fewer than half of the nodes for this long closes its clients, as in the node's program.
const CUT_OFF: Duration = Duration::from_secs(8);

/// How long an excluded node may keep its clients, as in the node's program.
const STILL_SERVES: Duration = Duration::from_secs(5);

pub(crate) type Members = BTreeMap<NodeId, (Incarnation, Duration)>;

pub(crate) struct Neighbours {
    own: NodeRef,
    /// Number of nodes in the cluster.
    nodes: usize,
    /// Since when fewer than half of them are up.
    cut_off: Option<Duration>,
    /// When that was last so.
    last_cut_off: Duration,
    time: Arc<AtomicU64>,
    started: Duration,
    /// When this node or one that it hears has last heard of each node.
    members: Members,
    /// The same for nodes that are not excluded. Those that are count as silent since just long enough to be down.
    heard: Members,
    pub(crate) excluded: BTreeSet<NodeId>,
    /// Whether the node has the cluster's time, and its links let it keep its clients.
    is_fit: bool,
    /// Nodes that have sessions but were never heard, and since when this is known.
    unheard: BTreeMap<NodeRef, Duration>,
    /// The nodes that were up at the last look.
    up: Vec<NodeRef>,
    /// When connections of some node may count as lost.
    looks_at: Option<Duration>,
}

/// What has changed since the last look.
#[derive(Default)]
pub(crate) struct Changed {
    /// Nodes that are up again, or for the first time.
    pub(crate) back: Vec<NodeRef>,
    /// Whether nodes have come or gone, or their time of grace has ended.
    pub(crate) has_changed: bool,
}

impl Neighbours {
    pub(crate) fn new(own: NodeRef, nodes: usize, time: Arc<AtomicU64>) -> Self {
        let mut neighbours = Self {
            own,
            nodes,
            cut_off: None,
            last_cut_off: Duration::ZERO,
            time,
            started: Duration::ZERO,
            members: BTreeMap::new(),
            heard: BTreeMap::new(),
            excluded: BTreeSet::new(),
            is_fit: false,
            unheard: BTreeMap::new(),
            up: Vec::new(),
            looks_at: None,
        };
        neighbours.started = neighbours.now();
        neighbours.looks_at = Some(neighbours.started + GRACE);
        neighbours
    }

    pub(crate) fn now(&self) -> Duration {
        Duration::from_nanos(self.time.load(Ordering::Relaxed))
    }

    /// What this node tells others: of whom it has heard, and that it runs itself.
    pub(crate) fn gossip(&self) -> Members {
        let own = (self.own.id, (self.own.incarnation, self.now()));
        self.members.clone().into_iter().chain([own]).collect()
    }

    /// Handles the gossip of a node.
    pub(crate) fn hear(&mut self, from: NodeRef, mut gossip: Members) {
        gossip.insert(from.id, (from.incarnation, self.now()));
        for (node, told) in gossip.into_iter().filter(|(node, _)| *node != self.own.id) {
            let known = self.members.entry(node).or_insert(told);
            if told.0 > known.0 {
                self.excluded.remove(&node);
            }
            *known = told.max(*known);
            if !self.excluded.contains(&node) {
                self.heard.insert(node, *known);
            }
        }
    }

    /// The other nodes that are not down, and whether they are free of suspicion.
    pub(crate) fn members(&self) -> Vec<(NodeRef, bool)> {
        let now = self.now();
        let members = self
            .members
            .iter()
            .filter(|(_, (_, at))| now < *at + DOWN_AFTER);
        let members = members.map(|(&id, &(incarnation, at))| {
            (NodeRef { id, incarnation }, now < at + SUSPECT_AFTER)
        });
        members.collect()
    }

    /// Handles what the observer has concluded.
    pub(crate) fn observe(&mut self, excluded: &BTreeSet<NodeId>, is_fit: bool) {
        let silent_since = self.now().saturating_sub(DOWN_AFTER);
        for node in excluded.difference(&self.excluded) {
            (self.heard.entry(*node)).and_modify(|heard| heard.1 = heard.1.min(silent_since));
        }
        (self.excluded, self.is_fit) = (excluded.clone(), is_fit);
    }

    /// Whether the connections of an excluded node count as lost.
    pub(crate) fn has_given_up_excluded(&self, node: NodeRef) -> bool {
        self.excluded.contains(&node.id)
            && (self.heard.get(&node.id)).is_some_and(|heard| heard.0 == node.incarnation)
            && !self.known().contains(&node)
    }

    /// Whether a later start of the node is known.
    pub(crate) fn has_ended(&self, node: NodeRef) -> bool {
        (self.members.get(&node.id)).is_some_and(|known| known.0 > node.incarnation)
    }

    /// Whether a node is a member, excluded or not, or its time of grace runs.
    pub(crate) fn may_return(&mut self, node: NodeRef) -> bool {
        match self.members.get(&node.id) {
            Some(known) if known.0 == node.incarnation => self.now() < known.1 + DOWN_AFTER + GRACE,
            _ => self.is_live(node),
        }
    }

    /// Other nodes whose connections do not count as lost.
    pub(crate) fn known(&self) -> Vec<NodeRef> {
        let now = self.now();
        let is_known = |heard: &(Incarnation, Duration)| now < heard.1 + DOWN_AFTER + GRACE;
        let known = self.heard.iter().filter(|(_, heard)| is_known(heard));
        known
            .map(|(id, heard)| NodeRef {
                id: *id,
                incarnation: heard.0,
            })
            .collect()
    }

    /// Whether a node runs and can be reached.
    pub(crate) fn is_up(&self, node: NodeRef) -> bool {
        let heard = self.heard.get(&node.id);
        node == self.own
            || heard.is_some_and(|heard| {
                heard.0 == node.incarnation && self.now() < heard.1 + DOWN_AFTER
            })
    }

    /// Whether the connections of a node have not ended, as far as this one knows.
    pub(crate) fn is_live(&mut self, node: NodeRef) -> bool {
        if node.id == self.own.id {
            return node == self.own;
        }
        let now = self.now();
        let since = match self.heard.get(&node.id) {
            Some(heard) if heard.0 > node.incarnation => return false,
            Some(heard) if heard.0 == node.incarnation => heard.1,
            Some(heard) if now < heard.1 + DOWN_AFTER => return true,
            _ => {
                let since = *self.unheard.entry(node).or_insert(now);
                if since == now {
                    self.looks_at = Some(now + GRACE + DOWN_AFTER);
                }
                since
            }
        };
        now < since + DOWN_AFTER + GRACE
    }

    /// Nodes that are down, and for how many milliseconds they have served no client, unless their connections count as lost.
    pub(crate) fn away(&self) -> Vec<(NodeRef, u64)> {
        let down = self.known().into_iter().filter(|node| !self.is_up(*node));
        let silent = down.filter_map(|node| {
            let heard = self.heard.get(&node.id)?;
            let served = (heard.1 + DOWN_AFTER + STILL_SERVES).min(self.members.get(&node.id)?.1);
            // As in the node's program, silence does not count while this node was cut off itself.
            let since_cut_off = (self.now() - self.last_cut_off).max(Duration::from_millis(1));
            let silent = self.now().saturating_sub(served).min(since_cut_off);
            Some((node, u64::try_from(silent.as_millis()).ok()?))
        });
        silent.collect()
    }

    /// The other nodes that were up at the last look.
    pub(crate) fn up(&self) -> Vec<NodeRef> {
        self.up.clone()
    }

    /// Whether this node may serve clients.
    pub(crate) fn may_serve(&self) -> bool {
        self.is_fit && (self.cut_off).is_none_or(|since| self.now() < since + CUT_OFF)
    }

    pub(crate) fn look(&mut self) -> Changed {
        let now = self.now();
        let up: Vec<_> = (self.known().into_iter())
            .filter(|node| self.is_up(*node))
            .collect();
        let is_cut_off = 2 * (1 + self.members().len()) < self.nodes;
        self.cut_off = is_cut_off.then(|| self.cut_off.unwrap_or(now));
        if is_cut_off {
            self.last_cut_off = now;
        }
        let back = up.iter().filter(|node| !self.up.contains(node));
        let back: Vec<_> = back.copied().collect();
        let is_over = self.looks_at.take_if(|at| *at <= now).is_some();
        let has_changed = up != self.up;
        if has_changed {
            self.looks_at = Some(now + GRACE + DOWN_AFTER);
            self.up = up;
        }
        Changed {
            back,
            has_changed: has_changed || is_over,
        }
    }
}
