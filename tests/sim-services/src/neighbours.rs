//! What a node knows of the others: a stand-in for the cluster's membership, which `tests/sim` simulates.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bifrust_model::{Incarnation, NodeId, NodeRef};

/// A node that was silent for this long counts as down.
pub(crate) const DOWN_AFTER: Duration = Duration::from_millis(2_500);

/// The connections of a node that was down for this long count as lost, as in the node's program.
pub(crate) const GRACE: Duration = Duration::from_secs(15);

/// A node that reaches fewer than half of the nodes for this long closes its clients, as in the node's program.
const CUT_OFF: Duration = Duration::from_secs(8);

pub(crate) struct Neighbours {
    own: NodeRef,
    /// Number of nodes in the cluster.
    nodes: usize,
    /// Since when fewer than half of them are up.
    cut_off: Option<Duration>,
    time: Arc<AtomicU64>,
    started: Duration,
    heard: BTreeMap<NodeId, (Incarnation, Duration)>,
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
            time,
            started: Duration::ZERO,
            heard: BTreeMap::new(),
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

    pub(crate) fn hear(&mut self, node: NodeRef) {
        let now = self.now();
        let heard = self.heard.entry(node.id).or_insert((node.incarnation, now));
        if heard.0 <= node.incarnation {
            *heard = (node.incarnation, now);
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

    /// Nodes that are down, and for how many milliseconds they were silent, unless their connections count as lost.
    pub(crate) fn away(&self) -> Vec<(NodeRef, u64)> {
        let down = self.known().into_iter().filter(|node| !self.is_up(*node));
        let silent = down.filter_map(|node| {
            let heard = self.heard.get(&node.id)?;
            let silent = self.now().saturating_sub(heard.1);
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
        self.cut_off
            .is_none_or(|since| self.now() < since + CUT_OFF)
    }

    pub(crate) fn look(&mut self) -> Changed {
        let now = self.now();
        let up: Vec<_> = (self.known().into_iter())
            .filter(|node| self.is_up(*node))
            .collect();
        let is_cut_off = 2 * (1 + up.len()) < self.nodes;
        self.cut_off = is_cut_off.then(|| self.cut_off.unwrap_or(now));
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
