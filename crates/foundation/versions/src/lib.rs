//! The cluster versions, and the formats of the data that is stored at each.
//!
//! Each node announces the version of its program, and the *cluster version* is the highest one that all nodes
//! understand. A feature that writes a new command, row or setting, or sends a new request, gets a constant here with
//! the value of [`CURRENT`], and its code first compares `registry.cluster_version()` with that constant. Such a constant
//! never changes once it is released, and is deleted with its checks when [`OLDEST`] has reached it.
//!
//! A feature needs no further step to keep older programs from its data: [`FolderFormat`] follows the version.

mod formats;

pub use formats::{FolderFormat, backup_format, of_backup_format};

/// The cluster version that this program announces.
pub const CURRENT: u16 = 8;

/// The cluster version of the previous release, whose nodes can run in one cluster with this program.
pub const PREVIOUS: u16 = CURRENT - 1;

/// The lowest cluster version at which this program sends commands. It still reads the data of all earlier versions.
pub const OLDEST: u16 = 7;

/// Users and the authenticators of tenants can bind client ids.
pub const BOUND_IDS: u16 = 8;

/// The registry remembers what was removed, and which tenants `apply` has suspended.
pub const REMOVALS: u16 = 8;

/// No node reads a user or an authority without rules as one with all topics, and none converts them any more.
pub const NO_RULE_NO_RIGHT: u16 = 8;

/// A stored will names the certificates of its client.
pub const WILL_CERTIFICATES: u16 = 8;

/// A tenant's HTTP authenticator can have the fields `publish` and `subscribe`.
pub const HTTP_FALLBACK_RULES: u16 = 8;

/// A session records whether its client has got the CONNACK that reports it as new.
pub const UNTOLD_SESSIONS: u16 = 8;

/// Inserts say what the disk and the tenant's quota leave to a queue, and the settings for the size of queues and for the
/// expiry of MQTT 3 sessions can be `none`.
pub const ROOM: u16 = 8;

/// A session that loses a message is marked, a session can drop its oldest message, and declarations are upgraded.
pub const LOSS_MARKS: u16 = 8;

/// A message that is set aside leaves the history of its group, and a rewind counts only what members will get.
pub const HISTORY_ORIGINS: u16 = 8;

/// An audit log has sections for logins.
pub const LOGIN_SECTIONS: u16 = 8;
