//! An ordered local key-value store on disk, and with the feature `testing` in memory.
//!
//! ```text
//! callers --write(batch, done)--> engine (visible at once) --> queue of `done` callbacks
//!                                                                |
//!                                      writer thread: takes all, syncs once, calls them in order
//! ```
//!
//! An [`Engine`] keeps rows ordered by key in a fixed set of [`Keyspace`]s. It commits a batch
//! atomically over all keyspaces, and one sync makes all earlier writes durable. A [`Store`] adds
//! the data folder with its lock and [`Manifest`], groups syncs, limits the bytes that are written
//! but not synced, and stops writes when the disk is nearly full.
//!
//! What it never does: report a write as durable before its sync, continue after a failed sync,
//! drop synced rows that are damaged unless [`OnDamage`] says so, panic because of a long key or
//! value, or interpret rows.

mod batch;
mod config;
mod damage;
mod disk;
mod engine;
mod error;
mod folder;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod fuzz;
mod headroom;
mod manifest;
#[cfg(feature = "testing")]
mod memory;
mod restoring;
mod space;
mod store;

#[cfg(test)]
mod engine_tests;

pub use batch::{Keyspace, Op, WriteBatch};
pub use config::{Config, FatalHandler, FjallConfig, FreeSpaceFloor, SyncMode};
pub use damage::{OnDamage, SetAside};
pub use disk::open_fjall;
pub use engine::{Direction, Engine, KEY_BYTES_MAX, Read, Row, Rows, VALUE_BYTES_MAX, check_row};
pub use error::{OpenError, StorageError};
pub use folder::{write_durably, write_private};
pub use headroom::{Headroom, HeadroomGauge};
pub use manifest::{FORMAT_VERSION, FreshCluster, Id, Manifest};
#[cfg(feature = "testing")]
pub use memory::{Journaled, open_memory};
pub use restoring::Restoring;
pub use store::{Done, Store};
