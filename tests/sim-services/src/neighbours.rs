//! What a node knows of the others. The membership is a stand-in, because `tests/sim` simulates it. The product's own
//! [`ServingJudge`] and [`Absent`] decide whether the node is cut off, and when it gives up another one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bifrust_kv::StoredServices;
use bifrust_kv::fitness::{Absent, ServingJudge};
use bifrust_model::{Incarnation, NodeId, NodeRef};

/// A node that was silent for this long counts as down.
pub(crate) const DOWN_AFTER: Duration = Duration::from_millis(2_500);

/// A node that was silent for this long is suspected.
const SUSPECT_AFTER: Duration = Duration::from_millis(700);

/// The waits of the node's program, from `timing.rs` in `node`.
pub(crate) const GRACE: Duration = Duration::from_secs(15);
const CUT_OFF: Duration = Duration::from_secs(8);
const STANDSTILL: Duration = Duration::from_secs(12);

/// Time between two looks for nodes whose time of grace has ended, as in the node's program.
const LOOK_FOR_GONE_EVERY: Duration = Duration::from_secs(1);

pub(crate) type Members = BTreeMap<NodeId, (Incarnation, Duration)>;

pub(crate) struct Neighbours {
    own: NodeRef,
    /// What each node of the cluster stores.
    stored: BTreeMap<NodeId, StoredServices>,
    time: Arc<AtomicU64>,
    /// The instant that stands for the beginning.
    zero: Instant,
    /// When this node or one that it hears has last heard of each node.
    members: Members,
    pub(crate) excluded: BTreeSet<NodeId>,
    /// Whether the node has the cluster's time, and its links let it keep its clients.
    is_fit: bool,
    judge: ServingJudge,
    /// The last answer of the judge, and when it is asked again.
    is_allowed: bool,
    judges_at: Duration,
    /// The nodes that are down or excluded.
    absent: Absent<()>,
    /// Only the nodes that are down.
    down: Absent<()>,
    looks_for_gone_at: Duration,
    /// The nodes that were up at the last look.
    up: Vec<NodeRef>,
}

/// What has changed since the last look.
pub(crate) struct Changed {
    /// Nodes that are up again, or for the first time.
    pub(crate) back: Vec<NodeRef>,
    /// Whether nodes have come or gone.
    pub(crate) has_changed: bool,
    /// Whether the time of grace of a node has ended.
    pub(crate) has_grace_ended: bool,
}

impl Neighbours {
    pub(crate) fn storing_sessions(&self) -> usize {
        self.stored.values().filter(|it| it.has_sessions()).count()
    }

    pub(crate) fn new(
        own: NodeRef,
        stored: BTreeMap<NodeId, StoredServices>,
        (time, zero): (Arc<AtomicU64>, Instant),
    ) -> Self {
        let now = zero + Duration::from_nanos(time.load(Ordering::Relaxed));
        Self {
            own,
            stored,
            time,
            zero,
            members: BTreeMap::new(),
            excluded: BTreeSet::new(),
            is_fit: false,
            judge: ServingJudge::new(CUT_OFF, STANDSTILL),
            is_allowed: true,
            judges_at: Duration::ZERO,
            absent: Absent::new(now, GRACE),
            down: Absent::new(now, GRACE),
            looks_for_gone_at: Duration::ZERO,
            up: Vec::new(),
        }
    }

    pub(crate) fn now(&self) -> Duration {
        Duration::from_nanos(self.time.load(Ordering::Relaxed))
    }

    pub(crate) fn instant(&self) -> Instant {
        self.zero + self.now()
    }

    /// Gives [`Self::instant`] without a lock.
    pub(crate) fn time(&self) -> impl Fn() -> Instant + Send + Sync + use<> {
        let (time, zero) = (self.time.clone(), self.zero);
        move || zero + Duration::from_nanos(time.load(Ordering::Relaxed))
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
        (self.excluded, self.is_fit) = (excluded.clone(), is_fit);
    }

    /// Whether the connections of an excluded node count as lost.
    pub(crate) fn has_given_up_excluded(&self, node: NodeRef) -> bool {
        self.excluded.contains(&node.id)
            && (self.members.get(&node.id)).is_some_and(|known| known.0 == node.incarnation)
            && !self.is_live(node)
    }

