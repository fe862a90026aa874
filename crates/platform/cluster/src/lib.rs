//! Cluster membership: nodes find each other, detect failures, and tell each other what they
//! store and lead.
//!
//! ```text
//! host       a process with a node id and an incarnation, found over UDP
//!   rows     what the host says about itself, written only by the host
//! landscape  the living hosts with their rows, as this node sees them
//! ```
//!
//! This crate carries no service requests. `rpc` does, and finds the nodes in the landscape.

mod config;
mod core;
mod departures;
mod effect;
mod forming;
#[cfg(feature = "testing")]
pub mod fuzz;
mod host;
mod key;
mod landscape;
mod link;
mod message;
mod packet;
mod peers;
mod row;
mod row_table;
mod shell;
mod swim;
mod wire;

pub use bifrust_model::{Incarnation, NodeId, NodeRef};
pub use config::CoreConfig;
pub use core::{Core, EvictError, MemberState, MemberStatus, Status};
pub use departures::Departure;
pub use effect::{Counters, Effect, Event, TooOld};
pub use forming::{EXPECT_MAX, Waiting};
pub use host::{ClusterId, Host, InvalidClusterId, PROTOCOL_VERSION, PROTOCOL_VERSION_MIN};
pub use key::{ClusterKey, WeakKey};
pub use landscape::{HostState, HostView, Landscape, LandscapeWriter, Snapshot};
pub use link::{LINK_MESSAGE_BYTES_MAX, LinkSender};
pub use packet::Refusal;
pub use row::{
    InvalidRowName, ROW_NAME_BYTES_MAX, ROW_VALUE_BYTES_MAX, Row, RowKey, RowKind, RowName,
};
pub use row_table::RowError;
pub use shell::{Cluster, Gone, Surroundings};
