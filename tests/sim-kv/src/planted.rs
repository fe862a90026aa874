//! Searches for the seeds that find planted faults.

use bifrust_planted::ranges::Fault;

use crate::{Logs, Plan, Violation, run, run_publisher};

/// The seeds that may find a fault, from `first` on, or from one that is known to find it. Any change of the times in a
/// seed can outdate that one, which only makes the search longer.
pub fn seeds_for(fault: Fault, first: Option<u64>) -> impl Iterator<Item = u64> {
    let known = match fault {
        Fault::CutPastApplied => 17,
        Fault::FollowersSleepOn => 25,
        Fault::SnapshotWithoutDeferredRows => 28,
        Fault::LearnersVote => 65,
        Fault::VoteNotWritten => 91,
        Fault::ReadsUnconfirmed => 119,
        Fault::ReplacedEntriesStay => 419,
        Fault::SnapshotOverNewerLog => 1_665,
        _ => 0,
    };
    // Only with mixed logs can entries overtake a snapshot.
    let has_mixed_logs = |seed| Plan::from_seed(seed).logs == Logs::Mixed;
    (first.unwrap_or(known)..)
        .filter(move |seed| fault != Fault::SnapshotOverNewerLog || has_mixed_logs(*seed))
}

/// Runs seeds with a fault planted, until one of them fails.
pub fn find(fault: Fault, mut seeds: impl Iterator<Item = u64>) -> Option<Violation> {
    let needs_publisher = Fault::OF_STREAMS.contains(&fault);
    let run = if needs_publisher { run_publisher } else { run };
    bifrust_planted::plant(fault);
    let found = seeds.find_map(|seed| run(seed).err());
    bifrust_planted::remove();
    found
}
