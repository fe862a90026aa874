//! The data folders and backups of the release a8edb4e open whole. Its nodes were killed while they served clients.
//!
//! With that program in `BIFRUST_FIRST_BIN`, the test of the cluster's folders is an upgrade, node by node.

use std::path::Path;
use std::time::UNIX_EPOCH;

use bifrust_e2e::broker::run_cli;
use bifrust_e2e::nodes::{check_replicas, restart_all, status, wait_for_voters, wait_formed};
use bifrust_e2e::{Api, Broker, Connect, Publish};
use bifrust_fault::WallClock;
use tempfile::TempDir;

use super::contents::{self, check_messages, check_queues, start_cluster};
use crate::released::{builder, unpacked};

/// The CONNACK code for the clients of a suspended tenant.
const BANNED: u8 = 0x8A;

/// A few minutes after the nodes were killed, in seconds since 1970.
const KILLED_AT: i64 = 1_798_300_800;

fn release() -> TempDir {
    unpacked("released-a8edb4e.tar.xz", 1)
}

fn check_all(nodes: &[Broker], registry: &Path) {
    for node in nodes {
        assert_eq!(node.refuse(&Connect::v5("c").user("paused/a")), BANNED);
    }
    contents::check_all(nodes, registry);
}

/// An upgraded node stores neither while its cluster has older programs, not even from a backup.
fn check_origins_and_limits_wait(upgraded: &Broker, folder: &Path) {
    let run = |node: &Broker, command: &str| {
        Api::of(node).cli(&command.split(' ').collect::<Vec<_>>(), "")
    };
    let mut source = [Broker::builder().nodes(1).start()];
    source[0].terminate();
    restart_all(&mut source); // With the program under test.
    let [source] = &source;
    let prepare = |command: &str| assert_eq!(run(source, command).code, 0, "{command}");
    let refuse = |command: &str| {
        let output = run(upgraded, command);
        assert!(
            output.code == 1 && output.stderr.contains("upgrade"),
            "{command}: {output:?}"
        );
    };
    prepare("tenant create red --setting MessageOrigin=true");
    for (id, flags, publish) in [
        ("asks", " --origin", None),
        ("limited", " --max-messages 5", None),
        ("queued", "", Some(Publish::new("t", "x"))),
        ("retained", "", Some(Publish::new("u", "x").retain())),
    ] {
        prepare(&format!(
            "client create {id} --tenant red --subscribe t{flags}"
        ));
        if let Some(publish) = publish {
            let mut writer = source.connect(&Connect::v5("writer").user("red/a"));
            assert!(writer.publish(&publish.qos(1)) < 0x80);
        }
        let backup = folder.join(id).display().to_string();
        prepare(&format!("backup --to {backup}"));
        refuse(&format!("restore --from {backup} --tenant red"));
        prepare(&format!("client kick {id} --tenant red --end-session"));
    }
    refuse("tenant set red --setting MessageOrigin=true");
    refuse("client create new --tenant red --max-messages 5");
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
    let clock = WallClock::new(release.path().join("wall")).expect("a C compiler");
    // After days off and without a synchronised clock, a8edb4e resumes before its last stamps, and refuses their sessions.
    if std::env::var_os("BIFRUST_FIRST_BIN").is_some() {
        let now = UNIX_EPOCH.elapsed().expect("a time after 1970").as_secs() as i64;
        clock.set_ahead(KILLED_AT - now).expect("the clock is set");
    }
    let mut nodes = start_cluster(release.path(), || {
        (clock.environment().into_iter())
            .fold(builder(&release), |it, (name, value)| it.env(name, value))
    });
    for number in 0..nodes.len() {
        wait_for_voters(&nodes[number]);
        check_queues(&nodes[number]);
        // An old replica could not apply the log entry of a check.
        if number > 0 && std::env::var_os("BIFRUST_FIRST_BIN").is_some() {
            assert_eq!(status(&nodes[0])["version"], 3);
            let refused = Api::of(&nodes[0]).send("POST", "/v1/cluster/check", b"");
            assert_eq!(refused.status, 409, "{}", refused.text());
        }
        if number == 1 && std::env::var_os("BIFRUST_FIRST_BIN").is_some() {
            check_origins_and_limits_wait(&nodes[0], release.path());
        }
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
