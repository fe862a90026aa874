//! Topic roles for users and devices, and the role that `bifrust import emqx` writes.

use bifrust_e2e::authority::Authority;
use bifrust_e2e::broker::run_cli;
use bifrust_e2e::{Api, Broker, Client, Connect, Filter, Publish, Version};
use serde_json::json;
use tempfile::TempDir;

use super::{Admin, NO_HOST, Service, issue};
use crate::registry::{NOT_AUTHORIZED, code, fails, login, run, until};

fn may_publish(client: &mut Client, topic: &str) -> bool {
    client.publish(&Publish::new(topic, "").qos(1)) != NOT_AUTHORIZED
}

/// Creates the tenant `acme` with a user and an authority that have the role `fleet`.
fn assign_role(service: &Service, authority: &Authority) -> Admin {
    let (acme, other) = (service.tenant("acme"), service.tenant("other"));
    acme.is_refused(
        "users/pump",
        json!({"password": "pw", "roles": ["fleet"]}),
        400,
        "no topic role",
    );
    acme.put(
        "roles/fleet",
        json!({"publish": ["up/%c"], "subscribe": ["down/#", "news"], "bind_client_id": false}),
    );
    other.is_refused(
        "users/pump",
        json!({"password": "pw", "roles": ["fleet"]}),
        400,
        "no topic role",
    );
    acme.register(authority);
    acme.is_refused(
        "authorities/devices",
        json!({"roles": ["flet"]}),
        400,
        "no topic role",
    );
    acme.put(
        "authorities/devices",
        json!({"roles": ["fleet"], "publish": null, "subscribe": null}),
    );
    run(&acme.api, "user add --user acme/pump --role fleet", "pw");
    acme
}

/// Adds denials to the role, and waits until they apply to the clients.
fn narrow_role(acme: &Admin, clients: &mut [(&str, Client)]) {
    acme.put(
        "roles/fleet",
        json!({"rules": ["deny publish up/#", "deny subscribe down/secret"]}),
    );
    for (id, client) in clients {
        until("the publish is refused", || {
            !may_publish(client, &format!("up/{id}"))
        });
        until("only the allowed subscription stays", || {
            let all = acme
                .api
                .list(&acme.path(&format!("clients/{id}/subscriptions")));
            let active = all.iter().filter(|it| it["dormant"] == false);
            active.map(|it| &it["filter"]).eq([&json!("news")])
        });
        let explained = acme
            .get(&format!("explain/message?topic=up/{id}&from={id}&to={id}"))
            .to_string();
        assert!(
            explained.contains("the role fleet denies it by the rule: deny publish up/#"),
            "{explained}"
        );
        assert!(
            explained.contains("no rule allows it; the client has the role fleet"),
            "{explained}"
        );
    }
}

/// The role can be deleted once nobody has it, and its clients are left without rights.
fn remove_role(acme: &Admin, clients: &mut [(&str, Client)]) {
    fails(
        &acme.api,
        "role delete fleet --tenant acme",
        "",
        "users: 1, authorities: 1",
    );
    run(
        &acme.api,
        "user add --user acme/pump --keep-password --no-roles",
        "",
    );
    acme.put("authorities/devices", json!({"roles": []}));
    run(&acme.api, "role delete fleet --tenant acme", "");
    for (id, client) in clients {
        until("the last subscription is dormant", || {
            acme.api
                .list(&acme.path(&format!("clients/{id}/subscriptions")))
                .iter()
                .all(|it| it["dormant"] == true)
        });
        assert!(!may_publish(client, "any"));
    }
}

