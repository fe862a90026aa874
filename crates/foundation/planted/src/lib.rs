//! Faults that tests plant into the product, to show that the other tests find them.
//!
//! The product asks [`planted`] where a fault would take effect. The answer is the constant `false`, unless this crate
//! has the feature `planted-faults` and debug assertions. The simulators turn the feature on, so `cargo run` and
//! `cargo test` share one build. A release never has faults, nor does a program that embeds the broker. With both,
//!
//! - a test or a simulation plants a fault for its own thread, with `plant` or `is_found`;
//! - a whole program has the [`protocol`] fault whose number is in the environment variable `BIFRUST_TEST_FAULT`.
//!
//! ```text
//! protocol     violations of the MQTT standard
//! ranges       replication, and the services on top of it
//! membership   the list of nodes, and gossip
//! lease        leases on what a node has read
//! channel      ordered messages between two nodes
//! charges      memory and time that a tenant uses without being charged
//! panics       a panic in a named thread of one node
//! switch       which fault is planted; only with the feature
//! ```

pub mod channel;
pub mod charges;
pub mod lease;
pub mod membership;
pub mod panics;
pub mod protocol;
pub mod ranges;
#[cfg(feature = "planted-faults")]
mod switch;

#[cfg(feature = "planted-faults")]
pub use switch::{is_found, plant, remove};

/// A fault of any part of the product.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnyFault {
    /// Of the channel between two nodes.
    Channel(channel::Fault),
    /// Of the charges for memory and time.
    Charges(charges::Fault),
    /// Of leases.
    Lease(lease::Fault),
    /// Of membership and gossip.
    Membership(membership::Fault),
    /// Of the MQTT protocol.
    Protocol(protocol::Fault),
    /// Of ranges and the services on top of them.
    Ranges(ranges::Fault),
}

impl From<channel::Fault> for AnyFault {
    fn from(fault: channel::Fault) -> Self {
        Self::Channel(fault)
    }
}

impl From<charges::Fault> for AnyFault {
    fn from(fault: charges::Fault) -> Self {
        Self::Charges(fault)
    }
}

impl From<lease::Fault> for AnyFault {
    fn from(fault: lease::Fault) -> Self {
        Self::Lease(fault)
    }
}

impl From<membership::Fault> for AnyFault {
    fn from(fault: membership::Fault) -> Self {
        Self::Membership(fault)
    }
}

impl From<protocol::Fault> for AnyFault {
    fn from(fault: protocol::Fault) -> Self {
        Self::Protocol(fault)
    }
}

impl From<ranges::Fault> for AnyFault {
    fn from(fault: ranges::Fault) -> Self {
        Self::Ranges(fault)
    }
}

/// Whether the fault is planted.
#[cfg(all(feature = "planted-faults", debug_assertions))]
#[inline]
pub fn planted(fault: impl Into<AnyFault> + Copy) -> bool {
    switch::is_on(fault.into())
}

/// Whether the fault is planted: never, in this build.
#[cfg(not(all(feature = "planted-faults", debug_assertions)))]
#[inline(always)]
pub fn planted(_: impl Into<AnyFault> + Copy) -> bool {
    false
}

/// Puts the tests in it into a module `planted`, because faults can be planted in this build.
#[cfg(all(feature = "planted-faults", debug_assertions))]
#[macro_export]
macro_rules! with_faults {
    ($($test:item)*) => {
        #[cfg(test)]
        mod planted {
            #[allow(unused_imports, reason = "some tests name everything by its path")]
            use super::*;
            $($test)*
        }
    };
}

/// Leaves out the tests in it, because no fault can be planted in this build.
#[cfg(not(all(feature = "planted-faults", debug_assertions)))]
#[macro_export]
macro_rules! with_faults {
    ($($test:item)*) => {};
}
