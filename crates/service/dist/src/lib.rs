//! Routes: which receivers get the messages of a topic.
//!
//! ```text
//! subscriber's shard, inbox --add_route / remove_route--> range "dist" (rows: filter -> receiver)
//!                                  |                           |
//!                                  v                           | pages, when topics need them
//!                       cached matches are stale,              v
//!                       and the index is changed --> index of the tenant's routes in memory
//!                                                              |
//! publisher --matched / match_topic / publish--> cache (tenant, topic) -> Matched
//!                                                              |
//!                                        live sessions <-- Deliverer --> persistent sessions
//! ```
//!
//! Transient sessions, which end with their connection, are routed in two steps: a row says which
//! connection shards of a node have sessions for a filter, and each shard knows its sessions. Each
//! persistent session has a row of its own.
//!
//! A topic that is used repeatedly has its match in a cache of bounded size. Other topics are matched
//! by a skip-scan over an index, which holds spans of the routes of each tenant that publishes, at 20 to 100 bytes for
//! a route. At a key outside the spans, the scan reads a page of routes, which becomes a span. A tenant whose routes
//! fit soon has all of them in memory, and any other tenant has those that its topics use.
//!
//! Two rules ensure that a client gets every message published after its SUBACK (guarantee C2 in
//! docs/reference/guarantees.md). A route change is acknowledged only after the index has it and all
//! cached matches that it affects are stale, so a message published after the acknowledgement is
//! matched anew. A match is not cached if a route of its topic changed while it was read. Nodes that
//! share their routes need a lease to use what they have in memory, see `leases`.
//!
//! This crate never delivers a message to a session itself, and never waits on a caller's thread.

mod cache;
mod client;
mod config;
mod done;
mod error;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod fuzz;
mod indexes;
mod large;
mod leases;
mod matched;
mod publication;
mod range;
mod receiver;
mod recent;
mod route_calls;
mod route_index;
mod schema;
mod share;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod sim;
mod store;
mod topic_walk;

pub use bifrust_kv::Then;
pub use client::listing::{DurableRoutes, MemberPage, SessionRoute};
pub use client::{Dist, QueueNews, QueueObserver};
pub use config::Config;
pub use done::share_done;
pub use error::{MatchError, OpenError, PublishError, RouteError};
pub use leases::OtherNodes;
pub use matched::{InboxTarget, LiveTarget, Matched};
pub use publication::{Deliverer, Manner, Publication, RoutingKey};
pub use receiver::Receiver;
pub use recent::Recent;
pub use route_calls::RouteCalls;
pub use route_index::Steps;
pub use share::{
    Exclusion, Group, KeyedPicks, LiveMember, Load, Member, MemberId, OnlineGuard, Order, Pick,
    Picks, QueueRoute, Readiness, StoredPick, Taken, hash_publisher,
};

/// The name of the gauge of tenants whose routes do not fit into the node's memory.
pub const PARTIAL_TENANTS_METER: &str = "bifrust_dist_partial_tenants";

/// The name of the counter of pages of routes that the node has read, by `reason`.
pub const READS_METER: &str = "bifrust_dist_reads";

/// Applies the commands of this service to its rows, for a backup of a node that is not running.
pub fn coprocessor() -> impl bifrust_kv::Coprocessor {
    store::Routes::default()
}

/// The key at which a range begins that has the routes of `tenant` from the filter `first` on.
pub fn split_key(
    tenant: bifrust_model::TenantNumber,
    first: &bifrust_model::TopicFilter,
) -> Vec<u8> {
    use schema::route_key::{align_split, prefix};
    align_split(&prefix(tenant, first))
}

/// The keyspaces that the storage engine has to open for this service.
pub fn keyspaces() -> &'static [bifrust_storage::Keyspace] {
    <store::Routes as bifrust_kv::Coprocessor>::KEYSPACES
}
