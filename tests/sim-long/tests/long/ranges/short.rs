//! Short plans, each of which scripts one case.

use bifrust_sim_kv::{Fault, Plan, World};

#[test]
fn the_crash_of_any_node_breaks_nothing() {
    for seed in 0..3 {
        let result = World::new(Plan::short(seed), seed).run();
        let report = result.unwrap_or_else(|violation| panic!("{violation}"));
        assert!(report.writes > 0 && report.crashes > 0, "{report:?}");
    }
}

#[test]
fn a_node_that_was_off_catches_up_from_the_disks_of_the_others() {
    let mut plan = Plan::short(0);
    (plan.faults[0].fault, plan.faults[0].until) = (Fault::Off(0), plan.calm);
    let result = World::new(plan, 0).run();
    let report = result.unwrap_or_else(|violation| panic!("{violation}"));
    assert!(report.entries_read_back > 0, "{report:?}");
    assert_eq!(report.snapshots, 0);
}
