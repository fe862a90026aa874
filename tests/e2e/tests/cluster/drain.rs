//! `bifrust cluster drain` and `resume`: a node moves its clients to the others before it is stopped. Drains, leaves
//! and evictions keep the majority of each range.

use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::api::Api;
use bifrust_e2e::broker::{Output, run_cli};
use bifrust_e2e::client::NO_CONNACK;
use bifrust_e2e::nodes::{in_state, status, wait_for, wait_for_voters};
use bifrust_e2e::wire::Properties;
use bifrust_e2e::{Broker, Client, Connect, Packet, Property, Publish, Received, Version};
use serde_json::{Value, json};

const WITHIN: Duration = Duration::from_secs(30);

/// Nodes whose clients can be sent to each other.
fn cluster() -> Broker {
    let config = "[listen]\nadvertise = \"127.0.0.1\"\n";
    let broker = Broker::builder().nodes(3).config(config).start();
    wait_for_voters(&broker);
    broker
}

fn command(broker: &Broker, what: &str) -> (i32, String) {
    let output = broker.run_cli(&["cluster", what, "--api", &broker.api().to_string()]);
    (output.code, output.stdout + &output.stderr)
}

fn reference(properties: &Properties) -> Option<&str> {
    let mut references = properties.0.iter().filter_map(|property| match property {
        Property::ServerReference(server) => Some(server.as_str()),
        _ => None,
    });
    references.next()
}

fn own(status: &Value) -> &Value {
    let nodes = status["nodes"].as_array().expect("a list");
    let own = nodes.iter().find(|node| node["id"] == status["node"]);
    own.expect("a node lists itself")
}

#[test]
fn a_drained_node_sends_its_clients_to_the_others() {
    let broker = cluster();
    let others = [1, 2].map(|node| broker.tcp_of(node).to_string());
    let stays = Connect::persistent(Version::V5, "stays");
    let mut moved = Client::connect(broker.tcp_of(0), &stays);
    moved.subscribe("to/moved", 1);
    let mut older = Client::connect(broker.tcp_of(0), &Connect::v3("older"));
    let drained = command(&broker, "drain");
    assert!(
        drained.1.contains("can be stopped") && drained.0 == 0,
        "{drained:?}"
    );

    let Received::Packet(Packet::Disconnect { code, properties }) =
        moved.poll(Instant::now() + WITHIN)
    else {
        panic!("no DISCONNECT");
    };
    let server = reference(&properties).expect("another server").to_owned();
    assert!(
        code == 0x9C && others.contains(&server),
        "{code:#x} {server}"
    );
    older.expect_closed();
    let mut refused = Client::dial(broker.tcp_of(0), Version::V5);
    assert_eq!(refused.greet(&Connect::v5("new")), NO_CONNACK);
    assert_eq!(broker.ask_api("GET", "/readyz"), "draining\n");
    let seen = status(&broker);
    assert_eq!(
        (&own(&seen)["leads"], &own(&seen)["draining"]),
        (&0.into(), &true.into())
    );

    let mut publisher = Client::connect(broker.tcp_of(1), &Connect::v5("publisher"));
    publisher.publish(&Publish::new("to/moved", "waits").qos(1));
    let mut moved = Client::connect(server.parse().expect("an address"), &stays);
    assert!(moved.is_present);
    assert_eq!(moved.receive().text(), "waits");

    assert_eq!(command(&broker, "resume").0, 0);
    Client::connect(broker.tcp_of(0), &Connect::v5("back")).disconnect();
    assert_eq!(broker.ask_api("GET", "/readyz"), "ready\n");
    wait_for(&broker, WITHIN, "its share of the ranges", |seen| {
        own(seen)["leads"].as_u64() > Some(0)
    });
}

#[test]
fn connections_without_a_session_do_not_delay_a_drain() {
    let broker = cluster();
    let (tcp, api) = (broker.tcp_of(0), broker.api().to_string());
    let mut moved = Client::connect(tcp, &Connect::v3("moved"));
    let draining = thread::spawn(move || {
        run_cli(&["cluster", "drain", "--api", &api, "--timeout", "30s"], "")
    });
    let mut open = vec![Client::dial(tcp, Version::V5)];
    moved.expect_closed();
    while !draining.is_finished() {
        let mut refused = Client::dial(tcp, Version::V5);
        assert_eq!(refused.greet(&Connect::v5("stubborn")), NO_CONNACK);
        open.push(refused);
        thread::sleep(Duration::from_millis(200));
    }
    let drained = draining.join().expect("the command has run");
    assert_eq!(
        drained.code,
        0,
        "{drained:?} with {} connections",
        open.len()
    );
}

