//! Users in the registry, beside those of the users file.

use std::fs;

use bifrust_e2e::api::encoded;
use bifrust_e2e::rules::open_user;
use bifrust_e2e::{Api, Broker, Client, Connect, Filter, Publish, Version};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::registry::{NOT_AUTHORIZED, WRONG_PASSWORD, fails, login, run, start, until};

/// A hash of the password `file` that is quick to check.
pub(crate) const HASH: &str = "$6$MDEyMzQ1Njc4OWFi$44bNwF2r70WdtOeo950d9edNlNVFRLZXMTKH9LenY6B5DXUyGECwtwotKMtRidwXIO6tsu4Xpgj1YVrdSm1SxQ==";

/// The text of a users file. Each user is `TENANT/NAME` with further lines.
fn users_file(users: &[(&str, &str)]) -> String {
    let text = |(user, rules): &(&str, &str)| {
        let (tenant, name) = user.split_once('/').expect("a tenant");
        format!("[[user]]\ntenant = {tenant:?}\nname = {name:?}\npassword = {HASH:?}\n{rules}\n")
    };
    users.iter().map(text).collect()
}

/// Nodes that share a users file, which is `users.toml` in the folder.
fn start_with_file(nodes: usize, users: &[(&str, &str)]) -> (Broker, Api, TempDir) {
    let folder = TempDir::new().expect("a folder");
    let file = folder.path().join("users.toml");
    fs::write(&file, users_file(users)).expect("our own");
    let config = format!("[auth]\nfile = {file:?}\n");
    let broker = Broker::builder()
        .nodes(nodes)
        .strict()
        .config(config)
        .start();
    let api = Api::of(&broker);
    (broker, api, folder)
}

/// Runs a command that must succeed, and must say these words on stderr.
#[track_caller]
fn says(api: &Api, command: &str, input: &str, words: &[&str]) -> String {
    let output = api.cli(&Vec::from_iter(command.split(' ')), input);
    let has_words = words.iter().all(|it| output.stderr.contains(it));
    assert!(
        output.code == 0 && has_words,
        "{command}: {words:?}: {output:?}"
    );
    output.stdout
}

fn may_publish(client: &mut Client, topic: &str) -> bool {
    client.publish(&Publish::new(topic, "").qos(1)) != NOT_AUTHORIZED
}

#[test]
fn a_user_in_the_registry_hides_the_one_in_the_file_and_keeps_its_rules() {
    let rules = "publish = ['own']\nsubscribe = []";
    let users = [("acme/u", rules), ("acme/other", "publish = []")];
    let (broker, api, _folder) = start_with_file(1, &users);
    let [of_file, of_registry] = ["file", "registry"].map(|secret| login("c", "acme/u", secret));
    let mut other = broker.connect(&login("other", "acme/other", "file"));
    let mut client = broker.connect(&of_file);

    let added = api.cli(&["user", "add", "--user", "acme/u"], "registry\n");
    client.expect_disconnect(NOT_AUTHORIZED);
    assert_eq!(broker.refuse(&of_file), WRONG_PASSWORD);
    let mut client = broker.connect(&of_registry);
    assert_eq!(
        ["own", "foreign"].map(|it| may_publish(&mut client, it)),
        [true, false]
    );
    assert_eq!(added.stdout, "added acme/u\n");
    for words in ["hides the user", "publish: own  subscribe: nothing"] {
        assert!(added.stderr.contains(words), "{added:?}");
    }
    assert!(run(&api, "user list", "").contains("registry (hides file)"));

    let words = ["stays without effect"];
    says(&api, "user remove --tenant acme --user u", "", &words);
    client.expect_disconnect(NOT_AUTHORIZED);
    assert_eq!(broker.refuse(&of_registry), WRONG_PASSWORD);
    assert_eq!(broker.refuse(&of_file), WRONG_PASSWORD);
    other.ping();
    fails(
        &api,
        "user remove --user acme/other",
        "",
        "but in the users file",
    );
    fails(&api, "user list --file users.toml", "", "asks no node");
}

#[test]
fn a_removed_user_does_not_get_the_rights_of_all_other_names() {
    let folder = TempDir::new().expect("a folder");
    let file = folder.path().join("users.toml");
    let others = "[[user]]\ntenant = 'acme'\nname = '*'\npassword = 'any'\npublish = ['#']\n";
    fs::write(&file, others).expect("our own");
    let config = format!("[listen]\nauth = ['anonymous', 'password']\n[auth]\nfile = {file:?}\n");
    let broker = Broker::builder().nodes(1).strict().config(config).start();
    let api = Api::of(&broker);
    run(&api, "user add --user acme/u --publish own", "pw");
    run(&api, "user remove --user acme/u", "");
    assert_eq!(broker.refuse(&login("c", "acme/u", "pw")), WRONG_PASSWORD);
    broker.connect(&login("c", "acme/other", "pw")).ping();
}

