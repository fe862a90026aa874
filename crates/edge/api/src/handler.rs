//! The state that handlers get, and the routers that hold them.

use std::sync::Arc;

use axum::extract::FromRef;
use utoipa_axum::router::OpenApiRouter;

use crate::backup::BackupSlot;
use crate::cluster::ClusterSlot;
use crate::config::Config;
use crate::intake::IntakeSlot;

/// Handlers with their part of the OpenAPI document.
pub(crate) type Routes = OpenApiRouter<Shared>;

/// The state of all handlers.
#[derive(Clone)]
pub(crate) struct Shared(pub(crate) Arc<Config>);

impl std::ops::Deref for Shared {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.0
    }
}

impl FromRef<Shared> for ClusterSlot {
    fn from_ref(shared: &Shared) -> Self {
        shared.cluster.clone()
    }
}

impl FromRef<Shared> for BackupSlot {
    fn from_ref(shared: &Shared) -> Self {
        shared.backup.clone()
    }
}

impl FromRef<Shared> for IntakeSlot {
    fn from_ref(shared: &Shared) -> Self {
        shared.intake.clone()
    }
}
