//! The node as a library.

#[cfg(debug_assertions)] // A release has no planted faults.
mod failures;
mod node;
