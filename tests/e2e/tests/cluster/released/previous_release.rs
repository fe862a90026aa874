//! Upgrades from the program of the previous release, which `./verify upgrade` builds.

mod billing;
mod declared_groups;
mod groups;
mod rights;

use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use bifrust_e2e::Broker;
use bifrust_e2e::broker::{Builder, Output, START_WITHIN, bifrust, previous_release, run_command};
use bifrust_e2e::nodes::{KEY, config, free_address, restart_all, status, wait_for, wait_formed};
use bifrust_versions::PREVIOUS;

use super::contents::{check_queues, cluster_builders, start_cluster};
use super::load::{self, Load};
use super::long_queue;
use super::release::{Release, assert_replicas_equal};
use super::v0_5_0::release;
use crate::version::{back_up, fail_to_start, manifest};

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

/// Operators do not upgrade their commands at the same moment as the nodes.
fn check_previous_commands(node: &Broker) {
    let shown = run_previous(&["cluster", "status", "--api", &node.api().to_string()]);
    assert!(
        shown.code == 0 && !shown.stdout.contains("data of its own"),
        "{shown:?}"
    );
}

/// Checks a cluster in which a node runs the previous release.
fn check_mixed(nodes: &[Broker], asked: usize, loads: &[Load]) {
    loads.iter().for_each(Load::wait_for_progress);
    assert_replicas_equal(&nodes[asked]);
    check_queues(&nodes[asked]);
    check_previous_commands(&nodes[asked]);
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
    // This is the last restart that the upgrade needs.
    restart_with(new, &mut nodes, 0, &loads);
    release.check_upgraded(&nodes, loads.into());
    long_queue::check(&nodes);
    assert_replicas_equal(&nodes[0]);
    check_previous_commands(&nodes[0]);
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

/// Release 0.5.0 keeps the version of the folders of 0.4.0 while it misses one of their nodes.
#[test]
fn a_node_waits_beside_a_running_cluster_of_version_6_and_can_go_back() {
    let (release, old) = (super::v0_4_0::release(), previous_release());
    let builder = || release.builder().executable(&old);
    let mut nodes = cluster_builders(release.folder.path(), builder)
        .0
        .map(Builder::prepare);
    restart_all(&mut nodes[..2]);
    nodes[1].terminate();
    nodes[1].set_executable(bifrust());
    nodes[1].begin_restart();
    thread::sleep(AGREES_WITHIN);
    wait_for(&nodes[1], START_WITHIN, "the advice", |status| {
        (status["waiting"].as_str()).is_some_and(|it| it.contains("stop all nodes"))
    });
    nodes[1].terminate();

    nodes[1].set_executable(&old);
    nodes[1].restart();
    for node in &nodes[..2] {
        assert_eq!(status(node)["version"], 6);
        assert_eq!(manifest(node)["format_version"], 5);
    }
    check_queues(&nodes[1]);

    // With the last node, the cluster takes version 7, and may have this program.
    nodes[2].set_executable(bifrust());
    nodes[2].restart();
    assert_eq!(status(&nodes[2])["version"], PREVIOUS);
    release.check_all(&nodes, "cluster");
}

#[test]
fn empty_nodes_of_both_releases_form_a_cluster() {
    let previous = previous_release();
    let (old, new) = (previous.as_path(), bifrust());
    for programs in [[old, new, new], [old, old, new]] {
        let addresses = [free_address(), free_address(), free_address()];
        let mut nodes = [0, 1, 2].map(|number| {
            let builder = Broker::builder().executable(programs[number]);
            builder
                .config(config(addresses[number], &addresses, Some(3), KEY))
                .begin()
        });
        for node in &mut nodes {
            node.wait_ready();
            assert_eq!(status(node)["version"], PREVIOUS);
        }
    }
}
