//! The descriptor of a range: its keys and its replicas.

#[cfg(feature = "testing")]
use bifrust_model::fuzz::check_record;
use bifrust_model::{NodeId, record};
use bifrust_planted::{planted, ranges::Fault};
use bytes::Bytes;

use crate::Bounds;

mod era;
mod split;

pub(crate) use split::Split;
pub use split::SplitError;

const VERSION: u8 = 1;

/// Identifies a range; an id is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RangeId(pub u64);

/// The keys and replicas of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Descriptor {
    pub(crate) id: RangeId,
    pub(crate) bounds: Bounds,
    /// Version of `bounds`; rises with each split.
    pub(crate) boundary: u64,
    /// Version of `replicas`; rises with each change of replicas.
    pub(crate) configuration: u64,
    /// Whether a change of replicas is under way (Raft's joint consensus): each decision needs a
    /// majority of the old voters and a majority of the new ones.
    pub(crate) is_joint: bool,
    /// Id of the next replica that joins; higher than all former ids.
    pub(crate) next_replica: u64,
    pub(crate) replicas: Vec<Replica>,
}

/// A copy of a range on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replica {
    /// Id of the replica within its range, from 1; never reused.
    pub id: u64,
    /// The node that holds the replica.
    pub node: NodeId,
    /// The replica's role in the Raft group.
    pub role: Role,
}

/// A replica's role in the Raft group. The last three roles exist only during a change of replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Role {
    /// Votes, and can become the leader.
    Voter,
    /// Receives the log but does not vote.
    Learner,
    /// A learner that is becoming a voter.
    Joining,
    /// A voter that is leaving the range.
    Leaving,
    /// A voter that is becoming a learner.
    Retiring,
}

/// Why a change of replicas was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Ask the node of the leader.
    #[error("this replica does not lead the range")]
    NotLeader,
    /// Read the replicas again.
    #[error("the replicas of the range have changed since they were read")]
    Stale,
    /// Only one change can run at a time.
    #[error("another change of the range's replicas is under way")]
    UnderWay,
    /// Transfer leadership to another replica first.
    #[error("the leader of the range has to stay a voter")]
    LeaderLeaves,
    /// A new replica starts as a learner and can become a voter once it has caught up.
    #[error("a replica cannot become a voter before it has caught up with the log")]
    Behind,
    /// The target has no voter, names a node twice, or equals the current replicas.
    #[error(
        "the requested replicas have no voter, name a node twice, or equal the current replicas"
    )]
    Impossible,
}

impl Descriptor {
    /// The first range of a service: all keys, and a voter on each of `nodes`.
    pub(crate) fn whole(id: RangeId, nodes: &[NodeId]) -> Self {
        let replicas = (1..).zip(nodes).map(|(id, node)| Replica {
            id,
            node: *node,
            role: Role::Voter,
        });
        Self {
            id,
            bounds: Bounds::default(),
            boundary: 1,
            configuration: 1,
            is_joint: false,
            next_replica: nodes.len() as u64 + 1,
            replicas: replicas.collect(),
        }
    }

    /// The replica on `node`.
    pub(crate) fn on(&self, node: NodeId) -> Option<&Replica> {
        self.replicas.iter().find(|one| one.node == node)
    }

    pub(crate) fn replica(&self, id: u64) -> Option<&Replica> {
        self.replicas.iter().find(|one| one.id == id)
    }

