//! Assembles the services of a node, starts them in order and stops them in reverse.
//!
//! ```text
//! start: API port -> users, certificates -> data folder -> cluster -> ranges -> registry, dist, retain,
//!                 inbox -> connection shards -> ready
//! stop:  not ready -> clients told and detached -> inbox timers -> ranges -> other nodes told -> last sync
//!                 -> users, API
//! restore: a backup -> a data folder, valid only once it is complete; or one tenant -> the running services
//! ```
//!
//! A program that embeds the broker calls [`start`], or [`Builder`] to supply providers of its own.
//!
//! This crate holds no MQTT rules: it only connects the services. Callbacks from lower to higher
//! layers (`Deliverer`s into dist, owners into inbox, connections into session-dict) are bound
//! here.

mod acls;
mod addresses;
mod auth;
mod backup;
mod bridge;
mod builder;
mod certificates;
mod cluster;
pub mod config;
mod conversion;
mod damage;
mod error;
mod first_user;
mod guarded;
mod liveness;
mod management;
mod memory_guard;
mod metering;
mod probe;
mod registry;
mod restore;
mod run_mark;
mod running;
mod runtime;
mod self_service;
mod settings;
mod sharing;
mod start;
mod tenant;
mod test_variables;
mod timing;
mod waiting;

pub use addresses::{check_addresses, has_old_data};
pub use auth::{anonymous_warnings, auth_warnings};
pub use backup::{FolderBackup, FolderBackupError, back_up_folder};
#[doc(inline)]
pub use bifrust_config::memory;
#[doc(inline)]
pub use bifrust_threads::Failure;
pub use builder::Builder;
pub use certificates::{CertificateError, certificate_warnings};
pub use cluster::{ClusterError, Ended};
pub use config::Config;
#[doc(hidden)]
pub use conversion::old_rights;
pub use conversion::restored::WithoutRules;
pub use error::StartError;
pub use probe::Probe;
pub use restore::{RestoreError, Restored, Users, restore};
pub use running::RunningNode;
pub use start::start;
pub use tenant::{Restored as RestoredTenant, SelectError, Selection, TenantBackup};
