//! Nodes that are lost for good: their copies of the data are replaced without the usual ten minutes of waiting.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::nodes::{self, KEY, free_address, in_state, status, wait_for, wait_for_voters};
use bifrust_e2e::page::Page;
use bifrust_e2e::{Broker, Client, Connect, Publish, Version};

/// Far less than the ten minutes after which any node that is down is replaced.
const WITHIN: Duration = Duration::from_secs(120);

/// Starts an empty node. It declares others down late, so that a successor starts before that.
fn begin(address: SocketAddr, seed: SocketAddr) -> Broker {
    nodes::begin(nodes::config(address, &[seed], Some(3), KEY) + "suspicion_ms = 4000\n")
}

fn three_nodes() -> Vec<Broker> {
    let addresses = [(); 3].map(|()| free_address());
    let mut all = Vec::from(addresses.map(|address| begin(address, addresses[0])));
    all.iter_mut().for_each(Broker::wait_ready);
    wait_for_voters(&all[0]);
    all
}

/// Adds a node, and waits until it accepts clients.
fn add(seed: SocketAddr) -> Broker {
    let mut node = begin(free_address(), seed);
    node.wait_ready();
    node
}

/// Waits for `/readyz`; returns whether the node was fetching copies before.
fn wait_until_ready(node: &Broker) -> bool {
    let (began, mut has_fetched) = (Instant::now(), false);
    loop {
        match node.ask_api("GET", "/readyz").as_str() {
            "ready\n" => return has_fetched,
            answer => has_fetched |= answer == "fetching copies\n",
        }
        assert!(began.elapsed() < WITHIN, "{}", node.log());
        thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn the_steps_of_the_docs_replace_two_nodes() {
    let output = Page::read("docs/operating/replace-node.md").run("127.0.7.");
    assert_eq!(output.stdout, "from the first nodes\n", "{output:?}");
}

#[test]
fn a_node_that_joins_a_healthy_cluster_is_ready_at_once_and_an_evicted_one_is_replaced() {
    let mut all = three_nodes();
    let fourth = add(nodes::address_of(&all[0]));
    assert_eq!(fourth.ask_api("GET", "/readyz"), "ready\n");

    let lost = status(&all[2])["node"].as_str().expect("an id").to_owned();
    all[2].kill();
    wait_for(&all[0], WITHIN, "the loss of its copies", |seen| {
        in_state(seen, "down").contains(&lost) && seen["may_fail"] == 0
    });
    let api = all[0].api().to_string();
    let evicted = all[0].run_cli(&["cluster", "evict", &lost, "--api", &api]);
    assert_eq!(evicted.code, 0, "{evicted:?}");
    wait_for(&all[0], WITHIN, "three copies", |seen| {
        seen["may_fail"] == 1
    });
}

mod full {
    use super::*;

    #[test]
    fn all_nodes_are_replaced_in_turn_as_soon_as_the_last_one_is_ready() {
        let mut all = three_nodes();
        let reader = Connect::persistent(Version::V5, "reader");
        let mut client = Client::connect(all[0].tcp(), &reader);
        client.subscribe("t", 1);
        client.disconnect();
        let publish = |node: &Broker, text: &str| {
            let mut writer = Client::connect(node.tcp(), &Connect::v5("writer"));
            assert_eq!(writer.publish(&Publish::new("t", text).qos(1)), 0);
        };
        publish(&all[0], "before");
        let mut seed = nodes::address_of(&all[1]);
        let mut fetches = 0;
        for node in &mut all {
            node.kill();
            *node = add(seed);
            seed = nodes::address_of(node);
            fetches += usize::from(wait_until_ready(node));
        }
        assert!(fetches > 0, "no node said that it fetches copies");

        // The membership now lists six nodes, of which two answer. A node that counted all of them would close its clients
        // after 8 s.
        all[0].kill();
        wait_for(&all[2], WITHIN, "the failure", |seen| {
            in_state(seen, "alive").len() == 2
        });
        thread::sleep(Duration::from_secs(9));
        assert!(!all[1].log().contains("closes its clients"));
        publish(&all[1], "after");
        let received = Client::connect(all[2].tcp(), &reader).receive_texts(2);
        assert_eq!(received, ["before", "after"]);
    }
}
