//! What the replicas of a node report to operators.

use bifrust_model::NodeId;

use crate::{RangeId, Refusal, RepairError, SplitError};

/// Something that an operator should know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A replica has stopped. The other replicas of its range go on.
    Stopped {
        /// Its range.
        range: RangeId,
        /// The error that stopped it.
        why: String,
    },
    /// A range was split.
    Split {
        /// The range that was split; it keeps the keys before the split key.
        range: RangeId,
        /// The new range.
        child: RangeId,
    },
    /// A split of a range was refused.
    SplitRefused {
        /// The range.
        range: RangeId,
        /// The reason.
        why: SplitError,
    },
    /// An operator gave up the majority of a range. The replica here is its only voter now.
    Recovered {
        /// The range.
        range: RangeId,
        /// The nodes that were given up as lost.
        lost: Vec<NodeId>,
    },
    /// A replica that its range no longer needs was deleted.
    Deleted(RangeId),
    /// A replica on this node could not be opened.
    OpenFailed(String),
    /// A message from another node was refused.
    Refused {
        /// The range that the message names.
        range: RangeId,
        /// The node that sent it.
        from: NodeId,
        /// The reason.
        why: Refusal,
    },
    /// The leader of a range did not send an append, because its entries do not follow its index.
    Withheld(RangeId),
    /// A check has found that the replicas of a range have different rows.
    Differs(RangeId),
    /// A repair that keeps the replica here has ended.
    Repaired(RangeId, Result<(), RepairError>),
}

impl Event {
    /// Whether the event shows that the logs of a range break the rules of Raft. Correct replicas
    /// on sound disks never cause one.
    pub fn is_log_mismatch(&self) -> bool {
        match self {
            Self::Refused { why, .. } => *why == Refusal::Beyond,
            Self::Withheld(_) => true,
            _ => false,
        }
    }
}
