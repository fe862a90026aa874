//! Tenants on one node: settings, suspension, deletion.

use bifrust_e2e::{Api, Broker, Connect, Filter, Publish, Version, Will};
use serde_json::{Value, json};

use crate::registry::{ADMINISTRATIVE_ACTION, BANNED, NOT_AUTHORIZED, fails, run, start, until};

const TOPIC_NAME_INVALID: u8 = 0x90;

fn setting(api: &Api, name: &str) -> (Value, Value) {
    let all = api.list("/v1/tenants/acme/settings");
    let found = all.iter().find(|it| it["name"] == name).expect("a setting");
    (found["value"].clone(), found["layer"].clone())
}

#[test]
fn settings_of_the_registry_replace_those_of_the_config_also_for_connected_clients() {
    let config = "[tenants.acme.settings]\nMaxTopicLevels = 4\nMaxInflight = 9\n";
    let broker = Broker::builder().nodes(1).config(config).start();
    let api = Api::of(&broker);
    let mut client = broker.connect(&Connect::v5("c").user("acme/u"));
    client.subscribe("a/b/c", 1);
    run(&api, "tenant set acme --setting max_topic_levels=2", "");
    let deep = [Filter::new("a/b/d", 1)];
    assert!(client.subscribe_all(&deep)[0] >= 0x80);
    let too_deep = Publish::new("a/b/c", "").qos(1);
    assert_eq!(client.publish(&too_deep), TOPIC_NAME_INVALID);
    broker.reload();
    assert_eq!(
        setting(&api, "MaxTopicLevels"),
        (json!(2), json!("registry"))
    );
    assert_eq!(setting(&api, "MaxInflight"), (json!(9), json!("config")));
    assert_eq!(setting(&api, "MaximumQoS"), (json!(2), json!("default")));
    let shown = run(&api, "tenant show acme", "");
    assert!(
        shown.contains("MaxInflight") && !shown.contains("MaximumQoS"),
        "{shown}"
    );

    run(&api, "tenant set acme --setting MaxTopicLevels=", "");
    assert_eq!(setting(&api, "MaxTopicLevels"), (json!(4), json!("config")));
    assert_eq!(client.subscribe_all(&deep), [1]);
}

#[test]
fn wrong_changes_are_explained_and_change_nothing() {
    let (_broker, api) = start();
    run(&api, "tenant create acme --quota total_connections=5", "");
    for (rest, words) in [
        ("create acme", "the tenant acme exists"),
        ("create a/b", "is not a tenant name"),
        ("set other --quota TotalConnections=1", "no tenant other"),
        ("suspend other", "no tenant other"),
        ("delete other", "no tenant other"),
        ("set acme", "--setting"),
        ("set acme --setting MaxInflight", "NAME=VALUE"),
        ("set acme --setting Max=1", "\"Max\" is not a setting"),
        ("set acme --setting MaxInflight=0", "from 1 to 65535"),
        ("set acme --setting RetainEnabled=no", "true or false"),
        (
            "set acme --setting MaxUserPayloadBytes=2048",
            "MaxLastWillBytes is above",
        ),
        (
            "set acme --quota connections=1",
            "use one of TotalConnections",
        ),
        ("set acme --quota TotalConnections=-1", "a whole number"),
    ] {
        fails(&api, &format!("tenant {rest}"), "", words);
    }
    let acme = json!({"name": "acme", "suspended": false, "weight": 1, "settings": {}, "quotas": {"TotalConnections": 5}});
    assert_eq!(api.get("/v1/tenants/acme").ok(), acme);
    api.get("/v1/tenants/other/settings").problem(404);
    api.get("/v1/tenants/other").problem(404);
}

#[test]
fn a_suspended_tenant_is_refused_and_keeps_its_data_across_a_crash() {
    let (mut broker, api) = start();
    let connect = Connect::persistent(Version::V5, "c").user("acme/u");
    let mut client = broker.connect(&connect);
    client.subscribe("commands", 1);
    let mut other = broker.connect(&Connect::v5("c").user("other/u"));
    run(&api, "tenant suspend acme", "");
    client.expect_disconnect(ADMINISTRATIVE_ACTION);
    other.ping();
    assert_eq!(broker.refuse(&connect), BANNED);
    assert_eq!(broker.refuse(&Connect::v3("d").user("acme/u")), 5);
    broker.await_numbers("the events", |numbers| {
        numbers.event("NOT_AUTHORIZED_CLIENT") == 2.0 && numbers.event("BY_SERVER") == 1.0
    });

    broker.kill();
    broker.restart();
    assert_eq!(broker.refuse(&connect), BANNED);
    run(&Api::of(&broker), "tenant resume acme", "");
    assert!(broker.connect(&connect).is_present);
}

