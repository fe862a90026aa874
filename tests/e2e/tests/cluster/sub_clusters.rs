//! Nodes that only serve clients, and the sub-cluster of retained messages, fail without stopping the other nodes.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::{Builder, START_WITHIN};
use bifrust_e2e::network::Network;
use bifrust_e2e::nodes::{KEY, config, free_address, in_state, status, wait_for};
use bifrust_e2e::{Api, Broker, Client, Connect, Publish, Version, Will};
use serde_json::Value;

use crate::disasters::until;

/// Moving the ranges to their nodes takes several rounds of the balancer.
const PLACED_WITHIN: Duration = Duration::from_secs(180);

/// Longer than the 8 s after which a node that is cut off closes its clients.
const CUT_OFF: Duration = Duration::from_secs(10);

/// Longer than the 15 s after which the wills of a silent node's clients are sent.
const GRACE: Duration = Duration::from_secs(18);

/// How long a new node may take to serve clients while the nodes for retained messages are dead.
const SERVES_WITHIN: Duration = Duration::from_secs(10);

const DEGRADED: &str = "degraded: retained messages have no leader\n";
const CLOSES: &str = "so it closes its clients";

fn with_roles(config: &str, roles: &[&str]) -> Builder {
    let builder = Broker::builder().real_waits().api(free_address());
    builder.config(format!("{config}roles = {roles:?}\n"))
}

/// Waits until the nodes, in ascending order, have these numbers of replicas, and any of them may fail.
fn wait_placed(node: &Broker, replicas: &[u64]) {
    wait_for(node, PLACED_WITHIN, "each range on its nodes", |seen| {
        let nodes = seen["nodes"].as_array().expect("a list").iter();
        let count = |node: &Value| node["ranges"].as_u64().unwrap_or_default();
        let mut found: Vec<_> = nodes.map(count).collect();
        found.sort_unstable();
        found == replicas && seen["may_fail"] == 1
    });
}

fn connect(node: &Broker, connect: &Connect) -> Client {
    node.connect(&connect.clone().keep_alive(0))
}

fn publish(client: &mut Client, publish: Publish) {
    assert_eq!(client.publish(&publish.qos(1)), 0);
}

/// The number of replacements of an mqtt node, if a long run asks for one.
fn asked_replacements() -> Option<usize> {
    let asked = std::env::var("BIFRUST_MQTT_REPLACEMENTS").ok()?;
    Some(asked.parse().expect("a number"))
}

/// Starts a node with an empty folder, and connects a client to it. Only a long run limits the time that this takes.
fn start_without_retained(begin: impl FnOnce() -> Broker) -> (Broker, Client) {
    let begun = Instant::now();
    let mut node = begin();
    node.wait_ready();
    let client = connect(&node, &Connect::v5("late"));
    let took = begun.elapsed();
    println!("without the nodes for retained messages, a new mqtt node served after {took:.1?}");
    assert!(
        asked_replacements().is_none() || took <= SERVES_WITHIN,
        "{took:?}"
    );
    (node, client)
}

