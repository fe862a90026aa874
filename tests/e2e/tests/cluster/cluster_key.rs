//! The cluster key changes while the cluster serves.

use bifrust_e2e::Broker;
use bifrust_e2e::broker::START_WITHIN;
use bifrust_e2e::chaos::nonstop::under_traffic;
use bifrust_e2e::nodes::{self, KEY};

const NEW: &str = "the secret that replaces the first one";

#[test]
fn three_rolling_restarts_change_the_key_without_loss() {
    let mut broker = Broker::builder().nodes(3).start();
    nodes::wait_for_voters(&broker);
    let report = under_traffic(&mut broker, 1, |broker, clients| {
        for (key, second) in [(KEY, NEW), (NEW, KEY), (NEW, "")] {
            for node in 0..3 {
                broker.set_env(node, "BIFRUST__CLUSTER__KEY", key);
                broker.set_env(node, "BIFRUST__CLUSTER__SECOND_KEY", second);
                clients.avoid(&[node]);
                broker.stop_nodes(&[node], false);
                broker.restart_nodes(&[node]).expect("the others accept it");
                clients.serve(broker);
                nodes::wait_for_voters(broker);
            }
        }
    });
    report.assert_no_loss();
    assert!(!broker.log().contains("different cluster keys"));

    let seed = nodes::address_of(&broker);
    let outdated = nodes::begin(nodes::config(nodes::free_address(), &[seed], None, KEY));
    let seen = nodes::wait_for(&outdated, START_WITHIN, "a refusal", |seen| {
        (seen["refused"].to_string()).contains("different cluster keys")
    });
    assert!(seen["cluster"].is_null(), "{seen}");
}
