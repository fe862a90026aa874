//! The data folders and backups of release 0.2.0 open whole.

use super::release::Release;

fn release() -> Release {
    Release::unpack("0.2.0", |_, _| {})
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
