//! The report about a range without a majority, and the rules by which one replica may become its
//! only voter.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bifrust_model::NodeId;

use crate::descriptor::{Descriptor, RangeId, Role};
use crate::group::{Position, RangeState};

/// What is left of a range, and whether the replica here may become its only voter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryReport {
    /// The range.
    pub range: RangeId,
    /// All replicas that answered. Committed entries that none of them has are lost.
    pub survivors: Vec<Survivor>,
    /// Whether the replica may become the only voter; with [`crate::Intent::Recover`], whether it does.
    pub outcome: Result<(), RecoveryError>,
}

/// A replica that answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Survivor {
    /// Its node.
    pub node: NodeId,
    /// Its role, as far as it knows.
    pub role: Option<Role>,
    /// Its term.
    pub term: u64,
    /// Index of its last log entry.
    pub last: u64,
    /// Term of that entry.
    pub last_term: u64,
    /// Index of the last entry whose changes are in its rows. Later entries may have been
    /// acknowledged or not.
    pub applied: u64,
    /// Ticks of 100 ms since it last knew of a leader; `None`: it has known of none since its
    /// start.
    pub ticks_without_leader: Option<u64>,
}

/// Why a range is not recovered on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    /// Give the command on a node that has a replica.
    #[error("no replica of the range runs on this node")]
    NotHere,
    /// Wait until the other recovery has ended.
    #[error("another recovery of the range, or too many of other ranges, are under way")]
    UnderWay,
    /// The node is not lost.
    #[error("the command names node {0} as lost, but the node answers")]
    Up(NodeId),
    /// The range can elect a leader by itself.
    #[error("a majority of the range's voters still answers, so there is nothing to recover")]
    Majority,
    /// The leader may still be there.
    #[error(
        "the replica on node {0} still hears a leader; if that one has only just failed, try again"
    )]
    Led(NodeId),
    /// Start the node, or name it as lost.
    #[error("node {0} does not answer and is not among the lost nodes; start it, or try again")]
    Silent(NodeId),
    /// The replica has stopped, or is installing a snapshot.
    #[error("the replica on node {0} is not ready")]
    Unready(NodeId),
    /// The other replicas continued without it before they were lost.
    #[error("the range no longer includes the replica on this node")]
    Left,
    /// The replica has never received a snapshot.
    #[error("the replica on this node has no rows yet")]
    Empty,
    /// Give the command on that node.
    #[error("the replica on node {0} has a more complete log; recover the range there")]
    Behind(NodeId),
    /// Some keys would be in two ranges.
    #[error("the replica on this node is outdated: node {node} has range {}, which was split from this one", range.0)]
    Split {
        /// The node that has the other range.
        node: NodeId,
        /// The range that split off.
        range: RangeId,
    },
}

/// What each node reported about a range, this node included, and the descriptor that it knows.
pub(super) struct Findings {
    pub(super) own: NodeId,
    pub(super) lost: BTreeSet<NodeId>,
    pub(super) asked: BTreeSet<NodeId>,
    pub(super) states: BTreeMap<NodeId, (RangeState, Option<Descriptor>)>,
}

impl Findings {
    pub(super) fn survivors(&self) -> Vec<Survivor> {
        let there = self.states.iter().filter(|(_, (one, _))| one.replica != 0);
        let survivors = there.map(|(node, (one, range))| {
            let own = range.as_ref().and_then(|range| range.replica(one.replica));
            Survivor {
                node: *node,
                role: own.map(|own| own.role),
                term: one.term,
                last: one.last.index,
                last_term: one.last.term,
                applied: one.applied,
                ticks_without_leader: one.ticks_without_leader,
            }
        });
        survivors.collect()
    }

