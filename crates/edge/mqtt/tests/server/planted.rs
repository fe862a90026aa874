//! The hostile tenant finds charges that are left out.

use bifrust_planted::charges::Fault;

use crate::hostile::{Resource, worst};

fn is_found(fault: Fault, resource: Resource) -> bool {
    bifrust_planted::plant(fault);
    let (part, _) = worst(resource);
    bifrust_planted::remove();
    part > 1.0
}

#[test]
fn incomplete_packets_without_a_charge_are_found() {
    assert!(is_found(Fault::IncompletePacketsFree, Resource::Memory));
}

#[test]
fn unacknowledged_messages_of_a_group_without_a_charge_are_found() {
    assert!(is_found(Fault::UnacknowledgedSharesFree, Resource::Memory));
}

#[test]
fn searches_without_a_charge_are_found() {
    assert!(is_found(Fault::SearchesFree, Resource::Time));
}