#[test]
fn one_change_of_a_role_reaches_the_connected_users_and_devices_of_all_nodes() {
    let service = Service::start(3);
    let authority = Authority::new("devices");
    let acme = assign_role(&service, &authority);
    let (stored, certificate) = (
        Connect::persistent(Version::V5, "user")
            .user("acme/pump")
            .password("pw"),
        issue(&authority, "meter", 1),
    );
    // The user was stored last, so a node that knows it also knows the authority's role.
    for node in [1, 2] {
        until("the node knows the user", || {
            code(
                service.broker.node(node).tcp(),
                &login("", "acme/pump", "pw"),
            ) == 0
        });
    }
    let mut clients = [
        (
            "user",
            Client::connect(service.broker.node(1).tcp(), &stored),
        ),
        (
            "device",
            service
                .connect(2, NO_HOST, Some(&certificate), &Connect::v5("device"))
                .unwrap(),
        ),
    ];
    for (id, client) in &mut clients {
        assert!(!may_publish(client, "up/another") && may_publish(client, &format!("up/{id}")));
        assert_eq!(
            client.subscribe_all(&["down/#", "news", "#"].map(|it| Filter::new(it, 0))),
            [0, 0, NOT_AUTHORIZED]
        );
    }

    let away = Connect::persistent(Version::V5, "away");
    let mut away = (service.connect(2, NO_HOST, Some(&certificate), &away)).unwrap();
    away.subscribe("down/#", 1);
    away.disconnect();

    narrow_role(&acme, &mut clients);
    until("the offline device is shown with its new rights", || {
        acme.get("clients/away/subscriptions")["items"][0]["dormant"] == true
    });
    let tried = run(
        &service.operator,
        "auth test --user acme/pump --subscribe news",
        "pw",
    );
    assert!(
        tried.contains("the role fleet allows it by its subscribe list"),
        "{tried}"
    );

    remove_role(&acme, &mut clients);
}

#[test]
fn a_list_that_is_taken_away_suspends_subscriptions_and_shows_in_commands() {
    const NO_RULE: &str = "has no rule for subscribing";
    let service = Service::start(1);
    let (acme, api) = (service.tenant("acme"), &service.operator);
    let fields = json!({"password": "pw", "publish": ["any"], "subscribe": ["any"]});
    acme.put("users/up", fields);
    let stored = Connect::persistent(Version::V5, "up")
        .user("acme/up")
        .password("pw");
    let [mut up, _transient] = [stored, login("transient", "acme/up", "pw")].map(|connect| {
        let mut client = service.broker.connect(&connect);
        client.subscribe("any", 1);
        client
    });
    let is_dormant =
        |id: &str| acme.get(&format!("clients/{id}/subscriptions"))["items"][0]["dormant"] == true;

    acme.put("users/up", json!({"subscribe": null}));
    until("both subscriptions are dormant", || {
        is_dormant("up") && is_dormant("transient")
    });
    assert_eq!(up.subscribe_all(&[Filter::new("any", 1)]), [NOT_AUTHORIZED]);
    for (command, words) in [
        ("user list", "nothing"),
        ("client show up --tenant acme", "any (QoS 1, dormant)"),
        ("explain client up --tenant acme", "is dormant"),
        (
            "explain message --tenant acme --topic any --to transient",
            "is dormant",
        ),
        ("explain message --tenant acme --topic any --to up", NO_RULE),
        ("auth test --user acme/up --subscribe any", NO_RULE),
    ] {
        let output = api.cli(&Vec::from_iter(command.split(' ')), "pw");
        assert!(output.stdout.contains(words), "{command}: {output:?}");
    }
    // The dormant subscription holds this message, so the receiver does not lag.
    assert!(may_publish(&mut up, "any"));
    let explained = acme.get("explain/message?topic=any&to=up").to_string();
    assert!(!explained.contains("queue_lags"), "{explained}");
    let trial = json!({"user_name": "acme/up", "password": "pw", "subscribe": "any"});
    assert_eq!(
        api.post("/v1/auth/test", &trial).ok()["may_subscribe"],
        false
    );
    acme.put("users/up", json!({"subscribe": ["any"]}));
    until("both wake", || {
        !is_dormant("up") && !is_dormant("transient")
    });
}

const ACL: &str = r##"{allow, {username, "admin"}, all, ["#"]}.
{allow, {zone, "inside"}, all, ["#"]}.
{allow, all, publish, ["up/${clientid}"]}.
{deny, all}.
"##;

