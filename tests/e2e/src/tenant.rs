//! A tenant for a single test that breaks nothing, and so needs no broker of its own.

use std::env;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::client::PATIENCE;
use crate::{Api, Broker, Client, Connect};

/// The variable in which the program `shared-cluster` passes its [`Addresses`] to the tests, as JSON.
pub const SHARED: &str = "BIFRUST_E2E_SHARED";

/// Where the nodes of a broker serve.
#[derive(Debug, Deserialize, Serialize)]
pub struct Addresses {
    /// Empty for a broker other than BifRust, which has no tenants.
    apis: Vec<SocketAddr>,
    mqtt: Vec<SocketAddr>,
}

impl Addresses {
    /// The addresses of a broker that runs.
    pub fn of(broker: &Broker) -> Self {
        let nodes = 0..=broker.others().len();
        let api = |node| broker.node(node).addresses().api;
        Self {
            apis: nodes.clone().filter_map(api).collect(),
            // Each call names the next node that serves clients.
            mqtt: nodes.map(|_| broker.tcp()).collect(),
        }
    }

    /// Creates a tenant, and waits until all nodes have its settings. That may take a second.
    fn create_tenant(&self, name: &str, settings: &[&str]) {
        let Some((first, others)) = self.apis.split_first() else {
            return;
        };
        let mut command = vec!["tenant", "create", name];
        command.extend(settings.iter().flat_map(|setting| ["--setting", setting]));
        let created = Api::at(*first).cli(&command, "");
        assert_eq!(created.code, 0, "{created:?}");
        let path = format!("/v1/tenants/{name}");
        let shown_by = |node: &SocketAddr| Api::at(*node).get(&path).text();
        let (expected, deadline) = (shown_by(first), Instant::now() + PATIENCE);
        while let Some(other) = others.iter().map(shown_by).find(|it| *it != expected) {
            assert!(Instant::now() < deadline, "{other} is not {expected}");
            thread::sleep(Duration::from_millis(50));
        }
    }
}

/// A new tenant on the cluster that all tests of a run share. Without such a cluster, it starts its own broker.
#[derive(Debug)]
pub struct Tenant {
    name: String,
    addresses: Addresses,
    turn: AtomicUsize,
    _own_broker: Option<Broker>,
}

impl Tenant {
    /// Creates a tenant with the default settings.
    pub fn create() -> Self {
        Self::with_settings(&[])
    }

    /// Creates a tenant with these settings, each in the form `Name=value`.
    pub fn with_settings(settings: &[&str]) -> Self {
        let (addresses, own_broker) = match env::var(SHARED) {
            Ok(json) => (serde_json::from_str(&json).expect("addresses"), None),
            Err(_) => {
                let broker = Broker::start();
                (Addresses::of(&broker), Some(broker))
            }
        };
        let name = format!("t{:x}", fastrand::u64(..));
        addresses.create_tenant(&name, settings);
        Self {
            name,
            addresses,
            turn: AtomicUsize::new(0),
            _own_broker: own_broker,
        }
    }

    /// Connects a client that must be accepted, each time to the next node.
    pub fn connect(&self, connect: &Connect) -> Client {
        Client::connect(self.next_node(), &self.as_member(connect))
    }

    /// Connects a client that must be refused, and returns the code of CONNACK.
    pub fn refuse(&self, connect: &Connect) -> u8 {
        Client::refused(self.next_node(), &self.as_member(connect))
    }

    fn next_node(&self) -> SocketAddr {
        let nodes = &self.addresses.mqtt;
        nodes[self.turn.fetch_add(1, Ordering::Relaxed) % nodes.len()]
    }

    /// In development mode, the user name chooses the tenant.
    fn as_member(&self, connect: &Connect) -> Connect {
        let user = connect.user.as_deref().unwrap_or("user");
        connect.clone().user(format!("{}/{user}", self.name))
    }
}
