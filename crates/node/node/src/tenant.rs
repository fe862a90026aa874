//! Restores one tenant from a backup into a running node or cluster.
//!
//! ```text
//! bifrust restore --tenant: Selection --pieces over the HTTP port--> Intake on the node
//!   backup file -----------^                                           |
//!   retained messages --> retain                                       |
//!   sessions --> session-dict (claim), inbox (rows, queue), dist (routes)
//! ```
//!
//! Only clients' own changes reach the data: the node connects as the client of each session, fills the session, and
//! disconnects. So ranges, leases and routes stay correct, and other nodes need not know of restores.

mod automatic_group;
mod backup;
mod group;
mod group_messages;
mod intake;
mod selection;
mod session;

pub use backup::TenantBackup;
pub use bifrust_api::Restored;
use bytes::Bytes;

pub(crate) use intake::{Intake, Services};
pub use selection::{SelectError, Selection};

/// Rows of a tenant on their way to the node. Each session is followed by its messages of QoS 1 and 2, its
/// subscriptions, and its messages of QoS 0, which can continue in the next piece. The partitions of groups come last,
/// each followed by its messages.
#[derive(Clone, PartialEq, prost::Message)]
struct Piece {
    #[prost(message, repeated, tag = "1")]
    rows: Vec<Row>,
}

/// The name of a row whose message is set aside in its group.
const SET_ASIDE: &[u8] = b"set aside";

/// A row without the tenant's number, which differs between clusters.
#[derive(Clone, PartialEq, prost::Message)]
struct Row {
    #[prost(enumeration = "Kind", tag = "1")]
    kind: i32,
    /// The client identifier of a session, the filter of a subscription, or the key of a partition. For a message of
    /// a group, [`SET_ASIDE`] or nothing.
    #[prost(bytes = "bytes", tag = "2")]
    name: Bytes,
    /// The row's value.
    #[prost(bytes = "bytes", tag = "3")]
    value: Bytes,
    /// For a message of a group, its place in the partition. With that, a repeated restore stores no message twice.
    #[prost(bytes = "bytes", tag = "4")]
    entry: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
enum Kind {
    Unknown = 0,
    Retained = 1,
    Session = 2,
    Message = 3,
    Subscription = 4,
    Partition = 5,
    GroupMessage = 6,
}
