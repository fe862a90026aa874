//! A tenant with quotas, and what it uses.

use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::client::PATIENCE;
use crate::{Api, Broker, Client, Connect};

/// Time between two requests to a node.
const LOOK: Duration = Duration::from_millis(100);

/// A tenant of a broker in development mode.
pub struct Tenant(pub &'static str);

impl Tenant {
    /// Creates the tenant with these limits, by name of the quota. They hold on the first node when this returns.
    pub fn with_quotas(broker: &Broker, name: &'static str, quotas: &Value) -> Self {
        let tenant = json!({"name": name, "quotas": quotas});
        Api::of(broker).post("/v1/tenants", &tenant).ok();
        Self(name)
    }

    /// Changes limits. Null removes one.
    pub fn set_quotas(&self, broker: &Broker, quotas: &Value) {
        let (path, body) = (
            format!("/v1/tenants/{}", self.0),
            json!({ "quotas": quotas }),
        );
        (Api::of(broker).send("PATCH", &path, body.to_string().as_bytes())).ok();
    }

    /// The same CONNECT, for this tenant.
    pub fn of(&self, connect: Connect) -> Connect {
        connect.user(format!("{}/user", self.0))
    }

    /// Connects a client to a node.
    pub fn connect(&self, broker: &Broker, node: usize, connect: Connect) -> Client {
        Client::connect(broker.tcp_of(node), &self.of(connect))
    }

    /// Waits until a node's answer to `GET usage` fulfils a condition, and returns it.
    #[track_caller]
    pub fn wait_usage(
        &self,
        broker: &Broker,
        node: usize,
        is_so: impl Fn(&Value) -> bool,
    ) -> Value {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let answer = Api::at(broker.api_of(node)).get(&format!("/v1/tenants/{}/usage", self.0));
            if let Some(usage) = (answer.status == 200).then(|| answer.ok()).filter(&is_so) {
                return usage;
            }
            assert!(Instant::now() < deadline, "{}", answer.text());
            thread::sleep(LOOK);
        }
    }

    /// Waits until a node reports these members of the current use.
    #[track_caller]
    pub fn wait_current(&self, broker: &Broker, node: usize, expected: &Value) -> Value {
        let expected = expected.as_object().expect("members of `current`");
        self.wait_usage(broker, node, |usage| {
            (expected.iter()).all(|(name, value)| usage["current"][name] == *value)
        })
    }
}
