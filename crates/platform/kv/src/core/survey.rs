//! What a node knows about its ranges, for the balancer and for operators.

use super::Core;
use crate::{Bounds, RangeId, Replica, Status};

/// A range, as the replica on this node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeInfo {
    /// Its id.
    pub id: RangeId,
    /// Name of its service.
    pub service: &'static str,
    /// State of the replica on this node.
    pub status: Status,
    /// Its bounds.
    pub bounds: Bounds,
    /// All of its replicas.
    pub replicas: Vec<Replica>,
    /// Ids of the replicas that do not keep up. Only the leader knows them.
    pub behind: Vec<u64>,
    /// Whether another replica is copying the range.
    pub is_copied: bool,
    /// The most bytes that its rows can have; `None` if they were not measured on this node.
    pub bytes: Option<u64>,
    /// Number of commands that the replica on this node got since it was opened.
    pub commands: u64,
    /// Units of work that it got in that time: reads, commands, and each further session of a command.
    pub work: u64,
    /// [`Coprocessor::BUSY_RANGES_PER_NODE`](crate::Coprocessor::BUSY_RANGES_PER_NODE) of its service.
    pub busy_ranges_per_node: u32,
}

impl Core {
    /// All ranges with a replica on this node.
    pub fn survey(&self) -> Vec<RangeInfo> {
        let replicas = self.replicas.iter();
        let infos = replicas.map(|(id, replica)| {
            let (descriptor, status) = (replica.descriptor(), replica.status());
            RangeInfo {
                id: *id,
                service: self.service_of(*id).unwrap_or_default(),
                bytes: self.bytes_of(*id, &status),
                commands: replica.traffic().commands(),
                work: replica.traffic().work(),
                busy_ranges_per_node: replica.busy_ranges_per_node(),
                status,
                bounds: descriptor.bounds.clone(),
                replicas: descriptor.replicas.clone(),
                behind: replica.behind(),
                is_copied: replica.is_copied(),
            }
        });
        infos.collect()
    }
}