    /// The range during a change to the voters and learners of `target`. Majorities of both the old
    /// and the new voters decide.
    pub(crate) fn towards(&self, target: &[(NodeId, Role)]) -> Result<Self, ChangeError> {
        if self.is_joint {
            return Err(ChangeError::UnderWay);
        }
        let mut next = Self {
            configuration: self.configuration + 1,
            is_joint: true,
            replicas: Vec::new(),
            ..self.clone()
        };
        for replica in &self.replicas {
            let wanted = target.iter().find(|(node, _)| *node == replica.node);
            let role = match (replica.role, wanted.map(|(_, role)| *role)) {
                (Role::Learner, None) => continue,
                (Role::Learner, Some(Role::Voter)) => Role::Joining,
                (_, None) => Role::Leaving,
                (Role::Voter, Some(Role::Learner)) => Role::Retiring,
                (role, _) => role,
            };
            next.replicas.push(Replica { role, ..*replica });
        }
        for (at, (node, role)) in target.iter().enumerate() {
            let is_possible = matches!(role, Role::Voter | Role::Learner)
                && target[..at].iter().all(|(before, _)| before != node);
            if !is_possible {
                return Err(ChangeError::Impossible);
            }
            if self.replicas.iter().any(|one| one.node == *node) {
                continue;
            }
            if *role == Role::Voter {
                return Err(ChangeError::Behind);
            }
            if planted(Fault::NumbersUsedAgain) {
                let taken = next.replicas.iter().map(|one| one.id);
                next.next_replica = taken.max().map_or(1, |last| last + 1);
            }
            next.replicas.push(Replica {
                id: next.next_replica,
                node: *node,
                role: Role::Learner,
            });
            next.next_replica += 1;
        }
        let stays = |one: &Replica| matches!(one.role, Role::Voter | Role::Joining);
        if next.replicas.iter().any(stays) && next.replicas != self.replicas {
            Ok(next)
        } else {
            Err(ChangeError::Impossible)
        }
    }

