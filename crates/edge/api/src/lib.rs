//! The HTTP port: health, metrics, and the node's place in its cluster.
//!
//! ```text
//! GET /                        lists the paths
//! GET /healthz                 200 while the process runs
//! GET /readyz                  200 while clients are served, else 503 and the reason
//! GET /metrics                 metrics, event counts and process data as Prometheus text
//!
//! Only for programs on this machine:
//! GET /cluster                 the nodes of the cluster as JSON
//! POST /cluster/drain/{rate}   this node moves its clients to others, `rate` per second; 204
//! POST /cluster/resume         this node accepts clients again; 204
//! POST /cluster/leave          this node leaves its cluster and stops; 204
//! DELETE /cluster/nodes/{id}   evicts another node; 204
//! POST /backup                 starts a backup, returns its header; only for the node's own user
//! GET /backup/{id}/{number}    one piece of the backup; the last one is its end
//! DELETE /backup/{id}          ends the backup; 204
//! POST /restore/{tenant}       starts to restore a tenant, returns an id; only for the node's own user
//! PUT /restore/{id}/{number}   stores a piece of the tenant's data; an empty one is the end
//! ```
//!
//! It runs on its own thread, so that a metrics scrape does not delay clients. The number of
//! connections and their duration are limited, and only `/restore` reads
//! request bodies.

mod backup;
mod cluster;
mod health;
mod intake;
mod listener;
mod local;
mod nodes;
mod process;
mod registry;
mod server;
mod text;

pub use backup::BackupSlot;
pub use cluster::{ClusterSlot, Drains};
pub use health::{Health, Readiness};
pub use intake::{IntakeError, IntakeSlot, Restored, TenantIntake};
pub use nodes::{Answers, NODE_MESSAGE_BYTES_MAX, NoAnswer, NodeLinks, NodeRequest, Nodes};
pub use registry::MeterRegistry;
pub use server::{Config, Server, StartError};
