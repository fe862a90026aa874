//! Topic rules that name only one direction, from each source of rules, and the setting that denies the other one.

use bifrust_e2e::authority::Authority;
use bifrust_e2e::broker::run_cli;
use bifrust_e2e::web::WebServer;
use bifrust_e2e::{Client, Connect, Filter, Publish, Version, Will};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{KEY, LOOPBACK, NO_HOST, SECRET, Service, issue, result, token};
use crate::registry::{NOT_AUTHORIZED, login, run, until};

fn may_publish(client: &mut Client) -> bool {
    client.publish(&Publish::new("any", "").qos(1)) != NOT_AUTHORIZED
}

/// A service that gives rules only for subscribing, and allows each topic that it is asked about.
fn backend() -> WebServer {
    WebServer::start(|_| result(&json!({"result": "allow", "subscribe": ["down"]})))
}

#[test]
fn a_plan_denies_the_unnamed_direction_to_connected_clients_of_each_source() {
    let (folder, server) = (TempDir::new().expect("a folder"), backend());
    let (file, url) = (
        folder.path().join("users.toml").display().to_string(),
        server.url("/"),
    );
    let add = [
        "user",
        "add",
        "--file",
        &file,
        "--user",
        "own/file",
        "--subscribe",
        "down",
    ];
    let added = run_cli(&add, "pw");
    let config = format!(
        "{LOOPBACK}\n[auth]\nfile = {file:?}\n[auth.jwt.tokens]\nsecret = {SECRET:?}\nsubscribe = ['down']\n\
         [auth.http.backend]\nurl = {url:?}\ncheck_topics = false\n\
         [tenants.configured]\nauth = ['tokens', 'backend']"
    );
    let service = Service::with(1, KEY, &config);
    let (api, authority) = (&service.operator, Authority::new("devices"));
    let [own, asking] = ["own", "asking"].map(|it| service.tenant(it));
    own.register(&authority);
    own.put(
        "users/api",
        json!({"password": "pw", "subscribe": ["down"]}),
    );
    own.put("users/free", json!({"password": "pw"}));
    own.put("methods/tokens", json!({"kind": "jwt", "secret": SECRET}));
    own.put(
        "methods/backend",
        json!({"kind": "http", "url": url, "check_topics": false}),
    );
    asking.put("methods/backend", json!({"kind": "http", "url": url}));
    let ruled = own.api.cli(
        &[
            "ca",
            "set",
            "devices",
            "--tenant",
            "own",
            "--subscribe",
            "down",
        ],
        "",
    );

    let connect = |user: &str, password: &str| service.broker.connect(&login("", user, password));
    let with_claim = token(SECRET, json!({"subscribe": ["down"]}));
    let device = service.device(NO_HOST, &issue(&authority, "pump", 1));
    let mut clients = [
        ("users file", connect("own/file", "pw"), false),
        ("registry", connect("own/api", "pw"), false),
        ("claim", connect("own/any", &with_claim), false),
        ("tenant's service", connect("own/any", "pw"), false),
        ("authority", device.expect("it is accepted"), false),
        (
            "default rules",
            connect(
                "configured/any",
                &token(SECRET, json!({"tenant": "configured"})),
            ),
            false,
        ),
        ("operator's service", connect("configured/any", "pw"), false),
        ("no rules", connect("own/free", "pw"), true),
        (
            "service that checks topics",
            connect("asking/any", "pw"),
            true,
        ),
    ];
    assert!(clients.iter_mut().all(|(_, client, _)| may_publish(client)));
    for output in [added, ruled] {
        assert!(
            output.stderr.contains("may publish to every topic"),
            "{output:?}"
        );
    }

    run(
        api,
        "plan set default --setting DenyUnnamedDirection=true",
        "",
    );
    for (source, client, stays_open) in &mut clients {
        until(source, || may_publish(client) == *stays_open);
        client.subscribe("down", 1);
    }
    let with_will = login("", "own/any", &with_claim).will(Will::new("any", "gone"));
    assert_eq!(service.broker.refuse(&with_will), NOT_AUTHORIZED);

    run(api, "plan set default --setting DenyUnnamedDirection=", "");
    for (source, client, _) in &mut clients {
        until(source, || may_publish(client));
    }
}

#[test]
fn the_setting_suspends_subscriptions_and_shows_in_commands() {
    let service = Service::start(1);
    let (acme, api) = (service.tenant("acme"), &service.operator);
    for (user, rules) in [("up", json!(["any"])), ("later", Value::Null)] {
        acme.put(
            &format!("users/{user}"),
            json!({"password": "pw", "publish": rules}),
        );
    }
    let stored = Connect::persistent(Version::V5, "up")
        .user("acme/up")
        .password("pw");
    let [mut up, _later] = [stored, login("later", "acme/later", "pw")].map(|connect| {
        let mut client = service.broker.connect(&connect);
        client.subscribe("any", 1);
        client
    });
    let is_dormant =
        |id: &str| acme.get(&format!("clients/{id}/subscriptions"))["items"][0]["dormant"] == true;

    run(
        api,
        "tenant set acme --setting DenyUnnamedDirection=true",
        "",
    );
    until("the subscription is dormant", || is_dormant("up"));
    assert_eq!(up.subscribe_all(&[Filter::new("any", 1)]), [NOT_AUTHORIZED]);
    assert!(!is_dormant("later"));
    acme.put("users/later", json!({"publish": ["any"]}));
    until("the first rules apply", || is_dormant("later"));

    for (command, words) in [
        ("user list", "nothing (DenyUnnamedDirection)"),
        ("client show up --tenant acme", "any (QoS 1, dormant)"),
        ("explain client up --tenant acme", "is dormant"),
        (
            "explain message --tenant acme --topic any --to later",
            "is dormant",
        ),
        (
            "auth test --user acme/up",
            "subscribe: denied by the setting",
        ),
        (
            "explain message --tenant acme --topic any --to up",
            "lets it subscribe to no topic",
        ),
    ] {
        let output = api.cli(&Vec::from_iter(command.split(' ')), "pw");
        assert!(output.stdout.contains(words), "{output:?}");
    }
    // The dormant subscription holds this message, so the receiver does not lag.
    assert!(may_publish(&mut up));
    let explained = acme.get("explain/message?topic=any&to=up").to_string();
    assert!(!explained.contains("queue_lags"), "{explained}");
    let trial = json!({"user_name": "acme/up", "password": "pw", "subscribe": "any"});
    assert_eq!(
        api.post("/v1/auth/test", &trial).ok()["may_subscribe"],
        false
    );
    run(api, "tenant set acme --setting DenyUnnamedDirection=", "");
    until("both wake", || !is_dormant("up") && !is_dormant("later"));
}
