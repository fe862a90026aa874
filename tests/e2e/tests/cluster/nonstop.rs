//! Nodes fail and return while clients on all nodes keep publishing and subscribing: nothing is lost, doubled or out of
//! order, and clients do not wait long.
//!
//! `BIFRUST_NODE_KILLS` sets the number of faults, one every 15 s. Only with it do the limits for waits apply, because
//! other tests share the processor otherwise.

use std::env::var_os;
use std::time::Duration;

use bifrust_e2e::chaos::nonstop::{Report, run};
use bifrust_e2e::chaos::{Loss, Plan};

/// Runs the faults. This percentage of the waits for publishes and for subscribes may take these numbers of seconds.
fn fail(killed: usize, loss: Loss, percent: usize, seconds: [u64; 2]) -> Report {
    let mut plan = Plan::of_cluster(killed, loss, 1);
    if loss == Loss::Drained {
        plan.env
            .push(("BIFRUST__LISTEN__ADVERTISE".into(), "127.0.0.1".into()));
    }
    if var_os("BIFRUST_FIRST_BIN").is_some() {
        plan.rounds = plan.rounds.max(plan.nodes as u32);
    }
    let report = run(&plan);
    println!("{loss:?}, {killed} of 3 nodes, {} times:", plan.rounds);
    report.assert_no_loss();
    if is_timed() {
        assert!(report.publishes.percentile(percent) <= Duration::from_secs(seconds[0]));
        assert!(report.subscribes.percentile(percent) <= Duration::from_secs(seconds[1]));
    }
    report
}

fn is_timed() -> bool {
    var_os("BIFRUST_NODE_KILLS").is_some()
}

#[test]
fn one_node_is_killed() {
    fail(1, Loss::Process, 99, [5, 8]);
}

#[test]
fn one_node_stands_still() {
    fail(1, Loss::Nothing, 99, [5, 8]);
}

#[test]
fn one_node_is_cut_off() {
    fail(1, Loss::Connection, 99, [5, 8]);
}

#[test]
fn the_majority_returns_after_a_three_way_partition() {
    fail(3, Loss::Connection, 100, [30, 30]);
}

/// With `BIFRUST_FIRST_BIN`, the first three restarts are an upgrade.
#[test]
fn a_rolling_restart_redirects_clients() {
    let report = fail(1, Loss::Drained, 100, [3, 3]);
    assert!(report.redirected > 0);
    if is_timed() {
        assert!(report.deliveries.percentile(100) <= Duration::from_secs(3));
        assert_eq!(report.closed, 0);
    }
}

mod full {
    use super::*;

    /// Here and in the next two tests, waits count from the end of the fault.
    #[test]
    fn the_majority_returns_after_two_nodes_were_killed() {
        fail(2, Loss::Process, 100, [30, 30]);
    }

    #[test]
    fn the_majority_returns_after_all_nodes_were_killed() {
        fail(3, Loss::Process, 100, [30, 30]);
    }
}
