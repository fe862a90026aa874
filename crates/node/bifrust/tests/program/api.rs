//! An operator's everyday jobs, by the HTTP API and the commands that call it.

use bifrust_e2e::broker::run_cli;
use bifrust_e2e::{Api, Broker, Connect, Publish};
use serde_json::json;
use tempfile::TempDir;

use crate::restarts::{expect_stored, store};

/// Runs a command that must succeed. Its arguments have no spaces.
#[track_caller]
fn run(api: &Api, command: &str, input: &str) {
    let output = api.cli(&Vec::from_iter(command.split(' ')), input);
    assert_eq!(output.code, 0, "{command}: {output:?}");
}

#[test]
fn health_and_metrics_need_no_key() {
    let broker = Broker::builder().strict().start();
    let api = Api::of(&broker).over_tcp();
    assert_eq!(api.get("/readyz").status, 200);
    assert!(api.get("/metrics").text().contains("\nbifrust_"));
}

#[test]
fn the_api_needs_a_key_whose_role_allows_the_operation() {
    let broker = Broker::builder().strict().start();
    let local = Api::of(&broker);
    local.over_tcp().get("/v1/tenants").problem(401);
    let viewer = local.with_key(&local.create_key("viewer", None));
    viewer.get("/v1/tenants").ok();
    let wanted = json!({"name": "more", "role": "admin"});
    viewer.post("/v1/keys", &wanted).problem(403);
}

#[test]
fn a_new_user_gets_in_with_its_password_and_keeps_to_its_rules() {
    let broker = Broker::builder().strict().start();
    let api = Api::of(&broker);
    run(
        &api,
        "user add --user device --publish up/%c --bind-client-id false",
        "s3cret",
    );
    let login = |password| Connect::v5("d1").user("device").password(password);
    assert_eq!(broker.refuse(&login("guess")), 0x86);
    let mut device = broker.connect(&login("s3cret"));
    assert!(device.publish(&Publish::new("up/d1", "1").qos(1)) < 0x80);
    assert_eq!(device.publish(&Publish::new("up/d2", "1").qos(1)), 0x87);
}

#[test]
fn tenants_with_equal_client_ids_and_topics_stay_apart() {
    let broker = Broker::start();
    let tenants = ["red", "blue"];
    let mut clients = tenants.map(|tenant| {
        let mut client = broker.connect(&Connect::v5("device").user(format!("{tenant}/me")));
        client.subscribe("greeting", 1);
        client
    });
    for round in 0..2 {
        for (client, tenant) in clients.iter_mut().zip(tenants) {
            let text = format!("{tenant} {round}");
            client.publish(&Publish::new("greeting", &text).qos(1));
            assert_eq!(client.receive().text(), text);
        }
    }
}

#[test]
fn a_client_is_listed_and_can_be_disconnected() {
    let broker = Broker::start();
    let api = Api::of(&broker);
    let mut client = broker.connect(&Connect::v5("pump"));
    let clients = api.list("/v1/tenants/dev/clients");
    assert_eq!(clients.len(), 1, "{clients:?}");
    assert_eq!(clients[0]["client_id"], "pump");
    api.post("/v1/tenants/dev/clients/pump/disconnect", &json!({}))
        .ok();
    client.expect_disconnect(0x98);
}

#[test]
fn a_new_node_starts_from_the_backup_of_a_running_one() {
    let folder = TempDir::new().expect("a folder");
    let path = |name| folder.path().join(name).display().to_string();
    let (file, data) = (path("backup"), path("data"));
    let old = Broker::start();
    store(&old);
    let saved = Api::of(&old).cli(&["backup", "--to", &file], "");
    assert_eq!(saved.code, 0, "{saved:?}");
    let restored = run_cli(&["restore", "--from", &file, "--data", &data], "");
    assert_eq!(restored.code, 0, "{restored:?}");
    expect_stored(&Broker::builder().data(data).start());
}
