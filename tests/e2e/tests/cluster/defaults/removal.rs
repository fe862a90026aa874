//! What was removed stays removed, and pruning removes nothing that a file cannot bring back.

use std::fs;

use bifrust_e2e::authority::Authority;
use bifrust_e2e::broker::{Builder, run_cli};
use bifrust_e2e::{Api, Broker, Client, Connect, Publish, Version, nodes};
use serde_json::json;
use tempfile::TempDir;

use super::start;
use crate::registry::users::HASH;
use crate::registry::{BANNED, NOT_AUTHORIZED, WRONG_PASSWORD, code, fails, login, run, until};
use crate::self_service::{KEY, LOOPBACK, SECRET, Service, issue, proved, token};

on_one_node_and_three!(
    a_removed_user_does_not_return_from_the_users_file,
    a_restart_does_not_add_the_removed_first_user,
    a_token_does_not_revive_a_deleted_tenant,
    a_typo_creates_no_tenant,
    pruning_suspends_a_tenant_that_the_file_lacks,
    pruning_keeps_bans_groups_and_sessions,
    pruning_keeps_the_revocations_of_the_last_ca,
    status_and_doctor_name_a_section_without_its_tenant,
    a_weak_hash_is_replaced_and_apply_keeps_the_replacement,
);

const PRUNE: &str = "apply --prune -f -";
const DELETE: &str = "apply --prune --delete-data -f -";

/// The fields of a user with the password `file`, whose hash is weak.
fn user_fields() -> String {
    format!("password_hash = {HASH:?}\npublish = ['#']\nsubscribe = ['#']\n")
}

/// Waits until each node has all changes of the registry. Each node reads the registry before it exports it.
fn settle(broker: &Broker, nodes: usize) {
    for node in 0..nodes {
        let api = Api::at(broker.api_of(node));
        until("the node answers", || api.get("/v1/state").status == 200);
    }
}

/// The CONNACK of the last node, once all nodes have all changes.
fn answer(broker: &Broker, nodes: usize, connect: &Connect) -> u8 {
    settle(broker, nodes);
    code(broker.tcp_of(nodes - 1), connect)
}

fn notes(api: &Api, command: &str, input: &str) -> String {
    let output = api.cli(&Vec::from_iter(command.split(' ')), input);
    assert_eq!(output.code, 0, "{command}: {output:?}");
    output.stderr
}

fn a_removed_user_does_not_return_from_the_users_file(nodes: usize) {
    let folder = TempDir::new().expect("a folder");
    let file = folder.path().join("users.toml");
    let write = |names: &[&str]| {
        let user = |name: &&str| {
            format!(
                "[[user]]\ntenant = 'acme'\nname = {name:?}\n{}",
                user_fields()
            )
        };
        let text: String = names.iter().map(user).collect();
        let new = file.with_extension("new");
        fs::write(&new, text.replace("password_hash", "password")).expect("our own");
        fs::rename(&new, &file).expect("our own");
    };
    write(&["removed", "changed", "other"]);
    let builder = Broker::builder()
        .strict()
        .config(format!("[auth]\nfile = {file:?}\n"));
    let (mut broker, api) = start(builder, nodes);
    let leaked = |user: &str| login("c", &format!("acme/{user}"), "file");
    for user in ["removed", "changed"] {
        run(&api, &format!("user add --user acme/{user}"), "new");
    }
    run(&api, "user remove --user acme/removed", "");
    assert_eq!(
        answer(&broker, nodes, &leaked("removed")),
        WRONG_PASSWORD,
        "the leaked password"
    );
    assert!(!run(&api, "user list", "").contains("removed"));
    fails(
        &api,
        "user remove --user acme/removed",
        "",
        "there is no user",
    );

    run(&api, "tenant delete acme", "");
    assert_eq!(answer(&broker, nodes, &leaked("other")), NOT_AUTHORIZED);
    run(&api, "tenant create acme", "");
    broker.kill();
    broker.restart();
    let codes = ["removed", "changed", "other"].map(|it| answer(&broker, nodes, &leaked(it)));
    assert_eq!(codes, [WRONG_PASSWORD, WRONG_PASSWORD, 0]);

    // The registry can take a name again, and the file once it has dropped the name.
    let api = Api::of(&broker);
    run(&api, "user add --user acme/changed --all-topics", "third");
    assert_eq!(
        answer(&broker, nodes, &login("c", "acme/changed", "third")),
        0
    );
    write(&["other"]);
    until("the name is free", || {
        api.delete("/v1/tenants/acme/users/removed").status == 204
    });
    write(&["removed"]);
    until("the file's user", || {
        answer(&broker, nodes, &leaked("removed")) == 0
    });
}

fn with_first_user() -> Builder {
    let builder = Broker::builder()
        .strict()
        .env("BIFRUST_FIRST_USER", "first");
    builder.env("BIFRUST_FIRST_PASSWORD", "leaked")
}