#[test]
fn an_imported_user_keeps_its_acl_until_both_directions_get_rules() {
    let (broker, api, _folder) = start_with_file(1, &[("acme/u", "acl = ['write own']")]);
    let admin = api.with_key(&api.create_key("admin", Some("acme")));
    let path = "/v1/tenants/acme/users/u";
    admin.put(path, &json!({"password": "new"})).ok();
    let mut client = broker.connect(&login("c", "acme/u", "new"));
    assert_eq!(
        ["own", "other"].map(|it| may_publish(&mut client, it)),
        [true, false]
    );
    let state = api.get("/v1/state").ok();
    assert_eq!(
        api.post("/v1/state/diff?prune=true", &state).ok()["items"],
        json!([])
    );

    admin.put(path, &json!({"subscribe": ["#"]})).ok();
    assert!(!may_publish(&mut client, "other"));
    admin
        .put(path, &json!({"publish": ["other"], "subscribe": []}))
        .ok();
    assert!(may_publish(&mut client, "other"));
    admin.put(path, &json!({"publish": null})).ok();
    assert!(!may_publish(&mut client, "other"));
}

#[test]
fn a_document_keeps_the_rules_of_hidden_users_and_warns() {
    let (_broker, api, _folder) = start_with_file(1, &[("acme/u", "subscribe = ['own']")]);
    let hash =
        "$argon2id$v=19$m=8,t=1,p=1$bm9ib2R5a25vd3NpdA$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
    let document = format!("[tenants.acme.users.u]\npassword_hash = {hash:?}\n");
    fails(
        &api,
        "apply --prune --yes -f -",
        &document,
        "whose rules pruning would lift",
    );
    says(&api, "apply -f -", &document, &["it hides"]);
    let user = api.get("/v1/tenants/acme/users/u").ok();
    assert_eq!(user["subscribe"], json!(["own"]));
    says(
        &api,
        "apply --prune --yes -f -",
        "[tenants.acme]",
        &["stays without effect"],
    );
}

#[test]
fn a_change_of_a_user_keeps_what_it_does_not_name() {
    let broker = Broker::builder().nodes(1).strict().start();
    let api = Api::of(&broker);
    run(
        &api,
        "user add --user u --scram --subscribe own/%c/# --bind-client-id false",
        "first",
    );
    let mut client = broker.connect(&login("c", "u", "first"));
    let filters = ["own/c/#", "own/d/#"].map(|filter| Filter::new(filter, 1));
    assert_eq!(client.subscribe_all(&filters), [1, NOT_AUTHORIZED]);

    // The same password disconnects nobody.
    assert_eq!(
        run(&api, "user add --user u", "first"),
        "changed default/u\n"
    );
    run(
        &api,
        "user add --user u --keep-password --publish own/#",
        "",
    );
    says(
        &api,
        "user add --user acem/u --publish a",
        "pw",
        &["created the tenant acem"],
    );
    says(
        &api,
        "user add --user acem/u --keep-password --publish b",
        "",
        &["removed from publish: a"],
    );
    run(&api, "user remove --user acem/u", "");

    let forbidden = Publish::new("other", "").qos(1);
    assert_eq!(client.publish(&forbidden), NOT_AUTHORIZED);
    let verifier = || api.get("/v1/state").ok()["tenants"]["default"]["users"]["u"]["scram"].take();
    let first = verifier();

    run(&api, "user add --user u", "second");
    client.expect_disconnect(NOT_AUTHORIZED);
    assert_ne!(verifier(), first);
    let user = json!({"tenant": "default", "name": "u", "scram": true, "publish": ["own/#"], "subscribe": ["own/%c/#"],
        "bind_client_id": false, "source": "registry", "hides_file_user": false, "differs_between_nodes": false});
    assert_eq!(api.cli_json(&["user", "list"]), json!([user]));

    let path = "/v1/tenants/default/users/u";
    api.put(path, &json!({"publish": null, "scram": false}))
        .ok();
    assert!(verifier().is_null());
    let mut client = broker.connect(&login("c", "u", "second"));
    assert!(!may_publish(&mut client, "own/c"));
    assert_eq!(client.subscribe_all(&filters), [1, NOT_AUTHORIZED]);
}

#[test]
fn wrong_users_are_explained() {
    let (_broker, api) = start();
    let many: Vec<_> = (0..5000).map(|n| format!("topics/{n}")).collect();
    for (user, body, words) in [
        ("u", json!({"publish": []}), "needs a password"),
        ("u", open_user(""), "1 to 65535 bytes"),
        (
            "u",
            json!({"password_base64": "?", "publish": []}),
            "Base64",
        ),
        (
            "u",
            json!({"password": "p", "publish": ["a/#/b"]}),
            "not a topic filter",
        ),
        (
            "u",
            json!({"password": "p", "publish": many}),
            "larger than",
        ),
        ("u", json!({"password": "p", "rules": []}), "unknown field"),
        (&"u".repeat(1025), open_user("p"), "1 to 1024 bytes"),
        ("\0", open_user("p"), "U+0000"),
    ] {
        let path = format!("/v1/tenants/acme/users/{}", encoded(user));
        let detail = api.put(&path, &body).problem(400);
        assert!(detail.contains(words), "{detail}");
    }
    api.get("/v1/tenants/acme").problem(404);
}

