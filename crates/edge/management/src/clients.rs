//! Finds, lists and steers the clients of the whole cluster, for `/v1` and for BifroMQ's operations.
//!
//! ```text
//! connected clients, subscriptions of transient sessions   <- the shards of each node (`requests`)
//! persistent sessions with their subscriptions and queues  <- the inbox service
//! ```

mod absent_members;
mod act;
mod ask;
mod busiest;
mod find;
mod groups;
mod list;
mod lockouts;
mod offline;
mod queue;
mod requests;
mod session;
mod subscribers;
mod time;

pub use self::absent_members::AbsentMembers;
pub use self::act::{disconnect_all, end_idle_sessions, end_refused_sessions};
pub use self::ask::{ask, read};
pub use self::busiest::busiest_clients;
pub use self::find::{Found, Target};
pub use self::groups::list_members;
pub use self::list::{Listed, Position, list_clients, list_subscriptions, slow_subscribers};
pub use self::lockouts::lockouts;
pub use self::queue::{QUEUE_SHOWN, QueuedId};
pub use self::requests::serve_client_requests;
pub use self::requests::{Change, Filters, Kick, Outcome, Place, Stopping, scheme};
pub use self::time::{node_ms, wall_ms, wall_ms_of};
