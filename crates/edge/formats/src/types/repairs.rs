//! Checks and repairs of replicas, recovery, and the restore of a tenant.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{MissingNode, StuckReplica};

#[derive(Serialize, Deserialize, ToSchema)]
pub struct CheckReport {
    /// By service and id.
    pub items: Vec<CheckedRange>,
    /// Nodes that did not answer and may have replicas. A range is missing only if all its replicas are on these nodes.
    pub missing_nodes: Vec<MissingNode>,
    /// Replicas that cannot follow the log of their range. A check does not wait for them.
    pub stuck_replicas: Vec<StuckReplica>,
}

/// The start of a check.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckStart {
    /// The nodes' time in milliseconds; ranges with at least this `checked_at_ms` count as checked. Leave it out to
    /// check all ranges. Send the one of an earlier answer to continue that check after nodes have restarted.
    pub since_ms: Option<u64>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RepairOrder {
    /// The id of a range whose replicas differ.
    #[schema(pattern = "^[0-9a-f]{16}$")]
    pub range: String,
    /// The id or name of the node whose replica is kept.
    #[schema(pattern = "^[0-9A-Za-z][0-9A-Za-z._-]{0,63}$")]
    pub keep: String,
}

/// What is known of the replicas of a range.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = CheckOutcome)]
pub enum Outcome {
    /// They were never compared.
    Unchecked,
    /// The digest of a replica is missing; the others are equal.
    Incomplete,
    /// All have the same rows.
    Equal,
    /// Some differ, and no check has found all of them equal since.
    Different,
}

/// A range and the comparison of its replicas.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct CheckedRange {
    /// The id of the range, 16 hex digits.
    pub id: String,
    /// `registry`, `dist` (routes), `inbox` (sessions) or `retain` (retained messages).
    pub service: String,
    /// The nodes that have a replica now.
    pub nodes: Vec<String>,
    pub outcome: Outcome,
    /// The nodes' time at the beginning of the last check, in milliseconds.
    pub checked_at_ms: Option<u64>,
    /// Whether that check still waits for a replica.
    pub is_running: bool,
    /// The nodes whose digests that check lacks.
    pub unchecked_nodes: Vec<String>,
    /// The digests of the check that gave the outcome.
    pub digests: Vec<ReplicaDigest>,
    /// The last repair of each node whose replica was to be kept, since that node's start.
    pub repairs: Vec<Repair>,
}

/// A summary of the rows of one replica.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ReplicaDigest {
    /// The node that has the replica.
    pub node: String,
    /// The hash of its rows, 16 hex digits.
    pub hash: String,
    /// The number of its rows.
    pub rows: u64,
    /// The bytes of their keys and values.
    pub bytes: u64,
}

/// The repair of a range.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Repair {
    /// The node whose replica is kept.
    pub keep: String,
    /// Whether replicas are being replaced.
    pub is_running: bool,
    /// Why it has ended early.
    pub error: Option<String>,
}

/// The nodes to give up.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LostNodes {
    /// Their ids, as `GET /v1/cluster/recovery` lists them, or their names.
    #[schema(example = json!(["4f1c0a5e9b7d4c2a8e6f1b3d5a7c9e0f"]))]
    pub lost: Vec<String>,
}

/// What is left of the cluster's data without the lost nodes.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Recovery {
    /// The ids of the nodes that are given up.
    pub lost: Vec<String>,
    /// The ids of the nodes that have answered.
    pub survivors: Vec<String>,
    /// The ranges that have lost their majority, by id.
    pub ranges: Vec<RangeWithoutMajority>,
    /// Services with ranges of which no survivor has a replica. A recovery cannot bring these back.
    pub incomplete_services: Vec<String>,
    /// Nodes that are not lost, and did not take part.
    pub missing_nodes: Vec<MissingNode>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct RangeWithoutMajority {
    /// The id of the range, 16 hex digits.
    pub id: String,
    /// `registry`, `dist` (routes), `inbox` (sessions) or `retain` (retained messages).
    pub service: String,
    /// The node whose replica becomes the only voter, or that gives the refusal.
    pub node: String,
    /// Index of the last entry in that replica's log. Later entries are lost.
    pub last_entry: u64,
    /// Seconds since that replica last knew of a leader; null if it has known of none since its node started.
    pub seconds_without_leader: Option<u64>,
    /// Why the range cannot be recovered; null if it can, or was.
    pub refusal: Option<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = BegunRestore)]
pub struct Began {
    pub id: String,
}

/// What a restore has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Restored {
    /// Sessions that were restored.
    pub sessions: u64,
    /// Sessions that were left out, because their client has one.
    pub existing: u64,
    /// Sessions that have expired since the backup.
    pub expired: u64,
    /// Subscriptions of the restored sessions.
    pub subscriptions: u64,
    /// Shared subscriptions that were left out, because their group is full.
    pub subscriptions_left_out: u64,
    /// Messages in the queues of the restored sessions.
    pub messages: u64,
    /// Messages that were left out, because a queue is full or does not accept them.
    pub messages_left_out: u64,
    /// Retained messages that are stored now.
    pub retained: u64,
    /// Retained messages that were left out, because their topic has a newer one.
    pub retained_newer: u64,
    /// Queued and retained messages that were left out, because they are too large for a cluster.
    pub too_large: u64,
}

impl Restored {
    /// Adds what another part of the restore has done.
    pub fn add(&mut self, other: &Self) {
        self.sessions += other.sessions;
        self.existing += other.existing;
        self.expired += other.expired;
        self.subscriptions += other.subscriptions;
        self.subscriptions_left_out += other.subscriptions_left_out;
        self.messages += other.messages;
        self.messages_left_out += other.messages_left_out;
        self.retained += other.retained;
        self.retained_newer += other.retained_newer;
        self.too_large += other.too_large;
    }
}
