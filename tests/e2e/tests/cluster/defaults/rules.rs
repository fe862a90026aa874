//! A client gets no topic without a rule, also after its rules were taken away, and also with `--dev`.

use bifrust_e2e::broker::run_cli;
use bifrust_e2e::web::WebServer;
use bifrust_e2e::{Api, Broker, Client, Connect, Filter, Publish};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::start;
use crate::registry::{NOT_AUTHORIZED, code, fails, login, run, until};
use crate::self_service::{KEY, LOOPBACK, SECRET, Service, result, token};

const NO_RULE: [&str; 2] = ["has no rule for publishing", "has no rule for subscribing"];

on_one_node_and_three!(
    a_sensor_that_may_only_publish_reads_nothing,
    a_token_that_may_only_publish_reads_nothing,
    a_token_with_misspelt_claims_gets_no_topic,
    a_user_whose_role_is_taken_away_gets_no_topic,
    anonymous_clients_without_rules_get_no_topic,
    dev_applies_the_rules_of_a_user_that_exists,
);

/// Whether the client may publish to the topic, and subscribe to it.
fn rights(client: &mut Client, topic: &str) -> [bool; 2] {
    [
        client.publish(&Publish::new(topic, "").qos(1)) != NOT_AUTHORIZED,
        client.subscribe_all(&[Filter::new(topic, 0)]) != [NOT_AUTHORIZED],
    ]
}

/// Connects to the last node, as soon as that node accepts the client.
fn connect(broker: &Broker, nodes: usize, connect: &Connect) -> Client {
    let last = broker.tcp_of(nodes - 1);
    until("the client is accepted", || code(last, connect) == 0);
    Client::connect(last, connect)
}

/// The findings about a message from the client to itself.
fn explain(api: &Api, tenant: &str, id: &str) -> String {
    let path = format!("/v1/tenants/{tenant}/explain/message?topic=other&from={id}&to={id}");
    api.get(&path).ok().to_string()
}

/// Starts nodes that accept tokens, and connects with these claims. The fallback lists are empty, and only there if the
/// program demands them.
fn with_token(nodes: usize, claims: Value) -> (Broker, Api, Client) {
    let mut config = format!(
        "[listen]\nauth = ['tokens']\n[auth]\ndeny_without_rules = true\n[auth.jwt.tokens]\nsecret = {SECRET:?}\n"
    );
    let folder = TempDir::new().expect("a folder");
    let file = folder.path().join("bifrust.toml");
    std::fs::write(&file, &config).expect("the file is written");
    let checked = run_cli(&["config", "check", &file.display().to_string()], "");
    if checked.stderr.contains("add subscribe = [] for none") {
        config += "publish = []\nsubscribe = []\n";
    }
    let (broker, api) = start(Broker::builder().strict().config(config), nodes);
    let client = connect(&broker, nodes, &login("c", "bob", &token(SECRET, claims)));
    (broker, api, client)
}

fn a_sensor_that_may_only_publish_reads_nothing(nodes: usize) {
    let (broker, api) = start(Broker::builder().strict(), nodes);
    run(&api, "user add --user acme/sensor --publish up", "pw");
    let mut sensor = connect(&broker, nodes, &login("c", "acme/sensor", "pw"));
    assert_eq!(
        sensor.subscribe_all(&[Filter::new("#", 1)]),
        [NOT_AUTHORIZED]
    );
    assert_eq!(rights(&mut sensor, "up"), [true, false]);
    assert_eq!(rights(&mut sensor, "other"), [false, false]);

    until("the refusal is logged", || {
        broker.log().contains(NO_RULE[1])
    });
    assert!(!broker.log().contains(NO_RULE[0]));
    let explained = explain(&api, "acme", "c");
    assert_eq!(
        NO_RULE.map(|it| explained.contains(it)),
        [false, true],
        "{explained}"
    );
    let listed = run(&api, "user rights --user acme/sensor", "");
    assert!(listed.contains("no rule for this direction"), "{listed}");
}

fn a_token_that_may_only_publish_reads_nothing(nodes: usize) {
    let (_broker, _api, mut client) = with_token(nodes, json!({"publish": ["up"]}));
    assert_eq!(rights(&mut client, "up"), [true, false]);
}

fn a_token_with_misspelt_claims_gets_no_topic(nodes: usize) {
    let (broker, api, mut client) =
        with_token(nodes, json!({"publsh": ["up"], "subscrbe": ["up"]}));
    assert_eq!(rights(&mut client, "other"), [false, false]);
    until("the refusals are logged", || {
        NO_RULE.iter().all(|it| broker.log().contains(it))
    });
    let explained = explain(&api, "default", "c");
    for words in [
        "The publisher may publish to no topic",
        "The receiver may subscribe to no topic",
    ] {
        assert!(explained.contains(words), "{explained}");
    }
}

