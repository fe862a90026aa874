//! Users in the registry, beside those of the users file.

use bifrust_e2e::api::encoded;
use bifrust_e2e::broker::run_cli;
use bifrust_e2e::{Api, Broker, Client, Connect, Filter, Publish, Version};
use serde_json::json;
use tempfile::TempDir;

use crate::registry::{NOT_AUTHORIZED, WRONG_PASSWORD, fails, login, run, start, until};

#[test]
fn a_user_in_the_registry_hides_the_one_in_the_file() {
    let folder = TempDir::new().expect("a folder");
    let file = folder.path().join("users.toml").display().to_string();
    for user in ["acme/u", "acme/other"] {
        let added = run_cli(&["user", "add", "--file", &file, "--user", user], "file");
        assert_eq!(added.code, 0, "{added:?}");
    }
    let config = format!("[auth]\nfile = {file:?}\n");
    let broker = Broker::builder().nodes(1).strict().config(config).start();
    let api = Api::of(&broker);
    let [of_file, of_registry] = ["file", "registry"].map(|secret| login("c", "acme/u", secret));
    let mut other = broker.connect(&login("other", "acme/other", "file"));
    let mut client = broker.connect(&of_file);

    assert_eq!(
        run(&api, "user add --user acme/u", "registry\n"),
        "added acme/u\n"
    );
    client.expect_disconnect(NOT_AUTHORIZED);
    assert_eq!(broker.refuse(&of_file), WRONG_PASSWORD);
    let mut client = broker.connect(&of_registry);

    run(&api, "user remove --tenant acme --user u", "");
    client.expect_disconnect(NOT_AUTHORIZED);
    assert_eq!(broker.refuse(&of_registry), WRONG_PASSWORD);
    broker.connect(&of_file).ping();
    other.ping();
    fails(&api, "user remove --user acme/other", "", "in the registry");
    fails(
        &api,
        &format!("user list --file {file}"),
        "",
        "asks no node",
    );
}

#[test]
fn a_change_of_a_user_keeps_what_it_does_not_name() {
    let broker = Broker::builder().nodes(1).strict().start();
    let api = Api::of(&broker);
    run(
        &api,
        "user add --user u --scram --subscribe own/%c/#",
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
    let forbidden = Publish::new("other", "").qos(1);
    assert_eq!(client.publish(&forbidden), NOT_AUTHORIZED);
    let verifier = || api.get("/v1/state").ok()["tenants"]["default"]["users"]["u"]["scram"].take();
    let first = verifier();

    run(&api, "user add --user u", "second");
    client.expect_disconnect(NOT_AUTHORIZED);
    assert_ne!(verifier(), first);
    let user = json!({"tenant": "default", "name": "u", "scram": true, "publish": ["own/#"], "subscribe": ["own/%c/#"]});
    assert_eq!(api.cli_json(&["user", "list"]), json!([user]));

    let path = "/v1/tenants/default/users/u";
    api.put(path, &json!({"publish": null, "scram": false}))
        .ok();
    assert!(verifier().is_null());
    let mut client = broker.connect(&login("c", "u", "second"));
    assert!(client.publish(&forbidden) < 0x80);
}

#[test]
fn wrong_users_are_explained() {
    let (_broker, api) = start();
    let many: Vec<_> = (0..5000).map(|n| format!("topics/{n}")).collect();
    for (user, body, words) in [
        ("u", json!({}), "needs a password"),
        ("u", json!({"password": ""}), "1 to 65535 bytes"),
        ("u", json!({"password_base64": "?"}), "Base64"),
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
        (
            &"u".repeat(1025),
            json!({"password": "p"}),
            "1 to 1024 bytes",
        ),
        ("\0", json!({"password": "p"}), "U+0000"),
    ] {
        let path = format!("/v1/tenants/acme/users/{}", encoded(user));
        let detail = api.put(&path, &body).problem(400);
        assert!(detail.contains(words), "{detail}");
    }
    api.get("/v1/tenants/acme").problem(404);
}

#[test]
fn lists_of_users_have_each_once_in_pages_of_any_size() {
    let (_broker, api) = start();
    let all = ["a/1", "a/x/y", "c/1", "c/2", "c/ü"];
    run(&api, "tenant create b", "");
    for user in all {
        run(&api, &format!("user add --user {user}"), "secret");
    }
    let names = |path: String| -> Vec<_> {
        let name = |user: &serde_json::Value| {
            format!("{}/{}", user["tenant"], user["name"]).replace('"', "")
        };
        api.list(&path).iter().map(name).collect()
    };
    for limit in 1..=3 {
        assert_eq!(names(format!("/v1/users?limit={limit}")), all);
        assert_eq!(
            names(format!("/v1/tenants/a/users?limit={limit}")),
            all[..2]
        );
    }
}

#[test]
fn the_stored_sessions_of_a_removed_user_end() {
    let broker = Broker::builder().nodes(3).strict().start();
    let api = Api::of(&broker);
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
    run(&api, "user add --user removed", "secret");
    run(&api, "user add --user other", "secret");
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
    run(&api, "user add --user removed", "secret");
    connect(0, &login("probe", "removed", "secret"));
    assert!(!Client::connect(broker.tcp_of(0), &stored("away", "removed")).is_present);
}
