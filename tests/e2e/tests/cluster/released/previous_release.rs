//! Upgrades from the program of the previous release, which `./verify upgrade` builds.

mod groups;

use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use bifrust_e2e::Broker;
use bifrust_e2e::broker::{Output, bifrust, previous_release, run_command};
use bifrust_e2e::nodes::{status, wait_formed};
use bifrust_versions::PREVIOUS;

use super::contents::{check_queues, start_cluster};
use super::load::{self, Load};
use super::long_queue;
use super::release::{Release, assert_replicas_equal};
use super::v0_3_0::release;
use crate::version::{back_up, fail_to_start};

/// Longer than a node waits after its start before it agrees to a version.
const AGREES_WITHIN: Duration = Duration::from_secs(7);

fn run_previous(args: &[&str]) -> Output {
    run_command(Command::new(previous_release()).args(args), "")
}

/// Restores both backups with the previous release: the whole one into the folder `name`, and that of the tenant into
/// a new node, which is returned too.
fn restore_with_previous(
    release: &Release,
    [whole, tenant]: &[String; 2],
    name: &str,
) -> ([Output; 2], Broker) {
    let node = release.single(&format!("{name}-tenant"));
    let node = node.executable(&previous_release()).start();
    let api = node.api().to_string();
    let outputs = [
        run_previous(&["restore", "--from", whole, "--data", &release.path(name)]),
        run_previous(&[
            "restore", "--from", tenant, "--tenant", "acme", "--all", "--api", &api,
        ]),
    ];
    (outputs, node)
}

/// Checks that the previous release refuses the backups and the folder of a node, and that the node still starts.
fn assert_refused(release: &Release, node: &mut Broker) {
    let (outputs, _) = restore_with_previous(release, &back_up(node, "acme"), "refused");
    for output in outputs {
        assert!(
            output.code != 0 && output.stderr.contains("the backup has format version"),
            "{output:?}"
        );
    }
    node.terminate();
    let older = release.builder().data(node.data());
    let (status, log) = older.executable(&previous_release()).run_to_end();
    assert!(
        !status.success() && log.contains("data folder has format version"),
        "{log}"
    );
    node.restart();
}

fn restart_with(program: &Path, nodes: &mut [Broker; 3], number: usize, loads: &[Load]) {
    loads.iter().for_each(|it| it.set_address(number, None));
    nodes[number].terminate();
    nodes[number].set_executable(program);
    nodes[number].restart();
    let address = Some(nodes[number].tcp());
    loads.iter().for_each(|it| it.set_address(number, address));
    wait_formed(&nodes.each_ref());
}

/// Checks a cluster in which a node runs the previous release.
fn check_mixed(nodes: &[Broker], asked: usize, loads: &[Load]) {
    loads.iter().for_each(Load::wait_for_progress);
    assert_replicas_equal(&nodes[asked]);
    check_queues(&nodes[asked]);
    for node in nodes {
        assert_eq!(status(node)["version"], PREVIOUS);
    }
}

#[test]
fn a_cluster_is_upgraded_node_by_node_under_load() {
    let (release, old, new) = (release(), previous_release(), bifrust());
    let mut nodes = start_cluster(release.folder.path(), || release.builder().executable(&old));
    let loads = load::TENANTS.map(|tenant| Load::start(&nodes, tenant));
    long_queue::fill(&nodes[0]);
    check_mixed(&nodes, 0, &loads);
    for number in [0, 1] {
        restart_with(new, &mut nodes, number, &loads);
        check_mixed(&nodes, number, &loads);
    }
    thread::sleep(AGREES_WITHIN);
    check_mixed(&nodes, 2, &loads);
    let backups = back_up(&nodes[1], "acme");

    // A node can go back although the majority was upgraded.
    for (number, program) in [(0, old.as_path()), (2, new)] {
        restart_with(program, &mut nodes, number, &loads);
        check_mixed(&nodes, number, &loads);
    }
    restart_with(new, &mut nodes, 0, &loads);
    release.check_upgraded(&nodes, loads.into());
    long_queue::check(&nodes);
    assert_replicas_equal(&nodes[0]);
    assert_refused(&release, &mut nodes[0]);

    // The previous release restores the backups of the half-upgraded cluster.
    let (outputs, of_tenant) = restore_with_previous(&release, &backups, "mixed");
    assert!(outputs.iter().all(|it| it.code == 0), "{outputs:?}");
    drop(nodes);
    release.check_tenant(&of_tenant);
    let restored = release.single("mixed").executable(&old).start();
    release.check_all(&[restored], "cluster");
}

#[test]
fn a_single_node_can_go_back_until_it_has_started() {
    let (release, old) = (release(), previous_release());
    fail_to_start(release.single("single"));
    let mut node = release.single("single").executable(&old).start();
    check_queues(&node);
    node.kill();
    node.set_executable(bifrust());
    node.restart();
    assert_refused(&release, &mut node);
    release.check_all(&[node], "single");
}
