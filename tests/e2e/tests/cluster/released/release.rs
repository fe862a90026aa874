//! The data folders and backups of a release from 0.2.0 on, and the checks that they open whole. The nodes were killed
//! while they served clients.

use bifrust_e2e::broker::{Builder, run_cli};
use bifrust_e2e::nodes::{check_replicas, wait_for_voters};
use bifrust_e2e::{Api, Broker, Connect};
use tempfile::TempDir;

use super::contents::{self, resume, start_cluster, start_cluster_with_late_node};
use super::load::{self, Load};
use super::unpacked;
use crate::version::wait_for_current_version;

/// The CONNACK code for a banned client.
const BANNED: u8 = 0x8A;

/// The unpacked data of a release.
pub(super) struct Release {
    pub(super) folder: TempDir,
    /// Checks what the tenant `acme` has beyond the data of 0.2.0.
    check_additions: fn(&Self, &Broker),
}

impl Release {
    pub(super) fn unpack(version: &str, check_additions: fn(&Self, &Broker)) -> Self {
        let folder = unpacked(&format!("released-{version}.tar.xz"), 1);
        Self {
            folder,
            check_additions,
        }
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    pub(super) fn builder(&self) -> Builder {
        super::builder(&self.folder)
            .env("BIFRUST__SELF_SERVICE__ENABLED", "true")
            .env("BIFRUST__SELF_SERVICE__KEY_FILE", self.path("tenants.key"))
    }

    /// A node without a cluster on the folder with this name.
    pub(super) fn single(&self, name: &str) -> Builder {
        self.builder().data(self.path(name)).nodes(1)
    }

    /// Takes all messages. `source` is `single` or `cluster`.
    pub(super) fn check_all(&self, nodes: &[Broker], source: &str) {
        let registry = self.path(&format!("{source}-registry.toml"));
        contents::check_all(nodes, registry.as_ref());
        self.check_tenant(&nodes[0]);
    }

    pub(super) fn check_tenant(&self, node: &Broker) {
        check_acme(node);
        (self.check_additions)(self, node);
    }

    pub(super) fn check_single_node(&self) {
        self.check_all(&[self.single("single").start()], "single");
    }

    pub(super) fn check_cluster(&self) {
        let nodes = start_cluster(self.folder.path(), || self.builder());
        self.check_upgraded(&nodes, vec![Load::start(&nodes, load::TENANTS[0])]);
    }

    pub(super) fn check_cluster_with_late_node(&self) {
        let nodes = start_cluster_with_late_node(self.folder.path(), || self.builder());
        self.check_all(&nodes, "cluster");
        assert_replicas_equal(&nodes[0]);
    }

    /// Checks that a cluster raises its version under load, and then has all old and new messages.
    pub(super) fn check_upgraded(&self, nodes: &[Broker], loads: Vec<Load>) {
        wait_for_current_version(nodes);
        loads.iter().for_each(Load::wait_for_progress);
        assert_replicas_equal(&nodes[0]);
        loads.iter().for_each(Load::stop);
        for load in loads {
            load.check_arrivals(nodes);
        }
        self.check_all(nodes, "cluster");
        assert_replicas_equal(&nodes[0]);
    }

    pub(super) fn check_backups(&self) {
        for source in ["single", "cluster"] {
            let name = format!("{source}-restored");
            let (backup, data) = (self.path(&format!("{source}.backup")), self.path(&name));
            let restored = run_cli(&["restore", "--from", &backup, "--data", &data], "");
            assert_eq!(restored.code, 0, "{restored:?}");
            self.check_all(&[self.single(&name).start()], source);
        }
    }

    pub(super) fn check_tenant_backups(&self) {
        for source in ["single", "cluster"] {
            let node = self.single(&format!("{source}-new")).start();
            let backup = self.path(&format!("{source}-acme.backup"));
            let restored = Api::of(&node).cli(
                &["restore", "--from", &backup, "--tenant", "acme", "--all"],
                "",
            );
            assert!(
                restored.code == 0 && !restored.stderr.contains("warning"),
                "{restored:?}"
            );
            self.check_tenant(&node);
        }
    }
}

/// Checks the objects of the tenant `acme`, and its session with limits and with messages that have origins.
pub(super) fn check_acme(node: &Broker) {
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

pub(super) fn assert_replicas_equal(node: &Broker) {
    wait_for_voters(node);
    let checked = check_replicas(node);
    assert_eq!(checked.code, 0, "{checked:?}");
}
