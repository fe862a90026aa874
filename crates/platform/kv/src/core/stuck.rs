//! Finds the replicas that cannot follow the log of their range, so that operators learn of them and checks do not wait
//! for them.
//!
//! A leader sees a follower that stores no new entries. In a range without commands it sees nothing, so each node also
//! reports what it knows of its own replicas.

use std::collections::BTreeMap;

use bifrust_model::NodeId;

use super::Core;
use crate::{RangeId, Round};

/// Milliseconds for which a follower may store none of the committed entries that it lacks, and the same while it
/// fetches a copy of the rows.
const STALLED_AFTER_MS: u64 = 5_000;
const COPYING_AFTER_MS: u64 = 15_000;

/// Milliseconds after which a replica reports that it installs a copy, so that its leader's report of a stall comes later.
const INSTALLING_AFTER_MS: u64 = 3_000;

/// Milliseconds for which a refused heartbeat counts. A leader sends several each second.
const REFUSAL_COUNTS_MS: u64 = 2_000;

/// The most that one round counts, in milliseconds, so that a leader that was paused blames no follower.
const ROUND_MS_MAX: u64 = 1_500;

/// Why a replica cannot follow the log. Nodes exchange the numbers; a lower one says more about the cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StuckReason {
    /// An error has stopped it.
    Stopped = 0,
    /// It lacks entries that it has acknowledged to its leader.
    LostEntries = 1,
    /// It needs a copy of the rows first.
    Copying = 2,
    /// It stores no new entries.
    Stalled = 3,
}

impl StuckReason {
    /// All reasons.
    pub const ALL: [Self; 4] = [
        Self::Stopped,
        Self::LostEntries,
        Self::Copying,
        Self::Stalled,
    ];

    /// Its name in the API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Stopped => "stopped",
            Self::LostEntries => "lost_entries",
            Self::Copying => "copying",
            Self::Stalled => "stalled",
        }
    }

    /// What has happened to the replica, and what an operator can do.
    pub const fn explanation(self) -> &'static str {
        match self {
            Self::Stopped => {
                "it has stopped after an error; read the node's log, and restart or replace the node"
            }
            Self::LostEntries => "it has lost entries that it had acknowledged; replace the node",
            Self::Copying => {
                "it is still fetching a copy of the range; wait for the end of the copy"
            }
            Self::Stalled => "it stores no new entries; check the node's disk, network and log",
        }
    }
}

/// Replicas that cannot follow the log, by range and node.
pub type StuckReplicas = BTreeMap<(RangeId, NodeId), StuckReason>;

#[derive(Default)]
pub(super) struct Stuck {
    found: StuckReplicas,
    /// Replicas on this node that have stopped.
    stopped: Vec<RangeId>,
    /// Replicas on this node that have refused a heartbeat because they lack entries, with the milliseconds since then.
    refused: BTreeMap<RangeId, u64>,
    /// Replicas that lack committed entries.
    lagging: BTreeMap<(RangeId, NodeId), Standstill>,
    last_round_ms: u64,
}

/// For how long a replica has stored no entry.
struct Standstill {
    /// The last entry that the replica has.
    index: u64,
    for_ms: u64,
    /// The value of `for_ms` when the replica was last seen copying.
    copied_ms: Option<u64>,
}

impl Stuck {
    pub(super) fn handle_stopped(&mut self, range: RangeId) {
        if !self.stopped.contains(&range) {
            self.stopped.push(range);
        }
    }

    pub(super) fn handle_refused_heartbeat(&mut self, range: RangeId) {
        self.refused.insert(range, 0);
    }

    pub(super) fn contains(&self, range: RangeId, node: NodeId) -> bool {
        self.found.contains_key(&(range, node))
    }

    /// Whether any replica on the node is stuck.
    pub(super) fn has_any_on(&self, node: NodeId) -> bool {
        self.found.keys().any(|(_, other)| *other == node)
    }
}

impl Core {
    /// The stuck replicas that this node has found in its last round: its own, and followers of its leaders.
    pub fn stuck_replicas(&self) -> &StuckReplicas {
        &self.stuck.found
    }

    pub(super) fn find_stuck_replicas(&mut self, round: &Round) {
        let stuck = &mut self.stuck;
        let before_ms = std::mem::replace(&mut stuck.last_round_ms, round.boot_ms);
        let passed_ms = round.boot_ms.saturating_sub(before_ms).min(ROUND_MS_MAX);
        stuck.found.clear();

        let lagged = std::mem::take(&mut stuck.lagging);
        for (range, replica) in &self.replicas {
            for lag in replica.lagging() {
                // The status shows a node that is down anyway.
                let follower = replica.descriptor().replica(lag.replica);
                let Some(follower) = follower.filter(|one| round.up.contains(&one.node)) else {
                    continue;
                };
                let key = (*range, follower.node);
                let unchanged = lagged.get(&key).filter(|old| old.index == lag.index);
                let for_ms = unchanged.map_or(0, |old| old.for_ms + passed_ms);
                let copied_before = unchanged.and_then(|old| old.copied_ms);
                let copied_ms = lag.is_copying.then_some(for_ms).or(copied_before);
                let standstill = Standstill {
                    index: lag.index,
                    for_ms,
                    copied_ms,
                };
                stuck.lagging.insert(key, standstill);
                let (reason, limit_ms) = if follower.node == self.node {
                    (StuckReason::Copying, INSTALLING_AFTER_MS)
                } else if copied_ms.is_some_and(|ms| for_ms - ms < STALLED_AFTER_MS) {
                    // After the last piece, the follower's node needs a moment to report the installation.
                    (StuckReason::Copying, COPYING_AFTER_MS)
                } else {
                    (StuckReason::Stalled, STALLED_AFTER_MS)
                };
                if for_ms >= limit_ms {
                    stuck.found.insert(key, reason);
                }
            }
        }

        stuck.refused.retain(|_, ms| {
            *ms += passed_ms;
            *ms <= REFUSAL_COUNTS_MS
        });
        (stuck.stopped).retain(|range| !self.replicas.contains_key(range));
        let lost = stuck
            .refused
            .keys()
            .map(|it| (*it, StuckReason::LostEntries));
        let stopped = stuck.stopped.iter().map(|it| (*it, StuckReason::Stopped));
        for (range, reason) in lost.chain(stopped) {
            stuck.found.insert((range, self.node), reason);
        }
    }
}
