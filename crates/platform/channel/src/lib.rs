//! The channel from one node to another. It delivers messages in order, each at most once, and reports
//! for each whether the other node has handled it.
//!
//! ```text
//! shards, services --> Channel: two lanes --> batches --> links of rpc --> Receiver --> Arrivals
//!         ^                                                                    |
//!         '------- each parcel is handled, or dropped for good <---- answers --'
//! ```
//!
//! A parcel is one message to the other node. Live publishes use one lane, and messages that control the
//! cluster, such as changed routes, use another one, so that publishes cannot delay them. Each lane has a
//! queue and an order of its own.
//!
//! The rules are in [`Channel`], [`Sender`] and [`Receiver`], which have no clock, socket or thread. `shell.rs`
//! connects them to links. [`publishes`] is the format of live publishes. [`debts`] decides when their
//! publishers get an acknowledgement although a node does not have them.
//!
//! What it never does: wait for a subscriber, deliver a message after its sender was told that it was
//! dropped, or compare the clocks of two nodes.

mod channel;
pub mod debts;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod fuzz;
mod memory;
mod parcel;
pub mod publishes;
mod receiver;
mod sender;
mod shell;
#[cfg(test)]
mod sim;
mod terms;
mod wire;

pub use channel::{Channel, ChannelMemory, ChannelTerms, Lane};
pub use memory::Memory;
pub use parcel::{Done, Outcome, Parcel};
pub use receiver::{Receiver, Verdict};
pub use sender::{Sender, State, Transmission, TransmissionId};
pub use shell::{Arrivals, CHANNEL_SERVICE, Channels, Peer, Setup, Waiter};
pub use terms::Terms;
pub use wire::{Answer, Head, Malformed};
