//! What operators see of a range.

use bifrust_cluster::Snapshot;
use bifrust_model::NodeId;

use crate::descriptor::Descriptor;
use crate::fitness::gives_way;
use crate::{Bounds, RangeId, RangeInfo, Replica};

/// A range, as its replica on this node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeSummary {
    /// Its id.
    pub id: RangeId,
    /// Name of its service.
    pub service: &'static str,
    /// Its bounds.
    pub bounds: Bounds,
    /// All of its replicas.
    pub replicas: Vec<Replica>,
    /// The nodes that give way, and those whose replicas do not keep up. Only the leader knows the latter.
    pub behind: Vec<NodeId>,
    /// The node that leads it, if one is known.
    pub leader: Option<NodeId>,
    /// The Raft term of the replica; 0 on a node without a cluster.
    pub term: u64,
    /// The most bytes that its rows can have; `None` if they were not measured on this node.
    pub bytes: Option<u64>,
}

impl RangeSummary {
    /// A range of a node without a cluster.
    pub(crate) fn alone(service: &'static str, descriptor: &Descriptor) -> Self {
        Self {
            id: descriptor.id,
            service,
            bounds: descriptor.bounds.clone(),
            replicas: descriptor.replicas.clone(),
            leader: descriptor.replicas.first().map(|replica| replica.node),
            behind: Vec::new(),
            term: 0,
            bytes: None,
        }
    }

    pub(crate) fn replicated(range: RangeInfo, seen: &Snapshot) -> Self {
        let leader = (range.replicas.iter()).find(|one| Some(one.id) == range.status.leader);
        let behind = (range.replicas.iter())
            .filter(|one| range.behind.contains(&one.id) || gives_way(seen, one.node));
        Self {
            behind: behind.map(|one| one.node).collect(),
            id: range.id,
            service: range.service,
            leader: leader.map(|replica| replica.node),
            term: range.status.term,
            bytes: range.bytes,
            bounds: range.bounds,
            replicas: range.replicas,
        }
    }
}