    /// Whether a later start of the node is known.
    pub(crate) fn has_ended(&self, node: NodeRef) -> bool {
        (self.members.get(&node.id)).is_some_and(|known| known.0 > node.incarnation)
    }

    /// Whether a node is a member, excluded or not, or its time of grace runs.
    pub(crate) fn may_return(&self, node: NodeRef) -> bool {
        if node.id == self.own.id {
            return node == self.own;
        }
        !self.down.is_gone(self.instant(), &node)
    }

    /// Other nodes that are up, or whose time of grace runs.
    pub(crate) fn known(&self) -> Vec<NodeRef> {
        let known = self.absent.known(self.instant()).into_iter();
        let known = known.map(|(node, ())| node).chain(self.up_now());
        // The latest start of a node replaces an earlier one.
        let known: BTreeMap<_, _> = known.map(|node| (node.id, node)).collect();
        known.into_values().collect()
    }

    /// Whether a node runs and can be reached.
    pub(crate) fn is_up(&self, node: NodeRef) -> bool {
        let is_heard = |known: &(Incarnation, Duration)| {
            known.0 == node.incarnation && self.now() < known.1 + DOWN_AFTER
        };
        node == self.own
            || self.members.get(&node.id).is_some_and(is_heard) && !self.excluded.contains(&node.id)
    }

    fn up_now(&self) -> impl Iterator<Item = NodeRef> {
        let members = self.members.iter();
        let members = members.map(|(&id, &(incarnation, _))| NodeRef { id, incarnation });
        members.filter(|node| self.is_up(*node))
    }

    /// Whether a node has ended, or has been out of reach for the time of grace.
    pub(crate) fn is_gone(&self, node: NodeRef) -> bool {
        if node.id == self.own.id {
            return node != self.own;
        }
        self.absent.is_gone(self.instant(), &node)
    }

    /// Whether the wills of a node's connections are not due.
    pub(crate) fn is_live(&self, node: NodeRef) -> bool {
        if node.id == self.own.id {
            return node == self.own;
        }
        !self.absent.is_given_up(self.instant(), &node)
    }

    /// Nodes within their time of grace, and for how many milliseconds they have served no client.
    pub(crate) fn away(&self) -> Vec<(NodeRef, u64)> {
        (self.absent).without_clients(&self.down, self.instant(), self.judge.connected_ms())
    }

    /// The other nodes that were up at the last look.
    pub(crate) fn up(&self) -> Vec<NodeRef> {
        self.up.clone()
    }

    pub(crate) fn is_cut_off(&self) -> bool {
        self.judge.is_cut_off()
    }

    /// Whether this node may serve clients.
    pub(crate) fn may_serve(&self) -> bool {
        self.is_fit && self.is_allowed
    }

    /// Passes the state of the membership to the product's cores, as often as the node's program does.
    pub(crate) fn look(&mut self) -> Changed {
        let (now, instant, members) = (self.now(), self.instant(), self.members());
        if now >= self.judges_at {
            self.judges_at = now + ServingJudge::LOOK_EVERY;
            let is_reached = |id: NodeId| {
                id == self.own.id
                    || (members.iter()).any(|(node, is_alive)| node.id == id && *is_alive)
            };
            let nodes = self.stored.iter().map(|(id, it)| (*it, is_reached(*id)));
            let nodes: Vec<_> = nodes.collect();
            self.is_allowed = self.judge.may_serve(now.as_millis() as u64, &nodes);
        }
        let members: Vec<_> = members.into_iter().map(|(node, _)| (node, ())).collect();
        self.down.handle_present(instant, &members);
        let up: Vec<_> = self.up_now().collect();
        let back = up.iter().filter(|node| !self.up.contains(node));
        let back: Vec<_> = back.copied().collect();
        let has_changed = up != self.up;
        if has_changed {
            let present: Vec<_> = up.iter().map(|node| (*node, ())).collect();
            self.absent.handle_present(instant, &present);
            self.up = up;
        }
        let is_due = has_changed || now >= self.looks_for_gone_at;
        if is_due {
            self.looks_for_gone_at = now + LOOK_FOR_GONE_EVERY;
            if self.judge.connected_ms() == 0 {
                self.absent.handle_cut_off(instant);
            }
        }
        Changed {
            back,
            has_changed,
            has_grace_ended: is_due && self.absent.has_ended(instant),
        }
    }
}
