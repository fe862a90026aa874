//! Nodes and ranges as the API, `bifrust status` and BifroMQ's operations show them.

use std::time::{Duration, Instant};

use bifrust_e2e::api::operations;
use bifrust_e2e::{Api, Broker, Connect, Version};
use serde_json::{Value, json};

/// Repeats a request until its answer is as wanted.
#[track_caller]
fn wait_for(api: &Api, path: &str, is_wanted: impl Fn(&[Value]) -> bool) -> Vec<Value> {
    let until = Instant::now() + Duration::from_secs(60);
    loop {
        let items = api.list(path);
        if is_wanted(&items) {
            return items;
        }
        assert!(Instant::now() < until, "{path}: {items:?}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn length(list: &Value) -> usize {
    list.as_array().expect("a list").len()
}

#[test]
fn a_node_without_a_cluster_shows_itself_and_a_range_per_service() {
    let broker = Broker::builder().nodes(1).start();
    let api = Api::of(&broker);
    let _client = broker.connect(&Connect::new(Version::V5, "a"));
    let nodes = api.cli_json(&["status"]);
    assert_eq!(length(&nodes), 1);
    let state = &nodes[0]["state"];
    assert_eq!(
        json!([state["readiness"], state["connections"], state["pid"]]),
        json!(["ready", 1, broker.pid()])
    );
    let ranges = api.list("/v1/ranges");
    let services: Value = ranges
        .iter()
        .map(|range| range["service"].clone())
        .collect();
    assert_eq!(services, json!(["dist", "inbox", "registry", "retain"]));
    assert!(ranges.iter().all(|range| range["leader"] == nodes[0]["id"]));
    let table = api.cli(&["status"], "").stdout;
    assert!(
        table.starts_with("NODE  ") && table.contains("  ready  "),
        "{table}"
    );
    assert_eq!(
        api.get("/bifromq/cluster").ok()["nodes"][0]["port"],
        broker.api().port()
    );
    let name = nodes[0]["name"].as_str().expect("the name of the host");
    assert!(table.contains(&format!("  {name}  ")), "{table}");
    let split = api.cli(&["cluster", "split", "routes", "--tenant", "dev"], "");
    assert!(
        split.code == 1 && split.stderr.contains("only a cluster splits"),
        "{split:?}"
    );
}

#[test]
fn each_node_shows_all_nodes_and_ranges_and_names_those_that_are_down() {
    let mut broker = Broker::builder().nodes(3).start();
    let api = Api::at(broker.api_of(1));
    let is_ready = |node: &Value| node["state"]["readiness"] == "ready";
    let nodes = wait_for(&api, "/v1/nodes", |all| {
        all.len() >= 3 && all.iter().all(is_ready)
    });
    let is_whole = |range: &Value| length(&range["voters"]) == 3 && range["leader"].is_string();
    wait_for(&api, "/v1/ranges", |all| {
        all.len() == 4 && all.iter().all(is_whole)
    });
    assert_eq!(
        api.cli(&["status", "--ranges"], "").stdout.lines().count(),
        5
    );

    let cluster = api.get("/bifromq/cluster").ok();
    assert_eq!(cluster["local"], cluster["nodes"][0]["id"]);
    let members = cluster["nodes"].as_array().expect("a list");
    assert!(
        members.iter().any(|node| node["pid"] == broker.pid()),
        "{cluster}"
    );
    for service in api
        .get("/bifromq/services")
        .ok()
        .as_array()
        .expect("a list")
    {
        let api = api.with_header("service_name", service.as_str().expect("a name"));
        assert_eq!(
            length(&api.get("/bifromq/service/landscape").ok()),
            nodes.len()
        );
        assert_eq!(api.get("/bifromq/service/traffic").ok(), json!({}));
    }
    for store in api.get("/bifromq/stores").ok().as_array().expect("a list") {
        let api = api.with_header("store_name", store.as_str().expect("a name"));
        let stores = api.get("/bifromq/store/landscape").ok();
        assert_eq!(length(&stores), 3);
        let ranges = |id| api.with_header("store_id", id).get("/bifromq/store/ranges");
        let found = ranges(stores[2]["id"].as_str().expect("an id")).ok();
        assert_eq!(length(&found[0]["clusterConfig"]["voters"]), 3, "{found}");
        assert_eq!(ranges("ff").status, 404);
    }

    api.post("/v1/cluster/drain/100", &json!({})).ok();
    let is_draining =
        |node: &Value| node["state"]["readiness"] == "draining" && node["is_this_node"] == true;
    wait_for(&api, "/v1/nodes", |all| all.iter().any(is_draining));
    api.post("/v1/cluster/resume", &json!({})).ok();

    broker.kill_nodes(&[2]);
    wait_for(&api, "/v1/nodes", |all| {
        all.iter().any(|node| node["error"].is_string())
    });
    assert_eq!(api.cli(&["status"], "").code, 1);
    assert_eq!(length(&api.get("/v1/ranges").ok()["missing_nodes"]), 1);
}

#[test]
fn all_operations_of_bifromq_exist_and_those_without_a_counterpart_name_ours() {
    let broker = Broker::builder().nodes(1).start();
    let api = Api::of(&broker).with_header("req_id", "7");
    let document = api.get("/openapi.json").ok();
    let mut theirs = operations(&document);
    theirs.retain(|(_, path, _)| path.starts_with("/bifromq/"));
    assert_eq!(theirs.len(), 24);
    theirs.retain(|(_, _, operation)| operation["responses"]["501"].is_object());
    assert_eq!(theirs.len(), 8);
    for (method, path, _) in theirs {
        let answer = api.send(&method, &path, b"");
        assert_eq!(
            (answer.status, answer.header("req_id")),
            (501, Some("7")),
            "{path}"
        );
        let text = answer.text();
        let named: Vec<_> = text
            .split(' ')
            .filter(|word| word.starts_with("/v1/"))
            .collect();
        let paths = document["paths"].as_object().expect("paths");
        let exists = |name: &&str| paths.keys().any(|path| path.starts_with(name));
        assert!(!named.is_empty() && named.iter().all(exists), "{text}");
    }
    let answer = api.get("/bifromq/store/landscape");
    assert_eq!(
        (answer.status, &answer.text()[..]),
        (400, "the header store_name is missing")
    );
    assert_eq!(
        api.with_header("store_name", "x")
            .get("/bifromq/store/landscape")
            .status,
        404
    );
}