    /// Whether the replica on this node may become the only voter. All nodes that are not lost have
    /// to answer, and no replica may have more of the log.
    pub(super) fn judge(&self) -> Result<(), RecoveryError> {
        let Some((own, Some(range))) = self.states.get(&self.own) else {
            return Err(self.majority_or(RecoveryError::NotHere));
        };
        if range.on(self.own).is_none() {
            return Err(self.majority_or(RecoveryError::Left));
        }
        if let Some(node) = self.lost.iter().find(|node| self.states.contains_key(node)) {
            return Err(RecoveryError::Up(*node));
        }
        // An older descriptor may name former voters.
        let known = self.states.values().filter_map(|(_, range)| range.as_ref());
        let mut known = known.filter(|one| one.configuration >= range.configuration);
        if known.any(|one| one.has_majority(|node| self.states.contains_key(&node))) {
            return Err(RecoveryError::Majority);
        }
        let mut awaited = self.asked.difference(&self.lost);
        if let Some(node) = awaited.find(|node| !self.states.contains_key(node)) {
            return Err(RecoveryError::Silent(*node));
        }
        for (node, (one, _)) in &self.states {
            if one.replica != 0 && one.ticks_without_leader == Some(0) {
                return Err(RecoveryError::Led(*node));
            }
            if one.replica != 0 && !one.is_ready {
                return Err(RecoveryError::Unready(*node));
            }
            if let Some(range) = one.split_off.map(RangeId) {
                return Err(RecoveryError::Split { node: *node, range });
            }
        }
        if own.applied == 0 {
            return Err(RecoveryError::Empty);
        }
        // If two replicas have the same log, the higher node id decides, so that only one of them
        // continues.
        let ranks = self.states.iter().map(|(node, found)| (rank(found), *node));
        match ranks.max() {
            Some((_, node)) if node != self.own => Err(RecoveryError::Behind(node)),
            _ => Ok(()),
        }
    }

    /// A former replica never hears a leader, so its report can be the only one about a healthy range.
    fn majority_or(&self, why: RecoveryError) -> RecoveryError {
        let known = self.states.values().filter_map(|(_, range)| range.as_ref());
        // The newest descriptor may be outdated too, so its voters have to have their replicas still.
        let has_majority = |range: &Descriptor| {
            let has_replica = |(one, _): &(RangeState, _)| range.replica(one.replica).is_some();
            range.has_majority(|node| self.states.get(&node).is_some_and(has_replica))
        };
        match known.max_by_key(|one| one.configuration) {
            Some(newest) if has_majority(newest) => RecoveryError::Majority,
            _ => why,
        }
    }
}

/// Orders replicas by what they have: any rows, the era, the last log entry, the applied index.
fn rank((one, range): &(RangeState, Option<Descriptor>)) -> (bool, u64, u64, u64, u64) {
    let Position { index, term } = one.last;
    let era = range.as_ref().map_or(0, Descriptor::era);
    let has_rows = one.replica != 0 && one.applied > 0;
    (has_rows, era, term, index, one.applied)
}

impl fmt::Display for RecoveryReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "range {}: ", self.range.0)?;
        for one in &self.survivors {
            let Survivor {
                node,
                term,
                last,
                applied,
                ..
            } = one;
            write!(
                f,
                "node {node} has log entries up to {last} in term {term}, applied up to {applied}, "
            )?;
            match one.ticks_without_leader {
                Some(ticks) => write!(f, "and heard of a leader {} s ago; ", ticks / 10)?,
                None => write!(f, "and has heard of no leader since it was started; ")?,
            }
        }
        match &self.outcome {
            Ok(()) => write!(f, "the replica on this node can serve as the only voter"),
            Err(why) => write!(f, "it cannot be recovered on this node: {why}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_former_replica_cannot_be_recovered() {
        let judge = |nodes: &[u128], answering: &[u128]| {
            let nodes: Vec<_> = nodes.iter().copied().map(NodeId).collect();
            let range_state = RangeState {
                replica: 1,
                applied: 7,
                is_ready: true,
                ..RangeState::default()
            };
            let range = Descriptor::whole(RangeId(1), &nodes);
            // Node 9 has deleted its replica.
            let state = |node: &u128| match node {
                9 => (NodeId(9), (RangeState::default(), None)),
                _ => (NodeId(*node), (range_state.clone(), Some(range.clone()))),
            };
            let findings = Findings {
                own: NodeId(1),
                lost: [2, 3].map(NodeId).into(),
                asked: [1, 2, 3].map(NodeId).into(),
                states: answering.iter().map(state).collect(),
            };
            findings.judge()
        };
        assert_eq!(judge(&[1, 2, 3], &[1]), Ok(()));
        assert_eq!(judge(&[2, 3], &[1]), Err(RecoveryError::Left));
        assert_eq!(judge(&[2, 3, 4], &[1, 4]), Err(RecoveryError::Left));
        assert_eq!(judge(&[2, 4, 9], &[1, 4, 9]), Err(RecoveryError::Left));
        let healthy = judge(&[2, 4, 5], &[1, 4, 5]);
        assert_eq!(healthy, Err(RecoveryError::Majority));
    }
}
