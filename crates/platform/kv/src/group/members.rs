//! Translates descriptors into the configuration types of the `raft` crate.

use bifrust_planted::{planted, ranges::Fault};
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState,
};

use crate::descriptor::{Descriptor, Role};

/// The voters and learners of a range.
pub(super) fn members(descriptor: &Descriptor) -> ConfState {
    let of = |roles: &[Role]| -> Vec<u64> {
        let replicas = descriptor.replicas.iter();
        let found = replicas.filter(|one| roles.contains(&one.role));
        found.map(|one| one.id).collect()
    };
    let mut members = ConfState {
        voters: of(&[Role::Voter, Role::Joining]),
        learners: of(&[Role::Learner]),
        ..ConfState::default()
    };
    if planted(Fault::LearnersVote) {
        members.voters.append(&mut members.learners);
    }
    if descriptor.is_joint && !planted(Fault::OldVotersForgotten) {
        members.voters_outgoing = of(&[Role::Voter, Role::Leaving, Role::Retiring]);
        members.learners_next = of(&[Role::Retiring]);
    }
    members
}

/// The step from one descriptor to the next, which either begins or ends a change of replicas.
pub(super) fn change(before: &Descriptor, after: &Descriptor) -> ConfChangeV2 {
    let mut change = ConfChangeV2::default();
    if !after.is_joint {
        return change;
    }
    // The change ends with an entry that we propose: the crate would not end it after a change of
    // leader.
    change.transition = ConfChangeTransition::Explicit;
    let changed = after.replicas.iter().filter_map(|replica| {
        let kind = match replica.role {
            Role::Joining => ConfChangeType::AddNode,
            Role::Leaving => ConfChangeType::RemoveNode,
            Role::Retiring => ConfChangeType::AddLearnerNode,
            Role::Learner if before.replica(replica.id).is_none() => ConfChangeType::AddLearnerNode,
            Role::Learner | Role::Voter => return None,
        };
        Some((kind, replica.id))
    });
    let gone = before.replicas.iter();
    let gone = gone.filter(|one| after.replica(one.id).is_none());
    let gone = gone.map(|one| (ConfChangeType::RemoveNode, one.id));
    let single = |(change_type, node_id)| ConfChangeSingle {
        change_type,
        node_id,
        ..ConfChangeSingle::default()
    };
    change.changes = changed.chain(gone).map(single).collect();
    change
}
