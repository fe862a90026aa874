//! A cluster on a failing network: nodes that die, parts that are cut off from each other, one-way
//! cuts and lost packets. `BIFRUST_PARTITION_SECONDS` sets the duration of each fault; if it is
//! set, nodes must keep to the times of the design, and the test prints them.

use std::env;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::Broker;
use bifrust_e2e::network::Network;
use bifrust_e2e::nodes::{KEY, config, in_state, wait_for_all, wait_formed};
use bifrust_pauses::unless_paused;

const PORT: u16 = 8092;

struct Times {
    fault: Duration,
    killed_seen: Duration,
    healed: Duration,
}

fn times() -> Times {
    let asked = env::var("BIFRUST_PARTITION_SECONDS").ok();
    match asked.and_then(|seconds| seconds.parse().ok()) {
        Some(seconds) => Times {
            fault: Duration::from_secs(seconds),
            killed_seen: Duration::from_secs(5),
            healed: Duration::from_secs(30),
        },
        // Ordinary runs allow more time, because nodes are slower on a busy machine.
        None => Times {
            fault: Duration::from_secs(6),
            killed_seen: Duration::from_secs(60),
            healed: Duration::from_secs(60),
        },
    }
}

fn start(network: &Network, hosts: usize) -> Vec<Broker> {
    let address = |host| SocketAddr::new(network.address(host), PORT);
    let node = |host| {
        let config = config(address(host), &[address(0), address(1)], Some(hosts), KEY);
        Broker::builder()
            .real_waits()
            .strict()
            .within(&network.namespace(host))
            .api(([127, 0, 0, 1], 8091).into())
            .config(config)
    };
    let mut nodes: Vec<Broker> = (0..hosts).map(|host| node(host).begin()).collect();
    nodes.iter_mut().for_each(Broker::wait_ready);
    nodes
}

/// Number of times that a node declared another one down.
fn downs(nodes: &[Broker]) -> usize {
    nodes
        .iter()
        .map(|node| node.log().matches(" is down").count())
        .sum()
}

fn see(nodes: &[Broker], within: Duration, what: &str, alive: usize) {
    let began = Instant::now();
    let nodes: Vec<&Broker> = nodes.iter().collect();
    wait_for_all(&nodes, within, what, |status| {
        in_state(status, "alive").len() == alive
    });
    eprintln!("{what}: {:.1} s", began.elapsed().as_secs_f64());
}

#[test]
fn a_cluster_outlives_the_faults_of_its_network() {
    // A node that stands still for two seconds is rightly declared down, and earlier if packets are
    // lost.
    unless_paused(Duration::from_secs(1), outlive_faults);
}

#[test]
fn a_node_that_is_cut_off_closes_its_clients() {
    unless_paused(Duration::from_secs(1), close_clients);
}

fn close_clients() {
    let network = Network::new(3);
    let nodes = start(&network, 3);
    wait_formed(&nodes.iter().collect::<Vec<_>>());
    network.split(&[&[0], &[1, 2]]);
    let began = Instant::now();
    // The others give up its connections after 15 s and the time in which they declare it down.
    while !nodes[0].log().contains("so it closes its clients") {
        assert!(began.elapsed() < Duration::from_secs(15), "too late");
        thread::sleep(Duration::from_millis(100));
    }
    eprintln!("closes its clients: {:.1} s", began.elapsed().as_secs_f64());
    network.heal();
    let serves = "this node serves clients again";
    while !nodes[0].log().contains(serves) {
        let waited = began.elapsed();
        assert!(waited < Duration::from_secs(75), "it still serves no one");
        thread::sleep(Duration::from_millis(100));
    }
    for node in &nodes[1..] {
        assert!(!node.log().contains("so it closes its clients"));
    }
}

fn outlive_faults() {
    let hosts = 6;
    let network = Network::new(hosts);
    let times = times();
    let mut nodes = start(&network, hosts);
    wait_formed(&nodes.iter().collect::<Vec<_>>());

    // Lost packets and a one-way cut are no reason to declare a node down.
    network.lose(30);
    thread::sleep(times.fault);
    network.cut_one_way(2, 4);
    thread::sleep(times.fault.min(Duration::from_secs(60)));
    assert_eq!(downs(&nodes), 0, "no node has failed");
    network.heal();
    see(&nodes, times.healed, "all are alive", hosts);

    let mut killed = nodes.pop().expect("six nodes");
    killed.kill();
    see(
        &nodes,
        times.killed_seen,
        "a killed node is missed by all",
        hosts - 1,
    );
    killed.restart();
    nodes.push(killed);
    see(&nodes, times.healed, "it is back", hosts);

    network.split(&[&[0, 1], &[2, 3], &[4, 5]]);
    see(&nodes, Duration::from_secs(60), "each part is alone", 2);
    thread::sleep(times.fault.min(Duration::from_secs(60)));
    network.heal();
    see(
        &nodes,
        times.healed,
        "three parts are one cluster again",
        hosts,
    );
}
