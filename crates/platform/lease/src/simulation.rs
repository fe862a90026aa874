//! Leases on virtual time: nodes that pause, crash and lose each other, clocks at different rates,
//! ranges that split, and leaders that do not know that they were replaced.
//!
//! Clients change routes and publish. No node may use an index for a publish if it lacks a change
//! that was answered before the publish arrived.

mod faults;
mod index;
mod log;
mod network;
mod node;
mod ranges;
mod replica;
mod schedule;
mod seeds;
mod tests;
mod world;

pub(crate) use replica::Keys;
