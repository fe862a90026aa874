//! Tests a complete server on loopback with in-memory stores, using raw packets.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

mod client;
mod events;
mod fairness;
mod harness;
mod keep_alive;
mod leaving;
mod limits;
mod listening;
mod memory;
mod permission;
mod persistent;
mod planted;
mod protocol;
mod redirect;
mod retained;
mod review;
mod room;
mod series;
mod shortcut;
mod transient;
mod websocket;
mod wills;
