//! The simulation of membership finds each fault that is planted into the gossip and the list of nodes.

use bifrust_planted::membership::Fault;
use bifrust_sim::planted::{find, seeds_for};

/// Seeds within which each fault has to be found.
const SEEDS: usize = 4_000;

#[test]
fn each_fault_is_found() {
    let is_missed = |fault: &Fault| find(*fault, seeds_for(*fault).take(SEEDS)).is_none();
    let missed: Vec<_> = Fault::ALL.into_iter().filter(is_missed).collect();
    assert_eq!(missed, []);
}
