//! Keeps backups in an S3 bucket or in a folder: their names, their schedule and their encryption.
//!
//! ```text
//! backup -> Output (age) -> Upload -> BackupStore: folder, or bucket -> object_store -> http-client
//!           decrypt      <- Input  <-
//! ```
//!
//! All calls block, and hold at most one part of a backup in memory. This crate does not know what is inside a backup.

mod bucket;
mod encryption;
mod ends;
mod error;
mod folder;
mod location;
mod names;
mod plan;
mod store;

pub use bucket::S3Config;
pub use encryption::{Identities, Output, Recipients, decrypt};
pub use ends::Ends;
pub use error::{Error, ErrorKind};
pub use folder::PartialFile;
pub use location::Location;
pub use names::{BackupName, Entry, newest};
pub use plan::{Expired, Plan, Retention, Schedule, newest_time};
pub use store::{BackupStore, Input, Observer, Upload};
