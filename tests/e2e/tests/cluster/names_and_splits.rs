//! The names of nodes, their shares of the services, and splits that an operator asks for.

use std::cell::RefCell;
use std::time::Duration;

use bifrust_e2e::{Api, Broker, Client, Connect, Publish, Version, nodes};
use serde_json::{Value, json};

const WITHIN: Duration = Duration::from_secs(60);

const NAMES: [&str; 3] = ["main", "twin", "twin"];

/// Runs a command, checks its exit code, and returns all that it has printed.
#[track_caller]
fn run(api: &Api, line: &str, code: i32) -> String {
    let output = api.cli(&line.split(' ').collect::<Vec<_>>(), "");
    assert_eq!(output.code, code, "{line}: {output:?}");
    output.stdout + &output.stderr
}

#[track_caller]
fn assert_says(api: &Api, line: &str, code: i32, expected: &str) {
    let told = run(api, line, code);
    assert!(told.contains(expected), "{line}: {told}");
}

fn members(seen: &Value) -> impl Iterator<Item = &Value> {
    seen["nodes"].as_array().expect("a list").iter()
}

#[test]
fn an_operator_splits_ranges_sees_their_work_and_names_nodes_that_are_down() {
    let mut broker = Broker::builder().nodes(3).real_waits().prepare();
    for (node, name) in NAMES.into_iter().enumerate() {
        broker.set_env(node, "BIFRUST__CLUSTER__NAME", name);
        // Only the operator splits ranges here.
        broker.set_env(node, "BIFRUST_TEST_SPLIT_BYTES", "100000000");
    }
    broker.restart();
    nodes::wait_for_voters(&broker);
    nodes::wait_for(broker.node(0), WITHIN, "the roles", |seen| {
        members(seen).all(|node| node["roles"] == json!(["mqtt", "store"]))
    });
    splits_keep_the_data(&broker);
    shares_add_up(&broker);
    names_stand_for_ids(&mut broker);
}

fn splits_keep_the_data(broker: &Broker) {
    let api = Api::at(broker.api_of(0));
    let stored = |id: &str| Connect::persistent(Version::V5, id);
    for id in ["a", "m", "z"] {
        let mut client = Client::connect(broker.tcp_of(1), &stored(id));
        client.publish(&Publish::new(format!("kept/{id}"), id).qos(1).retain());
        client.subscribe(&format!("to/{id}"), 1);
        client.disconnect();
    }
    for (service, at) in [
        ("sessions", "m"),
        ("retained", "kept/m"),
        ("routes", "to/m"),
    ] {
        let whole = format!("cluster split {service} --tenant dev");
        for (line, added) in [
            (format!("{whole} --at {at}"), "added 1 range:"),
            (whole, "added 2 ranges:"),
        ] {
            assert_says(&api, &line, 0, added);
            assert_says(&api, &line, 0, "nothing was changed");
        }
    }
    assert_eq!(api.list("/v1/ranges").len(), 13);
    assert!(
        broker
            .log()
            .contains("/v1/cluster/split?service=sessions&tenant=dev&at=m")
    );
    for (query, status, why) in [
        ("service=registry&tenant=dev", 400, "always one range"),
        ("service=routes&tenant=nobody", 404, "no tenant nobody"),
        (
            "service=routes&tenant=dev&at=a/%23/b",
            400,
            "not a topic filter",
        ),
        ("service=retained&tenant=dev&at=%2B", 400, "not a topic"),
        ("service=sessions&tenant=dev&at=%00", 400, "not a client id"),
    ] {
        let refusal = api.post(&format!("/v1/cluster/split?{query}"), &json!({}));
        assert!(refusal.problem(status).contains(why), "{query}");
    }

    let mut other = Client::connect(broker.tcp_of(2), &Connect::v5("other"));
    for id in ["a", "m", "z"] {
        other.publish(&Publish::new(format!("to/{id}"), id).qos(1));
        let mut client = Client::connect(broker.tcp_of(0), &stored(id));
        assert_eq!(client.receive().text(), id);
    }
    other.subscribe("kept/#", 0);
    assert_eq!(other.receive_texts(3), ["a", "m", "z"]);
}

fn shares_add_up(broker: &Broker) {
    let writer = RefCell::new(Client::connect(broker.tcp_of(0), &Connect::v5("writer")));
    nodes::wait_for(broker.node(0), WITHIN, "the work of one range", |seen| {
        for _ in 0..10 {
            writer
                .borrow_mut()
                .publish(&Publish::new("kept/z", "z").qos(1).retain());
        }
        let parts = || members(seen).map(|node| &node["services"]["retained"]);
        seen["services"]["retained"]["ranges"] == 4
            && parts().all(|part| part["ranges"] == 4)
            && parts().any(|part| part["work_share"].as_f64() > Some(0.5) && part["leads"] != 0)
    });
    let table = run(&Api::at(broker.api_of(0)), "cluster status", 0);
    println!("{table}");
    assert!(
        table.contains("  mqtt,store  ") && table.contains("  RETAINED  "),
        "{table}"
    );
}

fn names_stand_for_ids(broker: &mut Broker) {
    let api = Api::at(broker.api_of(0));
    let id_of = |node| {
        nodes::status(broker.node(node))["node"]
            .as_str()
            .expect("an id")
            .to_owned()
    };
    let [main, twin, lost] = [0, 1, 2].map(id_of);
    let _client = Client::connect(broker.tcp_of(0), &Connect::v5("near"));
    assert_says(
        &api,
        "client list --node main",
        0,
        &format!("{main:.8} (main)"),
    );
    assert_says(&api, "explain client near", 0, &format!("{main} (main)"));
    assert_says(&api, "status --ranges", 0, &format!("{twin:.8} (twin)"));
    assert_says(
        &api,
        "cluster resume --node main",
        0,
        &format!("node {main} (main) accepts"),
    );
    assert_says(&api, "cluster resume --node twin", 1, &lost);
    assert!(
        api.get("/v1/cluster/nodes/twin")
            .problem(400)
            .contains(&twin)
    );
    api.put("/v1/placement/main", &json!({"roles": ["store"]}))
        .ok();
    assert_eq!(api.list("/v1/placement")[0]["node"], main);
    let tenant = api.with_key(&api.create_key("admin", Some("dev")));
    assert_eq!(tenant.get("/v1/nodes/names").ok(), json!({"names": {}}));
    tenant.get("/v1/tenants/dev/clients?node=main").problem(404);

    broker.kill_nodes(&[2]);
    nodes::wait_for(
        broker.node(0),
        WITHIN,
        "the name of a node that is down",
        |seen| members(seen).any(|node| node["state"] == "down" && node["name"] == "twin"),
    );
    let log = broker.node(0).log();
    let is_named =
        |line: &str| line.contains(&lost) && line.ends_with(" is down node_name=\"twin\"");
    assert!(log.lines().any(is_named), "{log}");
    assert_eq!(api.get("/v1/cluster/nodes/twin").ok()["node"], twin);
    assert_says(&api, "cluster resume --node twin", 0, &twin);
    assert_says(&api, "cluster evict twin", 1, "several nodes");
    assert!(
        api.delete("/v1/cluster/nodes/twin")
            .problem(400)
            .contains(&lost)
    );
    assert_says(
        &api,
        &format!("cluster evict {lost}"),
        0,
        "(twin) was removed",
    );
}
