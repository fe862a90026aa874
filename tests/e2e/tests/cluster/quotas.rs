//! Each quota is exceeded once: the client gets its answer, and the operator an event and a counter.

mod connect;
mod publish;
mod retain;
mod subscribe;

use std::time::{Duration, Instant};

use bifrust_e2e::usage::Tenant;
use bifrust_e2e::{Api, Broker, Client, Connect, Filter, Publish, Version, Will};
use serde_json::json;

const QUOTA_EXCEEDED: u8 = 0x97;
const NO_SUBSCRIBERS: u8 = 0x10;
const DISCONNECT: [u8; 2] = [0xe0, 0];

/// A broker with one tenant that has one limit.
struct Limited {
    broker: Broker,
    tenant: Tenant,
    quota: &'static str,
}

impl Limited {
    fn new(quota: &'static str, limit: u64) -> Self {
        Self::on(1, quota, limit)
    }

    fn on(nodes: usize, quota: &'static str, limit: u64) -> Self {
        // The first client of `dial` waits for the TLS handshakes of all others.
        let builder = (Broker::builder().env("BIFRUST__LOG__CONNECTIONS", "true"))
            .env("BIFRUST__LIMITS__CONNECT_TIMEOUT_SECONDS", "300");
        let broker = builder.nodes(nodes).start();
        let tenant = Tenant::with_quotas(&broker, "acme", &json!({ quota: limit }));
        for node in 0..nodes {
            tenant.wait_usage(&broker, node, |usage| usage["quotas"][0]["limit"] == limit);
        }
        Self {
            broker,
            tenant,
            quota,
        }
    }

    fn connect(&self, connect: Connect) -> Client {
        self.tenant.connect(&self.broker, 0, connect)
    }

    /// Opens connections that are ready for CONNECT. On a busy machine, handshakes between the CONNECTs would keep the
    /// clients below a rate.
    fn dial(&self, count: usize) -> Vec<Client> {
        let dial = |_| Client::dial(self.broker.tcp(), Version::V5);
        (0..count).map(dial).collect()
    }

    fn refuse(&self, node: usize, connect: Connect) -> u8 {
        let mut client = Client::dial(self.broker.tcp_of(node), connect.version);
        client.greet(&self.tenant.of(connect))
    }

    fn exceeded(&self) -> f64 {
        let name = format!("bifrust_quota_exceeded_total{{quota=\"{}\"}}", self.quota);
        self.broker.metric(&name)
    }

    /// Checks the counter, and that an event names the quota.
    #[track_caller]
    fn expect_reported(&self) {
        assert!(self.exceeded() > 0.0, "{} is not counted", self.quota);
        let is_event = |line: &str| {
            line.contains("OUT_OF_TENANT_RESOURCE")
                && line.contains(&format!("quota {}", self.quota))
        };
        let log = self.broker.log();
        assert!(log.lines().any(is_event), "{log}");
    }

    /// Checks that the work took at least this long and was reported.
    #[track_caller]
    fn expect_slowed(&self, seconds: f64, work: impl FnOnce()) {
        let started = Instant::now();
        work();
        let took = started.elapsed();
        assert!(took >= Duration::from_secs_f64(seconds), "{took:?}");
        self.expect_reported();
    }
}

fn persistent(id: &str) -> Connect {
    Connect::persistent(Version::V5, id)
}

fn filters(texts: &[&str]) -> Vec<Filter> {
    texts.iter().map(|text| Filter::new(*text, 1)).collect()
}

fn message(topic: &str, bytes: usize) -> Publish {
    Publish::new(topic, vec![b'x'; bytes]).qos(1)
}
