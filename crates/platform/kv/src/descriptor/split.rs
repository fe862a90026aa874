//! Splitting a range in two. No rows move: the keys from the split key on belong to a new range
//! with replicas on the same nodes.

use bifrust_planted::{planted, ranges::Fault};
use bytes::Bytes;

use super::{Descriptor, RangeId};
use crate::Bounds;

/// A split, as a log entry describes it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Split {
    /// Version of the bounds for which the split was proposed.
    #[prost(uint64, tag = "1")]
    pub(crate) boundary: u64,
    /// First key of the new range.
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) key: Bytes,
    /// Id of the new range.
    #[prost(uint64, tag = "3")]
    pub(crate) child: u64,
}

/// Why a split was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SplitError {
    /// Ask the node of the leader.
    #[error("this replica does not lead the range")]
    NotLeader,
    /// Read the bounds again.
    #[error("the range has been split since its bounds were read")]
    Stale,
    /// Try again when the change is complete.
    #[error("the replicas of the range are changing")]
    UnderWay,
    /// One of the two ranges would be empty or too small.
    #[error("the range has no key at which it can be split")]
    Nowhere,
}

impl Descriptor {
    /// The range up to the split key, and the new range after it.
    pub(crate) fn split(&self, split: &Split) -> Result<(Self, Self), SplitError> {
        if split.boundary != self.boundary && !planted(Fault::StaleSplitAccepted) {
            return Err(SplitError::Stale);
        }
        if self.is_joint {
            return Err(SplitError::UnderWay);
        }
        if !self.bounds.contains(&split.key)
            || split.key == self.bounds.start
            || split.child == self.id.0
        {
            return Err(SplitError::Nowhere);
        }
        let with = |id, start: &Bytes, end| Self {
            id,
            bounds: Bounds {
                start: start.clone(),
                end,
            },
            boundary: self.boundary + 1,
            ..self.clone()
        };
        let before = with(self.id, &self.bounds.start, Some(split.key.clone()));
        let first = if planted(Fault::SplitLosesKey) {
            [&split.key[..], &[0]].concat().into()
        } else {
            split.key.clone()
        };
        let behind = with(RangeId(split.child), &first, self.bounds.end.clone());
        Ok((before, behind))
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::NodeId;

    use super::*;
    use crate::Role;

    fn at(key: &'static str, boundary: u64) -> Split {
        Split {
            boundary,
            key: key.into(),
            child: 9,
        }
    }

    #[test]
    fn a_split_makes_two_adjacent_ranges() {
        let range = Descriptor::whole(RangeId(1), &[NodeId(1), NodeId(2)]);
        let (before, behind) = range.split(&at("m", 1)).unwrap();
        assert_eq!((before.id, behind.id), (RangeId(1), RangeId(9)));
        assert_eq!((before.boundary, behind.boundary), (2, 2));
        assert_eq!(before.bounds.start, range.bounds.start);
        assert_eq!(before.bounds.end, Some("m".into()));
        assert_eq!(behind.bounds.start, "m");
        assert_eq!(behind.bounds.end, None);
        assert_eq!(behind.replicas, range.replicas);
        assert_eq!(behind.next_replica, range.next_replica);
    }

    #[test]
    fn splits_outside_the_range_or_for_old_bounds_are_refused() {
        let range = Descriptor::whole(RangeId(1), &[NodeId(1)]);
        let (before, behind) = range.split(&at("m", 1)).unwrap();
        assert_eq!(range.split(&at("", 1)), Err(SplitError::Nowhere));
        assert_eq!(before.split(&at("a", 1)), Err(SplitError::Stale));
        assert_eq!(before.split(&at("m", 2)), Err(SplitError::Nowhere));
        assert_eq!(behind.split(&at("m", 2)), Err(SplitError::Nowhere));
        assert!(before.split(&at("a", 2)).is_ok());
    }

    #[test]
    fn a_range_whose_replicas_change_is_not_split() {
        let range = Descriptor::whole(RangeId(1), &[NodeId(1), NodeId(2)]);
        let joint = range.towards(&[(NodeId(1), Role::Voter)]).unwrap();
        assert_eq!(joint.split(&at("m", 1)), Err(SplitError::UnderWay));
    }
}