#[test]
fn lists_of_users_have_each_once_with_its_source_in_pages_of_any_size() {
    let in_file = ["d/1", "a/0", "a/1", "a/z", "b/1", "c/3"].map(|user| (user, "publish = []"));
    let (_broker, api, _folder) = start_with_file(1, &in_file);
    run(&api, "tenant create b", "");
    for user in ["a/1", "a/x/y", "c/1", "c/ü"] {
        run(
            &api,
            &format!("user add --user {user} --all-topics"),
            "secret",
        );
    }
    let all = [
        "a/0 file",
        "a/1 registry",
        "a/x/y registry",
        "a/z file",
        "b/1 file",
        "c/1 registry",
        "c/3 file",
        "c/ü registry",
        "d/1 file",
    ];
    let names = |api: &Api, path: String| -> Vec<_> {
        let name = |user: &Value| {
            format!("{}/{} {}", user["tenant"], user["name"], user["source"]).replace('"', "")
        };
        api.list(&path).iter().map(name).collect()
    };
    let of_a = api.with_key(&api.create_key("viewer", Some("a")));
    for limit in 1..=4 {
        assert_eq!(names(&api, format!("/v1/users?limit={limit}")), all);
        assert_eq!(names(&of_a, format!("/v1/users?limit={limit}")), all[..4]);
    }
    assert_eq!(names(&api, "/v1/tenants/d/users".to_owned()), all[8..]);
}

/// Gives the last node a users file of its own.
fn expect_files_of_all_nodes_to_count(broker: &mut Broker, folder: &TempDir) {
    let file = folder.path().join("last.toml");
    let users = [
        ("acme/both", "publish = ['last']"),
        ("acme/last", "publish = ['last']"),
    ];
    fs::write(&file, users_file(&users)).expect("our own");
    broker.set_env(2, "BIFRUST__AUTH__FILE", &file.display().to_string());
    broker.stop_and_restart(2, || ());
    let api = Api::at(broker.api_of(0));
    until("all files are listed", || {
        api.list("/v1/tenants/acme/users").len() == 2
    });
    let users = api.list("/v1/tenants/acme/users");
    assert!(
        users.iter().all(|it| it["differs_between_nodes"] == true),
        "{users:?}"
    );
    says(&api, "user add --user acme/last", "new", &["publish: last"]);
    fails(&api, "user add --user acme/both", "new", "different rules");
    run(
        &api,
        "user add --user acme/both --publish a --subscribe a",
        "new",
    );
}

#[test]
fn the_stored_sessions_of_a_removed_user_end_and_the_files_of_all_nodes_count() {
    let (mut broker, api, folder) = start_with_file(3, &[("acme/both", "publish = ['first']")]);
    let stored = |id, user| {
        Connect::persistent(Version::V5, id)
            .user(user)
            .password("secret")
    };
    let connect = |node, connect: &Connect| {
        let node = broker.tcp_of(node);
        until("the user", || crate::registry::code(node, connect) == 0);
        Client::connect(node, connect)
    };
    run(&api, "user add --user removed --all-topics", "secret");
    run(&api, "user add --user other --all-topics", "secret");
    let sessions = [
        ("away", "removed"),
        ("connected", "removed"),
        ("kept", "other"),
    ];
    let [away, mut connected, kept] = [0, 1, 2].map(|node| {
        let (id, user) = sessions[node];
        let mut client = connect(node, &stored(id, user));
        client.subscribe(user, 1);
        client
    });
    away.disconnect();
    kept.disconnect();
    run(&api, "user remove --user removed", "");
    connected.expect_disconnect(NOT_AUTHORIZED);
    let mut publisher = connect(0, &login("publisher", "other", "secret"));
    let message = Publish::new("removed", "x").qos(1);
    until("no subscribers", || publisher.publish(&message) == 0x10);
    assert_eq!(publisher.publish(&Publish::new("other", "x").qos(1)), 0);
    assert_eq!(
        broker.connect(&stored("kept", "other")).receive().topic,
        "other"
    );
    run(&api, "user add --user removed --all-topics", "secret");
    connect(0, &login("probe", "removed", "secret"));
    assert!(!Client::connect(broker.tcp_of(0), &stored("away", "removed")).is_present);
    expect_files_of_all_nodes_to_count(&mut broker, &folder);
}
