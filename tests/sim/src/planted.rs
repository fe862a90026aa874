//! Searches for the seeds that find planted faults.

use std::panic::catch_unwind;

use bifrust_planted::membership::Fault;

/// Runs seeds with a fault planted, and returns the first one that fails. A panic of a node counts as a failure.
pub fn find(fault: Fault, mut seeds: impl Iterator<Item = u64>) -> Option<u64> {
    bifrust_planted::plant(fault);
    let found = seeds.find(|seed| !matches!(catch_unwind(|| crate::run(*seed)), Ok(Ok(_))));
    bifrust_planted::remove();
    found
}
