//! Makes the replicas of a range equal to the one that an operator keeps.
//!
//! That replica takes the lead and removes the differing ones, one at a time. The balancer adds a new replica for each,
//! which fetches its rows from the leader. So the range serves throughout, and a repair needs nothing in the log but
//! ordinary changes of replicas. It lives in the memory of the leader, and ends with its term: another leader would
//! pass on other rows.

use std::collections::BTreeMap;

use bifrust_model::NodeId;

use super::{Core, Event};
use crate::{RangeId, Replica, Role, Round};

/// Milliseconds within which the replica to keep has to get the lead.
const LEAD_WITHIN_MS: u64 = 10_000;

/// Milliseconds within which a removed replica has to get a successor.
const SUCCESSOR_WITHIN_MS: u64 = 60_000;

/// How far a repair has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairState {
    /// Replicas are being replaced.
    Running,
    /// All replicas are copies of the kept one, or were equal to it.
    Done,
    /// It has ended early. The kept replica is unchanged.
    Failed(RepairError),
}

/// Why a repair has ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RepairError {
    /// The replica to keep did not get the lead, or has lost it.
    #[error("the replica to keep does not lead the range")]
    NotLeader,
    /// Removing a replica could cost the range its majority.
    #[error("node {0} has a replica of the range, and is down, drained or unfit")]
    Unavailable(NodeId),
    /// The balancer has added no replica.
    #[error("no node has taken a new replica of the range")]
    NoSuccessor,
}

#[derive(Default)]
pub(super) struct Repairs(BTreeMap<RangeId, Repair>);

struct Repair {
    state: RepairState,
    /// Known once the replica here leads.
    plan: Option<Plan>,
    /// Since when it waits for the lead or for a successor.
    waits_since_ms: Option<u64>,
}

struct Plan {
    term: u64,
    /// Voters that the range has before each removal.
    voters: usize,
    /// Ids of the replicas to replace.
    outdated: Vec<u64>,
}

impl Repairs {
    pub(super) fn state(&self, range: RangeId) -> Option<RepairState> {
        self.0.get(&range).map(|repair| repair.state)
    }

    pub(super) fn forget(&mut self, range: RangeId) {
        self.0.remove(&range);
    }
}

impl Repair {
    fn wait(&mut self, now_ms: u64, limit_ms: u64, why: RepairError) -> RepairState {
        if now_ms.abs_diff(*self.waits_since_ms.get_or_insert(now_ms)) < limit_ms {
            RepairState::Running
        } else {
            RepairState::Failed(why)
        }
    }
}

impl Core {
    /// Begins to replace the replicas of a range that differ from the one on `keep`. To be called on all nodes: that
    /// one runs the repair, and the leader hands over to it.
    pub fn repair(&mut self, range: RangeId, keep: NodeId) {
        let replicas = self.replicas(range);
        let Some(kept) = replicas.iter().find(|one| one.node == keep) else {
            return;
        };
        if keep != self.node {
            // The operator has changed their mind, if this replica was to be kept.
            self.repairs.forget(range);
            self.transfer(range, kept.id);
        } else if self.repairs.state(range) != Some(RepairState::Running) {
            let repair = Repair {
                state: RepairState::Running,
                plan: None,
                waits_since_ms: None,
            };
            self.repairs.0.insert(range, repair);
        }
    }

    /// Takes the next step of each repair. Returns whether one goes on.
    pub(super) fn continue_repairs(&mut self, round: &Round) -> bool {
        let mut repairs = std::mem::take(&mut self.repairs.0);
        let mut goes_on = false;
        for (range, repair) in &mut repairs {
            if repair.state != RepairState::Running {
                continue;
            }
            repair.state = self.continue_repair(*range, repair, round);
            match repair.state {
                RepairState::Running => goes_on = true,
                RepairState::Done => self.events.push(Event::Repaired(*range, Ok(()))),
                RepairState::Failed(why) => self.events.push(Event::Repaired(*range, Err(why))),
            }
        }
        self.repairs.0 = repairs;
        goes_on
    }

    fn continue_repair(
        &mut self,
        range: RangeId,
        repair: &mut Repair,
        round: &Round,
    ) -> RepairState {
        let replicas = self.replicas(range);
        let is_unavailable =
            |one: &&Replica| !round.up.contains(&one.node) || round.unavailable.contains(&one.node);
        if let Some(replica) = replicas.iter().find(is_unavailable) {
            return RepairState::Failed(RepairError::Unavailable(replica.node));
        }
        let status = self.status(range).unwrap_or_default();
        let voters = replicas
            .iter()
            .filter(|one| one.role == Role::Voter)
            .count();
        let Some(plan) = &mut repair.plan else {
            if !status.is_leading || status.is_joint {
                return repair.wait(round.now_ms, LEAD_WITHIN_MS, RepairError::NotLeader);
            }
            repair.waits_since_ms = None;
            repair.plan = Some(Plan {
                term: status.term,
                voters,
                outdated: self.outdated(range, status.replica, &replicas),
            });
            return RepairState::Running;
        };
        if status.term != plan.term || status.leader != Some(status.replica) {
            return RepairState::Failed(RepairError::NotLeader);
        }
        let is_copying = replicas.iter().any(|one| one.role != Role::Voter);
        if voters < plan.voters && !is_copying {
            return repair.wait(round.now_ms, SUCCESSOR_WITHIN_MS, RepairError::NoSuccessor);
        }
        repair.waits_since_ms = None;
        if voters < plan.voters || status.is_joint {
            return RepairState::Running;
        }
        let Some(next) = replicas.iter().find(|one| plan.outdated.contains(&one.id)) else {
            return RepairState::Done;
        };
        let others = replicas.iter().filter(|one| one.id != next.id);
        let target: Vec<_> = others.map(|one| (one.node, one.role)).collect();
        let _ = self.change(range, status.configuration, &target); // If it is refused, the next round tries again.
        RepairState::Running
    }

    /// The replicas that are not known to have the same rows as the kept one.
    fn outdated(&self, range: RangeId, kept: u64, replicas: &[Replica]) -> Vec<u64> {
        let compared = self.checks.difference(range).map(|one| &one.replicas[..]);
        let digest = |id| compared?.iter().find(|one| one.id == id)?.digest;
        let is_equal = |id| id == kept || digest(id).is_some() && digest(id) == digest(kept);
        let ids = replicas.iter().map(|one| one.id);
        ids.filter(|id| !is_equal(*id)).collect()
    }
}
