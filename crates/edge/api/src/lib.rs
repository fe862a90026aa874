//! The HTTP port: health, metrics, and the management API.
//!
//! ```text
//! TCP, TLS, Unix socket -> listener -> /healthz /readyz /docs /console /oidc             open
//!                                   -> /metrics                                          loopback, or its own token
//!                                   -> guard -> /v1, /bifromq -> the node's services     key, token, login or local user
//! ```
//!
//! It runs on its own thread, so that requests do not delay clients. The number of connections, their duration and the
//! memory of requests and responses are limited. It holds no rule of MQTT and no data: handlers turn requests into calls of services.
//!
//! A new operation has its request and response in `bifrust_formats::types`, its work on the cluster in `bifrust_management`,
//! and its route, role and status codes in a handler below `v1`.
//!
//! Imports run one way: `server` -> `oidc`, `openapi` -> `guard` -> `v1` -> `compat` -> `extract` -> `handler` -> `config`.

mod budget;
mod compat;
mod config;
mod console;
mod cookie;
mod docs;
mod extract;
mod guard;
mod handler;
mod hsts;
mod listener;
mod metrics_access;
mod oidc;
mod openapi;
mod operations;

mod problem;
mod server;
mod socket;
#[cfg(test)]
mod testing;
mod v1;

pub use bifrust_formats::{foreign_file, types};
pub use bifrust_management::access::login::Logins;
pub use bifrust_management::access::oidc::{Oidc, OidcConfig, OidcRule};
pub use bifrust_management::backup::BackupSlot;
pub use bifrust_management::backup::intake::{IntakeError, IntakeSlot, TenantIntake};
pub use bifrust_management::backup::schedule::{BackupSchedule, Scheduler};
pub use bifrust_management::broker::{Broker, BrokerSlot, Handles, TestAuth};
pub use bifrust_management::clients::{AbsentMembers, serve_client_requests};
pub use bifrust_management::cluster::checks::serve_checks;
pub use bifrust_management::cluster::health_watch::HealthWatch;
pub use bifrust_management::cluster::moves::serve_moves;
pub use bifrust_management::cluster::notices::FileCertificate;
pub use bifrust_management::cluster::readiness::{Health, Readiness};
pub use bifrust_management::cluster::recovery::{
    RecoveringNode, halt_for_loss, serve_accepted_losses, serve_recovery,
};
pub use bifrust_management::cluster::replicas::{Lacking, Replicas};
pub use bifrust_management::cluster::service_shares::{publish_service_shares, service_word};
pub use bifrust_management::cluster::slot::{ClusterSlot, Drains};
pub use bifrust_management::cluster::split::serve_splits;
pub use bifrust_management::cluster::survey::serve_survey;
pub use bifrust_management::dashboard::{FigureSources, LastHour};
pub use bifrust_management::metrics::meters::{Labels, MeterRegistry};
pub use bifrust_management::metrics::scrape::scrape;
pub use bifrust_management::metrics::usage::UsageLevels;
pub use bifrust_management::node_names;
pub use bifrust_management::nodes::{Answers, NodeLinks, Nodes, OtherNode};

pub use bifrust_management::users::connections::share_user_connections;
pub use bifrust_management::users::proofs::ProofExchange;
pub use bifrust_mqtt::user_of_id;

pub use self::config::{Access, Config};
pub use self::metrics_access::{MetricsAccess, MetricsToken};
pub use self::server::{Server, StartError};
pub use self::socket::connect_locally;
pub use self::types::Restored;
pub use self::v1::{serve_diagnosis, serve_drains, serve_views};
