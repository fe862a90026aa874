//! A tenant for a single test that breaks nothing, and so needs no broker of its own.

use std::env;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde::{Deserialize, Serialize};

use crate::{Api, Broker, Client, Connect};

/// The variable in which the program `shared-cluster` passes its [`Addresses`] to the tests, as JSON.
pub const SHARED: &str = "BIFRUST_E2E_SHARED";

/// Where the nodes of a broker serve.
#[derive(Debug, Deserialize, Serialize)]
pub struct Addresses {
    /// Another broker than BifRust has no API, and no tenants.
    api: Option<SocketAddr>,
    mqtt: Vec<SocketAddr>,
}

impl Addresses {
    /// The addresses of a broker that runs.
    pub fn of(broker: &Broker) -> Self {
        Self {
            api: broker.addresses().api,
            // Each call names the next node that serves clients.
            mqtt: (0..=broker.others().len()).map(|_| broker.tcp()).collect(),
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
        let mut command = vec!["tenant", "create", &name];
        command.extend(settings.iter().flat_map(|setting| ["--setting", setting]));
        if let Some(api) = addresses.api {
            let created = Api::at(api).cli(&command, "");
            assert_eq!(created.code, 0, "{created:?}");
        }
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