fn a_restart_does_not_add_the_removed_first_user(nodes: usize) {
    let (mut broker, api) = start(with_first_user(), nodes);
    let first = login("c", "first", "leaked");
    assert_eq!(answer(&broker, nodes, &first), 0);
    run(&api, "user remove --user first", "");
    broker.kill();
    broker.restart();
    assert_eq!(
        answer(&broker, nodes, &first),
        WRONG_PASSWORD,
        "after a restart"
    );

    let folder = TempDir::new().expect("a folder");
    let [backup, data] = ["backup", "data"].map(|it| folder.path().join(it).display().to_string());
    run(&Api::of(&broker), &format!("backup --to {backup}"), "");
    let restored = run_cli(&["restore", "--from", &backup, "--data", &data], "");
    assert_eq!(restored.code, 0, "{restored:?}");
    let restored = with_first_user().nodes(1).data(data).start();
    assert_eq!(
        answer(&restored, 1, &first),
        WRONG_PASSWORD,
        "after a restore"
    );
}

fn a_token_does_not_revive_a_deleted_tenant(nodes: usize) {
    let config = format!(
        "[listen]\nauth = ['tokens']\n[auth.jwt.tokens]\nsecret = {SECRET:?}\ntenant_claim = 'tenant'\n\
         publish = ['#']\nsubscribe = ['#']\n"
    );
    let (broker, api) = start(Broker::builder().strict().config(config), nodes);
    let device = login("c", "any", &token(SECRET, json!({"tenant": "acme"})));
    assert_eq!(
        answer(&broker, nodes, &device),
        0,
        "a login creates a new tenant"
    );
    let folder = TempDir::new().expect("a folder");
    let backup = folder.path().join("backup").display().to_string();
    run(&api, &format!("backup --tenant acme --to {backup}"), "");
    run(&api, "tenant delete acme", "");
    assert_eq!(answer(&broker, nodes, &device), NOT_AUTHORIZED, "the token");
    let explained = api.cli(&["explain", "client", "c", "--tenant", "acme"], "");
    assert!(
        explained.stdout.contains("acme was deleted"),
        "{explained:?}"
    );
    fails(
        &api,
        "user add --user acme/u --all-topics",
        "pw",
        "was deleted",
    );
    fails(
        &api,
        "user import - --tenant acme --all-topics",
        "user_id,password\nu,pw\n",
        "was deleted",
    );

    let restore = format!("restore --from {backup} --tenant acme");
    for (command, input) in [
        ("tenant create acme", ""),
        ("apply -f -", "[tenants.acme]"),
        (&restore, ""),
    ] {
        api.get("/v1/tenants/acme").problem(404);
        run(&api, command, input);
        assert_eq!(answer(&broker, nodes, &device), 0, "{command}");
        run(&api, "tenant delete acme", "");
    }
}

fn a_typo_creates_no_tenant(nodes: usize) {
    let (_broker, api) = start(Broker::builder().strict(), nodes);
    let console = api.with_header("X-BifRust-Console", "1");
    let user = json!({"password": "pw", "publish": ["#"], "subscribe": ["#"]});
    let message = json!({"topic": "t", "payload": "p"});
    let statuses = [
        console.put("/v1/tenants/amce/users/u", &user),
        api.post("/v1/tenants/acem/messages", &message),
        api.post(
            "/v1/keys",
            &json!({"name": "k", "role": "viewer", "tenant": "came"}),
        ),
    ];
    assert_eq!(
        statuses.map(|it| it.status),
        [404; 3],
        "the console, a publish, a key"
    );
    assert!(api.list("/v1/tenants").is_empty());

    api.post("/v1/tenants/default/messages", &message).ok();
    api.put("/v1/tenants/acme/users/u", &user).ok();
    console.put("/v1/tenants/acme/users/v", &user).ok();
}

