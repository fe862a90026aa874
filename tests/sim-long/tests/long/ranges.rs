//! The fixed seeds of the simulated ranges.

mod short;

use std::time::Duration;

use bifrust_sim::seeds::Seen as _;
use bifrust_sim_kv::{Histogram, Plan, Report, Violation, World, run, run_publisher};

/// Fixed seeds beyond the first hundred: each found a fault under the plan of its time.
const FOUND: [u64; 3] = [226, 827, 10_065];

/// Checks that no property is broken, and that enough events occurred for this to be meaningful.
fn hold(seeds: impl Iterator<Item = u64>, run: fn(u64) -> Result<Report, Violation>) {
    let mut seen = Histogram::default();
    for seed in seeds {
        seen.add(&run(seed).unwrap_or_else(|violation| panic!("{violation}")));
    }
    assert!(seen.is_telling(), "{seen}");
}

#[test]
fn a_seed_happens_the_same_way_each_time() {
    for seed in [1, 12, 57] {
        assert_eq!(run(seed).unwrap(), run(seed).unwrap());
    }
    assert_ne!(run(1).unwrap().trace, run(2).unwrap().trace);
}

#[test]
fn the_first_20_seeds_find_nothing() {
    hold(0..20, run);
}

#[test]
fn a_publisher_with_many_commands_under_way_keeps_their_order() {
    hold(0..10, run_publisher);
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

mod full {
    use super::*;

    #[test]
    fn the_other_fixed_seeds_find_nothing() {
        hold((20..100).chain(FOUND), run);
    }

    #[test]
    fn a_publisher_keeps_the_order_with_50_more_seeds() {
        hold(10..60, run_publisher);
    }
}
