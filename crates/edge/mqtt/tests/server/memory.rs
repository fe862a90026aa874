//! Rules of MQTT on a node in memory: no socket, no sleep, and a time that the test sets.

mod auth;
mod connections;
mod deliveries;
mod fast_paths;
pub(crate) mod hostile;
mod neighbours;
mod node;
mod providers;
mod qos2;
mod ranges;
mod rules;
mod seeds;
mod sessions;
mod turns;
