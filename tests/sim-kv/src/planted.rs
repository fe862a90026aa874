//! The rule and the seed that find each planted fault.

use bifrust_planted::ranges::Fault;
use bifrust_sim::planted::is_by_rule;

use crate::{Logs, Plan, Violation, run, run_publisher};

/// The rule that has to find one of [`Fault::ALL`], and a seed in which it does. Any change of the times in a seed can
/// outdate it, which only makes the search longer.
fn finder(fault: Fault) -> (&'static str, u64) {
    match fault {
        Fault::AnswersBeforeSync => ("healing", 0),
        Fault::AnswersOvertakeSync => ("log matching", 2),
        Fault::VoteNotWritten => ("election safety", 108),
        Fault::TermNotWritten => ("messages", 0),
        Fault::CommitIgnoresTerms => ("commit rule", 0),
        Fault::CountedBeforeSync => ("healing", 0),
        Fault::ReadsUnconfirmed => ("reads and writes are linearizable", 156),
        Fault::ReplacedEntriesStay => ("nothing stops", 419),
        Fault::AppendsMerged => ("log matching", 0),
        Fault::CutPastApplied => ("state machine agreement", 17),
        Fault::AppliedNotWritten => ("state machine agreement", 0),
        Fault::SnapshotWithoutIndex => ("log matching", 0),
        Fault::SnapshotOverNewerLog => ("committed entries stay", 2_080),
        Fault::SnapshotKeepsOldRows => ("state machine agreement", 1),
        Fault::SnapshotWithoutReplicas => ("state machine agreement", 10),
        Fault::NumbersUsedAgain => ("healing", 0),
        Fault::LearnersVote => ("leader completeness", 65),
        Fault::StaleSplitAccepted => ("stale steps do nothing", 3),
        Fault::StaleCommandsAccepted => ("nothing stops", 1),
        Fault::SplitLosesKey => ("one range per key", 0),
        Fault::ChangeUndoesSplit => ("one range per key", 33),
        Fault::OverlapsAccepted => ("one range per key", 0),
        Fault::OldVotersForgotten => ("nothing stops", 0),
        Fault::FollowersSleepOn => ("healing", 25),
        Fault::SleepsBehind => ("sleepers have everything", 7),
        Fault::RepeatsApplied => ("commands keep their order", 0),
        Fault::GapsIgnored => ("answers are true", 0),
        Fault::StreamsNotWritten => ("state machine agreement", 0),
        Fault::SnapshotWithoutStreams => ("state machine agreement", 0),
        Fault::DoubtForgotten => ("answers are true", 0),
        Fault::MessagesTakenAgain => ("queues have each message as often as its QoS allows", 0),
        Fault::OlderMessagesWin => ("a topic has its last message", 5),
        Fault::RemovalsForgotten => ("routes are found until they are removed", 1),
        Fault::DeferredRowsUnread => ("reads and writes are linearizable", 0),
        Fault::DeferredRowsCounted => ("state machine agreement", 0),
        Fault::SnapshotWithoutDeferredRows => ("state machine agreement", 45),
        _ => panic!("the simulation of ranges has no rule for {fault:?}"),
    }
}

/// The seeds that may find a fault, from `first` on, or from the one that is known to find it.
pub fn seeds_for(fault: Fault, first: Option<u64>) -> impl Iterator<Item = u64> {
    let (_, known) = finder(fault);
    // Only with mixed logs can entries overtake a snapshot.
    let has_mixed_logs = |seed| Plan::from_seed(seed).logs == Logs::Mixed;
    (first.unwrap_or(known)..)
        .filter(move |seed| fault != Fault::SnapshotOverNewerLog || has_mixed_logs(*seed))
}

/// Runs seeds with a fault planted, until one of them breaks the fault's rule.
pub fn find(fault: Fault, seeds: impl Iterator<Item = u64>) -> Option<Violation> {
    let needs_publisher = Fault::OF_STREAMS.contains(&fault);
    let run = if needs_publisher { run_publisher } else { run };
    bifrust_planted::plant(fault);
    let (rule, _) = finder(fault);
    let mut violations = seeds.filter_map(|seed| run(seed).err());
    let found = violations.find(|it| is_by_rule(fault, rule, it.seed, it.name));
    bifrust_planted::remove();
    found
}
