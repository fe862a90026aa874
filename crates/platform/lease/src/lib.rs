//! Leases: until when a node may use the rows of a range that it keeps in memory.
//!
//! A node that publishes for a tenant keeps the tenant's routes in memory: it *holds* their range. A
//! subscription may be acknowledged only when no node uses routes without it. This crate decides when
//! that is the case. It does not know what the rows of a range mean.
//!
//! ```text
//! node that uses a range                         node that leads it
//! Holder ------------ renewal ------------------> Leader -- question --> quorum
//!        <----------- grant: the lease ---------         <- confirmed --
//!        <----------- notice: changes ----------         <- command applied
//!        ------------ acknowledgement ---------->        -- answer ----> subscriber
//! ```
//!
//! The leader answers a command when each node on the [`Roster`] has acknowledged the changes up to
//! it, or has no lease any more.
//!
//! # Why every node uses all acknowledged changes
//!
//! - **Leases end.** A holder counts its lease from when it sent the renewal, the leader from when
//!   the renewal arrived, and a margin covers clocks that run at different rates.
//! - **New leaders wait for old leases.** A leader grants a lease only after a quorum has confirmed,
//!   since the renewal arrived, that it leads. So every lease of earlier leaders was asked for
//!   before the new one was elected, and expires at most one lease duration ([`Terms`]) later. Until
//!   then the new leader waits for every node on its roster.
//! - **Acknowledgements never expire.** All rows that a node uses after its acknowledgement include the
//!   changes: the node has applied them to the rows in memory, and rows that it reads later contain
//!   them. So it does not matter which leader gets the acknowledgement, or how late.
//! - **Leases name a log position.** The leader does not wait for nodes whose lease has expired. Such a
//!   node may use a new lease only once it has all changes that were answered meanwhile.
//! - **After a split, no key is held twice.** When a node learns of a range whose keys overlap those
//!   of a range that it holds, one of the two is outdated. The node drops the range that it holds
//!   before it acknowledges anything. The leader of a new range waits for leases on the range that was
//!   split, like any new leader.
//!
//! # What callers have to do
//!
//! - All times are those of a clock that includes time in which the machine was suspended. Read
//!   the clock after the input has arrived that the time is passed with: the process may have been
//!   stopped in between.
//! - Messages may be lost, repeated, delayed and reordered.
//! - Effects are carried out in their order.

mod holder;
mod leader;
mod message;
mod pace;
mod recent;
mod roster;
mod terms;

#[cfg(test)]
mod simulation;

pub use holder::{Hold, Holder, HolderEffect};
pub use leader::{Leader, LeaderEffect, Question};
pub use message::{Grant, Notice, Renewal, Span};
pub use pace::Pace;
pub use recent::{Changes, Recent};
pub use roster::{Roster, RosterCommand};
pub use terms::Terms;

/// Time since the machine was started, including time in which it was suspended (`CLOCK_BOOTTIME`).
pub type BootTime = std::time::Duration;
