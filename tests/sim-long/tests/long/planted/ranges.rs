//! The simulation of ranges finds each fault that is planted into the replicas.

use bifrust_planted::ranges::Fault;
use bifrust_sim_kv::planted::{find, seeds_for};

/// Seeds within which each fault has to be found.
const SEEDS: usize = 4_000;

/// Faults that break the order of messages or of log entries are common enough for the first seeds to find them.
const FIRST_SEEDS: u64 = 50;

#[test]
fn each_fault_is_found() {
    let is_missed = |fault: &Fault| find(*fault, seeds_for(*fault, None).take(SEEDS)).is_none();
    let missed: Vec<_> = Fault::ALL.into_iter().filter(is_missed).collect();
    assert_eq!(missed, []);
}

#[test]
fn messages_applied_without_the_one_before_them_are_found() {
    assert!(find(Fault::GapsIgnored, 0..FIRST_SEEDS).is_some());
}

#[test]
fn entries_that_are_merged_into_a_waiting_append_are_found() {
    assert!(find(Fault::AppendsMerged, 0..FIRST_SEEDS).is_some());
}
