//! Nodes that only serve clients, and nodes that only store data.

use std::time::Duration;

use bifrust_e2e::nodes::{self, KEY, wait_for};
use bifrust_e2e::{Broker, Client, Connect, Publish};

const WITHIN: Duration = Duration::from_secs(60);

#[test]
fn data_moves_from_a_node_that_only_serves_clients_to_those_that_store_it() {
    let addresses = [(); 4].map(|()| nodes::free_address());
    let node = |number: usize, expect, role: &str| {
        let seeds = &addresses[..usize::from(number > 0)];
        let config = nodes::config(addresses[number], seeds, expect, KEY);
        nodes::begin(format!("{config}roles = [\"{role}\"]\n"))
    };
    // The first node of a cluster creates its data.
    let mut first = node(0, Some(1), "mqtt");
    first.wait_ready();
    let mut client = Client::connect(first.tcp(), &Connect::v5("writer"));
    client.publish(&Publish::new("kept", "text").qos(1).retain());

    let stores: Vec<Broker> = (1..4).map(|number| node(number, None, "store")).collect();
    let seen = wait_for(&first, WITHIN, "three copies elsewhere", |seen| {
        let nodes = seen["nodes"].as_array().expect("a list");
        let ranges = |node: &serde_json::Value| node["ranges"].as_u64();
        let own = nodes.iter().find(|node| node["id"] == seen["node"]);
        own.and_then(ranges) == Some(0) && seen["may_fail"] == 1
    });
    let only_clients = |node: &&serde_json::Value| node["stores_data"] == false;
    let nodes = seen["nodes"].as_array().expect("a list");
    assert_eq!(nodes.iter().filter(only_clients).count(), 1, "{seen}");

    client.subscribe("kept", 1);
    assert_eq!(client.receive().text(), "text");
    client.publish(&Publish::new("kept", "newer").qos(1));
    assert_eq!(client.receive().text(), "newer");
    drop(stores);
}

#[test]
fn a_node_for_retained_messages_stores_nothing_else() {
    let cluster = Broker::builder().nodes(3).start();
    nodes::wait_for_voters(&cluster);
    let mut client = Client::connect(cluster.tcp_of(0), &Connect::v5("writer"));
    client.publish(&Publish::new("kept", "text").qos(1).retain());
    let seed = nodes::address_of(&cluster);
    let config = nodes::config(nodes::free_address(), &[seed], None, KEY);
    let mut fourth = nodes::begin(format!("{config}roles = [\"mqtt\", \"retained\"]\n"));
    fourth.wait_ready();
    let ranges = |seen: &serde_json::Value| {
        let mut nodes = seen["nodes"].as_array().expect("a list").iter();
        let own = nodes.find(|node| node["id"] == seen["node"]);
        own.and_then(|node| node["ranges"].as_u64())
    };
    let has_one = |seen: &serde_json::Value| ranges(seen) == Some(1);
    wait_for(&fourth, WITHIN, "its range", has_one);
    // With all roles, it would get one after the other until each node has three.
    std::thread::sleep(Duration::from_secs(10));
    let seen = nodes::status(&fourth);
    assert!(has_one(&seen), "{seen}");
    let mut client = Client::connect(fourth.tcp(), &Connect::v5("reader"));
    client.subscribe("kept", 1);
    assert_eq!(client.receive().text(), "text");
}
