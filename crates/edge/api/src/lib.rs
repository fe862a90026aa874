//! The HTTP port: health, metrics, and the management API.
//!
//! ```text
//! TCP, TLS, Unix socket -> listener -> /healthz /readyz /metrics /docs /console          open
//!                                   -> guard -> /v1, /bifromq -> the node's services     key, login or local user
//!                                   -> legacy: /cluster /backup /restore                 this machine
//! ```
//!
//! It runs on its own thread, so that requests do not delay clients. The number of connections, their duration and the
//! memory of requests and responses are limited. It holds no rule of MQTT and no data: handlers turn requests into calls of services.
//!
//! Imports run one way: `server` -> `legacy`, `openapi` -> `v1`, `guard` -> `compat`, `recovery` -> `extract` -> `handler`
//! -> `config` -> the slots, which the node fills as it starts (`broker`, `cluster`, `backup`, `intake`).

mod audit_notes;
mod audit_records;
mod backup;
mod broker;
mod budget;
mod caller;
mod clients;
mod cluster;
mod cluster_health;
mod compat;
mod config;
mod console;
mod dashboard;
mod declared;
mod docs;
mod extract;
#[doc(hidden)]
pub mod fuzz;
mod guard;
mod handler;
mod health;
mod holder;
mod hsts;
mod intake;
mod legacy;
mod listener;
mod login;
mod maintenance;
mod metric;
pub mod node_names;
mod nodes;
mod openapi;
mod operations;
mod outage;
mod owner;
mod page;
mod parse;
mod problem;
mod process;
mod recovery;
mod registry;
mod replicas;
mod scrape;
mod server;
mod service_shares;
mod socket;
mod survey;
mod text;
pub mod types;
mod usage;
mod user_imports;
mod user_table;
mod v1;

pub use backup::BackupSlot;
pub use broker::{Broker, BrokerSlot, TestAuth};
pub use clients::serve_client_requests;
pub use cluster::{ClusterSlot, Drains};
pub use cluster_health::watch::HealthWatch;
pub use config::{Access, Config};
pub use dashboard::FigureSources;
pub use health::{Health, Readiness};
pub use intake::{IntakeError, IntakeSlot, Restored, TenantIntake};
pub use login::Logins;
pub use metric::{Distribution, Metric, Samples};
pub use nodes::{Answers, NODE_MESSAGE_BYTES_MAX, NoAnswer, NodeLinks, NodeRequest, Nodes};
pub use recovery::serve_recovery;
pub use registry::{Labels, MeterRegistry};
pub use replicas::{Lacking, Replicas};
pub use scrape::scrape;
pub use server::{Server, StartError};
pub use service_shares::{publish_service_shares, service_word};
pub use socket::connect_locally;
pub use survey::serve_survey;
pub use usage::UsageChanges;
pub use v1::{serve_checks, serve_diagnosis, serve_drains, serve_splits, serve_views};
