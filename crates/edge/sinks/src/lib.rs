//! Export of events, metrics and traces.
//!
//! ```text
//! events, activities -> filter -> a queue per sink -> its thread -> file, stdout, webhook, $events topics
//!                    -> the sinks of their tenant -> a task each -> webhook; one thread for all -> $events topics
//! sampled spans ------> limit --> queue ------------> its thread -> OTLP collector
//! all metrics, once per interval -------------------> its thread -> OTLP collector
//! ```
//!
//! The thread that reports something only adds it to a bounded queue; if that is full, the item is dropped and counted.
//! This crate never makes a client wait, and keeps nothing across a restart.

mod config;
mod counters;
mod events;
mod file;
mod http;
mod otlp;
mod pump;
mod queue;
mod record;
mod sinks;
mod tenants;
mod topic;
mod webhook;

pub use bifrust_http_client::check_url;
pub use bifrust_mqtt::EventTypes;
pub use config::{
    Config, Destination, FileConfig, OtlpConfig, Secret, Service, SinkConfig, SinkError,
    SpanConfig, WebhookConfig,
};
pub use sinks::Sinks;
