//! The simulation finds faults that break the order of messages and log entries. The command `planted` tries all others.

use bifrust_planted::{plant, ranges::Fault};

/// Seeds within which each has to be found.
const SEEDS: u64 = 50;

#[test]
fn messages_applied_without_the_one_before_them_are_found() {
    plant(Fault::GapsIgnored);
    let is_found = (0..SEEDS).any(|seed| bifrust_sim_kv::run_publisher(seed).is_err());
    bifrust_planted::remove();
    assert!(is_found);
}

#[test]
fn entries_that_are_merged_into_a_waiting_append_are_found() {
    plant(Fault::AppendsMerged);
    let is_found = (0..SEEDS).any(|seed| bifrust_sim_kv::run(seed).is_err());
    bifrust_planted::remove();
    assert!(is_found);
}
