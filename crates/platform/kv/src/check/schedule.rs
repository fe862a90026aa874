//! Decides when the leader of a range checks it.

use std::collections::BTreeSet;

use bifrust_model::NodeId;

use super::Comparisons;

/// A check that was incomplete or found a difference is repeated this many times as often as others.
const RETRIES_PER_PERIOD: u64 = 24;

/// Least time between two attempts at a check that an operator waits for, in milliseconds.
const URGENT_RETRY_MS: u64 = 2_000;

/// What a node knows when it looks after checks and repairs.
#[derive(Clone, Debug, Default)]
pub struct Round {
    /// The node's time in milliseconds.
    pub now_ms: u64,
    /// Milliseconds since a fixed moment. Unlike the node's time, they do not step to the cluster's after a start.
    pub boot_ms: u64,
    /// The nodes that the cluster sees, this one included.
    pub up: BTreeSet<NodeId>,
    /// The nodes that an operator wants to stop, and those that step down.
    pub unavailable: BTreeSet<NodeId>,
    /// Milliseconds between two checks of a range in the background. `None`: none may begin in this round.
    pub period_ms: Option<u64>,
}

/// Whether a range has to be checked for an operator who asked at `since_ms`. A check is not repeated for a replica that
/// is stuck, which would miss it again.
pub(crate) fn is_due_since(
    known: &Comparisons,
    since_ms: u64,
    round: &Round,
    is_stuck: impl Fn(NodeId) -> bool,
) -> bool {
    let Some(latest) = known.latest.as_ref().filter(|one| one.time_ms >= since_ms) else {
        return true;
    };
    let mut lacking = latest.replicas.iter().filter(|one| one.digest.is_none());
    !latest.is_running()
        && lacking.any(|one| round.up.contains(&one.node()) && !is_stuck(one.node()))
        && round.now_ms.abs_diff(latest.time_ms) >= URGENT_RETRY_MS
}

/// Whether the last check of a range is too long ago.
pub(crate) fn is_due_in_background(known: &Comparisons, round: &Round) -> bool {
    let Some(period_ms) = round.period_ms else {
        return false;
    };
    known.latest.as_ref().is_none_or(|latest| {
        let is_settled = latest.is_complete() && !latest.differs();
        let wait_ms = period_ms / if is_settled { 1 } else { RETRIES_PER_PERIOD };
        round.now_ms.abs_diff(latest.time_ms) >= wait_ms
    })
}
