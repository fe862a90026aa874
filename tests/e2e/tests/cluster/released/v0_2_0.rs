//! The data folders and backups of release 0.2.0 open whole. Its nodes were killed while they served clients.
//!
//! With that program in `BIFRUST_FIRST_BIN`, the test of the cluster's folders is an upgrade under load, node by node.

use std::path::Path;

use bifrust_e2e::broker::{Builder, START_WITHIN, run_cli};
use bifrust_e2e::nodes::{
    check_replicas, restart_all, status, wait_for_all, wait_for_voters, wait_formed,
};
use bifrust_e2e::{Api, Broker, Connect};
use tempfile::TempDir;

use super::contents::{self, check_queues, resume, start_cluster};
use super::load::Load;
use crate::released::unpacked;

/// The CONNACK code for a banned client.
const BANNED: u8 = 0x8A;

fn release() -> TempDir {
    unpacked("released-0.2.0.tar.xz", 1)
}

fn builder(release: &TempDir) -> Builder {
    let key_file = release.path().join("tenants.key");
    crate::released::builder(release)
        .env("BIFRUST__SELF_SERVICE__ENABLED", "true")
        .env(
            "BIFRUST__SELF_SERVICE__KEY_FILE",
            key_file.display().to_string(),
        )
}

/// Checks the objects of the tenant `acme`, and its session with limits and with messages that have origins.
fn check_acme(node: &Broker) {
    let api = Api::of(node);
    for kind in ["hosts", "authorities", "sinks"] {
        let objects = api.list(&format!("/v1/tenants/acme/{kind}"));
        assert!(
            objects.len() == 1 && objects[0]["problem"].is_null(),
            "{objects:?}"
        );
    }
    assert_eq!(node.refuse(&Connect::v5("stolen").user("acme/a")), BANNED);
    let archive = api.get("/v1/tenants/acme/clients/archive").ok();
    assert_eq!(archive["limits"]["queued_messages"], 500);
    assert_eq!(archive["limits"]["refuse_publishers"], true);
    let mut archive = resume(node, "acme", "archive");
    for number in 1..=20 {
        let message = archive.receive();
        assert_eq!(message.text(), number.to_string());
        let origin = message.properties.user();
        assert!(
            origin.iter().any(|(_, value)| value == "thermometer"),
            "{origin:?}"
        );
    }
}

fn check_all(nodes: &[Broker], registry: &Path) {
    contents::check_all(nodes, registry);
    check_acme(&nodes[0]);
}

fn assert_replicas_equal(node: &Broker) {
    wait_for_voters(node);
    let checked = check_replicas(node);
    assert_eq!(checked.code, 0, "{checked:?}");
}

#[test]
fn the_folder_of_a_single_node_opens_whole() {
    let release = release();
    let node = builder(&release)
        .data(release.path().join("single"))
        .nodes(1);
    check_all(
        &[node.start()],
        &release.path().join("single-registry.toml"),
    );
}

#[test]
fn the_folders_of_a_cluster_open_whole_and_reach_version_5() {
    let release = release();
    let mut nodes = start_cluster(release.path(), || builder(&release));
    let load = Load::start(&nodes);
    for number in (0..nodes.len()).filter(|_| std::env::var_os("BIFRUST_FIRST_BIN").is_some()) {
        load.wait_for_progress();
        assert_replicas_equal(&nodes[number]);
        check_queues(&nodes[number]);
        assert!(nodes.iter().all(|node| status(node)["version"] == 4));
        load.set_address(number, None);
        nodes[number].terminate();
        restart_all(&mut nodes[number..=number]);
        load.set_address(number, Some(nodes[number].tcp()));
        wait_formed(&nodes.each_ref());
    }
    wait_for_all(&nodes.each_ref(), START_WITHIN, "version 5", |it| {
        it["version"] == 5
    });
    load.wait_for_progress();
    assert_replicas_equal(&nodes[0]);
    load.check_arrivals(&nodes);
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

#[test]
fn both_backups_of_one_tenant_are_restored_whole() {
    let release = release();
    for name in ["single", "cluster"] {
        let node = builder(&release)
            .data(release.path().join(format!("{name}-new")))
            .nodes(1)
            .start();
        let backup = release.path().join(format!("{name}-acme.backup"));
        let backup = backup.display().to_string();
        let restored = Api::of(&node).cli(
            &["restore", "--from", &backup, "--tenant", "acme", "--all"],
            "",
        );
        assert!(
            restored.code == 0 && !restored.stderr.contains("warning"),
            "{restored:?}"
        );
        check_acme(&node);
    }
}