#[test]
fn a_node_without_others_is_not_drained() {
    let broker = Broker::builder().nodes(1).start();
    let (code, told) = command(&broker, "drain");
    assert!(code != 0 && told.contains("no cluster"), "{code} {told}");
}

/// Runs `bifrust cluster` with these words for one of the nodes.
fn steer(broker: &Broker, node: usize, words: &str) -> Output {
    let line = format!("cluster --api {} {words}", broker.api_of(node));
    run_cli(&line.split(' ').collect::<Vec<_>>(), "")
}

fn id_of(broker: &Broker, node: usize) -> String {
    let seen = Api::at(broker.api_of(node)).get("/v1/cluster").ok();
    seen["node"].as_str().expect("an id").to_owned()
}

#[track_caller]
fn succeeds(broker: &Broker, node: usize, words: &str) -> String {
    let output = steer(broker, node, words);
    assert_eq!(output.code, 0, "{output:?}");
    output.stdout
}

#[track_caller]
fn is_refused(broker: &Broker, node: usize, words: &str, because: &str) {
    let output = steer(broker, node, words);
    assert!(
        output.code == 1 && output.stderr.contains(because),
        "{output:?}"
    );
}

#[test]
fn one_of_three_nodes_is_in_maintenance_until_it_is_resumed_or_restarted() {
    let mut broker = cluster();
    // Both requests are under way at once.
    let answers = thread::scope(|scope| {
        let ask = |api| scope.spawn(move || Api::at(api).post("/v1/cluster/drain/500", &json!({})));
        let asked = [1, 2].map(|node| ask(broker.api_of(node)));
        asked.map(|asked| asked.join().expect("an answer").status)
    });
    let (first, second) = match answers {
        [204, 409] => (1, 2),
        [409, 204] => (2, 1),
        other => panic!("{other:?}"),
    };
    let (id, names) = (
        id_of(&broker, first),
        Api::of(&broker).get("/v1/nodes/names").ok(),
    );
    let name = names["names"][&id].as_str().expect("a name");
    let because = format!("node {id} ({name}) is in maintenance");
    is_refused(&broker, second, "drain --timeout 1s", &because);
    is_refused(&broker, second, "leave", &because);
    let evict = format!("evict {}", id_of(&broker, second));
    is_refused(&broker, 0, &evict, &because);
    let leave = Api::of(&broker).post("/v1/cluster/leave", &json!({}));
    assert!(leave.problem(409).contains(&because));
    assert_eq!(Api::at(broker.api_of(second)).get("/readyz").status, 200);

    // A drain that waits begins when the other one is over.
    thread::scope(|scope| {
        let waiting = scope.spawn(|| succeeds(&broker, second, "drain --timeout 100s"));
        succeeds(&broker, first, "resume");
        assert!(waiting.join().expect("it ends").contains("can be stopped"));
    });
    broker.stop_nodes(&[second], false);
    is_refused(&broker, first, "leave", "does not answer");
    broker.restart_nodes(&[second]).expect("it starts");
    succeeds(&broker, first, "drain --timeout 100s");
}

#[test]
fn forced_drains_move_all_leads_to_the_third_node_and_sigterm_is_never_refused() {
    let mut broker = cluster();
    for node in [1, 2] {
        let told = succeeds(&broker, node, "drain --force --timeout 100s");
        assert!(!told.contains("can be stopped"), "{told}");
    }
    wait_for(&broker, WITHIN, "all leads on one node", |seen| {
        own(seen)["leads"] == own(seen)["ranges"]
    });
    is_refused(&broker, 1, "drain --timeout 1s", "is in maintenance");

    // Nodes that are down are evicted without a majority.
    let [stopped, killed] = [1, 2].map(|node| id_of(&broker, node));
    broker.stop_nodes(&[1], false);
    broker.kill_nodes(&[2]);
    for node in [killed, stopped] {
        succeeds(&broker, 0, &format!("evict {node}"));
    }
    assert_eq!(in_state(&status(&broker), "evicted").len(), 2);
}

#[test]
fn a_node_that_has_just_failed_counts_before_it_is_declared_down() {
    let mut broker = cluster();
    broker.kill_nodes(&[2]);
    is_refused(&broker, 1, "leave", "majority");
    let api = Api::at(broker.api_of(1));
    api.post("/v1/cluster/leave?force=maybe", &json!({}))
        .problem(400);
    Api::of(&broker)
        .post("/v1/cluster/drain/500?force=true", &json!({}))
        .ok();
    assert_eq!(broker.ask_api("GET", "/readyz"), "draining\n");
    succeeds(&broker, 1, "leave --force");
}