fn pruning_suspends_a_tenant_that_the_file_lacks(nodes: usize) {
    let (broker, api) = start(Broker::builder().strict(), nodes);
    let right = format!(
        "[tenants.unpaid]\n[tenants.acme.users.u]\n{}",
        user_fields()
    );
    let misspelt = right.replace("acme", "amce");
    run(&api, PRUNE, &right);
    run(&api, "tenant suspend unpaid", "");
    let device = Connect::persistent(Version::V5, "c")
        .user("acme/u")
        .password("file");
    settle(&broker, nodes);
    let mut client = Client::connect(broker.tcp_of(nodes - 1), &device);
    client.publish(&Publish::new("kept", "state").qos(1).retain());

    let shown = run(&api, "diff --prune -f -", &misspelt);
    assert_eq!(run(&api, PRUNE, &misspelt), shown);
    assert_eq!(api.get("/v1/tenants/acme").status, 200, "the live tenant");
    assert!(
        shown.contains("~ tenant acme\n    suspended: (not set) -> true"),
        "{shown}"
    );
    assert_eq!(answer(&broker, nodes, &device), BANNED);
    run(&api, "diff --exit-code --prune -f -", &misspelt);

    assert!(notes(&api, PRUNE, &right).contains("tenant unpaid: it stays suspended"));
    settle(&broker, nodes);
    let mut client = Client::connect(broker.tcp_of(nodes - 1), &device);
    assert!(client.is_present);
    client.subscribe("kept", 1);
    assert_eq!(client.receive().text(), "state");
    // A person's suspension takes over that of a file.
    run(&api, "tenant suspend amce", "");
    run(&api, PRUNE, &format!("{right}[tenants.amce]"));
    for tenant in ["unpaid", "amce"] {
        assert_eq!(
            api.get(&format!("/v1/tenants/{tenant}")).ok()["suspended"],
            true
        );
    }

    let counts = "tenant acme: its data is deleted with it; users: 1, keys: 0, bans: 0, persistent sessions: 1, \
                  queued messages: 0, retained messages: 1";
    until("the counts", || {
        notes(&api, "diff --prune --delete-data -f -", &misspelt).contains(counts)
    });
    assert!(notes(&api, DELETE, &misspelt).contains(counts));
    api.get("/v1/tenants/acme").problem(404);
    fails(
        &api,
        "user add --user acme/u --all-topics",
        "pw",
        "was deleted",
    );
}

fn pruning_keeps_bans_groups_and_sessions(nodes: usize) {
    let (broker, api) = start(Broker::builder().strict(), nodes);
    let pruned = format!("[tenants.acme.users.app]\n{}", user_fields());
    let reverted = format!("{pruned}[tenants.acme.users.pump]\n{}", user_fields());
    let groups = "[tenants.acme.groups.'$share/busy/jobs']\n[tenants.acme.groups.'$share/idle/none']\nanyone = true\n\
                  [tenants.acme.join_rules.'$share/busy/jobs']\nusers = ['worker']\n";
    run(&api, PRUNE, &format!("{reverted}{groups}"));
    run(&api, "ban set stolen --tenant acme --client-id stolen", "");
    let pump = Connect::persistent(Version::V5, "pump")
        .user("acme/pump")
        .password("file");
    let mut client = Client::connect(broker.tcp_of(0), &pump);
    client.subscribe("jobs", 1);
    client.disconnect();
    let job = json!({"topic": "jobs", "payload": "job", "qos": 1});
    api.post("/v1/tenants/acme/messages", &job).ok();

    let changes = run(&api, PRUNE, &pruned);
    // The session of a user that is removed next shows when the nodes have ended sessions.
    let session = |id: &str| api.get(&format!("/v1/tenants/acme/clients/{id}")).status;
    run(
        &api,
        "user add --user acme/witness --publish # --subscribe #",
        "pw",
    );
    let witness = Connect::persistent(Version::V5, "witness").user("acme/witness");
    Client::connect(broker.tcp_of(0), &witness.password("pw")).disconnect();
    assert_eq!(session("witness"), 200);
    run(&api, "user remove --user acme/witness", "");
    until("the session of a removed user ends", || {
        session("witness") == 404
    });
    let left = || {
        let is_banned = answer(&broker, nodes, &login("stolen", "acme/app", "file")) == BANNED;
        let has_group = run(&api, "group list --tenant acme", "").contains("busy");
        [is_banned, has_group, session("pump") == 200]
    };
    assert_eq!(left(), [true; 3], "the ban, the group, the session");
    assert_eq!(changes, "- user acme/pump\n- group acme/$share/idle/none\n");
    assert_eq!(answer(&broker, nodes, &pump), WRONG_PASSWORD);
    run(&api, "diff --exit-code --prune -f -", &pruned);

    run(&api, PRUNE, &reverted);
    let mut client = Client::connect(broker.tcp_of(0), &pump);
    assert_eq!(client.receive().text(), "job");
    client.disconnect();
    api.post("/v1/tenants/acme/messages", &job).ok();
    run(&api, PRUNE, &pruned);
    let shown = notes(&api, "diff --prune --delete-data -f -", &pruned);
    let said = notes(&api, DELETE, &pruned);
    assert!(shown.contains("1 persistent session with"), "{shown}");
    assert!(
        said.contains("persistent sessions that end with removed users: 1"),
        "{said}"
    );
    for text in [shown, said] {
        assert!(
            text.contains("its messages are deleted with it: 2"),
            "{text}"
        );
    }
    until("all is deleted", || left() == [false; 3]);
}

