//! Short plans, each of which scripts one case.

use std::time::Duration;

use bifrust_sim_kv::{Fault, Kind, Planned};
use bifrust_sim_services::{Plan, Summary, goes_back, plan, run_plan};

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

/// Runs a seed of eight nodes, of which only the last two serve clients. The third node stores nothing, and is frozen for 5 s,
/// long after the lease that every node takes at its start.
fn beside_frozen_node(seed: u64) -> Summary {
    let (frozen, second) = (2, Duration::from_secs(1));
    let mut roles = plan(seed).roles;
    roles[frozen].clear();
    let plan = Plan {
        services: vec![Kind::Registry, Kind::Dist, Kind::Inbox, Kind::Retain],
        roles,
        faults: vec![Planned {
            from: 10 * second,
            until: 15 * second,
            fault: Fault::Pause(frozen),
        }],
        quiet: 14 * second,
        ..Plan::calm(8, 20 * second + second / 2)
    };
    let (result, _) = run_plan(plan, seed);
    result.unwrap_or_else(|violation| panic!("{violation}"))
}

#[test]
fn a_frozen_node_without_clients_or_data_of_the_tenant_delays_no_suback() {
    // With this remainder, nodes soon give up unused leases, and no clock is wrong.
    let fits = |seed: &u64| seed % 6 == 4 && plan(*seed).nodes == 8 && !goes_back(*seed);
    let summaries = (10_000..).filter(fits).take(2).map(beside_frozen_node);
    let counts: Vec<_> = summaries.map(|it| (it.subacks, it.slow_subacks)).collect();
    let is_quick = |&(all, slow): &(u64, u64)| all > 10 && slow == 0;
    assert!(counts.iter().all(is_quick), "all and slow: {counts:?}");
}
