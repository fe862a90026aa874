//! A few seeds with a short plan, which an unoptimised build runs in seconds. `tests/sim-long` has the whole plans.

use std::time::Duration;

use bifrust_sim_kv::Kind;
use bifrust_sim_services::{Plan, Summary, run_plan};

fn passed(seed: u64) -> Summary {
    let mut plan = Plan {
        services: vec![Kind::Registry, Kind::Dist, Kind::Inbox, Kind::Retain],
        ..Plan::short(seed)
    };
    // A request may take until the end of the short plan. The replicas must store its rows before they are compared.
    // Timers of the services send commands at whole seconds, which followers apply a moment after their leader.
    plan.end += Duration::from_millis(2_500);
    let (result, _) = run_plan(plan, seed);
    let summary = result.unwrap_or_else(|violation| panic!("{violation}"));
    assert!(summary.deliveries > 0 && summary.crashes > 0, "{summary:?}");
    summary
}

#[test]
fn a_crash_breaks_no_guarantee_of_plain_subscriptions() {
    passed(0);
}

#[test]
fn a_crash_breaks_no_guarantee_of_shared_subscriptions() {
    let summary = passed(1);
    assert!(summary.shared > 0, "{summary:?}");
}

#[test]
fn raising_the_cluster_version_between_deliveries_breaks_no_guarantee() {
    let summary = passed(17);
    let before = summary.deliveries_before_upgrade.expect("an upgrade");
    assert!(0 < before && before < summary.deliveries, "{summary:?}");
}
