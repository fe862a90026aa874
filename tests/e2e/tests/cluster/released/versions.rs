//! When the folder of an earlier release takes a new cluster version, and when it stays as it is.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use bifrust_e2e::Broker;
use bifrust_e2e::broker::{Builder, START_WITHIN, run_cli};
use bifrust_e2e::nodes::{KEY, config, free_address, restart_all, status};
use bifrust_versions::{CURRENT, OLDEST};

use super::contents::{check_queues, cluster_builders};
use super::{builder, unpacked};
use crate::version::{OlderNode, backup_format, backup_formats, fail_to_start, manifest};

/// The advice of a node that refuses to share data with an older cluster.
const OLDER_CLUSTER: &str = "Stop all nodes, and start them with this program";

/// Two of three nodes would be a majority, but the third one still runs release 0.4.0.
#[test]
fn nodes_refuse_a_running_cluster_before_version_7_and_leave_their_folders_as_they_are() {
    let release = unpacked("released-0.4.0.tar.xz", 1);
    let key = fs::read_to_string(release.path().join("cluster.key")).expect("the key");
    let (builders, addresses) = cluster_builders(release.path(), || builder(&release));
    let [first, second, _] = builders.map(Builder::prepare);
    let before = manifest(&first);
    let cluster = before["cluster_id"].as_str().expect("an id").parse().ok();
    let mut old = OlderNode::new(OLDEST - 1, addresses[2], key.trim(), cluster, Vec::new());
    let empty = config(free_address(), &addresses[2..], None, key.trim());
    let mut nodes = [first, second, Broker::builder().config(empty).prepare()];

    let have_ended = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !have_ended.load(Ordering::Relaxed) {
                old.step();
            }
        });
        nodes.iter_mut().for_each(Broker::begin_restart);
        let ends = nodes.each_mut().map(|node| node.wait_end(START_WITHIN));
        have_ended.store(true, Ordering::Relaxed);
        assert_eq!(ends.map(|it| it.code()), [Some(1); 3]);
    });
    for (node, format) in nodes.iter().zip([5, 5, 1]) {
        let log = node.log();
        assert!(log.contains(OLDER_CLUSTER), "{log}");
        assert!(
            log.contains(&format!("a8edb4e at {}", addresses[2])),
            "{log}"
        );
        assert_eq!(manifest(node)["format_version"], format);
    }

    // All nodes are stopped now.
    drop(old);
    restart_all(&mut nodes[..2]);
    assert_eq!(status(&nodes[0])["version"], OLDEST);
    check_queues(&nodes[0]);
}

#[test]
fn a_single_node_and_its_backups_take_the_new_format_once_it_has_started() {
    let succeed = |args: &[&str]| {
        let output = run_cli(args, "");
        assert_eq!(output.code, 0, "{output:?}");
    };
    let release = unpacked("released-0.3.0.tar.xz", 1);
    let [data, file] =
        ["single", "stopped.backup"].map(|name| release.path().join(name).display().to_string());
    let builder = Broker::builder().data(&data).nodes(1);
    let mut node = builder.clone().prepare();
    let assert_formats = |node: &Broker, folder: u64, backup: u8| {
        succeed(&["backup", "--data", &data, "--to", &file]);
        assert_eq!(manifest(node)["format_version"], folder);
        assert_eq!(backup_format(&file), backup);
        let copy = Broker::builder().nodes(1).prepare();
        let target = copy.data().display().to_string();
        succeed(&["restore", "--from", &file, "--data", &target]);
        // No earlier release may open a restored folder, because it would open the users without rules.
        assert_eq!(manifest(&copy)["format_version"], 10);
    };
    assert_formats(&node, 1, 1);
    // A start sends commands of version 7, which the previous release reads too.
    fail_to_start(builder);
    assert_formats(&node, 8, 4);

    node.restart();
    assert_eq!(backup_formats(&node, "red"), [7, 7]);
    node.kill();
    assert_formats(&node, 10, 7);

    // The cluster of such a node has its version from the start.
    let address = free_address();
    let cluster = config(address, &[], Some(1), KEY);
    let first = Broker::builder()
        .data(&data)
        .config(cluster)
        .nodes(1)
        .start();
    assert_eq!(status(&first)["version"], CURRENT);
    assert_eq!(manifest(&first)["format_version"], 9);
}
