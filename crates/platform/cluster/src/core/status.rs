//! The state of the cluster as one node sees it, for operators.

use crate::{ClusterId, Core, Departure, Host, Waiting, message::Liveness};

/// Another node of the cluster, for operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// The node's identity and addresses.
    pub host: Host,
    /// Whether the node answers, is down or has departed.
    pub state: MemberState,
}

/// The state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// The member answers.
    Alive,
    /// The member is suspected to have failed and has time to refute that.
    Suspect,
    /// The member was declared down.
    Down,
    /// The member left or was evicted.
    Departed(Departure),
}

/// The state of this node and its cluster, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// This node.
    pub own: Host,
    /// The cluster's id, if this node has a cluster.
    pub cluster: Option<ClusterId>,
    /// The cluster version in this node's data folder, if the folder has one. It never decreases.
    pub stored_version: Option<u16>,
    /// Why this node has no cluster.
    pub waiting: Option<Waiting>,
    /// All other known nodes.
    pub members: Vec<MemberStatus>,
}

impl Core {
    /// The state of this node and its cluster, for operators.
    pub fn status(&self) -> Status {
        let members = self.swim.known().map(|member| MemberStatus {
            host: member.host,
            state: match (self.departures.ended(member.host.node), member.liveness) {
                (Some(how), _) => MemberState::Departed(how),
                (None, Liveness::Alive) => MemberState::Alive,
                (None, Liveness::Suspect) => MemberState::Suspect,
                (None, Liveness::Down) => MemberState::Down,
            },
        });
        let mut members: Vec<MemberStatus> = members.collect();
        members.sort_unstable_by_key(|member| member.host.node.id);
        let waiting = self.cluster.is_none().then(|| self.forming.waiting());
        Status {
            own: self.swim.own(),
            cluster: self.cluster,
            stored_version: self.config.version,
            waiting: waiting.flatten(),
            members,
        }
    }
}
