//! What the node gives to the HTTP port.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use bifrust_management::access::oidc::Oidc;
use bifrust_management::backup::BackupSlot;
use bifrust_management::backup::intake::IntakeSlot;
use bifrust_management::broker::BrokerSlot;
use bifrust_management::cluster::readiness::Health;
use bifrust_management::cluster::slot::ClusterSlot;
use bifrust_management::metrics::meters::MeterRegistry;
use bifrust_mqtt::Tls;
use bifrust_plugin_api::Events;

use crate::MetricsAccess;

/// The address and contents of the HTTP port.
pub struct Config {
    /// The address to listen on; port 0 takes any free port.
    pub address: SocketAddr,
    /// The address of a second port, which serves only the console and the keys of tenants.
    pub tenant_address: Option<SocketAddr>,
    /// A port whose address is in this list also listens on ::1.
    pub localhost: Vec<SocketAddr>,
    /// Who may use the management API.
    pub access: Access,
    /// Single sign-on, if the config has it.
    pub oidc: Option<Oidc>,
    /// The node's memory limit in bytes. The API derives its limit for requests and responses from this value.
    pub memory_limit: usize,
    /// Makes the port speak HTTPS only.
    pub tls: Option<Tls>,
    /// The services, once they run.
    pub broker: BrokerSlot,
    /// The metrics to show.
    pub meters: Arc<MeterRegistry>,
    /// The source of the event counts.
    pub events: Events,
    /// The state of the node.
    pub health: Health,
    /// The node's cluster membership.
    pub cluster: ClusterSlot,
    /// The function that starts backups.
    pub backup: BackupSlot,
    /// The function that begins to restore a tenant.
    pub intake: IntakeSlot,
    /// Called before each scrape, to update gauges.
    pub before_scrape: Box<dyn Fn() + Send + Sync>,
}

/// Limits and records of the management API.
#[derive(Clone, Debug)]
pub struct Access {
    /// Host names that requests may use, besides addresses and `localhost`.
    pub hosts: Vec<String>,
    /// Maximum number of requests per second of one key, or of all keys of one tenant.
    pub requests_per_second: u32,
    /// The file that gets the audit log as JSON lines.
    pub audit_file: Option<PathBuf>,
    /// Whether the node's own user needs no key on the loopback interface, as on the Unix socket.
    pub is_dev: bool,
    /// Who may read `/metrics`.
    pub metrics: MetricsAccess,
}

impl Access {
    /// Whether the host is `localhost` or one of `api.hosts`.
    pub(crate) fn names(&self, host: &str) -> bool {
        let mut named = self.hosts.iter().map(String::as_str).chain(["localhost"]);
        named.any(|name| name.eq_ignore_ascii_case(host.trim_end_matches('.')))
    }

    /// Whether requests may use this host.
    pub(crate) fn serves(&self, host: &str) -> bool {
        host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() || self.names(host)
    }
}
