//! The nodes and ranges of a cluster: their state and health, maintenance, checks, splits and recovery.

pub(crate) mod calendar;
pub mod checks;
pub mod health;
pub mod health_watch;
pub mod maintenance;
pub mod membership;
pub mod moves;
pub mod notices;
pub mod readiness;
pub mod recovery;
pub mod replicas;
pub mod service_shares;
pub mod slot;
pub mod split;
pub mod survey;
