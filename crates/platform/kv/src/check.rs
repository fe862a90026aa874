//! Compares the replicas of a range, and replaces those that an operator gives up.
//!
//! ```text
//! leader: a check entry in the log --> each replica: a snapshot of its rows at that entry --> digest
//!                                                                                              |
//!                             each replica keeps the comparison <-- all send it to each other -'
//! ```
//!
//! The entry changes no row, and commands go on while the snapshots are hashed. A difference is only reported: the
//! majority may be wrong, so an operator names the replica to keep (`core/repair.rs`).

mod comparison;
mod digest;
mod schedule;

pub(crate) use comparison::DigestReport;
#[cfg(feature = "testing")]
pub(crate) use comparison::check_records;
pub use comparison::{Compared, Comparison, Comparisons};
pub use digest::{Digest, Hashing};
pub use schedule::Round;
pub(crate) use schedule::{is_due_in_background, is_due_since};

/// A log entry at which each replica hashes its rows.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Check {
    /// The leader's time when it proposed the entry, in milliseconds.
    #[prost(uint64, tag = "1")]
    pub(crate) time_ms: u64,
    /// Whether an operator waits for the result.
    #[prost(bool, tag = "2")]
    pub(crate) is_urgent: bool,
}
