//! The queue in which tenants take turns by weight, so that a flooding tenant delays only itself. Every stage that
//! tenants share uses it.
//!
//! | Type | Job |
//! |---|---|
//! | [`FairQueue`] | decides whose item is next |
//! | [`Room`] | decides whether a tenant may add an item, for stages that refuse work when they are full |
//! | [`Admission`] | decides whether a tenant may pass more on, so that little waits behind the turns |
//! | [`Weights`] | the weights of all tenants and whether they compete, shared by the queues of a node |
//!
//! This crate never uses I/O, clocks or randomness: the same calls give the same order. It does not know what an item
//! is or in which unit its cost is measured.

mod admission;
mod queue;
mod room;
mod weights;

pub use admission::{Admission, Admitted};
pub use queue::FairQueue;
pub use room::{Room, Usage};
pub use weights::{Key, Weight, WeightError, Weights};