    /// The range after the change: the new voters alone decide.
    pub(crate) fn arrived(&self) -> Self {
        let replicas = self.replicas.iter().filter_map(|replica| {
            let role = match replica.role {
                Role::Voter | Role::Joining => Role::Voter,
                Role::Learner | Role::Retiring => Role::Learner,
                Role::Leaving => return None,
            };
            Some(Replica { role, ..*replica })
        });
        Self {
            configuration: self.configuration + 1,
            is_joint: false,
            replicas: replicas.collect(),
            ..self.clone()
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        record::encode(VERSION, &DescriptorRecord::from(self))
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, record::RecordError> {
        Self::try_from(record::decode::<DescriptorRecord>(bytes, VERSION)?)
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct DescriptorRecord {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(bytes = "bytes", tag = "2")]
    start: Bytes,
    #[prost(bytes = "bytes", optional, tag = "3")]
    end: Option<Bytes>,
    #[prost(uint64, tag = "4")]
    boundary: u64,
    #[prost(uint64, tag = "5")]
    configuration: u64,
    #[prost(message, repeated, tag = "6")]
    replicas: Vec<ReplicaRecord>,
    #[prost(bool, tag = "7")]
    is_joint: bool,
    /// 0 in records that were written before replicas could change; it then follows from the
    /// highest id.
    #[prost(uint64, tag = "8")]
    next_replica: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ReplicaRecord {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(bytes = "bytes", tag = "2")]
    node: Bytes,
    #[prost(uint32, tag = "3")]
    role: u32,
}

/// Roles by their number in records.
const ROLES: [Role; 5] = [
    Role::Voter,
    Role::Learner,
    Role::Joining,
    Role::Leaving,
    Role::Retiring,
];

impl From<&Descriptor> for DescriptorRecord {
    fn from(descriptor: &Descriptor) -> Self {
        let replica = |replica: &Replica| ReplicaRecord {
            id: replica.id,
            node: Bytes::copy_from_slice(&replica.node.0.to_be_bytes()),
            role: replica.role as u32,
        };
        Self {
            id: descriptor.id.0,
            start: descriptor.bounds.start.clone(),
            end: descriptor.bounds.end.clone(),
            boundary: descriptor.boundary,
            configuration: descriptor.configuration,
            replicas: descriptor.replicas.iter().map(replica).collect(),
            is_joint: descriptor.is_joint,
            next_replica: descriptor.next_replica,
        }
    }
}

impl TryFrom<DescriptorRecord> for Descriptor {
    type Error = record::RecordError;

    fn try_from(found: DescriptorRecord) -> Result<Self, Self::Error> {
        let replica = |found: ReplicaRecord| {
            let role = ROLES.get(found.role as usize);
            Ok(Replica {
                id: found.id,
                node: NodeId::read(&found.node)?,
                role: *role.ok_or(record::RecordError::Invalid("role of a replica"))?,
            })
        };
        if found.end.as_ref().is_some_and(|end| *end <= found.start) {
            return Err(record::RecordError::Invalid("range ends before it starts"));
        }
        let replicas = found.replicas.into_iter().map(replica);
        let replicas = replicas.collect::<Result<Vec<_>, Self::Error>>()?;
        let last = replicas.iter().map(|one| one.id).max().unwrap_or(0);
        Ok(Self {
            id: RangeId(found.id),
            bounds: Bounds {
                start: found.start,
                end: found.end,
            },
            boundary: found.boundary,
            configuration: found.configuration,
            is_joint: found.is_joint,
            next_replica: found.next_replica.max(last.saturating_add(1)),
            replicas,
        })
    }
}

/// Fuzz check of descriptor records.
#[cfg(feature = "testing")]
pub(crate) fn check_descriptor(bytes: &Bytes) {
    check_record(bytes, Descriptor::decode, Descriptor::encode);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn nodes(numbers: &[u128]) -> Vec<NodeId> {
        numbers.iter().map(|number| NodeId(*number)).collect()
    }

    fn roles(descriptor: &Descriptor) -> Vec<(u64, u128, Role)> {
        let replicas = descriptor.replicas.iter();
        replicas.map(|one| (one.id, one.node.0, one.role)).collect()
    }

    #[test]
    fn replicas_change_in_two_steps_and_ids_are_never_used_again() {
        let range = Descriptor::whole(RangeId(1), &nodes(&[1, 2, 3]));
        let target = [
            (NodeId(1), Role::Voter),
            (NodeId(2), Role::Learner),
            (NodeId(4), Role::Learner),
        ];
        let joint = range.towards(&target).unwrap();
        assert!(joint.is_joint);
        let expected = [
            (1, 1, Role::Voter),
            (2, 2, Role::Retiring),
            (3, 3, Role::Leaving),
            (4, 4, Role::Learner),
        ];
        assert_eq!(roles(&joint), expected);
        let arrived = joint.arrived();
        assert_eq!((arrived.is_joint, arrived.configuration), (false, 3));
        let target = [(NodeId(1), Role::Voter), (NodeId(3), Role::Learner)];
        let again = arrived.towards(&target).unwrap();
        assert_eq!(roles(&again), [(1, 1, Role::Voter), (5, 3, Role::Learner)]);
    }

    #[test]
    fn impossible_changes_of_replicas_are_refused() {
        let range = Descriptor::whole(RangeId(1), &nodes(&[1, 2]));
        let towards = |target: &[(u128, Role)]| {
            let target: Vec<_> = target
                .iter()
                .map(|(node, role)| (NodeId(*node), *role))
                .collect();
            range.towards(&target).unwrap_err()
        };
        assert_eq!(towards(&[]), ChangeError::Impossible);
        assert_eq!(towards(&[(1, Role::Learner)]), ChangeError::Impossible);
        assert_eq!(
            towards(&[(1, Role::Voter), (2, Role::Voter)]),
            ChangeError::Impossible
        );
        assert_eq!(
            towards(&[(1, Role::Voter), (1, Role::Voter)]),
            ChangeError::Impossible
        );
        assert_eq!(towards(&[(1, Role::Leaving)]), ChangeError::Impossible);
        assert_eq!(
            towards(&[(1, Role::Voter), (3, Role::Voter)]),
            ChangeError::Behind
        );
    }

    proptest! {
        #[test]
        fn descriptors_round_trip(
            id: u64, start: Vec<u8>, more in proptest::option::of(1u8..), boundary: u64,
            configuration: u64, is_joint: bool, replicas: Vec<(u32, u128, u8)>,
        ) {
            let end = more.map(|more| [&start[..], &[more]].concat().into());
            let replicas = replicas.into_iter().map(|(id, node, role)| Replica {
                id: id.into(),
                node: NodeId(node),
                role: ROLES[usize::from(role) % ROLES.len()],
            });
            let descriptor = Descriptor {
                id: RangeId(id), bounds: Bounds { start: start.into(), end }, boundary, configuration, is_joint,
                next_replica: 1 << 33, replicas: replicas.collect(),
            };
            prop_assert_eq!(Descriptor::decode(descriptor.encode()).unwrap(), descriptor);
        }
    }
}
