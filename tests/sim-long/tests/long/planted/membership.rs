//! The simulation of membership finds each fault that is planted into the gossip and the list of nodes.

use bifrust_planted::membership::Fault;
use bifrust_sim::planted::find;

/// Seeds within which each fault has to be found.
const SEEDS: usize = 4_000;

/// A seed that finds the fault. A change of the product or the simulator can outdate it, which only makes the search
/// longer. The simulator's command `planted` prints new ones.
fn known_seed(fault: Fault) -> u64 {
    match fault {
        Fault::DeafAndSure => 21,
        Fault::HearsayBelieved => 165,
        Fault::FullDeltaMerged => 213,
        Fault::FloorNotRaised => 605,
        _ => 0,
    }
}

#[test]
fn each_fault_is_found() {
    let is_missed = |fault: &Fault| find(*fault, (known_seed(*fault)..).take(SEEDS)).is_none();
    let missed: Vec<_> = Fault::ALL.into_iter().filter(is_missed).collect();
    assert_eq!(missed, []);
}