fn a_user_whose_role_is_taken_away_gets_no_topic(nodes: usize) {
    let (broker, api) = start(Broker::builder().strict(), nodes);
    run(&api, "tenant create acme", "");
    let role = json!({"publish": ["own"], "subscribe": ["own"]});
    api.put("/v1/tenants/acme/roles/fleet", &role).ok();
    run(&api, "user add --user acme/pump --role fleet", "pw");
    let mut pump = connect(&broker, nodes, &login("c", "acme/pump", "pw"));
    assert_eq!(rights(&mut pump, "own"), [true, true]);

    api.put("/v1/tenants/acme/users/pump", &json!({"roles": null}))
        .ok();
    until("the rights change", || {
        rights(&mut pump, "own") != [true, true] || rights(&mut pump, "other") != [false, false]
    });
    assert_eq!(rights(&mut pump, "other"), [false, false]);
    assert_eq!(rights(&mut pump, "own"), [false, false]);
}

fn anonymous_clients_without_rules_get_no_topic(nodes: usize) {
    let builder = Broker::builder()
        .strict()
        .config("[listen]\nauth = ['anonymous']\n");
    let (broker, api) = start(builder, nodes);
    run(
        &api,
        "user add --user anonymous --no-password --subscribe news",
        "",
    );
    let mut client = connect(&broker, nodes, &Connect::v5("c"));
    let may_read = |client: &mut Client, filter: &str| {
        client.subscribe_all(&[Filter::new(filter, 0)]) != [NOT_AUTHORIZED]
    };
    assert!(may_read(&mut client, "news"));

    api.put(
        "/v1/tenants/default/users/anonymous",
        &json!({"subscribe": null}),
    )
    .ok();
    until("the rights change", || {
        !may_read(&mut client, "news") || may_read(&mut client, "#")
    });
    assert_eq!(rights(&mut client, "other"), [false, false]);
}

fn dev_applies_the_rules_of_a_user_that_exists(nodes: usize) {
    let (broker, api) = start(Broker::builder(), nodes);
    let mut sensor = connect(&broker, nodes, &login("c", "sensor", "unchecked"));
    // The connection remembers this permission, until its user is added.
    let may_publish =
        |client: &mut Client| client.publish(&Publish::new("other", "").qos(1)) != NOT_AUTHORIZED;
    assert!(may_publish(&mut sensor));

    run(&api, "user add --user dev/sensor --publish up", "pw");
    until("the rules of the user hold", || !may_publish(&mut sensor));
    assert_eq!(rights(&mut sensor, "up"), [true, false]);
    let mut unknown = connect(&broker, nodes, &login("d", "unknown", "unchecked"));
    assert_eq!(rights(&mut unknown, "other"), [true, true]);

    run(
        &api,
        "user add --user dev/anonymous --no-password --subscribe news",
        "",
    );
    until("the rules of anonymous hold", || {
        let mut nameless = connect(&broker, nodes, &Connect::v5(""));
        rights(&mut nameless, "news") == [false, true]
    });
}

#[test]
fn a_service_that_checks_no_topics_needs_fallback_rules_and_its_answer_replaces_them() {
    let backend = WebServer::start(|_| result(&json!({"result": "allow", "publish": ["own"]})));
    let service = Service::with(1, KEY, LOOPBACK);
    let (api, url) = (&service.operator, backend.url("/"));
    run(api, "tenant create acme", "");
    let set =
        format!("authenticator set web --tenant acme --kind http --url {url} --check-topics false");
    fails(api, &set, "", "--publish '' --subscribe ''");
    run(
        api,
        &format!("{set} --publish fallback --subscribe fallback"),
        "",
    );
    let mut client = connect(&service.broker, 1, &login("c", "acme/bob", "pw"));
    assert_eq!(rights(&mut client, "own"), [true, false]);
    assert_eq!(rights(&mut client, "fallback"), [false, true]);
}

#[test]
fn the_retired_setting_is_taken_only_with_the_value_that_always_holds() {
    let (_broker, api) = start(Broker::builder().strict(), 1);
    let document =
        |value: bool| format!("[tenants.acme.settings]\nDenyUnnamedDirection = {value}\n");
    fails(&api, "apply -f -", &document(false), "is retired");
    run(&api, "apply -f -", &document(true));
    let export = api.get("/v1/state").ok();
    assert_eq!(
        api.post("/v1/state/diff?prune=true", &export).ok()["items"],
        json!([])
    );
    let set = "plan set default --setting DenyUnnamedDirection=false";
    fails(&api, set, "", "is retired");
    run(&api, "tenant set acme --setting DenyUnnamedDirection=", "");
    assert!(
        !api.get("/v1/state")
            .ok()
            .to_string()
            .contains("DenyUnnamed")
    );
}
