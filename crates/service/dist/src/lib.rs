//! Routes: which receivers get the messages of a topic.
//!
//! ```text
//! subscriber's shard, inbox --add_route / remove_route--> range "dist" (rows: filter -> receiver)
//!                                  |                           |
//!                                  v                           | pages, when the tenant begins to publish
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
//! by an index, which holds the routes of each tenant that publishes in about 20 bytes each. While it
//! is loaded, and for tenants whose routes do not fit, a skip-scan reads the stored routes: they are
//! in level order. Gaps seen by earlier scans save the read for new topics that match no filter.
//!
//! Two rules ensure that a client gets every message published after its SUBACK (guarantee C2 in
//! docs/reference/guarantees.md). A route change is acknowledged only after the index has it and all
//! cached matches that it affects are stale, so a message published after the acknowledgement is
//! matched anew. A match is not cached if a route of its topic changed while it was read. Nodes that
//! share their routes need a lease to use what they have in memory, see `leases`.
//!
//! This crate never delivers a message to a session itself, and never waits on a caller's thread.

mod absent;
mod cache;
mod client;
mod config;
mod done;
mod error;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod fuzz;
mod indexes;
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
pub use client::{Dist, QueueObserver};
pub use config::Config;
pub use done::share_done;
pub use error::{MatchError, OpenError, PublishError, RouteError};
pub use leases::OtherNodes;
pub use matched::{InboxTarget, LiveTarget, Matched};
pub use publication::{Deliverer, Publication, RoutingKey};
pub use receiver::Receiver;
pub use recent::Recent;
pub use route_calls::RouteCalls;
pub use route_index::Steps;
pub use share::{
    Group, KeyedPicks, LiveMember, Load, Member, MemberId, OnlineGuard, Order, Pick, Picks,
    QueueRoute, Readiness, StoredPick, Taken, hash_publisher,
};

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
