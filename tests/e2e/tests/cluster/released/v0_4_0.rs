//! The data folders and backups of release 0.4.0 open whole, with a generated secret, an old password, the queue of a
//! declared group and a long queue.

use std::fs;

use bifrust_e2e::{Api, Broker, Connect};

use super::contents::resume;
use super::release::Release;

const GROUP: &str = "$share/workers/orders/#";

/// The group and the session `long` each have the messages from 1 to this number.
const QUEUED: usize = 6_000;

pub(super) fn release() -> Release {
    Release::unpack("0.4.0", check_additions)
}

pub(super) fn check_additions(release: &Release, node: &Broker) {
    super::v0_3_0::check_additions(release, node);
    let api = Api::of(node);
    let device = api.get("/v1/tenants/acme/users/device").ok();
    assert!(device["old_password_until"].is_string(), "{device}");
    let groups = api.list("/v1/tenants/acme/groups");
    let group = groups.iter().find(|it| it["filter"] == GROUP).expect(GROUP);
    assert_eq!(group["declaration"]["partitions"], 2);
    assert_eq!(group["waiting"], QUEUED);

    let expected = Vec::from_iter((1..=QUEUED).map(|number| number.to_string()));
    assert!(resume(node, "acme", "long").receive_texts(QUEUED) == expected);
    let mut worker = node.connect(&Connect::v5("worker").user("acme/a"));
    worker.subscribe(GROUP, 1);
    let mut orders = worker.receive_texts(QUEUED);
    // The partitions keep no order between them.
    orders.sort_by_key(|text| text.parse::<usize>().ok());
    assert!(orders == expected);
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
fn a_node_that_returns_late_follows_the_others() {
    release().check_cluster_with_late_node();
}

#[test]
fn both_backups_are_restored_whole() {
    release().check_backups();
}

#[test]
fn both_backups_of_one_tenant_are_restored_whole() {
    release().check_tenant_backups();
}

#[test]
fn the_user_with_a_generated_secret_logs_in() {
    let release = release();
    let secret = fs::read_to_string(release.path("single-meter.password")).expect("the secret");
    let node = release.single("single").strict().start();
    let meter = |password: &str| Connect::v5("m1").user("acme/meter").password(password);
    node.refuse(&meter("wrong"));
    node.connect(&meter(secret.trim()));
}
