//! Nodes of a cluster, each on its own loopback address.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::broker::{Output, START_WITHIN};
use crate::wire::Version;
use crate::{Api, Broker, Connect, Publish};

/// The cluster key of all nodes, unless a test sets another one.
pub const KEY: &str = "the secret of the nodes under test";

/// Maximum time for nodes to find each other after the last one has started: 15 s in the long run,
/// and more in ordinary runs, where other tests use the processor.
pub fn formed_within() -> Duration {
    let is_long = std::env::var_os("BIFRUST_CLUSTER_ORDERS").is_some();
    Duration::from_secs(if is_long { 15 } else { 60 })
}

/// Time between two requests to a node.
const LOOK: Duration = Duration::from_millis(200);

/// An address that is free for UDP and TCP and stays free, because the loopback network is large.
pub fn free_address() -> SocketAddr {
    loop {
        let part = || fastrand::u8(1..=250);
        let ip = IpAddr::from(Ipv4Addr::new(127, part(), part(), part()));
        let Ok(listener) = TcpListener::bind((ip, 0)) else {
            continue;
        };
        let address = listener.local_addr().expect("it is bound");
        if UdpSocket::bind(address).is_ok() {
            return address;
        }
    }
}

/// The config of a node at `bind`. `BIFRUST_E2E_THREADS` sets its threads for replicas and for links.
pub fn config(bind: SocketAddr, seeds: &[SocketAddr], expect: Option<usize>, key: &str) -> String {
    let seeds: Vec<String> = seeds.iter().map(|seed| format!("\"{seed}\"")).collect();
    let expect = expect.map_or_else(String::new, |expect| format!("expect = {expect}\n"));
    let threads = |count| format!("replica_threads = {count}\nlink_threads = {count}\n");
    let threads = std::env::var("BIFRUST_E2E_THREADS").map_or_else(|_| String::new(), threads);
    format!(
        "[cluster]\n{threads}bind = \"{bind}\"\nkey = \"{key}\"\nseeds = [{}]\n{expect}",
        seeds.join(", ")
    )
}

/// Starts a node with this config. It may wait for others before it serves clients.
pub fn begin(config: String) -> Broker {
    Broker::builder().api(free_address()).config(config).begin()
}

/// Starts nodes again that have ended, and waits until all of them serve clients.
pub fn restart_all(nodes: &mut [Broker]) {
    nodes.iter_mut().rev().for_each(Broker::begin_restart);
    nodes.iter_mut().for_each(Broker::wait_ready);
}

/// A node's report of its cluster. Waits until the node has opened its HTTP port.
pub fn status(node: &Broker) -> Value {
    let deadline = Instant::now() + START_WITHIN;
    loop {
        match try_status(node) {
            Ok(status) => return status,
            Err(why) => assert!(Instant::now() < deadline, "{why}\n{}", node.log()),
        }
        thread::sleep(LOOK);
    }
}

/// Only a process in a node's network namespace reaches its API. Other nodes are asked directly, because a process takes
/// more than 10 ms of processor time.
fn try_status(node: &Broker) -> Result<Value, String> {
    if node.has_namespace() {
        let api = node.api().to_string();
        let told = node.run_cli(&["cluster", "--api", &api, "status", "--json"]);
        return serde_json::from_str(&told.stdout).map_err(|_| told.stderr);
    }
    match Api::of(node).try_send("GET", "/v1/cluster", b"") {
        Ok(answer) if answer.status == 200 => Ok(answer.ok()),
        Ok(answer) => Err(answer.text()),
        Err(error) => Err(error.to_string()),
    }
}

/// Ids of the nodes that the node sees in this state.
pub fn in_state(status: &Value, state: &str) -> Vec<String> {
    let nodes = status["nodes"].as_array().expect("a list of nodes");
    let nodes = nodes.iter().filter(|node| node["state"] == state);
    let ids = nodes.map(|node| node["id"].as_str().expect("an id").to_owned());
    ids.collect()
}

/// Waits until a node's report fulfils a condition; returns that report. Fails after a deadline.
pub fn wait_for(
    node: &Broker,
    within: Duration,
    what: &str,
    is_so: impl Fn(&Value) -> bool,
) -> Value {
    wait_for_all(&[node], within, what, is_so).remove(0)
}

/// Like `wait_for`, for several nodes with one common deadline.
pub fn wait_for_all(
    nodes: &[&Broker],
    within: Duration,
    what: &str,
    is_so: impl Fn(&Value) -> bool,
) -> Vec<Value> {
    let began = Instant::now();
    let said = |node: &&Broker| loop {
        let status = status(node);
        assert!(
            began.elapsed() < within,
            "{what} did not come to pass within {within:?}: {status}\n{}",
            node.log()
        );
        if is_so(&status) {
            return status;
        }
        thread::sleep(LOOK);
    };
    nodes.iter().map(said).collect()
}

/// Waits until the data of three nodes survives the failure of any of them.
pub fn wait_for_voters(node: &Broker) {
    wait_for(node, START_WITHIN, "three copies", |status| {
        status["may_fail"] == 1
    });
}

/// Fails unless the nodes that run store a new session with a subscription, a message for it and a retained one.
pub fn assert_stores(broker: &Broker, name: &str) {
    let mut subscriber = crate::chaos::connect(broker, &Connect::persistent(Version::V5, name));
    subscriber.subscribe(name, 1);
    let mut publisher = crate::chaos::connect(broker, &Connect::v5(format!("{name} publisher")));
    publisher.publish(&Publish::new(name, "stored").qos(1).retain());
    assert_eq!(subscriber.receive().text(), "stored");
}

/// Runs `bifrust cluster check`.
pub fn check_replicas(node: &Broker) -> Output {
    node.run_cli(&["cluster", "check", "--api", &node.api().to_string()])
}

/// The address at which other nodes find this one.
pub fn address_of(node: &Broker) -> SocketAddr {
    let seen = status(node);
    let nodes = seen["nodes"].as_array().expect("a list").iter();
    let mut own = nodes.filter(|node| node["id"] == seen["node"]);
    let address = own.next().expect("a node lists itself")["address"].as_str();
    let address = address.and_then(|address| address.parse().ok());
    address.expect("an address")
}

/// Waits until all nodes see each other alive in one cluster; returns its id.
pub fn wait_formed(nodes: &[&Broker]) -> String {
    let formed = wait_for_all(nodes, formed_within(), "one cluster", |status| {
        status["cluster"].is_string() && in_state(status, "alive").len() == nodes.len()
    });
    let clusters = formed.iter().map(|status| &status["cluster"]);
    let mut clusters: Vec<&str> = clusters.filter_map(Value::as_str).collect();
    clusters.dedup();
    assert_eq!(clusters.len(), 1, "more than one cluster");
    clusters[0].to_owned()
}