#[test]
fn with_must_exist_only_operators_create_tenants() {
    // A tenant may have the name of the key.
    let config = "[tenants.must_exist.settings]\nMaxInflight = 9\n";
    let named = Broker::builder().nodes(1).config(config).start();
    named.connect(&Connect::v5("c").user("must_exist/u"));

    let config = "[tenants]\nmust_exist = true\n[tenants.acme.settings]\nMaxInflight = 9\n";
    let broker = Broker::builder().nodes(1).config(config).start();
    let (api, connect) = (Api::of(&broker), Connect::v5("c").user("acme/u"));
    assert_eq!(broker.refuse(&connect), NOT_AUTHORIZED);
    fails(
        &api,
        "user add --user acme/u --all-topics",
        "secret",
        "no tenant acme",
    );
    run(&api, "tenant create acme", "");
    broker.connect(&connect);
    assert_eq!(setting(&api, "MaxInflight").0, 9);
}

#[test]
fn a_deletion_is_finished_after_a_crash_and_a_later_tenant_sees_nothing() {
    let mut broker = Broker::builder().nodes(1).start();
    let api = Api::of(&broker);
    let connect = |tenant| Connect::persistent(Version::V5, "c").user(format!("{tenant}/u"));
    let [mut deleted, _kept] = ["acme", "other"].map(|tenant| {
        let will = Will::new("will", "gone").qos(1).retain().delay(3600);
        let mut client = broker.connect(&connect(tenant).will(will));
        client.publish(&Publish::new("kept", tenant).qos(1).retain());
        client.subscribe("queue/#", 1);
        client
    });
    run(&api, "user add --user acme/u --all-topics", "secret");
    let key = run(&api, "key create k --role viewer --tenant acme", "");
    run(&api, "tenant delete acme", "");
    deleted.expect_disconnect(ADMINISTRATIVE_ACTION);
    broker.kill();
    broker.restart();

    let api = Api::of(&broker);
    api.get("/v1/tenants/acme").problem(404);
    run(&api, "tenant create acme", "");
    let mut later = broker.connect(&connect("acme"));
    assert!(!later.is_present);
    later.subscribe("#", 1);
    later.expect_silence();
    api.with_key(key.trim()).get("/v1/caller").problem(401);
    assert_eq!(api.list("/v1/users"), Vec::<Value>::new());

    let finished = || {
        broker
            .log()
            .contains("all data of the deleted tenant is removed")
    };
    until("the end of the deletion", finished);
    broker.wait_metric("bifrust_retain_topics", 1.0);
    broker.wait_metric("bifrust_dist_routes", 2.0);
    broker.wait_metric("bifrust_inbox_sessions_swept_total", 1.0);
    later.expect_silence();
    assert!(broker.connect(&connect("other")).is_present);
}

#[test]
fn a_later_tenant_cannot_read_the_traces_of_a_deleted_one() {
    let (broker, api) = start();
    let traces = "/v1/tenants/acme/traces";
    api.post(traces, &json!({"client_id": "c"})).ok();
    let mut client = broker.connect(&Connect::v5("c").user("acme/u"));
    client.ping();
    run(&api, "tenant delete acme", "");
    client.expect_disconnect(ADMINISTRATIVE_ACTION);
    run(&api, "tenant create acme", "");
    assert_eq!(api.list(traces), Vec::<Value>::new());
    // Nor one without entries.
    api.post(traces, &json!({"client_id": "c"})).ok();
    run(&api, "tenant delete acme", "");
    run(&api, "tenant create acme", "");
    assert_eq!(api.list(traces), Vec::<Value>::new());
}

#[test]
fn a_later_tenant_gets_no_event_and_no_explanation_of_a_deleted_one() {
    let config = "[[sinks]]\nkind = 'topic'\n";
    let broker = Broker::builder().nodes(1).config(config).start();
    let api = Api::of(&broker);
    let connect = |id: &str| Connect::persistent(Version::V5, id).user("acme/u");
    for round in 0..4 {
        let id = format!("secret{round}");
        let mut deleted = broker.connect(&connect(&id).will(Will::new("secret", "gone")));
        deleted.subscribe("secret", 1);
        api.delete("/v1/tenants/acme").ok();
        api.post("/v1/tenants", &json!({"name": "acme"})).ok();
        // The deleted tenant's client is disconnected at its shard's next tick.
        let mut later = broker.connect(&Connect::v5("later").user("acme/u"));
        later.subscribe("$events/#", 0);
        deleted.expect_disconnect(ADMINISTRATIVE_ACTION);
        broker
            .connect(&Connect::v5("last").user("acme/u"))
            .disconnect();
        loop {
            let event = later.receive().text();
            assert!(!event.contains("secret"), "{event}");
            if event.contains("\"last\"") {
                break;
            }
        }
        let explained = api.get(&format!("/v1/tenants/acme/explain/client?client_id={id}"));
        assert!(
            explained.text().contains("no_history"),
            "{}",
            explained.text()
        );
    }
}
