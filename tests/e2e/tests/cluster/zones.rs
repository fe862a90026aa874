//! Clusters that lose a zone, or two nodes, under load. `BIFRUST_NODE_KILLS` sets how many zones or pairs fail in turn.

use std::time::Duration;

use bifrust_e2e::Broker;
use bifrust_e2e::api::Api;
use bifrust_e2e::chaos::nonstop::under_traffic;
use bifrust_e2e::nodes::{assert_stores, wait_for};
use serde_json::{Value, json};

const WITHIN: Duration = Duration::from_secs(120);

/// A node in each of these zones; an empty name stands for none.
fn start(zones: &[&str]) -> Broker {
    let mut broker = Broker::builder().nodes(zones.len()).prepare();
    for (node, zone) in zones.iter().enumerate() {
        broker.set_env(node, "BIFRUST__CLUSTER__ZONE", zone);
        // With the tiny ranges of other tests, this many nodes would need both cores.
        broker.set_env(node, "BIFRUST_TEST_SPLIT_BYTES", "1000000");
    }
    broker.restart();
    broker
}

/// Kills each pair of nodes when the status says that it may fail.
fn kill_in_turn(broker: &mut Broker, pairs: &[[usize; 2]], may_fail: fn(&Value) -> bool) {
    let rounds = std::env::var("BIFRUST_NODE_KILLS").map_or(1, |it| it.parse().expect("a number"));
    let report = under_traffic(broker, 1, |broker, clients| {
        for (round, pair) in pairs.iter().cycle().take(rounds).enumerate() {
            assert_stores(broker, &format!("before {round}"));
            wait_for(broker, WITHIN, "redundancy", may_fail);
            clients.avoid(pair);
            broker.kill_nodes(pair);
            assert_stores(broker, &format!("after {round}"));
            if !pair.contains(&0) {
                wait_for(broker, WITHIN, "a warning", |seen| !may_fail(seen));
            }
            broker.restart_nodes(pair).expect("the nodes start");
            clients.serve(broker);
        }
    });
    report.assert_no_loss();
}

fn status(broker: &Broker) -> String {
    Api::of(broker).cli(&["cluster", "status"], "").stdout
}

#[test]
fn six_nodes_in_three_zones_lose_any_zone() {
    let mut broker = start(&["a", "a", "b", "b", "c", "c"]);
    let may_fail = |seen: &Value| seen["zone_may_fail"] == true;
    wait_for(&broker, WITHIN, "a copy in each zone", may_fail);
    broker.wait_metric_of_each("bifrust_cluster_zone_may_fail", 1.0);
    broker.wait_metric_of_each("bifrust_cluster_zones", 3.0);
    assert_eq!(status(&broker).matches("  zone b").count(), 2);
    kill_in_turn(&mut broker, &[[2, 3], [0, 1], [4, 5]], may_fail);
}

mod full {
    use super::*;

    #[test]
    fn five_nodes_with_five_copies_lose_any_two_and_return_to_three_copies() {
        let mut broker = start(&[""; 5]);
        let set_copies = |broker: &Broker, copies| {
            // It is refused until all nodes are known, and have agreed on the cluster version.
            wait_for(broker, WITHIN, "the command", |_| {
                Api::of(broker)
                    .cli(&["cluster", "replicas", copies], "")
                    .code
                    == 0
            });
        };
        set_copies(&broker, "5");
        let pairs = (0..5)
            .rev()
            .flat_map(|last| (0..last).rev().map(move |first| [first, last]));
        kill_in_turn(&mut broker, &Vec::from_iter(pairs), |seen| {
            seen["may_fail"] == 2
        });
        let restarted = Api::at(broker.api_of(4));
        wait_for(&broker, WITHIN, "the stored number", |_| {
            restarted.get("/v1/cluster").ok()["copies"] == 5
        });

        set_copies(&broker, "3");
        wait_for(&broker, WITHIN, "three copies", |seen| {
            let sum = |name| -> u64 {
                let nodes = seen["nodes"].as_array().expect("a list").iter();
                nodes.filter_map(|node| node[name].as_u64()).sum()
            };
            seen["may_fail"] == 1 && sum("ranges") == 3 * sum("leads")
        });
        assert_stores(&broker, "with three copies");

        broker.stop_nodes(&[4], false);
        wait_for(&broker, WITHIN, "four nodes", |seen| {
            bifrust_e2e::nodes::in_state(seen, "left").len() == 1
        });
        let put =
            |copies: u16| Api::of(&broker).put("/v1/cluster/copies", &json!({ "copies": copies }));
        assert!(put(5).problem(409).contains("only 4 can"));
        assert!(put(4).problem(400).contains("3 or 5"));
    }
}
