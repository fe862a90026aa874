//! The HTTP port: health, metrics, and the management API.
//!
//! ```text
//! TCP, TLS, Unix socket -> listener -> /healthz /readyz /metrics /docs /openapi.json     open
//!                                   -> guard -> /v1, /bifromq -> the node's services     key or local user
//!                                   -> legacy: /cluster /backup /restore                 this machine
//! ```
//!
//! It runs on its own thread, so that requests do not delay clients. The number of connections, their duration and the
//! size of bodies are limited. It holds no rule of MQTT and no data: handlers turn requests into calls of services.

mod backup;
mod broker;
mod clients;
mod cluster;
mod compat;
mod declared;
mod docs;
mod extract;
#[doc(hidden)]
pub mod fuzz;
mod guard;
mod health;
mod intake;
mod legacy;
mod listener;
mod maintenance;
mod nodes;
mod openapi;
mod owner;
mod problem;
mod process;
mod recovery;
mod registry;
mod replicas;
mod scrape;
mod server;
mod socket;
mod survey;
mod text;
mod usage;
mod v1;

pub use backup::BackupSlot;
pub use broker::{Broker, BrokerSlot};
pub use clients::serve_client_requests;
pub use cluster::{ClusterSlot, Drains};
pub use health::{Health, Readiness};
pub use intake::{IntakeError, IntakeSlot, Restored, TenantIntake};
pub use nodes::{Answers, NODE_MESSAGE_BYTES_MAX, NoAnswer, NodeLinks, NodeRequest, Nodes};
pub use recovery::serve_recovery;
pub use registry::{Labels, MeterRegistry};
pub use replicas::{Lacking, Replicas};
pub use scrape::{Distribution, Metric, Samples, scrape};
pub use server::{Access, Config, Server, StartError};
pub use socket::connect_locally;
pub use survey::serve_survey;
pub use usage::UsageChanges;
pub use v1::{serve_checks, serve_diagnosis};
