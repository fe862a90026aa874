//! Sleeping replicas get no ticks. Instead, their nodes exchange one heartbeat for all of them.
//!
//! The nodes of a sleeping range's leader and of each follower rely on each other. If one of these
//! nodes is silent, the replicas that rely on it wake, to replace a lost leader or notice a lost
//! follower. They also wake if two nodes disagree for long about which ranges sleep: one of them may
//! have missed a change of leader or the removal of its replica.

use std::collections::{BTreeMap, BTreeSet};

use bifrust_model::NodeId;

use super::Core;
use crate::RangeId;
use crate::group::{Message, NodeHeartbeat, mix};
use crate::replica::{AfterTurn, Driven, Wake};

/// A disagreement is tolerated for this many times the election timeout, because ranges fall asleep
/// and wake all the time.
const DIFFERING: usize = 10;

/// Which replicas sleep, and which nodes they rely on.
#[derive(Default)]
pub(super) struct Sleepers {
    /// Ranges that do not sleep.
    awake: BTreeSet<RangeId>,
    nodes: BTreeMap<NodeId, Watched>,
    ticks: usize,
    /// Heartbeats that are to be sent.
    pub(super) heartbeats: Vec<(NodeId, Message)>,
}

/// A node that sleeping replicas rely on.
#[derive(Default)]
struct Watched {
    ranges: BTreeSet<RangeId>,
    silent_ticks: usize,
    /// Ticks since the node last reported the same sleeping ranges.
    differing_ticks: usize,
}

impl Watched {
    fn hash(&self) -> u64 {
        self.ranges.iter().fold(0, |all, range| all ^ mix(range.0))
    }
}

impl Sleepers {
    pub(super) fn awake(&self) -> Vec<RangeId> {
        self.awake.iter().copied().collect()
    }

    /// Whether the range sleeps, provided that it is on this node.
    pub(super) fn is_asleep(&self, range: RangeId) -> bool {
        !self.awake.contains(&range)
    }

    /// The replica is no longer on this node.
    pub(super) fn forget(&mut self, range: RangeId) {
        if !self.awake.remove(&range) {
            self.nodes.retain(|_, node| {
                node.ranges.remove(&range);
                !node.ranges.is_empty()
            });
        }
    }
}

impl Core {
    /// Notes whether a replica sleeps after its turn.
    pub(super) fn note_sleep(&mut self, range: RangeId, next: AfterTurn) {
        let sleepers = &mut self.sleepers;
        if next != AfterTurn::Asleep {
            if !sleepers.awake.contains(&range) {
                sleepers.forget(range);
                sleepers.awake.insert(range);
            }
            return;
        }
        // Repeated for a replica that slept before, since it may follow another leader by now. The
        // silence of a node that it still relies on keeps counting.
        let relies_on = self.replicas.get(&range).map(|replica| replica.relies_on());
        let relies_on = relies_on.unwrap_or_default();
        sleepers.awake.remove(&range);
        for node in &relies_on {
            let watched = sleepers.nodes.entry(*node).or_default();
            watched.ranges.insert(range);
        }
        sleepers.nodes.retain(|node, watched| {
            if !relies_on.contains(node) {
                watched.ranges.remove(&range);
            }
            !watched.ranges.is_empty()
        });
    }

    /// Sends heartbeats, and wakes the replicas that rely on a silent node.
    pub(super) fn tick_sleepers(&mut self) {
        let replication = &self.config.replication;
        let patience = replication.election_ticks.get();
        let sleepers = &mut self.sleepers;
        sleepers.ticks += 1;
        if sleepers
            .ticks
            .is_multiple_of(replication.heartbeat_ticks.get())
        {
            let heartbeats = sleepers.nodes.iter().map(|(node, watched)| {
                let ranges = watched.hash();
                (*node, Message::node_heartbeat(NodeHeartbeat { ranges }))
            });
            sleepers.heartbeats = heartbeats.collect();
        }
        let mut missed = Vec::new();
        for (node, watched) in &mut sleepers.nodes {
            watched.silent_ticks += 1;
            watched.differing_ticks += 1;
            if watched.silent_ticks > patience || watched.differing_ticks > patience * DIFFERING {
                missed.push(*node);
            }
        }
        missed.into_iter().for_each(|node| self.wake(node));
    }

    /// Handles a heartbeat from another node.
    pub(super) fn handle_node_heartbeat(
        &mut self,
        from: NodeId,
        NodeHeartbeat { ranges }: NodeHeartbeat,
    ) {
        let Some(watched) = self.sleepers.nodes.get_mut(&from) else {
            return;
        };
        watched.silent_ticks = 0;
        if watched.hash() == ranges {
            watched.differing_ticks = 0;
        }
    }

    /// The process of a node has ended. The replicas that follow it wait for no further heartbeat.
    pub fn handle_ended(&mut self, node: NodeId) {
        let follows = |replica: &dyn Driven| {
            let status = replica.status();
            let leader = status
                .leader
                .and_then(|leader| replica.descriptor().replica(leader));
            leader.is_some_and(|leader| leader.node == node)
        };
        let ranges = self
            .replicas
            .iter()
            .filter(|(_, replica)| follows(&***replica));
        for range in ranges.map(|(range, _)| *range).collect::<Vec<_>>() {
            self.with(range, |replica| replica.wake(Wake::Silence));
        }
    }

    /// Wakes the replicas that rely on a node.
    fn wake(&mut self, node: NodeId) {
        let watched = self.sleepers.nodes.remove(&node);
        for range in watched.into_iter().flat_map(|watched| watched.ranges) {
            self.with(range, |replica| replica.wake(Wake::Silence));
        }
    }
}
