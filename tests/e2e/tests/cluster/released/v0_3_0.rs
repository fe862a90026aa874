//! The data folders and backups of release 0.3.0 open whole, with a role, an imported user and a shared payload.

use std::fs;

use bifrust_e2e::{Api, Broker, Connect, Publish};
use serde_json::json;

use super::contents::resume;
use super::release::Release;

const NOT_AUTHORIZED: u8 = 0x87;

fn release() -> Release {
    Release::unpack("0.3.0", check_additions)
}

pub(super) fn check_additions(release: &Release, node: &Broker) {
    let api = Api::of(node);
    let user = api.get("/v1/tenants/acme/users/pump").ok();
    assert_eq!(user["roles"], json!(["sensors"]));
    let role = api.get("/v1/tenants/acme/roles/sensors").ok().to_string();
    assert!(role.contains("deny publish firmware/#"), "{role}");
    let firmware = fs::read_to_string(release.path("firmware.txt")).expect("the payload");
    for number in 1..=5 {
        let received = resume(node, "acme", &format!("update-{number}")).receive();
        assert!(
            received.text() == firmware.trim_end(),
            "update-{number}: {} bytes",
            received.payload.len()
        );
    }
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
fn the_imported_user_logs_in_with_the_rights_of_its_role() {
    let release = release();
    let node = release.single("single").strict().start();
    let pump = |password: &str| Connect::v5("p1").user("acme/pump").password(password);
    node.refuse(&pump("wrong"));
    let mut client = node.connect(&pump("s3cret"));
    let mut publish = |topic: &str| client.publish(&Publish::new(topic, "x").qos(1));
    assert!(publish("devices/p1/up") < 0x80);
    assert_eq!(publish("firmware/new"), NOT_AUTHORIZED);
}
