//! The data folders and backups of the release a8edb4e open whole. Its nodes were killed while they served clients.

use std::path::Path;

use bifrust_e2e::broker::run_cli;
use bifrust_e2e::nodes::{check_replicas, restart_all, wait_for_voters, wait_formed};
use bifrust_e2e::{Api, Broker, Connect};
use tempfile::TempDir;

use super::contents::{
    self, check_messages, check_queues, start_cluster, start_cluster_with_late_node,
};
use super::release::assert_replicas_equal;
use crate::released::{builder, unpacked};

/// The CONNACK code for the clients of a suspended tenant.
const BANNED: u8 = 0x8A;

fn release() -> TempDir {
    unpacked("released-a8edb4e.tar.xz", 1)
}

fn check_all(nodes: &[Broker], registry: &Path) {
    for node in nodes {
        assert_eq!(node.refuse(&Connect::v5("c").user("paused/a")), BANNED);
    }
    contents::check_all(nodes, registry);
}

/// The log of this folder has commands whose rows are not stored: those of the tenant `busy`.
#[test]
fn the_folder_of_a_single_node_opens_whole() {
    let release = release();
    let node = builder(&release)
        .data(release.path().join("single"))
        .nodes(1)
        .start();
    assert_eq!(
        Api::of(&node).list("/v1/tenants/busy/subscriptions").len(),
        5
    );
    check_all(&[node], &release.path().join("single-registry.toml"));
}

#[test]
fn the_folders_of_a_cluster_open_whole_and_restart_one_by_one() {
    let release = release();
    let mut nodes = start_cluster(release.path(), || builder(&release));
    for number in 0..nodes.len() {
        wait_for_voters(&nodes[number]);
        check_queues(&nodes[number]);
        nodes[number].terminate();
        restart_all(&mut nodes[number..=number]);
        wait_formed(&nodes.each_ref());
    }
    wait_for_voters(&nodes[0]);
    check_all(&nodes, &release.path().join("cluster-registry.toml"));
    let checked = check_replicas(&nodes[0]);
    assert_eq!(checked.code, 0, "{checked:?}");
}

#[test]
fn a_node_that_returns_late_follows_the_others() {
    let release = release();
    let nodes = start_cluster_with_late_node(release.path(), || builder(&release));
    check_all(&nodes, &release.path().join("cluster-registry.toml"));
    assert_replicas_equal(&nodes[0]);
}

#[test]
fn both_backups_are_restored_whole() {
    let release = release();
    let path = |name: String| release.path().join(name).display().to_string();
    for name in ["single", "cluster"] {
        let (backup, data) = (
            path(format!("{name}.backup")),
            path(format!("{name}-restored")),
        );
        let restored = run_cli(&["restore", "--from", &backup, "--data", &data], "");
        assert_eq!(restored.code, 0, "{restored:?}");
        let node = builder(&release).data(data).nodes(1).start();
        check_all(&[node], path(format!("{name}-registry.toml")).as_ref());
    }
}

/// This kind of restore leaves out the registry and QoS 2 handshakes.
#[test]
fn a_tenant_of_each_backup_is_restored_into_a_running_node() {
    let release = release();
    let nodes = [builder(&release)
        .data(release.path().join("new"))
        .nodes(1)
        .start()];
    for (name, tenant) in [("single.backup", "red"), ("cluster.backup", "blue")] {
        let backup = release.path().join(name).display().to_string();
        let restored =
            Api::of(&nodes[0]).cli(&["restore", "--from", &backup, "--tenant", tenant], "");
        assert_eq!(restored.code, 0, "{restored:?}");
        check_messages(&nodes, tenant);
    }
}
