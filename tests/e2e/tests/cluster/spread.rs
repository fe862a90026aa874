//! A cluster with more nodes than copies spreads a light load with the default rules.

use std::cell::RefCell;
use std::time::Duration;

use bifrust_e2e::nodes::{wait_for, wait_for_voters};
use bifrust_e2e::{Broker, Client, Connect, Publish, Version};
use serde_json::Value;

const NODES: usize = 4;

/// Each broadcast is one command, and this many units of work.
const SESSIONS: usize = 200;

/// Each generation of splits takes 20 s, and longer on a busy machine.
const WITHIN: Duration = Duration::from_secs(300);

const SESSION_TAKEN_OVER: u8 = 0x8E;

fn largest_share(status: &Value) -> Option<f64> {
    let nodes = status["nodes"].as_array().expect("a list").iter();
    let shares = nodes.filter_map(|node| node["services"]["sessions"]["work_share"].as_f64());
    shares.reduce(f64::max)
}

#[test]
fn broadcasts_spread_the_sessions_and_the_new_leaders_know_their_clients() {
    let builder = Broker::builder().nodes(NODES).real_waits();
    let broker = builder
        .env("BIFRUST_TEST_SPLIT_BYTES", "1000000000")
        .start();
    wait_for_voters(&broker);
    let device = |number| Connect::persistent(Version::V5, format!("{number:03} device"));
    for number in 0..SESSIONS {
        let mut client = Client::connect(broker.tcp_of(number % NODES), &device(number));
        client.subscribe("all", 1);
        client.disconnect();
    }
    // Nothing is stored of these clients, so only their claims tell a new leader that they are connected.
    let visitor = |number: usize| Connect::v5(format!("{:03} visitor", number * 10));
    let connect = |number| Client::connect(broker.tcp_of(number % NODES), &visitor(number));
    let visitors = RefCell::new(Vec::from_iter((0..SESSIONS / 10).map(connect)));
    let mut online = Client::connect(broker.tcp_of(1), &device(SESSIONS - 1));
    online.ping();
    let sending = RefCell::new((
        Client::connect(broker.tcp_of(0), &Connect::v5("sender")),
        online,
        0,
    ));
    wait_for(&broker, WITHIN, "work on several nodes", |seen| {
        let (sender, online, sent) = &mut *sending.borrow_mut();
        *sent += 1;
        assert!(sender.publish(&Publish::new("all", sent.to_string()).qos(1)) < 0x80);
        assert_eq!(online.receive().text(), sent.to_string());
        visitors.borrow_mut()[*sent % (SESSIONS / 10)].ping();
        seen["services"]["sessions"]["ranges"].as_u64() >= Some(2)
            && largest_share(seen).is_some_and(|share| share < 0.7)
    });
    for (number, mut older) in visitors.into_inner().into_iter().enumerate() {
        let _newer = Client::connect(broker.tcp_of((number + 1) % NODES), &visitor(number));
        older.expect_disconnect(SESSION_TAKEN_OVER);
    }
}
