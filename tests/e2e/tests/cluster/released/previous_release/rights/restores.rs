//! The users and CAs without rules of a single node, in its backups and in its upgrade.

use std::fs;
use std::process::Command;

use bifrust_e2e::broker::{bifrust, previous_release, run_cli, run_command};
use bifrust_e2e::{Api, Broker};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::probes::{BOTH, Login, NOTHING, PUBLISH};
use super::{add_authority, add_tenant, add_user, doctor, shared_config, subscribe};
use crate::version::back_up;

/// A single node of this program that has not started yet.
pub(super) fn new_node(config: &str) -> Broker {
    let builder = Broker::builder().strict().executable(bifrust());
    builder.nodes(1).config(config).prepare()
}

/// Restores a whole backup into the folder of a new node, and returns what the command has said.
pub(super) fn restore(node: &Broker, backup: &str, flags: &[&str]) -> String {
    let [config, data] = [node.home().join("bifrust.toml"), node.data().to_owned()]
        .map(|it| it.display().to_string());
    let command = [
        "restore", "--from", backup, "--config", &config, "--data", &data,
    ];
    let output = run_cli(&[&command[..], flags].concat(), "");
    assert_eq!(output.code, 0, "{output:?}");
    output.stderr
}

/// A node of the previous release, and its clients.
struct Old {
    node: Broker,
    config: String,
    open: Login,
    device: Login,
    of_file: Login,
    /// A user without rules in a tenant with a default role.
    member: Login,
    _folder: TempDir,
}

impl Old {
    fn start() -> Self {
        let folder = TempDir::with_prefix("bifrust-rights-").expect("a folder");
        let (config, program) = (shared_config(folder.path()), previous_release());
        let mut node = new_node(&config);
        let mut add = Command::new(&program);
        add.args(["user", "add", "--user", "acme/filed", "--file"]);
        let added = run_command(add.arg(node.home().join("users.toml")), "the password");
        assert_eq!(added.code, 0, "{added:?}");
        node.set_executable(&program);
        node.restart();
        let api = Api::of(&node);
        ["acme", "staff"].iter().for_each(|it| add_tenant(&api, it));
        let default_role = json!({"default": true, "publish": ["t/#"]});
        api.put("/v1/tenants/staff/roles/all", &default_role).ok();
        let open = add_user(&api, "acme/open", json!({}));
        subscribe(&node, &open, "$app/#");
        Self {
            open,
            device: add_authority(&api, "devices", Value::Null),
            of_file: Login::with_password("acme/filed", "the password"),
            member: add_user(&api, "staff/member", json!({})),
            node,
            config,
            _folder: folder,
        }
    }

    /// Checks the user and the CA of the registry.
    fn assert_rights(&self, node: &Broker, is_open: bool) {
        for login in [&self.open, &self.device] {
            assert_eq!(
                login.first_rights_at(node),
                if is_open { BOTH } else { NOTHING }
            );
        }
        assert_eq!(self.open.may_subscribe(node, "$app/+"), is_open);
    }
}

fn assert_listed(said: &str, names: &[&str], is_open: bool) {
    let outcome = if is_open {
        "gets the rules for all topics"
    } else {
        "may use no topic"
    };
    for name in names {
        let line = format!("{name} has no rules in the backup, and {outcome}\n");
        assert!(said.contains(&line), "{line}{said}");
    }
    assert_eq!(
        said.matches("has no rules in the backup").count(),
        names.len(),
        "{said}"
    );
}

#[test]
fn a_restore_opens_users_and_cas_without_rules_only_with_a_flag() {
    let old = Old::start();
    let [whole, of_tenant] = back_up(&old.node, "acme");
    let names = [
        "user acme/open",
        "authority acme/devices",
        "user acme/filed of the users file",
    ];
    for (flags, is_open) in [(&[][..], false), (&["--all-topics"][..], true)] {
        let mut node = new_node(&old.config);
        assert_listed(&restore(&node, &whole, flags), &names, is_open);
        node.restart();
        old.assert_rights(&node, is_open);
        assert_eq!(
            old.of_file.first_rights_at(&node),
            if is_open { BOTH } else { NOTHING }
        );
        assert_eq!(old.member.first_rights_at(&node), PUBLISH);

        let mut node = new_node(&old.config);
        node.restart();
        let command = ["restore", "--from", &of_tenant, "--tenant", "acme", "--all"];
        let output = Api::of(&node).cli(&[&command[..], flags].concat(), "");
        assert_eq!(output.code, 0, "{output:?}");
        assert_listed(&output.stderr, &names[..2], is_open);
        old.assert_rights(&node, is_open);
    }
}

/// A node of the previous release stores the rows, as it may while a cluster is upgraded.
#[test]
fn an_upgrade_does_not_open_a_tenant_that_was_restored_before() {
    let old = Old::start();
    let [_, of_tenant] = back_up(&old.node, "acme");
    let mut node = new_node(&old.config);
    node.set_executable(&previous_release());
    node.restart();
    let output = Api::of(&node).cli(
        &["restore", "--from", &of_tenant, "--tenant", "acme", "--all"],
        "",
    );
    assert_eq!(output.code, 0, "{output:?}");
    node.terminate();
    node.set_executable(bifrust());
    node.restart();
    old.assert_rights(&node, false);
}

#[test]
fn a_single_node_keeps_its_rights_after_the_command_that_doctor_gives() {
    let mut old = Old::start();
    // The operator corrects a copy of the users file, which the running node does not read.
    let [config, users, copy] =
        ["new.toml", "users.toml", "users.new.toml"].map(|it| old.node.home().join(it));
    fs::copy(&users, &copy).expect("the folder is ours");
    let text = format!("{}[auth]\nfile = \"users.new.toml\"\n", old.config);
    fs::write(&config, text).expect("the folder is ours");
    let output = doctor(&old.node, &config);
    assert_eq!(output.code, 2, "{output:?}");
    let mut lines = output.stdout.lines();
    let line =
        lines.find(|it| it.starts_with("error    upgrade: user acme/filed of the users file"));
    let command = line
        .and_then(|it| it.split('`').nth(1))
        .expect(&output.stdout);
    let words = Vec::from_iter(command.split(' ').skip(1).map(|it| it.trim_matches('\'')));
    let repaired = run_cli(&words, "");
    assert_eq!(repaired.code, 0, "{repaired:?}");
    assert_eq!(doctor(&old.node, &config).code, 0);

    old.node.kill();
    fs::rename(&copy, &users).expect("the folder is ours");
    old.node.set_executable(bifrust());
    old.node.restart();
    old.assert_rights(&old.node, true);
    assert_eq!(old.of_file.first_rights_at(&old.node), BOTH);
    assert_eq!(old.member.first_rights_at(&old.node), PUBLISH);

    // The next start converts nothing.
    let stripped = json!({"publish": null, "subscribe": null});
    (Api::of(&old.node).put("/v1/tenants/acme/users/open", &stripped)).ok();
    old.node.kill();
    old.node.restart();
    assert_eq!(old.open.first_rights_at(&old.node), NOTHING);
}