fn pruning_keeps_the_revocations_of_the_last_ca(nodes: usize) {
    let (service, factory) = (
        Service::with(nodes, KEY, LOOPBACK),
        Authority::new("factory"),
    );
    if nodes > 1 {
        nodes::wait_for_voters(&service.broker);
    }
    let api = &service.operator;
    run(api, "tenant create acme", "");
    let fields = proved(api, "acme", &factory);
    let with_ca = json!({"tenants": {"acme": {"authorities": {"factory": fields}}}}).to_string();
    let codes = || {
        settle(&service.broker, nodes);
        [1, 2].map(|serial| {
            let device = issue(&factory, "pump", serial);
            let connected =
                service.connect(nodes - 1, "acme.mqtt.test", Some(&device), &Connect::v5(""));
            connected.is_ok()
        })
    };
    run(api, PRUNE, &with_ca);
    let list = json!({"revocation_list": factory.revoke(&[1])});
    api.put("/v1/tenants/acme/authorities/factory", &list).ok();
    run(api, PRUNE, "[tenants.acme]");
    assert_eq!(codes(), [false, false]);
    run(api, PRUNE, &with_ca);
    assert_eq!(codes(), [false, true], "the stolen device and another");

    // A CA that a command registers gets them too.
    run(api, PRUNE, "[tenants.acme]");
    let stored = api
        .put("/v1/tenants/acme/authorities/factory", &fields)
        .ok();
    assert!(stored["fields"]["kept_revocations"].is_string(), "{stored}");
    run(api, PRUNE, "[tenants.acme]");
    assert_eq!(
        run(api, DELETE, "[tenants.acme]"),
        "- revocations acme/(certificates: 1)\n"
    );
    run(api, PRUNE, &with_ca);
    assert_eq!(codes(), [true, true]);
}

fn status_and_doctor_name_a_section_without_its_tenant(nodes: usize) {
    let config =
        "[tenants.amce.settings]\nMaxInflight = 9\n[tenants.default.settings]\nMaxInflight = 9\n";
    let (broker, api) = start(Broker::builder().strict().config(config), nodes);
    run(&api, "tenant create acme", "");
    let words = "the config has [tenants.amce], but there is no such tenant; did you mean acme?";
    let status = || api.cli(&["status"], "").stdout;
    until("status names the section", || status().contains(words));
    let config = broker.home().join("bifrust.toml").display().to_string();
    let data = broker.data().display().to_string();
    let doctor = [
        "doctor",
        "--config",
        &config,
        "--data",
        &data,
        "--tcp",
        "127.0.0.1:0",
        "--ws",
        "127.0.0.1:0",
    ];
    let found = api.cli(&doctor, "");
    assert!(
        found.stdout.contains(words) && !found.stdout.contains("tenants.default"),
        "{found:?}"
    );

    run(&api, "tenant create amce", "");
    until("the warning ends", || !status().contains("[tenants."));
}

fn a_weak_hash_is_replaced_and_apply_keeps_the_replacement(nodes: usize) {
    let (broker, api) = start(Broker::builder().strict(), nodes);
    let file = format!("[tenants.acme.users.u]\n{}", user_fields());
    run(&api, PRUNE, &file);
    settle(&broker, nodes);
    let mut client = Client::connect(broker.tcp_of(nodes - 1), &login("c", "acme/u", "file"));
    until("the weak hash is replaced", || {
        !run(&api, "get", "").contains(HASH)
    });
    assert_eq!(run(&api, PRUNE, &file), "");
    let table = format!("user_id,password_hash\nu,{HASH}\n");
    assert!(run(&api, "user import - --tenant acme --replace", &table).contains("1 unchanged"));
    client.ping();

    // The same kind of hash with another salt is another password.
    run(&api, PRUNE, &file.replace("$6$MDEy", "$6$MDEz"));
    client.expect_disconnect(NOT_AUTHORIZED);
}

mod previous_release {
    use bifrust_e2e::broker::{bifrust, previous_release};

    use super::*;

    #[test]
    fn an_upgraded_node_adds_no_first_user_and_deletes_a_tenant_only_after_the_upgrade() {
        let (mut broker, api) = start(with_first_user().executable(&previous_release()), 3);
        run(&api, "user remove --user first", "");
        run(&api, "tenant create acme", "");
        let first = login("c", "first", "leaked");
        for node in 0..3 {
            broker.process(node).set_executable(bifrust());
            broker.kill_and_restart(node, |_| {});
            assert_eq!(answer(&broker, 3, &first), WRONG_PASSWORD);
            if node == 0 {
                let refused = Api::of(&broker).delete("/v1/tenants/acme").problem(409);
                assert!(refused.contains("finish the upgrade"), "{refused}");
            }
        }
        let api = Api::of(&broker);
        until("the deletion", || {
            api.delete("/v1/tenants/acme").status == 204
        });
        fails(
            &api,
            "user add --user acme/u --all-topics",
            "pw",
            "was deleted",
        );
    }
}
