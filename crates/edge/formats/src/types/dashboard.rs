//! The figures of the operator's dashboard.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ClusterHealth, MissingNode};

/// The state of the whole cluster. The sums lack the nodes that did not answer.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Dashboard {
    pub health: ClusterHealth,
    pub traffic: CurrentTraffic,
    pub last_hour: RecentTraffic,
    /// By name.
    pub nodes: Vec<DashboardNode>,
    /// Certificates that have expired, or have less than 30 days and less than a quarter of their lifetime left: first
    /// those in the files of nodes, then those of tenants, each by time. The list has at most 100, and at most 5 of one tenant.
    pub certificates: Vec<ExpiringCertificate>,
    /// Number of further such certificates, which the list leaves out.
    pub more_certificates: usize,
    /// Null if no node knows of a backup.
    pub last_backup: Option<LastBackup>,
    /// The ten groups with the most waiting and lent messages, the largest first.
    pub backlogs: Vec<DashboardBacklog>,
    pub missing_nodes: Vec<MissingNode>,
}

/// The backlog of a group, as it was at most some seconds ago.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct DashboardBacklog {
    pub tenant: String,
    pub filter: String,
    /// Waiting and lent messages.
    pub messages: u64,
    pub oldest_age_seconds: u64,
    /// The used share of the limits of the fullest partition.
    pub fill_percent: u64,
    pub connected_members: u64,
}

/// Open connections, and averages over the last 5 to 20 seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct CurrentTraffic {
    /// With or without a login.
    pub connections: u64,
    /// Number of logged-in clients.
    pub clients: u64,
    /// From clients.
    pub messages_in_per_second: f64,
    /// To clients.
    pub messages_out_per_second: f64,
    /// Copies of messages that a receiver did not get.
    pub dropped_per_second: f64,
    pub refused_logins_per_second: f64,
}

/// The traffic of the last hour. Each list has one number for each step, from old to new. Each node keeps its part in
/// its data folder.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RecentTraffic {
    /// The beginning of the first step. The last step is not over yet.
    #[schema(format = DateTime)]
    pub from: String,
    pub step_seconds: u64,
    /// False for a step of which no node has a record, as when all were stopped. The other lists then have a 0.
    pub known: Vec<bool>,
    /// Number of logged-in clients when each step began, and at present for the last step.
    pub clients: Vec<u64>,
    pub messages_in_per_second: Vec<f32>,
    pub messages_out_per_second: Vec<f32>,
    pub dropped_per_second: Vec<f32>,
    /// Number of dropped messages by the `reason` of the metric `bifrust_messages_dropped_total`.
    pub dropped: BTreeMap<String, u64>,
    pub refused_logins_per_second: Vec<f32>,
    /// Number of refused logins by the `reason` of the metric `bifrust_logins_refused_total`. `busy` includes the
    /// connections for which a node or a listener had no room.
    pub refused_logins: BTreeMap<String, u64>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct DashboardNode {
    pub id: String,
    /// Null until the responding node has learned the name.
    pub name: Option<String>,
    /// Null if the node did not answer; `missing_nodes` has the reason.
    pub resources: Option<NodeResources>,
}

/// What a node uses of its machine.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct NodeResources {
    /// Number of open client connections.
    pub connections: u64,
    /// Number of logged-in clients.
    pub clients: u64,
    /// CPU time of its process per second, as an average over the last 5 to 20 seconds.
    pub cpu_cores_used: f64,
    /// Number of cores that its process may use.
    pub cpu_cores: u64,
    /// Resident memory of its process.
    pub memory_bytes: Option<u64>,
    /// The memory of its machine, or the limit of its container if that is lower.
    pub memory_total_bytes: Option<u64>,
    /// The size of its stored data.
    pub data_bytes: u64,
    /// Free space on the disk with its data folder.
    pub disk_free_bytes: Option<u64>,
    /// The size of that disk.
    pub disk_total_bytes: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ExpiringCertificate {
    /// `file` for a file in the config of nodes; `authority` or `host` for an object of a tenant.
    pub kind: String,
    /// The path of the file, or the name of the object.
    pub name: String,
    /// The owner of the object; null for a file.
    pub tenant: Option<String>,
    /// The ids of the nodes that use the file; empty for an object.
    pub nodes: Vec<String>,
    #[schema(format = DateTime)]
    pub expires_at: String,
    pub expired: bool,
}

/// The newest complete backup of all tenants that was read from a running node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LastBackup {
    #[schema(format = DateTime)]
    pub finished_at: String,
    /// The id of the node that made it.
    pub node: String,
    pub rows: u64,
    /// The size of these rows.
    pub bytes: u64,
}

/// The metered traffic of all tenants. Each list has one number for each hour, from old to new.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct MeteredTraffic {
    /// The beginning of the first hour. The last hour is not over yet.
    #[schema(format = DateTime)]
    pub from: String,
    /// From clients and from the API.
    pub messages_in: Vec<u64>,
    /// To clients.
    pub messages_out: Vec<u64>,
    pub bytes_in: Vec<u64>,
    pub bytes_out: Vec<u64>,
}
