//! The seeds that run in every test.

use std::ops::Range;
use std::process::Command;

use bifrust_sim::seeds::Seen as _;
use bifrust_sim_services::{Histogram, Summary, run};

fn passed(seed: u64) -> Summary {
    run(seed).unwrap_or_else(|violation| panic!("{violation}"))
}

fn find_nothing(seeds: Range<u64>) {
    let mut seen = Histogram::default();
    seeds.for_each(|seed| seen.add(&passed(seed)));
    assert!(seen.is_telling(), "{seen}");
}

#[test]
fn a_seed_gives_the_same_bytes_each_time() {
    assert_eq!(passed(1), passed(1));
}

#[test]
fn a_seed_gives_the_same_bytes_in_another_process() {
    let mut replay = Command::new(env!("CARGO_BIN_EXE_bifrust-sim-services"));
    let output = replay.args(["replay", "6"]).output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    let expected = format!("nothing found; {:?}", passed(6));
    assert_eq!(printed.lines().last(), Some(&*expected));
}

/// With the next two tests, these have each kind of rare case.
#[test]
fn the_seeds_0_to_7_find_nothing() {
    find_nothing(0..8);
}

#[test]
fn the_seeds_8_to_15_find_nothing() {
    find_nothing(8..16);
}

#[test]
fn a_seed_in_which_an_operator_changes_stored_sessions_finds_nothing() {
    let seen = passed(83);
    let changes = [
        seen.added_subscriptions,
        seen.removed_subscriptions,
        seen.ended_sessions,
        seen.late_changes,
    ];
    assert!(!changes.contains(&0), "{seen:?}");
}

/// A QoS 0 message passes through the range of a session that is connecting, and the next one goes directly.
#[test]
fn a_seed_in_which_qos_0_messages_take_two_ways_finds_nothing() {
    passed(1_798_562_203);
}

/// A transient member waits 6 s for SUBACK, and its node loses power 141 ms after the member's queue has begun to move.
#[test]
fn a_seed_in_which_messages_of_a_group_end_with_the_node_of_a_stalled_member_finds_nothing() {
    passed(649);
}
