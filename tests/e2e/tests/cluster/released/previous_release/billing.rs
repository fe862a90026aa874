//! The bills of many tenants stay exact while their cluster is upgraded.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::{START_WITHIN, bifrust, previous_release};
use bifrust_e2e::nodes::{KEY, config, free_address, wait_for_voters, wait_formed};
use bifrust_e2e::{Api, Broker, Carrier, Client, Connect, Publish, Version};
use parking_lot::RwLock;
use serde_json::Value;

use crate::metering::{Bytes, Counting};
use crate::version::wait_for_current_version;

const TENANTS: usize = 1_000;
const VISITORS: usize = 8;
const MESSAGES: u64 = 3;

const FIELDS: [&str; 5] = [
    "connects",
    "messages_in",
    "messages_out",
    "bytes_in",
    "bytes_out",
];

type Bill = [u64; FIELDS.len()];

/// Clients of all tenants, which count their own use.
struct Visits {
    /// `None` while a node restarts. A visit holds the lock, because a visit that is cut off has no exact figures.
    nodes: [RwLock<Option<SocketAddr>>; 3],
    by_tenant: Vec<(AtomicU64, Bytes)>,
    begun: AtomicUsize,
    is_over: AtomicBool,
}

impl Visits {
    fn run(&self) {
        while !self.is_over.load(Ordering::Relaxed) {
            let turn = self.begun.fetch_add(1, Ordering::Relaxed);
            let nodes = self.nodes.iter().cycle().skip(turn % 3);
            let node = nodes.map(RwLock::read).find(|it| it.is_some());
            if let Some(address) = node.as_deref().copied().flatten() {
                self.visit(turn % TENANTS, address);
            }
        }
    }

    /// The last message is retained, so that the tenant also stores data between its visits.
    fn visit(&self, tenant: usize, address: SocketAddr) {
        let (visits, bytes) = &self.by_tenant[tenant];
        let stream = Counting(Carrier::under_test().dial(address), bytes.clone());
        let mut client = Client::over(Box::new(stream), Version::V5);
        let number = visits.fetch_add(1, Ordering::Relaxed);
        let connect = Connect::v5(format!("c{number}")).user(format!("t{tenant}/user"));
        assert_eq!(client.greet(&connect), 0);
        let topic = format!("own/{number}");
        client.subscribe(&topic, 1);
        for size in 1..MESSAGES as usize {
            let message = Publish::new(&topic, vec![b'x'; size * tenant]).qos(1);
            assert_eq!(client.publish(&message), 0);
            client.receive();
        }
        client.publish(&Publish::new("state", "x").qos(1).retain());
        client.disconnect();
    }

    /// Waits until the visits have come to each tenant once more.
    fn wait_for_round(&self) {
        let (until, began) = (self.begun.load(Ordering::Relaxed) + TENANTS, Instant::now());
        while self.begun.load(Ordering::Relaxed) < until {
            assert!(began.elapsed() < 5 * START_WITHIN, "the visits have ended");
            thread::sleep(Duration::from_millis(50));
        }
    }

    fn bills(&self) -> BTreeMap<String, Bill> {
        let bill = |(tenant, (visits, bytes)): (usize, &(AtomicU64, Bytes))| {
            let [visits, sent, received] =
                [visits, &bytes[0], &bytes[1]].map(|it| it.load(Ordering::Relaxed));
            let (published, delivered) = (visits * MESSAGES, visits * (MESSAGES - 1));
            let bill = [visits, published, delivered, sent, received];
            (format!("t{tenant}"), bill)
        };
        self.by_tenant.iter().enumerate().map(bill).collect()
    }
}

/// Ends the visits also if the test fails.
struct Ending<'a>(&'a Visits);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

fn billed(node: &Broker) -> BTreeMap<String, Bill> {
    let mut bills = BTreeMap::<_, Bill>::new();
    for line in Api::of(node).get("/v1/usage/export").text().lines() {
        let record: Value = serde_json::from_str(line).expect("JSON");
        let tenant = record["tenant"].as_str().expect("a name").to_owned();
        for (sum, field) in bills.entry(tenant).or_default().iter_mut().zip(FIELDS) {
            *sum += record[field].as_u64().expect("a number");
        }
    }
    bills
}

#[test]
fn the_bills_of_1000_tenants_are_exact_through_an_upgrade_under_load() {
    let addresses = [free_address(), free_address(), free_address()];
    let mut nodes = addresses.map(|own| {
        let builder = Broker::builder().executable(&previous_release());
        builder
            .config(config(own, &addresses, Some(3), KEY))
            .begin()
    });
    nodes.iter_mut().for_each(Broker::wait_ready);
    wait_for_voters(&nodes[0]);
    let visits = Visits {
        nodes: nodes.each_ref().map(|it| RwLock::new(Some(it.tcp()))),
        by_tenant: (0..TENANTS).map(|_| Default::default()).collect(),
        begun: AtomicUsize::new(0),
        is_over: AtomicBool::new(false),
    };
    thread::scope(|scope| {
        let _ending = Ending(&visits);
        for _ in 0..VISITORS {
            scope.spawn(|| visits.run());
        }
        visits.wait_for_round();
        // The last turn stops a node that has the current version.
        for (turn, number) in [0, 1, 2, 0].into_iter().enumerate() {
            if turn == 3 {
                wait_for_current_version(&nodes);
                visits.wait_for_round();
            }
            *visits.nodes[number].write() = None;
            assert!(nodes[number].terminate().success());
            nodes[number].set_executable(bifrust());
            nodes[number].restart();
            wait_formed(&nodes.each_ref());
            *visits.nodes[number].write() = Some(nodes[number].tcp());
            visits.wait_for_round();
        }
    });

    let (expected, began) = (visits.bills(), Instant::now());
    while billed(&nodes[1]) != expected && began.elapsed() < START_WITHIN {
        thread::sleep(Duration::from_secs(1));
    }
    // A report that counts twice would arrive within this time.
    thread::sleep(Duration::from_secs(5));
    let billed = billed(&nodes[2]);
    for (tenant, bill) in &expected {
        assert_eq!(billed.get(tenant), Some(bill), "{tenant}: {FIELDS:?}");
    }
    println!("{:?} visits were billed exactly", visits.begun);
}
