//! The seeds that run in every test.

use std::time::Duration;

use bifrust_sim::seeds::Seen as _;
use bifrust_sim_kv::{Histogram, Plan, Report, Violation, World};

/// Fixed seeds beyond the first hundred: each found a fault under the plan of its time.
const FOUND: [u64; 3] = [226, 827, 10_065];

#[test]
fn a_seed_happens_the_same_way_each_time() {
    for seed in [1, 12, 57] {
        let run = || bifrust_sim_kv::run(seed).unwrap();
        assert_eq!(run(), run());
    }
    let trace = |seed| bifrust_sim_kv::run(seed).unwrap().trace;
    assert_ne!(trace(1), trace(2));
}

#[test]
fn the_even_fixed_seeds_find_nothing() {
    hold((0..100).step_by(2).chain(FOUND));
}

#[test]
fn the_odd_fixed_seeds_find_nothing() {
    hold((1..100).step_by(2));
}

#[test]
fn a_publisher_with_many_commands_under_way_keeps_their_order() {
    hold_with(0..60, bifrust_sim_kv::run_publisher);
}

fn hold(seeds: impl Iterator<Item = u64>) {
    hold_with(seeds, bifrust_sim_kv::run);
}

/// Checks that no property is broken, and that enough events occurred for this to be meaningful.
fn hold_with(seeds: impl Iterator<Item = u64>, run: fn(u64) -> Result<Report, Violation>) {
    let mut seen = Histogram::default();
    for seed in seeds {
        seen.add(&run(seed).unwrap_or_else(|violation| panic!("{violation}")));
    }
    assert!(seen.is_telling(), "{seen}");
}

#[test]
fn a_calm_cluster_keeps_its_leaders() {
    for nodes in 3..=5 {
        let plan = Plan::calm(nodes, Duration::from_secs(40));
        let report = World::new(plan, nodes as u64).run().unwrap();
        assert_eq!((report.leader_changes, report.snapshots), (0, 0));
        assert!(report.writes > 500, "{report:?}");
    }
}