/// Each way to enter a rule accepts it with a warning. This creates the roles `b` and `c`.
fn enter_placeholders_of_emqx(api: &Api, users_file: &str) {
    let document = "[tenants.acme]\nusers.pump.roles = ['b']\nroles.b.publish = ['b/${clientid}']";
    for (command, input) in [
        ("apply -f -", document),
        ("role set c --tenant acme --subscribe c/${clientid}", ""),
        (
            "user add --user acme/admin --keep-password --publish ${clientid}",
            "",
        ),
        (
            &format!("user add --file {users_file} --user u --publish ${{clientid}}"),
            "pw",
        ),
        (&format!("user list --file {users_file}"), ""),
    ] {
        let words = Vec::from_iter(command.split(' '));
        let output = if words.contains(&"--file") {
            run_cli(&words, input)
        } else {
            api.cli(&words, input)
        };
        assert!(
            output.code == 0 && output.stderr.contains("write %c"),
            "{command}: {output:?}"
        );
    }
}

/// Another node gets the roles from a backup.
fn restore_and_prune(api: &Api, backup: &str) {
    run(api, &format!("backup --to {backup} --tenant acme"), "");
    let other = Broker::builder().strict().nodes(1).start();
    let restored = Api::of(&other);
    run(
        &restored,
        &format!("restore --from {backup} --tenant acme --all"),
        "",
    );
    let [before, after] =
        [api, &restored].map(|it| it.get("/v1/state").ok()["tenants"]["acme"].clone());
    assert_eq!(
        (&after, &after["users"]["pump"]["roles"]),
        (&before, &json!(["b"]))
    );
    // One document can take a role away and delete it.
    let pruned = "[tenants.acme]\nusers.pump.roles = ['emqx']\nroles.emqx.default = true";
    assert!(
        run(&restored, "apply --prune --yes -f -", pruned)
            .ends_with("- role acme/b\n- role acme/c\n")
    );
}

#[test]
fn the_role_of_an_acl_file_applies_to_users_without_rules_and_survives_export_and_restore() {
    let folder = TempDir::new().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    std::fs::write(path("acl.conf"), ACL).unwrap();
    let import = [
        "import",
        "emqx",
        &path("acl.conf"),
        "--to",
        &path("new"),
        "--tenant",
        "acme",
    ];
    let imported = run_cli(&import, "");
    assert!(
        imported.code == 0 && imported.stdout.contains("acl.conf:2: the condition zone"),
        "{imported:?}"
    );
    assert_eq!(run_cli(&import, "").code, 1);

    let broker = Broker::builder().strict().nodes(1).start();
    let api = Api::of(&broker);
    run(&api, "user add --user acme/pump --publish-nothing", "pw");
    api.put("/v1/tenants/acme/users/pump", &json!({"publish": null}))
        .ok();
    let mut pump = broker.connect(&login("p", "acme/pump", "pw"));
    assert!(!may_publish(&mut pump, "up/p"));
    run(
        &api,
        &format!("apply --file {}", path("new/roles.toml")),
        "",
    );
    until("the default role applies", || {
        may_publish(&mut pump, "up/p")
    });
    assert!(!may_publish(&mut pump, "any"));
    run(&api, "user add --user acme/admin", "pw");
    assert!(may_publish(
        &mut broker.connect(&login("a", "acme/admin", "pw")),
        "any"
    ));
    assert!(run(&api, "user list", "").contains("(default role emqx)"));
    run(
        &api,
        "user add --user acme/pump --keep-password --publish extra",
        "",
    );
    until("the user's own rule applies", || {
        may_publish(&mut pump, "extra")
    });
    assert!(may_publish(&mut pump, "up/p"));
    assert_eq!(api.list("/v1/tenants/acme/roles")[0]["facts"]["users"], 2);
    fails(
        &api,
        "role delete emqx --tenant acme",
        "",
        "it is a default role",
    );
    fails(
        &api,
        "apply --prune --yes -f -",
        "[tenants.acme.users.pump]",
        "it is a default role",
    );
    fails(
        &api,
        "apply -f -",
        "\n[tenants.acme.users.pump]\nroles = ['b']",
        "stdin:2: tenants.acme.users.pump: roles:",
    );

    enter_placeholders_of_emqx(&api, &path("users.toml"));
    run(&api, "tenant set acme --quota TotalRoles=3", "");
    fails(&api, "role set d --tenant acme", "", "TotalRoles");
    run(&api, "diff --exit-code --prune -f -", &run(&api, "get", ""));

    restore_and_prune(&api, &path("backup"));
}
