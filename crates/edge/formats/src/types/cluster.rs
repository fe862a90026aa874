//! Nodes and ranges.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::{ClusterHealth, MissingNode};

/// A cluster, as one of its nodes sees it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Cluster {
    /// The cluster's id, 32 hex digits; null before the cluster exists.
    pub cluster: Option<String>,
    /// Why the cluster does not exist yet, or why the node serves no clients yet.
    pub waiting: Option<String>,
    /// The id of the responding node.
    pub node: String,
    /// What `GET /v1/health` answers.
    pub health: Option<ClusterHealth>,
    /// Number of nodes that can fail at present, whichever they are, without making data unavailable.
    pub may_fail: usize,
    /// Whether any one zone can fail at present without making data unavailable; null if no node has a zone.
    pub zone_may_fail: Option<bool>,
    /// Number of copies that the data should have, if there are as many nodes; null while the node starts.
    pub copies: Option<u32>,
    /// Number of copies of the range with the fewest, including those on nodes that are down.
    pub fewest_copies: usize,
    /// The cluster version: the protocol version that all members read; null until the node knows it. It never decreases.
    pub version: Option<u16>,
    /// Number of clients of the responding node; null while it starts.
    pub clients: Option<usize>,
    /// Whether the responding node is being drained, and still accepts clients until load balancers have noticed.
    pub announces_drain: bool,
    /// Whether the replicas of a range have different rows; `GET /v1/cluster/check` shows them.
    pub replicas_differ: bool,
    /// Replicas on running nodes that cannot follow the log of their range.
    pub stuck_replicas: Vec<StuckReplica>,
    /// Copies of ranges that have run for 2 s or more.
    pub running_copies: Vec<RunningCopy>,
    /// The sums over `nodes` for `sessions`, `retained`, `routes` and `registry`. Lacks a service whose nodes are all down.
    pub services: BTreeMap<String, ServiceTotal>,
    /// All known nodes by id.
    pub nodes: Vec<Node>,
    /// Links that this node or another one has refused in the last 30 s.
    pub refused: Vec<RefusedLink>,
}

/// The ranges and the work of a service.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ServiceTotal {
    /// Number of its ranges. While some have no leader, this is a lower bound.
    pub ranges: u32,
    /// Reads, commands, and each further session of a message; an average over about 10 s.
    pub work_per_second: u64,
}

/// A node's part of a service.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ServiceShare {
    /// Ranges of the service that the node stores.
    pub ranges: u32,
    /// Those of them that it leads.
    pub leads: u32,
    /// The work of the ranges that it leads, exact to a tenth or to 5 units.
    pub work_per_second: u32,
    /// That work as a part of the service's work, from 0 to 1; null while the service has no work.
    pub work_share: Option<f64>,
}

/// A copy of a range that a node fetches or installs.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RunningCopy {
    /// The id of the range, 16 hex digits.
    pub range: String,
    /// The node that gets the copy.
    pub node: String,
    /// Bytes that the node has fetched since its start.
    pub fetched_bytes: u64,
    /// The estimated progress, of which fetching is the first half; null while the size of the range is unknown.
    pub percent: Option<u64>,
    /// The estimated time until the copy is installed; null while the size of the range is unknown.
    pub seconds_left: Option<u64>,
}

