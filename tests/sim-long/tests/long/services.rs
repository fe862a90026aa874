//! The fixed seeds of the simulated services.

mod short;

use std::env;
use std::ops::Range;
use std::process::Command;

use bifrust_sim::seeds::Seen as _;
use bifrust_sim_services::{
    ConsumerHistogram, FIRST_CONSUMER_SEED, FIRST_FULL_QUEUE_SEED, FIRST_LIFE_SEED,
    FullQueueHistogram, Histogram, LifeHistogram, Summary, goes_back, has_stored_changes, run,
};

/// The tests here run all seeds below this one.
pub(crate) const FIXED_SEEDS: u64 = 52;

fn passed(seed: u64) -> Summary {
    run(seed).unwrap_or_else(|violation| panic!("{violation}"))
}

fn find_nothing(seeds: Range<u64>) {
    let mut seen = Histogram::default();
    let planned = seeds.clone().filter(|seed| goes_back(*seed)).count() as u64;
    let mut rollbacks = 0;
    for summary in seeds.map(passed) {
        rollbacks += summary.rollbacks;
        seen.add(&summary);
    }
    // A seed has no rollback if no range has three voters at that time.
    assert!(4 * rollbacks >= 3 * planned, "{seen}");
    assert!(seen.is_telling(), "{seen}");
}

/// The test runs itself a second time, and that process only prints its summary.
#[test]
fn a_seed_gives_the_same_bytes_in_another_process() {
    const IS_SECOND: &str = "BIFRUST_SECOND_PROCESS";
    let summary = format!("{:?}", passed(6));
    if env::var_os(IS_SECOND).is_some() {
        return println!("{summary}");
    }
    let mut second = Command::new(env::current_exe().unwrap());
    second.args(["in_another_process", "--nocapture"]);
    let printed = second.env(IS_SECOND, "1").output().unwrap().stdout;
    let printed = String::from_utf8(printed).unwrap();
    assert!(printed.contains(&summary), "{summary}\n{printed}");
}

/// Any 16 seeds in a row have each kind of rare case.
#[test]
fn the_first_16_seeds_find_nothing() {
    find_nothing(0..16);
}

/// In the first three, the nodes for sessions are cut off. In the last one, most nodes are switched off.
#[test]
fn seeds_with_roles_find_nothing() {
    let seen = [10_032, 10_036, 10_039, 710_071].map(passed);
    assert!(seen.iter().any(|it| it.has_held_back_will), "{seen:?}");
    assert!(seen.iter().any(|it| it.has_serving_minority), "{seen:?}");
}

/// The node of a group's last persistent member is cut off after the UNSUBACK, and the member resumes elsewhere.
#[test]
fn a_former_member_gets_no_later_message_that_was_lent_to_its_lost_connection() {
    passed(7_100_102);
}

/// A publisher whose node has a slower clock sends a message right after the UNSUBACK of the group's last persistent member.
#[test]
fn a_former_member_gets_no_later_message_with_an_earlier_time() {
    passed(7_100_482);
}

#[test]
fn a_seed_with_a_flapping_network_finds_nothing() {
    assert!(passed(3_000_000_000).has_flapped);
}

#[test]
fn seeds_of_ordinary_life_have_each_scenario_and_find_nothing() {
    let mut seen = LifeHistogram::default();
    (0..6).for_each(|seed| seen.add(&passed(FIRST_LIFE_SEED + seed)));
    assert!(seen.is_telling(), "{seen}");
}

#[test]
fn seeds_of_consumers_have_each_scenario_and_find_nothing() {
    let mut seen = ConsumerHistogram::default();
    // Two have groups that are not declared, and the last three have mistakes.
    for seed in [
        0, 1, 2, 3, 1_000_000, 1_000_001, 2_000_000, 2_000_001, 2_000_002,
    ] {
        seen.add(&passed(FIRST_CONSUMER_SEED + seed));
    }
    assert!(seen.is_telling(), "{seen}");
}

/// The third seed has an upgrade, and the last one a rollback.
#[test]
fn seeds_of_full_queues_have_each_scenario_and_find_nothing() {
    let summaries = [0, 1, 2, 33].map(|seed| passed(FIRST_FULL_QUEUE_SEED + seed));
    let mut seen = FullQueueHistogram::default();
    summaries.iter().for_each(|it| seen.add(it));
    let [.., upgraded, rolled_back] = summaries;
    let has_both = upgraded.deliveries_before_upgrade.is_some() && rolled_back.rollbacks > 0;
    assert!(seen.is_telling() && has_both, "{seen}");
}

mod full {
    use super::*;

    #[test]
    fn a_seed_gives_the_same_bytes_each_time() {
        assert_eq!(passed(1), passed(1));
        assert_eq!(passed(FIRST_LIFE_SEED + 1), passed(FIRST_LIFE_SEED + 1));
        assert_eq!(passed(FIRST_FULL_QUEUE_SEED), passed(FIRST_FULL_QUEUE_SEED));
    }

    #[test]
    fn the_next_16_seeds_find_nothing() {
        find_nothing(16..32);
    }

    #[test]
    fn the_other_fixed_seeds_find_nothing() {
        find_nothing(32..FIXED_SEEDS);
    }

    /// Not each such seed has all kinds of changes, and any change of the product can alter which ones do.
    #[test]
    fn seeds_in_which_an_operator_changes_stored_sessions_find_nothing() {
        let mut changes = [0; 4];
        let mut seeds = (FIXED_SEEDS..)
            .filter(|seed| has_stored_changes(*seed))
            .take(12);
        let has_all = seeds.any(|seed| {
            let seen = passed(seed);
            changes[0] += seen.added_subscriptions;
            changes[1] += seen.removed_subscriptions;
            changes[2] += seen.ended_sessions;
            changes[3] += seen.late_changes;
            !changes.contains(&0)
        });
        assert!(has_all, "{changes:?}");
    }
}
