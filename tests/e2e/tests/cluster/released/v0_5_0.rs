//! The data folders and backups of release 0.5.0 open whole, with a paused group, its history, its messages that were set
//! aside, a queue of large messages and an encrypted backup.

use std::fs;

use bifrust_e2e::broker::run_cli;
use bifrust_e2e::{Api, Broker, Connect};
use serde_json::json;

use super::contents::{self, resume};
use super::release::{Release, check_acme};

/// Its messages 1 to 50 were acknowledged, 51 to 55 are set aside, and 56 to 100 wait.
const GROUP: &str = "$share/careful/tasks/#";

/// Messages in the queue of the session `camera`.
const PICTURES: usize = 200;

pub(super) fn release() -> Release {
    Release::unpack("0.5.0", check_additions)
}

fn check_additions(release: &Release, node: &Broker) {
    super::v0_4_0::check_additions(release, node);
    check_group(node);
    let firmware = fs::read_to_string(release.path("firmware.txt")).expect("the payload");
    let mut camera = resume(node, "acme", "camera");
    for number in 0..PICTURES {
        let is_intact = camera.receive().text() == format!("picture {number} {firmware}");
        assert!(is_intact, "picture {number}");
    }
}

/// Checks the state of the group, and takes all of its messages.
fn check_group(node: &Broker) {
    let api = Api::of(node);
    let group = |command: &str, flags: &[&str]| {
        api.cli_json(&[&["group", command, GROUP, "--tenant", "acme"], flags].concat())
    };
    let shown = group("show", &[]);
    assert_eq!(shown["paused"], true);
    assert_eq!([&shown["waiting"], &shown["set_aside"]], [45, 5]);
    assert_eq!(shown["declaration"]["ack_timeout_seconds"], 300);
    assert_eq!(shown["join_rule"]["users"], json!(["a"]));
    assert_eq!(group("set-aside", &[])[0]["reason"], "refused");

    let mut expected = Vec::from_iter(51..=100);
    // The backup of a single tenant contains no history.
    let has_all_tenants = api.get("/v1/tenants/red").status == 200;
    if has_all_tenants {
        assert_eq!(group("rewind", &["--to", "start", "--yes"])["messages"], 55);
        expected.extend(1..=55);
    }
    assert_eq!(group("requeue", &[])["messages"], 5);

    let mut worker = node.connect(&Connect::v5("careful").user("acme/a"));
    worker.subscribe(GROUP, 1);
    worker.expect_silence();
    group("resume", &[]);
    let texts = worker.receive_texts(expected.len());
    let mut tasks = Vec::from_iter(texts.iter().map(|it| it.parse::<u32>().expect("a number")));
    // The partitions keep no order between them.
    tasks.sort_unstable();
    expected.sort_unstable();
    assert_eq!(tasks, expected);
}

#[test]
fn the_folder_of_a_single_node_opens_whole() {
    release().check_single_node();
}

#[test]
fn the_folders_of_a_cluster_open_whole_and_reach_the_current_version() {
    release().check_cluster();
}

#[test]
fn both_backups_are_restored_whole() {
    release().check_backups();
}

#[test]
fn both_backups_of_one_tenant_are_restored_whole() {
    release().check_tenant_backups();
}

/// This backup was made before the long queues were filled.
#[test]
fn the_encrypted_backup_is_restored_whole() {
    let release = release();
    let [backup, key, data] =
        ["cluster.backup.age", "backup.key", "decrypted"].map(|name| release.path(name));
    let restore = ["restore", "--from", &backup, "--data", &data];
    assert_ne!(run_cli(&restore, "").code, 0, "without the key");
    let restored = run_cli(&[&restore[..], &["--identity", &key]].concat(), "");
    assert_eq!(restored.code, 0, "{restored:?}");

    let nodes = [release.single("decrypted").start()];
    contents::check_all(&nodes, release.path("encrypted-registry.toml").as_ref());
    check_acme(&nodes[0]);
    super::v0_3_0::check_additions(&release, &nodes[0]);
    check_group(&nodes[0]);
}