#[test]
fn most_nodes_may_fail_if_they_serve_only_clients_or_retained_messages() {
    let seeds = [(); 3].map(|()| free_address());
    let begin = |at: SocketAddr, expect, roles: &[&str]| {
        with_roles(&config(at, &seeds, expect, KEY), roles).begin()
    };
    let _core = seeds.map(|at| begin(at, Some(3), &["sessions", "routes"]));
    let mut steady = begin(free_address(), None, &["mqtt"]);
    steady.wait_ready();
    // No node has the role for retained messages yet, so those that store other data keep them.
    wait_placed(&steady, &[0, 4, 4, 4]);
    let mut retained = [(); 3].map(|()| begin(free_address(), None, &["retained"]));
    let mut crashing = begin(free_address(), None, &["mqtt"]);
    let mut crashing_too = begin(free_address(), None, &["mqtt"]);
    crashing.wait_ready();
    crashing_too.wait_ready();
    wait_placed(&steady, &[0, 0, 0, 1, 1, 1, 3, 3, 3]);

    let mut worker = connect(&steady, &Connect::persistent(Version::V5, "worker"));
    worker.subscribe("jobs", 1);
    let mut publisher = connect(&steady, &Connect::v5("publisher"));
    assert!(publisher.publish(&Publish::new("state", "kept").qos(1).retain()) < 0x80);
    // Like a pod without a volume. With three replacements, five of six mqtt nodes end up dead.
    let replacements = asked_replacements().unwrap_or(3);
    for _ in 0..replacements {
        crashing.kill();
        crashing = begin(free_address(), None, &["mqtt"]);
        crashing.wait_ready();
    }
    retained.iter_mut().for_each(Broker::kill);
    crashing.kill();
    crashing_too.kill();
    wait_for(&steady, START_WITHIN, "the killed nodes down", |seen| {
        in_state(seen, "down").len() == 5 + replacements
    });

    // This node has never seen the roles of the killed nodes.
    let (new, mut late) = start_without_retained(|| begin(free_address(), None, &["mqtt"]));
    late.subscribe("state", 1);
    thread::sleep(CUT_OFF);
    for node in [&steady, &new] {
        until(node, DEGRADED, || {
            node.ask_api("GET", "/readyz") == DEGRADED
        });
        assert_eq!(Api::of(node).send("GET", "/readyz", b"").status, 200);
        assert_eq!(node.metric("bifrust_degraded"), 1.0);
        assert!(!node.log().contains(CLOSES), "{}", node.log());
    }
    assert_eq!(status(&steady)["may_fail"], 0);
    for node in [&steady, &new] {
        wait_for(node, START_WITHIN, "the cause of the outage", |seen| {
            let (health, lost) = (
                &seen["health"],
                "no running node has a replica of retained,",
            );
            let message = health["causes"][0]["message"].as_str().unwrap_or_default();
            health["state"] == "degraded" && message.starts_with(lost)
        });
    }
    assert!(publisher.publish(&Publish::new("state", "refused").qos(1).retain()) >= 0x80);
    publish(&mut publisher, Publish::new("jobs", "old node"));
    publish(&mut late, Publish::new("jobs", "new node"));
    assert_eq!(worker.receive_texts(2), ["old node", "new node"]);

    retained.iter_mut().for_each(Broker::begin_restart);
    assert_eq!(late.receive_texts(1), ["kept"]);
    until(&new, "ready", || new.ask_api("GET", "/readyz") == "ready\n");
    wait_for(
        &new,
        START_WITHIN,
        "health without the mqtt nodes",
        |seen| seen["health"]["state"] == "healthy",
    );
}

#[test]
fn nodes_that_are_cut_off_with_the_sessions_send_no_will_of_a_client_that_is_served() {
    let network = Network::new(6);
    let address = |host| SocketAddr::new(network.address(host), 8092);
    let begin = |host: usize, roles: &[&str]| {
        let config = config(address(host), &[address(0), address(3)], Some(6), KEY);
        let builder = with_roles(&config, roles).api(([127, 0, 0, 1], 8091).into());
        let builder = builder.strict().arg("--dev-insecure");
        builder.within(&network.namespace(host)).begin()
    };
    let sessions = [0, 1, 2].map(|host| begin(host, &["sessions"]));
    let mut serving = [3, 4, 5].map(|host| begin(host, &["mqtt", "routes", "retained"]));
    serving.iter_mut().for_each(Broker::wait_ready);
    let node = &serving[0];
    wait_placed(node, &[1, 1, 1, 3, 3, 3]);
    network.enter(3);
    let mut watcher = connect(node, &Connect::v5("watcher"));
    watcher.subscribe("state", 1);
    let device = Connect::persistent(Version::V5, "device").will(Will::new("state", "offline"));
    let mut device = connect(node, &device);
    device.subscribe("commands", 1);

    network.split(&[&[0, 1, 2], &[3, 4, 5]]);
    for node in &sessions {
        wait_for(node, START_WITHIN, "three nodes down", |seen| {
            in_state(seen, "down").len() == 3
        });
    }
    thread::sleep(GRACE);
    assert!(sessions.iter().all(|node| node.log().contains(CLOSES)));
    publish(&mut device, Publish::new("state", "during"));
    network.heal();
    for node in &sessions {
        until(node, "the return", || {
            node.log().contains("serves clients again")
        });
    }
    publish(&mut watcher, Publish::new("commands", "stored"));
    assert_eq!(device.receive_texts(1), ["stored"]);
    publish(&mut device, Publish::new("state", "after"));
    assert_eq!(watcher.receive_texts(2), ["during", "after"]);
}
