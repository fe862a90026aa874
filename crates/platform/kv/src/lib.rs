//! Ranges: parts of a service's ordered rows, changed by commands and replicated by Raft.
//!
//! A service brings a [`Coprocessor`], deterministic code that applies commands to rows and answers
//! queries. This crate puts commands into a log, makes them durable, applies them, and hands out
//! replies and effects. An effect is work outside the rows that follows from a command, for example to
//! send a stored message to its connected client. Only the leader of a range gets effects.
//!
//! There are two paths for commands. A node without a cluster uses the one in `alone`; ranges with
//! replicas on several nodes use `replica`. A [`Node`] opens either of them, and services use both through
//! the same [`Client`].
//!
//! | Module | Job |
//! |---|---|
//! | `service` | the ranges of a node as its services see them |
//! | `alone` | ranges with one voter: apply, log and sync in one write |
//! | `replica` | one replica of a range: proposes, applies, sends and installs snapshots, joins, leaves, splits |
//! | `group` | the Raft group behind a replica, and the messages between replicas |
//! | `core` | all replicas of a node: one batch and one sync for all; splits by size, recovery without a majority |
//! | `queue` | commands on their way in, where tenants take turns, and effects on their way out |
//! | `rows` | the rows that a command sees, and the rows that ranges keep for themselves: log, descriptor, progress |
//! | `initial_scan` | reads the rows of a range page by page when a node begins to lead it |
//! | `check` | compares the rows of a range's replicas |
//! | `stream` | how the commands of a node keep their order on the way to a range, each applied at most once |
//! | `sender` | the sending side of streams: the commands of a node to all ranges of a service |
//! | `search` | which node to ask for the leader of a range, and when |
//! | `replicated` | opens ranges that several nodes share, and the services' client for them |
//! | `shell` | threads, links between nodes, and the router that reaches the leader of a key |
//! | `balance` | what leaders do by themselves: replace lost replicas, spread leaders, split large ranges |
//! | `backup` | all ranges of a node as a stream of bytes, and back |
//! | `testing` | a harness for unit tests of coprocessors |
//!
//! # A command on a node without a cluster
//!
//! 1. `alone/client.rs` puts it into the queue of its range, `queue/submissions.rs`.
//! 2. `alone/worker.rs` wakes; `alone/range_task.rs` takes a batch of commands, in which tenants have
//!    their turns (`queue.rs`).
//! 3. `alone/range.rs` applies them over `rows.rs` and adds one log entry and the applied index.
//!    All of it is one write. Short-lived rows may wait in memory instead (`rows/deferral.rs`).
//! 4. The write is visible at once: `Applied` replies leave. After the sync follow effects and
//!    `Durable` replies.
//!
//! # A command to a range with several replicas
//!
//! 1. `sender.rs` gives it a place in the stream of commands to its range, and
//!    `shell/router/commands.rs` sends it to the leader's node with those behind it.
//! 2. There `shell/server.rs` receives them, and `replica/frame.rs` puts them into the queue,
//!    `queue/submissions.rs`.
//! 3. `shell/driver.rs` wakes, and `core.rs` gives the replica a turn: `replica/proposals.rs` makes
//!    one log entry of many commands, and `replica/perform.rs` writes it and sends it to the
//!    followers, over `shell/links.rs`.
//! 4. When a quorum has synced the entry, `replica/apply.rs` applies it over `rows.rs` on each
//!    replica. The leader hands out effects and replies.
//!
//! A query reads a snapshot on one of the threads of `shell/reader.rs`.
//!
//! What this crate never does: wait on the caller's thread, reorder the commands of one tenant to a
//! range, answer `Durable` before the sync that covers the command, or lose a callback.

mod alone;
pub mod backup;
pub mod balance;
mod call;
mod check;
mod clock;
mod command_set;
mod config;
mod coprocessor;
mod core;
mod counts;
mod descriptor;
mod error;
pub mod fitness;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod fuzz;
mod group;
mod initial_scan;
mod progress;
mod queue;
mod replica;
mod replicated;
mod rows;
mod search;
pub mod sender;
mod service;
mod shell;
pub mod stream;
mod summary;
#[cfg(feature = "testing")]
pub mod testing;
mod timekeeper;
mod wire;

