//! Tests of the broker from its clients' point of view.
//!
//! ```text
//! tests/*.rs -> Broker (a real process) <- socket - Client (raw bytes, read and written by `wire`)
//!                                       <- socket - Paho, MQTT.js, rumqttc, gmqtt, mosquitto
//!               chaos: workload -> kill -> restart -> checker
//! ```
//!
//! `BIFRUST_E2E_TRANSPORT=tls` (or `ws`, `wss`) runs all tests with raw packets over that
//! transport.
//!
//! Packets are encoded and decoded here separately from the broker's codec, so that an error in the
//! codec is detected. Tests do not sleep to synchronise: they wait for a packet, a closed socket,
//! an ended process or a file, always with a deadline.

pub mod api;
pub mod authority;
pub mod broker;
pub mod carrier;
pub mod chaos;
pub mod client;
pub mod counterpart;
pub mod devices;
pub mod health;
pub mod localhost;
pub mod network;
pub mod nodes;
pub mod numbers;
pub mod page;
pub mod peer;
pub mod relay;
pub mod rules;
pub mod s3;
pub mod secure;
pub mod slapd;
pub mod tenant;
pub mod tools;
pub mod usage;
pub mod web;
pub mod websocket;
pub mod wire;

pub use api::Api;
pub use broker::Broker;
pub use carrier::Carrier;
pub use client::{Client, Received};
pub use tenant::Tenant;
pub use wire::{
    Ack, AckKind, Connect, Filter, Packet, Properties, Property, Publish, VERSIONS, Version, Will,
};
