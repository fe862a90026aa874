//! Persistent sessions: subscriptions, queue, in-flight state, timers; the wills of every
//! client; and the queues of declared groups.
//!
//! ```text
//! connection --attach, subscribe, settle ...--> client --commands--> store (apply, rows)
//! dist ------deliver------------------------>  client --Insert---->    |  effects, once durable
//!                                                                     v
//! connection <--Owner::push------------------- server (online map, timers, wills, sweeps)
//! ```
//!
//! This crate never acknowledges what is not durable, never lets a full queue delay a publisher,
//! and never serves two connections of one session. `store` never reads a clock.

mod client;
mod config;
mod delivery;
mod ended_connection;
mod error;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod fuzz;
mod gather;
mod group;
mod latest;
mod loss;
mod metrics;
pub mod saved;
mod schema;
mod seat;
mod server;
mod session;
mod session_ranges;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod sim;
mod store;
mod stored;
mod will;

pub use bifrust_kv::Then;
pub use client::{Inbox, LeaderChange, Lookup, OpenError, Reconciliation, SubscriptionPage};
pub use config::{Config, QueueStandard};
pub use delivery::{Delivery, Fetched, Owner, PageLimit, Push, Queued, Skipped, Source, packet_id};
pub use ended_connection::{EndReason, EndReport, EndedConnection};
pub use error::{InboxError, PicksError};
pub use group::{
    AsideMessage, AsideNote, AsidePosition, AsideReason, Declaration, GroupError, GroupHistory,
    GroupMember, GroupOptions, GroupPartition, GroupQueue, GroupSize, GroupState, HistoryCut,
    MeasuredPartition, PartitionKey, PeekPosition, PeekedMessage, Purged,
};
pub use latest::last_attached;
pub use loss::{Loss, LossObserver, Lost};
pub use seat::{
    Backlog, Blame, EarlierLoan, Failure, FoundQueue, GroupNews, IdBlock, Leave, Loan, LoanPush,
    Offer, Outcomes, Report, SeatKey, SeatRef, SeatReply, Turn,
};
pub use server::{BACKLOG_STEP_MS, BACKLOG_STEPS, FullQueue, OtherNodes, RoomWarnings, WillClaim};

pub use session::{
    Cause, Detach, DormantMark, InboundId, ListedSubscription, Open, Opened, ReservedId,
    SessionRef, Settle, Subscribed,
};
pub use session_ranges::SessionRanges;
pub use stored::{
    EndedSessions, PendingWills, QueueSize, SessionLimits, SessionPage, Sessions, StoredSession,
};
pub use will::{EarlierWill, Will, WillSender};

/// Applies the commands of this service to its rows, for a backup of a node that is not running.
pub fn coprocessor() -> impl bifrust_kv::Coprocessor {
    store::Store::default()
}

/// The key at which a range begins that has the sessions of `tenant` from the client id `first` on. No client needs to
/// have that id.
pub fn split_key(tenant: bifrust_model::TenantNumber, first: &bifrust_model::ClientId) -> Vec<u8> {
    schema::align_split(&[&tenant.key()[..], first.as_str().as_bytes()].concat())
}

/// The keyspaces that the storage engine has to open for this service.
pub fn keyspaces() -> &'static [bifrust_storage::Keyspace] {
    <store::Store as bifrust_kv::Coprocessor>::KEYSPACES
}

/// Those of [`keyspaces`] whose rows contain messages.
pub fn message_keyspaces() -> &'static [bifrust_storage::Keyspace] {
    &[schema::BODY, schema::PAYLOAD, schema::GROUP_ENTRY]
}
