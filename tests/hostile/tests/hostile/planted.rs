//! The hostile tenant finds charges that are left out.

use bifrust_planted::charges::Fault;

use crate::search::{Resource, exceeds};

/// Random plans in the search of `./verify`, which has to find each fault.
const PLANS: usize = 40;

/// The search begins at a plan that is known to find the fault. If that plan no longer does, the others follow.
fn is_found(fault: Fault, resource: Resource, known: usize) -> bool {
    bifrust_planted::plant(fault);
    let is_found = exceeds(resource, known..PLANS) || exceeds(resource, 0..known);
    bifrust_planted::remove();
    is_found
}

#[test]
fn incomplete_packets_without_a_charge_are_found() {
    assert!(is_found(Fault::IncompletePacketsFree, Resource::Memory, 11));
}

#[test]
fn unacknowledged_messages_of_a_group_without_a_charge_are_found() {
    assert!(is_found(
        Fault::UnacknowledgedSharesFree,
        Resource::Memory,
        23
    ));
}

#[test]
fn searches_without_a_charge_are_found() {
    assert!(is_found(Fault::SearchesFree, Resource::Time, 21));
}
