//! Where the replicas of all ranges are, and which of them can be reached.
//!
//! The nodes are asked directly. The landscape would not do: it shows a failed node as alive for several seconds.

use std::collections::{BTreeMap, BTreeSet};

use bifrust_formats::types::Range;
use bifrust_model::NodeId;

use crate::cluster::survey::AskRanges;
use crate::nodes::Nodes;

#[cfg(test)]
mod tests;

/// The services whose ranges must have all keys.
pub const SERVICES: [&str; 4] = ["registry", "dist", "retain", "inbox"];

/// The service and the id of a range.
type Key = (String, String);

/// What the nodes have answered about their replicas.
pub struct Replicas {
    answered: BTreeSet<NodeId>,
    /// Each range as each node with a replica of it knows it.
    reports: BTreeMap<Key, BTreeMap<NodeId, Range>>,
}

/// The copies that a node which has joined empty still waits for.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Lacking {
    /// Number of ranges with a voter that does not answer and can be replaced.
    pub ranges: usize,
    /// The nodes with replicas of these ranges that do not answer.
    pub nodes: BTreeSet<NodeId>,
}

/// A range that would have no majority without a node.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Shortfall {
    pub(crate) service: String,
    /// Number of its voters.
    pub(crate) voters: usize,
    /// Its other voters that are in maintenance.
    pub(crate) in_maintenance: Vec<NodeId>,
    /// Its other voters that do not answer, or have no replica of it.
    pub(crate) silent: Vec<NodeId>,
    /// Its other voters that do not keep up.
    pub(crate) behind: Vec<NodeId>,
}

/// Ids as nodes report them, in hex.
fn ids(nodes: &[String]) -> impl Iterator<Item = NodeId> {
    (nodes.iter()).filter_map(|id| u128::from_str_radix(id, 16).ok().map(NodeId))
}

fn holders(range: &Range) -> impl Iterator<Item = NodeId> {
    ids(&range.voters).chain(ids(&range.learners))
}

/// Of the replicas of a range, the leader of the latest term knows best.
fn best(reports: &BTreeMap<NodeId, Range>) -> Option<&Range> {
    let rank =
        |(node, range): &(&NodeId, &Range)| (range.term, range.leader == Some(node.to_string()));
    reports.iter().max_by_key(rank).map(|(_, range)| range)
}

impl Replicas {
    /// Asks all nodes. Takes up to 5 s if one does not answer.
    pub async fn ask(nodes: &Nodes) -> Self {
        Self::new(nodes.ask_all(&AskRanges).await.answered)
    }

    /// Combines the ranges that each node has reported.
    pub fn new(answers: Vec<(NodeId, Vec<Range>)>) -> Self {
        let answered = answers.iter().map(|(node, _)| *node).collect();
        let mut reports = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (node, ranges) in answers {
            for range in ranges {
                let key = (range.service.clone(), range.id.clone());
                reports.entry(key).or_default().insert(node, range);
            }
        }
        Self { answered, reports }
    }

    /// Each range once.
    pub fn ranges(&self) -> impl Iterator<Item = &Range> {
        self.reports.values().filter_map(best)
    }

    /// Whether each key of these services lies in a range that was reported.
    pub fn cover(&self, services: &[&str]) -> bool {
        services.iter().all(|service| {
            let ranges = || self.ranges().filter(|range| range.service == *service);
            let starts: BTreeSet<_> = ranges().map(|range| range.start.as_str()).collect();
            let mut ends = ranges().filter_map(|range| range.end.as_deref());
            starts.contains("") && ends.all(|end| starts.contains(end))
        })
    }

    /// Whether a range has a replica on `node`.
    pub fn are_on(&self, node: NodeId) -> bool {
        self.ranges().flat_map(holders).any(|one| one == node)
    }

    /// A range in which `node` votes, and which would have no majority without it and the nodes `in_maintenance`.
    pub(crate) fn shortfall(&self, node: NodeId, in_maintenance: &[NodeId]) -> Option<Shortfall> {
        self.reports.values().find_map(|reports| {
            let range = best(reports).filter(|range| ids(&range.voters).any(|one| one == node))?;
            let others = || ids(&range.voters).filter(|one| *one != node);
            let (answering, silent): (Vec<_>, _) =
                others().partition(|one| reports.contains_key(one));
            let (in_maintenance, staying): (_, Vec<_>) =
                (answering.into_iter()).partition(|one| in_maintenance.contains(one));
            let (behind, staying): (_, Vec<_>) =
                (staying.into_iter()).partition(|one| ids(&range.behind).any(|id| id == *one));
            // During a change of replicas, the old and the new voters each need a majority.
            let has_majority = |left_out: &[String]| {
                let votes = |one: &&NodeId| ids(left_out).all(|other| other != **one);
                2 * staying.iter().filter(votes).count() + left_out.len() > range.voters.len()
            };
            let is_safe = has_majority(&range.joining) && has_majority(&range.leaving);
            (!is_safe).then(|| Shortfall {
                service: range.service.clone(),
                voters: range.voters.len(),
                in_maintenance,
                silent,
                behind,
            })
        })
    }

    /// The copies that are lacking, of the ranges that `newcomer` takes. `takes` tells whether a node takes new replicas
    /// of a service.
    ///
    /// It is not enough that the newcomer votes: before the failed node was declared down, a replica may have moved to
    /// the newcomer from a live one. And a range counts until all of its replicas know of the replacement. Before
    /// that, the loss of the leader could leave replicas that wait for the vote of the failed node.
    pub fn lacking(&self, newcomer: NodeId, takes: impl Fn(NodeId, &str) -> bool) -> Lacking {
        let is_silent = |node: &NodeId| !self.answered.contains(node);
        let mut lacking = Lacking::default();
        for ((service, _), reports) in &self.reports {
            let Some(range) = best(reports).filter(|_| takes(newcomer, service)) else {
                continue;
            };
            let lacks_copy = |view: &Range| {
                let votes = |node| ids(&view.voters).any(|voter| voter == node);
                let is_free = |node: &NodeId| takes(*node, service) && !votes(*node);
                let can_change = !view.leaving.is_empty() || self.answered.iter().any(is_free);
                can_change && ids(&view.voters).any(|node| is_silent(&node))
            };
            if (holders(range).filter_map(|node| reports.get(&node))).any(lacks_copy) {
                lacking.ranges += 1;
                lacking.nodes.extend(holders(range).filter(is_silent));
            }
        }
        lacking
    }
}
