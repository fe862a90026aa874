//! What must hold, and the planted faults that the simulation must find.

use std::time::Duration;

use super::schedule::ms;
use super::seeds::{Counts, run_all};
use super::world::{NODES, Plan, World};
use crate::Terms;

const PLAN: Plan = Plan {
    faults_end: ms(25_000),
    writes_end: ms(34_000),
    end: ms(45_000),
    kill: None,
};

/// Nodes are removed sooner than by default, so that it happens often.
fn terms() -> Terms {
    Terms {
        grace: ms(4_000),
        ..Terms::default()
    }
}

fn run(seed: u64, terms: Terms) -> Result<Counts, String> {
    Ok(World::new(seed, terms, PLAN).run()?.counts)
}

#[test]
fn no_node_publishes_without_an_answered_change() {
    let expected = [
        "answers",
        "crashes",
        "drops",
        "elections",
        "pauses",
        "publishes",
        "publishes without a lease",
        "splits",
    ];
    let test = "no_node_publishes_without_an_answered_change";
    run_all(test, &expected, |seed| run(seed, terms()));
}

/// The longest time until a change was answered after one node was killed, without other faults.
fn longest_wait(seed: u64, node: usize) -> Duration {
    let plan = Plan {
        faults_end: ms(0),
        writes_end: ms(20_000),
        end: ms(30_000),
        kill: Some((ms(10_000), node)),
    };
    let world = World::new(seed, Terms::default(), plan).run().unwrap();
    let waits = world.writes.iter().filter_map(|write| write.answered_after);
    waits.max().unwrap()
}

#[test]
fn a_dead_node_delays_changes_by_one_lease() {
    // A slow clock of the leader makes it 3.3 s.
    let waits = (0..20).map(|seed| longest_wait(seed, NODES - 1));
    let longest = waits.max().unwrap();
    assert!((ms(2_000)..ms(3_600)).contains(&longest), "{longest:?}");
}

#[test]
fn a_dead_leader_delays_changes_by_an_election_and_one_lease() {
    let waits = (0..20).map(|seed| longest_wait(seed, usize::try_from(seed).unwrap() % 3));
    let longest = waits.max().unwrap();
    assert!((ms(3_000)..ms(6_000)).contains(&longest), "{longest:?}");
}

#[test]
fn the_same_seed_gives_the_same_events() {
    assert_eq!(run(7, terms()), run(7, terms()));
}

bifrust_planted::with_faults! {
    /// A fault that the simulation does not find could be in the code unnoticed.
    #[test]
    fn planted_faults_are_found() {
        use bifrust_planted::lease::Fault;
        for fault in Fault::ALL {
            bifrust_planted::plant(fault);
            // The search begins at a seed that is known to show the fault, to save time.
            let first = match fault {
                Fault::DriftIgnored => 104,
                Fault::CountedFromGrant => 18,
                Fault::LeadershipUnconfirmed => 205,
                Fault::GrantedBehind => 3,
                Fault::KeptTooFarBehind => 5,
                Fault::ClockReadBeforeSocket => 71,
                _ => 0,
            };
            // Words in the error of the check that has to find the fault.
            let check = match fault {
                Fault::RemovedWithLease => "has removed the node from the roster",
                _ => "has already acknowledged version",
            };
            let is_found = |seed: &u64| run(*seed, terms()).is_err_and(|error| error.contains(check));
            let found = (first..3_000).chain(0..first).find(is_found);
            println!("{fault:?}: seed {found:?}");
            assert!(found.is_some(), "{fault:?} was not found");
        }
    }
}
