//! Which entries of the record of maintenance still hold.

use bifrust_cluster::{MemberState, NodeId, NodeRef, Status};
use bifrust_registry::MaintenanceEntry;

/// The latest known start of a node.
pub(super) fn current(status: &Status, node: NodeId) -> Option<NodeRef> {
    let hosts = status.members.iter().map(|member| &member.host);
    let mut known = hosts.chain([&status.own]).map(|host| host.node);
    known.find(|known| known.id == node)
}

/// Whether this start of a node never answers again. A node that is down may come back, still drained.
fn has_ended(status: &Status, node: NodeRef) -> bool {
    let has_departed = status
        .members
        .iter()
        .any(|member| member.host.node == node && matches!(member.state, MemberState::Departed(_)));
    has_departed || current(status, node.id).is_some_and(|now| now.incarnation > node.incarnation)
}

/// Removes the entries that have ended, and those that the node with this status has made. Adds that node if it
/// `is_stopping`.
pub(super) fn update(entries: &mut Vec<MaintenanceEntry>, status: &Status, is_stopping: bool) {
    let own = status.own.node;
    let holds = |node| !has_ended(status, node);
    entries.retain(|entry| entry.by != own && holds(entry.node) && holds(entry.by));
    if is_stopping {
        entries.push(MaintenanceEntry { node: own, by: own });
    }
}

#[cfg(test)]
mod tests {
    use bifrust_cluster::{Departure, Host, Incarnation, MemberStatus};

    use super::*;

    fn node(id: u128, incarnation: u64) -> NodeRef {
        NodeRef {
            id: NodeId(id),
            incarnation: Incarnation(incarnation),
        }
    }

    /// Whether an entry holds for node 1, which knows the fifth start of node 2 in this state.
    fn holds(of: NodeRef, by: NodeRef, state: MemberState) -> bool {
        let host = |node| Host {
            node,
            revision: 0,
            udp: ([127, 0, 0, 1], 5).into(),
            rpc: ([127, 0, 0, 1], 5).into(),
            protocol: bifrust_cluster::PROTOCOL_VERSION,
        };
        let status = Status {
            own: host(node(1, 1)),
            cluster: None,
            stored_version: None,
            waiting: None,
            members: vec![MemberStatus {
                host: host(node(2, 5)),
                state,
            }],
        };
        let mut entries = vec![MaintenanceEntry { node: of, by }];
        update(&mut entries, &status, false);
        !entries.is_empty()
    }

    #[test]
    fn an_entry_ends_with_a_resume_a_restart_or_an_eviction() {
        use MemberState::{Alive, Departed, Down};
        let drained = |node, state| holds(node, node, state);
        assert!(drained(node(2, 5), Alive) && drained(node(2, 5), Down));
        assert!(!drained(node(1, 1), Alive), "resumed");
        assert!(!drained(node(2, 4), Alive), "restarted");
        assert!(!drained(node(2, 5), Departed(Departure::Evicted)));
        assert!(drained(node(2, 6), Departed(Departure::Left)), "back");
        assert!(drained(node(3, 1), Alive), "not known yet");
    }

    #[test]
    fn the_entry_of_an_eviction_that_did_not_happen_ends() {
        let alive = MemberState::Alive;
        assert!(holds(node(3, 1), node(2, 5), alive));
        assert!(holds(node(1, 1), node(2, 5), alive), "node 1 is its target");
        assert!(!holds(node(3, 1), node(2, 4), alive));
        assert!(!holds(node(3, 1), node(1, 1), alive));
    }
}
