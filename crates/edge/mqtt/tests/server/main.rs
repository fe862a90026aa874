//! Tests a complete server on loopback with in-memory stores, using raw packets.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

mod client;
mod connections;
mod deliveries;
mod events;
mod fairness;
mod fast_paths;
mod harness;
mod hostile;
mod keep_alive;
mod leaving;
mod limits;
mod listening;
mod neighbours;
mod node;
mod permission;
mod persistent;
mod planted;
mod protocol;
mod providers;
mod qos2;
mod redirect;
mod retained;
mod review;
mod room;
mod rules;
mod seeds;
mod series;
mod sessions;
mod shortcut;
mod transient;
mod turns;
mod websocket;
mod wills;
