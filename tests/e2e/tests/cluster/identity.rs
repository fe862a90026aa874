//! Copies and older states of a node's data folder are refused by name, and disturb no other node.

use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use bifrust_e2e::Broker;
use bifrust_e2e::chaos::nonstop::under_traffic;
use bifrust_e2e::nodes::{self, KEY, assert_stores, status, wait_for_voters};

use crate::fitness::{fault_lasts, limit, node};

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.expect("cp").success());
}

/// Starts a node with this folder three times, as a service manager would. Returns its last error.
fn refusal(broker: &Broker, folder: &Path) -> String {
    let config = nodes::config(
        nodes::free_address(),
        &[nodes::address_of(broker)],
        None,
        KEY,
    );
    let runs = [(); 3].map(|()| Broker::builder().data(folder).config(&config).run_to_end());
    assert!(
        runs.iter().all(|(end, _)| end.code() == Some(1)),
        "{runs:?}"
    );
    runs[2].1.clone()
}

/// The other nodes stand still at its start, as if its network came up late.
#[test]
fn an_older_state_is_refused_when_the_first_node_answers() {
    let mut broker = Broker::builder().nodes(3).start();
    wait_for_voters(&broker);
    let old = broker.home().join("old");
    broker.pause(1, |broker| copy(broker.node(1).data(), &old));
    sleep(Duration::from_secs(13));
    broker.kill_nodes(&[1]);
    let seeds = [nodes::address_of(&broker)];
    broker.pause_nodes(&[0, 2]);
    let config = nodes::config(nodes::free_address(), &seeds, None, KEY);
    let (end, error) = std::thread::scope(|scope| {
        let run = scope.spawn(|| Broker::builder().data(&old).config(&config).run_to_end());
        sleep(Duration::from_secs(5));
        broker.continue_nodes(&[0, 2]);
        run.join().expect("it ends")
    });
    assert!(
        end.code() == Some(1) && error.contains("is older"),
        "{error}"
    );
    broker
        .restart_nodes(&[1])
        .expect("its latest folder is accepted");
    wait_for_voters(&broker);
}

#[test]
fn copies_and_older_states_of_a_folder_are_refused() {
    let mut broker = Broker::builder().nodes(3).start();
    wait_for_voters(&broker);
    let (id, address) = (
        status(broker.node(1))["node"].take(),
        nodes::address_of(broker.node(1)),
    );
    let name = id.as_str().expect("an id");
    let [first, second] = ["first", "second"].map(|name| broker.home().join(name));
    broker.pause(1, |broker| copy(broker.node(1).data(), &first));

    let error = refusal(&broker, &first);
    assert!(
        error.contains(&format!("node {name} already runs at {address}")),
        "{error}"
    );
    let seen = status(&broker);
    assert!(
        node(&seen, &id)["incarnation"] == 1 && node(&seen, &id)["state"] == "alive",
        "{seen}"
    );
    (0..3).for_each(|round| assert_stores(&broker, &format!("round {round}")));

    broker.kill_and_restart(1, |_| {});
    broker.pause(1, |broker| copy(broker.node(1).data(), &second));
    // The node writes a mark every 10 s.
    sleep(Duration::from_secs(13));
    broker.kill_nodes(&[1]);
    for folder in [first, second] {
        let error = refusal(&broker, &folder);
        assert!(
            error.contains(&format!("this data folder of node {name} is older")),
            "{error}"
        );
    }
    broker
        .restart_nodes(&[1])
        .expect("its latest folder is accepted");
    wait_for_voters(&broker);
}

#[test]
fn clients_notice_no_start_of_a_copy_or_of_an_older_state() {
    let mut broker = Broker::builder().nodes(3).start();
    wait_for_voters(&broker);
    let [older, clone] = ["older", "clone"].map(|name| broker.home().join(name));
    broker.kill_and_restart(1, |broker| copy(broker.node(1).data(), &older));
    broker.pause(1, |broker| copy(broker.node(1).data(), &clone));
    wait_for_voters(&broker);
    let report = under_traffic(&mut broker, 1, |broker, _| {
        let until = Instant::now() + fault_lasts().unwrap_or(Duration::from_secs(1));
        while Instant::now() < until {
            for folder in [&older, &clone] {
                let error = refusal(broker, folder);
                assert!(
                    error.contains("already runs") || error.contains("is older"),
                    "{error}"
                );
            }
            sleep(Duration::from_secs(1));
        }
    });
    report.assert_exact();
    report.assert_waits(limit(8));
}
