//! A backup: all ranges of a node at one moment, as bytes from which another, empty node can start.
//!
//! ```text
//! Node::back_up -> Source   reads snapshots (`part`), also of other nodes (`exports`), a piece for each request
//!       Stopped ->   |      the same for the store of a node that is not running
//!                    |  bytes (`format`), over a link or into a file
//!                  Reader   checks the length and checksum of each piece
//!                    |
//!                  restore  writes the rows of services into an empty store
//!                  Contents finds some of them, such as those of one tenant
//!                  Excerpt  writes some of them as a backup of their own
//! ```
//!
//! A backup has the rows of services only. Logs, progress and replicas belong to the old node, and
//! so do the rows of live connections (`Coprocessor::is_of_connection`). The new node creates its
//! ranges anew.

mod contents;
mod excerpt;
pub(crate) mod exports;
pub mod fields;
mod format;
pub(crate) mod part;
mod restore;
mod source;
mod stopped;

#[cfg(test)]
mod tests;

pub use contents::{Contents, Rows};
pub use excerpt::{EXCERPT_KEYSPACE, Excerpt};
#[cfg(feature = "testing")]
pub(crate) use format::check_parts;
pub use format::{Header, Next, Piece, RangeHeader, ReadError, Reader, Totals};
pub(crate) use part::{LocalPart, Service};
pub use restore::{RestoreError, restore};
pub use source::Source;
pub use stopped::Stopped;
