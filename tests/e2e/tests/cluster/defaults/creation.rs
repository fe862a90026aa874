//! Nobody creates a user or a CA without rules by accident.

use std::fs;

use bifrust_e2e::authority::{Authority, Subject};
use bifrust_e2e::broker::run_cli;
use bifrust_e2e::rules::ALL_TOPICS;
use bifrust_e2e::{Api, Broker, Client, Filter};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::start;
use crate::registry::{NOT_AUTHORIZED, WRONG_PASSWORD, code, fails, login, run, until};

const NO_RULES: &str = "has no topic rules";

on_one_node_and_three!(
    a_new_user_needs_rules,
    a_new_ca_needs_rules,
    a_user_of_the_file_needs_rules,
);

fn lists(fields: &Value) -> [&Value; 2] {
    [&fields["publish"], &fields["subscribe"]]
}

/// The codes with which the last node answers the subscriptions of a user with the password `pw`.
fn subscribe(broker: &Broker, nodes: usize, user: &str, filters: &[&str]) -> Vec<u8> {
    let (last, connect) = (broker.tcp_of(nodes - 1), login("", user, "pw"));
    until(user, || code(last, &connect) == 0);
    let filters = Vec::from_iter(filters.iter().map(|it| Filter::new(*it, 1)));
    Client::connect(last, &connect).subscribe_all(&filters)
}

/// Removes an item, and checks that an earlier export changes nothing before, and brings the item back afterwards.
fn comes_back_with_an_export(api: &Api, path: &str) {
    let export = api.get("/v1/state").ok();
    let differences = api.post("/v1/state/diff?prune=true", &export).ok();
    assert_eq!(differences["items"], json!([]));
    api.delete(path).ok();
    api.post("/v1/state/apply", &export).ok();
    assert_eq!(api.get("/v1/state").ok(), export);
}

fn a_new_user_needs_rules(nodes: usize) {
    let builder = (Broker::builder().strict())
        .env("BIFRUST_FIRST_USER", "acme/first")
        .env("BIFRUST_FIRST_PASSWORD", "pw");
    let (broker, api) = start(builder, nodes);
    fails(&api, "user add --user acme/typo", "pw", NO_RULES);
    let anonymous = "user add --user acme/anonymous --no-password";
    fails(&api, anonymous, "", NO_RULES);
    let (import, table) = ("user import - --tenant acme", "user_id,password\nlisted,pw");
    fails(&api, import, table, NO_RULES);
    let hash = &api.get("/v1/state").ok()["tenants"]["acme"]["users"]["first"]["password_hash"];
    let mut document = json!({"tenants": {"beta": {"users": {"pump": {"password_hash": hash}}}}});
    for path in ["/v1/state/diff", "/v1/state/apply"] {
        let detail = api.post(path, &document).problem(400);
        assert!(
            detail.contains("users.pump") && detail.contains(NO_RULES),
            "{detail}"
        );
    }
    assert_eq!(api.list("/v1/users").len(), 1);

    run(&api, "user add --user acme/backend --all-topics", "pw");
    run(&api, &format!("{import} --all-topics"), table);
    for name in ["first", "backend", "listed"] {
        let user = api.get(&format!("/v1/tenants/acme/users/{name}")).ok();
        assert_eq!(lists(&user), [&json!(ALL_TOPICS); 2], "{name}");
    }
    assert_eq!(
        subscribe(&broker, nodes, "acme/backend", &ALL_TOPICS),
        [1; 4]
    );

    // A default role counts as a rule, also in the document that creates it.
    document["tenants"]["beta"]["roles"] = json!({"all": {"default": true, "subscribe": ["news"]}});
    api.post("/v1/state/apply", &document).ok();
    run(&api, "user add --user beta/valve", "pw");
    let codes = subscribe(&broker, nodes, "beta/valve", &["news", "#"]);
    assert_eq!(codes, [1, NOT_AUTHORIZED]);

    // An existing user can lose its last list, and can then still get a password and be exported.
    run(&api, "user add --user acme/idle --no-roles", "old");
    run(
        &api,
        "user add --user acme/idle --keep-password --reset-roles",
        "",
    );
    run(&api, "user add --user acme/idle", "pw");
    comes_back_with_an_export(&api, "/v1/tenants/acme/users/idle");
    assert_eq!(
        subscribe(&broker, nodes, "acme/idle", &["#"]),
        [NOT_AUTHORIZED]
    );
}

