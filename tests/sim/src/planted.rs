//! The rule and the seed that find each planted fault.

use bifrust_planted::membership::Fault;

use crate::run;

/// The rule of `check.rs` that has to find the fault, and a seed in which it does. A change of the product or the
/// simulator can outdate the seed, which only makes the search longer. The command `planted` prints new ones.
fn finder(fault: Fault) -> (&'static str, u64) {
    match fault {
        Fault::DeafAndSure => ("failures have a reason", 21),
        Fault::DepartureForgotten => ("failures have a reason", 8),
        Fault::EveryNodeForms => ("nodes see each other", 0),
        Fault::FloorNotRaised => ("rows are of one moment", 605),
        Fault::FullDeltaMerged => ("rows are of one moment", 213),
        Fault::GapIgnored => ("rows are of one moment", 2),
        Fault::HearsayBelieved => ("failures have a reason", 165),
        Fault::NoAntiEntropy => ("rows arrive", 0),
        Fault::RefutationIgnored => ("failures have a reason", 1),
        Fault::RowsOfAnyStart => ("rows are of one moment", 2),
        Fault::TombstoneForgotten => ("rows are of one moment", 0),
    }
}

/// The seeds from the one that is known to find the fault.
pub fn seeds_for(fault: Fault) -> impl Iterator<Item = u64> {
    finder(fault).1..
}

/// Runs seeds with a fault planted, and returns the first one that breaks the fault's rule.
pub fn find(fault: Fault, mut seeds: impl Iterator<Item = u64>) -> Option<u64> {
    let (rule, _) = finder(fault);
    bifrust_planted::plant(fault);
    let found = seeds.find(|seed| {
        let broken = match std::panic::catch_unwind(|| run(*seed)) {
            Ok(result) => result.err().map(|violation| violation.name),
            Err(_) => Some("nothing panics"),
        };
        broken.is_some_and(|broken| is_by_rule(fault, rule, *seed, broken))
    });
    bifrust_planted::remove();
    found
}

/// Whether the rule that a seed has broken is the one that has to find the fault. Any other rule is printed, because it
/// may show a fault of its check or of the product.
pub fn is_by_rule(fault: impl std::fmt::Debug, rule: &str, seed: u64, broken: &str) -> bool {
    if broken != rule {
        eprintln!("{fault:?}: seed {seed} breaks \"{broken}\" instead of \"{rule}\"");
    }
    broken == rule
}