pub use balance::balancer::Balancer;
pub use balance::load::{Hosted, Placement, Shares, Stores};
pub use balance::rulebook::RuleBook;
pub use balance::votes::{StoredServices, has_votes};
pub use bifrust_rpc::{gather_wakes, wake};
pub use call::{CallHandler, CallRows, KeptRows, ReadRows};
pub use check::{Compared, Comparison, Comparisons, Digest, Hashing, Round};
pub use clock::{Clock, Clocks};
pub use command_set::CommandSet;
pub use config::{Config, Replication};
pub use coprocessor::{Ack, Coprocessor, Then};
pub use core::{ChecksSummary, RangeChecks, RepairError, RepairState, StuckReason, StuckReplicas};
pub use core::{
    Conditions, Core, Event, FirstCommand, Intent, RangeInfo, RecoveryError, RecoveryReport,
    ReplicaTurn, Survivor, Work,
};
pub use counts::Counts;
pub use descriptor::{ChangeError, RangeId, Replica, Role, SplitError};
pub use error::{ExecuteError, OpenError, QueryError};
pub use group::{Message, Refusal};
pub use initial_scan::Subtotals;
pub use progress::Progress;
pub use queue::admission::{ROW_BYTES, window as admission_window};
pub use replica::{CopyProgress, Disk, Handle, Status};
pub use replicated::{OtherNodes, adopt, found, has_ranges, has_restored_rows, stored_replicas};
pub use rows::bits::Bits;
pub use rows::bounds::Bounds;
pub use rows::key_filter::KeyFilter;
pub use rows::loss::repair_after_loss;
pub use rows::tombstones::{Stamped, TombstoneSearch, Tombstones};
pub use rows::{Iter, Rows, next_key, prefix_end};
pub use sender::CommandChain;
pub use service::{Client, InRange, Node, Related};
pub use shell::driver::{Driver, Links};
pub use shell::links::{LinkCounts, Peers, REPLICAS_SERVICE, RpcLinks};
pub use shell::recovery::{Scope, recover};
pub use shell::router::{Router, Scanned};
pub use shell::server::Server;
pub use summary::RangeSummary;
pub use timekeeper::Timekeeper;
pub use wire::Wire;

use bifrust_model::TenantNumber;
use bifrust_storage::{Keyspace, Read};

/// Commands that were applied, by range and index.
pub(crate) const RAFT_LOG: Keyspace = Keyspace("raft_log");

/// Descriptors, services and applied indexes of the ranges of this node.
pub(crate) const KV_META: Keyspace = Keyspace("kv_meta");

/// Rows of snapshots until all have come, by range.
pub(crate) const KV_STAGING: Keyspace = Keyspace("kv_staging");

/// Prepares a snapshot for a long read of these keyspaces and of [`KV_META`]. See [`Read::detach`].
pub(crate) fn detached(mut snapshot: Box<dyn Read>, keyspaces: &[Keyspace]) -> Box<dyn Read> {
    snapshot.detach(&[keyspaces, &[KV_META]].concat());
    snapshot
}

/// The longest command that several replicas agree on. Its entry, and the row that it may become, fit into one
/// message between nodes.
pub const COMMAND_BYTES_MAX: usize = (16 << 20) + (512 << 10);

/// The keyspaces that ranges need beside those of their coprocessors.
pub fn keyspaces() -> &'static [Keyspace] {
    &[RAFT_LOG, KV_META, KV_STAGING]
}

/// Keys start with the number of their tenant.
pub(crate) fn lane_of(key: &[u8]) -> TenantNumber {
    let mut number = [0; 8];
    let len = key.len().min(number.len());
    number[..len].copy_from_slice(&key[..len]);
    TenantNumber(u64::from_be_bytes(number))
}