/// A replica that cannot follow the log of its range.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct StuckReplica {
    /// The id of the range, 16 hex digits.
    pub range: String,
    /// The node that has the replica.
    pub node: String,
    /// `stopped`, `lost_entries`, `copying` or `stalled`.
    pub reason: String,
    /// The reason in words, with what to do.
    pub explanation: String,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RefusedLink {
    #[schema(value_type = String)]
    pub address: SocketAddr,
    pub reason: String,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Node {
    pub id: String,
    /// Its `cluster.name`, or the name of its host. Several nodes may have one name. Null until the responding node has
    /// learned the name.
    pub name: Option<String>,
    /// `mqtt` if it serves clients, and `store` or some of `sessions`, `retained` and `routes`, by its placement rule
    /// or else its config. Null if `name` is.
    pub roles: Option<Vec<String>>,
    /// Its part of `sessions`, `retained`, `routes` and `registry`, as far as it stores them. Empty while it is down or
    /// starts.
    pub services: BTreeMap<String, ServiceShare>,
    /// The number of the node's start.
    pub incarnation: u64,
    #[schema(value_type = String)]
    pub address: SocketAddr,
    /// `alive`, `suspect`, `down`, `left` or `evicted`.
    pub state: String,
    /// Its `cluster.zone`; null without one, and while the node is down.
    pub zone: Option<String>,
    /// Why the node is unfit: `slow_disk`, `full_disk`, `broken_links`, `lossy_links` or `wrong_time`; null if it is fit.
    pub unfit: Option<String>,
    /// The fault of the responding node's link to it: `silent`, `lossy` or `large_packets_lost`; null without one.
    pub link: Option<String>,
    /// What its system clock is ahead of those of the other nodes, in seconds; negative if it is behind, 0 up to 2 s.
    pub clock_ahead_seconds: i64,
    /// Always true: all nodes of a cluster share their data.
    pub shares_data: bool,
    /// Whether it may store parts of the shared data; false if it only serves clients.
    pub stores_data: bool,
    /// Parts of the shared data (ranges) that the node stores.
    pub ranges: u32,
    /// Ranges whose changes the node orders.
    pub leads: u32,
    /// Whether the node moves its clients and the ranges that it leads to others.
    pub draining: bool,
    /// What differs from the responding node: `users`, `settings`, `chains`.
    pub differs: Vec<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct NodeList {
    /// By id.
    pub items: Vec<NodeReport>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct NodeReport {
    pub id: String,
    /// Its `cluster.name`, or the name of its host; null until the responding node has learned the name.
    pub name: Option<String>,
    /// Whether this node has answered the request.
    pub is_this_node: bool,
    /// Null if the node did not answer.
    pub state: Option<NodeState>,
    /// Why the node did not answer.
    pub error: Option<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct RangeList {
    /// By service and first key.
    pub items: Vec<Range>,
    /// Nodes that did not answer. A range is missing only if all its replicas are on these nodes.
    pub missing_nodes: Vec<MissingNode>,
}

/// What a node reports about itself.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct NodeState {
    /// `starting`, `ready`, `draining`, `fetching copies`, `cut off from the other nodes`, `the cluster's data has no
    /// leader` or `stopping`.
    pub readiness: String,
    /// The version of its program.
    pub version: String,
    /// The id of its process.
    pub pid: u32,
    /// When it started.
    #[schema(format = DateTime)]
    pub started_at: String,
    /// Number of open client connections.
    pub connections: usize,
    /// Resident memory of its process.
    pub memory_bytes: Option<u64>,
    /// Age of the oldest message in the long session queues and the queues of groups that it leads; null if there is none.
    pub oldest_queued_seconds: Option<u64>,
}

/// The rows of one service between two keys.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct Range {
    /// The id of the range, 16 hex digits.
    pub id: String,
    /// `registry`, `dist` (routes), `inbox` (sessions) or `retain` (retained messages).
    pub service: String,
    /// Its first key in hex; empty for the first range of a service.
    pub start: String,
    /// The first key after it in hex; null for the last range of a service.
    pub end: Option<String>,
    /// The node that orders its changes; null during an election.
    pub leader: Option<String>,
    /// Rises with each election.
    pub term: u64,
    /// Nodes whose replica counts for the majority.
    pub voters: Vec<String>,
    /// Nodes whose replica does not count yet, or no longer.
    pub learners: Vec<String>,
    /// During a change of replicas: the voters that are being added.
    pub joining: Vec<String>,
    /// During a change of replicas: the voters that are being removed.
    pub leaving: Vec<String>,
    /// Nodes whose replica has not stored what a majority had three seconds ago.
    pub behind: Vec<String>,
    /// Upper bound of its size; null if it was not measured.
    pub bytes: Option<u64>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Copies {
    /// 3 or 5.
    #[schema(minimum = 3, maximum = 5)]
    pub copies: u16,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct NodeNames {
    /// The name of each node by its id.
    pub names: BTreeMap<String, String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct SplitReport {
    /// Number of ranges that the request has added; 0 if the ranges were split there already.
    pub new_ranges: usize,
}
