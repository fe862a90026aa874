//! A node that only serves clients gets a new id if it starts without its data folder, and leaves a dead member behind.

use bifrust_cluster::{Host, MemberState, MemberStatus, Status};

use crate::node_names::profile_of;

/// Removes the members that are down, store no data, and whose name and address a running node has now. Only lists and
/// requests leave them out. The membership keeps them, so their wills are sent and their routes removed, and they may return.
pub(crate) fn forget_succeeded(status: &mut Status) {
    let alive = status
        .members
        .iter()
        .filter(|it| it.state == MemberState::Alive);
    let running = Vec::from_iter(alive.map(|it| it.host).chain([status.own]));
    let is_succeeded = |member: &MemberStatus| {
        let has_its_place = |name: &str, other: &Host| {
            other.udp == member.host.udp
                && profile_of(other.node.id).is_some_and(|it| it.name == name)
        };
        member.state == MemberState::Down
            && profile_of(member.host.node.id).is_some_and(|it| {
                it.roles == ["mqtt"] && running.iter().any(|other| has_its_place(&it.name, other))
            })
    };
    status.members.retain(|it| !is_succeeded(it));
}