fn a_new_ca_needs_rules(nodes: usize) {
    const PATH: &str = "/v1/tenants/acme/authorities/devices";
    let builder = Broker::builder().strict();
    let (_broker, api) = start(builder.config("[self_service]\nenabled = true\n"), nodes);
    run(&api, "tenant create acme", "");
    let (authority, folder) = (Authority::new("devices"), TempDir::new().expect("a folder"));
    let name = api.get("/v1/tenants/acme/proof-name").ok();
    let subject = Subject {
        common_name: name["common_name"].as_str().expect("a name"),
        ..Subject::default()
    };
    let (certificate, proof) = (authority.pem(), authority.issue(&subject).cert);
    let file = |name: &str, text: &str| {
        let path = folder.path().join(name);
        fs::write(&path, text).expect("the file is written");
        path.display().to_string()
    };
    let files = (file("ca.pem", &certificate), file("proof.pem", &proof));
    let set = format!(
        "ca set devices --tenant acme --certificate {} --proof {}",
        files.0, files.1
    );
    fails(&api, &set, "", NO_RULES);
    let devices = json!({"devices": {"certificate": certificate, "proof": proof}});
    let document = json!({"tenants": {"acme": {"authorities": devices}}});
    let detail = api.post("/v1/state/apply", &document).problem(400);
    assert!(detail.contains(NO_RULES), "{detail}");

    run(&api, &format!("{set} --all-topics"), "");
    assert_eq!(
        lists(&api.get(PATH).ok()["fields"]),
        [&json!(ALL_TOPICS); 2]
    );
    api.put(PATH, &json!({"publish": null, "subscribe": null}))
        .ok();
    comes_back_with_an_export(&api, PATH);
}

fn a_user_of_the_file_needs_rules(nodes: usize) {
    let folder = TempDir::new().expect("a folder");
    let file = folder.path().join("users.toml");
    let path = file.to_str().expect("a path in UTF-8");
    let add = [
        "user",
        "add",
        "--file",
        path,
        "--user",
        "bob",
        "--subscribe",
        "up",
    ];
    assert_eq!(run_cli(&add, "pw").code, 0);
    let good = fs::read_to_string(&file).expect("the users file");
    let hash = good.lines().find(|it| it.starts_with("password = "));
    let hash = hash.expect("a password");
    let bare = format!("{good}\n[[user]]\ntenant = \"default\"\nname = \"eve\"\n{hash}\n");
    let builder = Broker::builder().strict();
    let (broker, api) = start(builder.config(format!("[auth]\nfile = {file:?}\n")), nodes);

    fs::write(&file, &bare).expect("the users file is written");
    until("all nodes have read the file", || {
        let log = broker.log();
        log.matches("users reloaded").count() + log.matches(NO_RULES).count() >= nodes
    });
    let eve = code(broker.tcp_of(nodes - 1), &login("", "eve", "pw"));
    assert_eq!(eve, WRONG_PASSWORD, "a user without rules is admitted");
    assert_eq!(subscribe(&broker, nodes, "bob", &["up"]), [1]);

    fs::write(&file, bare + "default_roles_only = true\n").expect("the users file is written");
    assert_eq!(
        subscribe(&broker, nodes, "eve", &["news"]),
        [NOT_AUTHORIZED]
    );
    run(&api, "role set all --default true --subscribe news", "");
    until("the default role applies", || {
        subscribe(&broker, nodes, "eve", &["news", "#"]) == [1, NOT_AUTHORIZED]
    });
}
