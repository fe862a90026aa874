//! A generated hostile tenant on a node in memory. The search needs an optimised build, so plain `cargo test` leaves it out.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

#[cfg(debug_assertions)]
mod planted;
mod search;

#[path = "../../../../crates/edge/mqtt/tests/server"]
#[allow(dead_code, reason = "the other tests of MQTT use the rest")]
mod server {
    pub(crate) mod client;
    pub(crate) mod node;
}

use server::{client, node};
