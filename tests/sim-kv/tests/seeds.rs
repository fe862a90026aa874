//! A few seeds with a short plan, which an unoptimised build runs in seconds. `tests/sim-long` has the whole plans.

use bifrust_sim_kv::{Plan, World};

#[test]
fn the_crash_of_any_node_breaks_nothing() {
    for seed in 0..3 {
        let result = World::new(Plan::short(seed), seed).run();
        let report = result.unwrap_or_else(|violation| panic!("{violation}"));
        assert!(report.writes > 0 && report.crashes > 0, "{report:?}");
        assert!(report.entries_read_back > 0, "{report:?}");
    }
}
