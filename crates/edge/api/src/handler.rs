//! The state that handlers get, and the routers that hold them.

use std::sync::Arc;

use axum::extract::FromRef;
use utoipa_axum::router::OpenApiRouter;

use crate::backup::BackupSlot;
use crate::cluster::ClusterSlot;
use crate::config::Config;
use crate::intake::IntakeSlot;

/// Handlers with their part of the OpenAPI document.
pub(crate) type Routes = OpenApiRouter<ApiState>;

/// The state of all handlers.
#[derive(Clone)]
pub(crate) struct ApiState(pub(crate) Arc<Config>);

impl std::ops::Deref for ApiState {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.0
    }
}

impl FromRef<ApiState> for ClusterSlot {
    fn from_ref(api: &ApiState) -> Self {
        api.cluster.clone()
    }
}

impl FromRef<ApiState> for BackupSlot {
    fn from_ref(api: &ApiState) -> Self {
        api.backup.clone()
    }
}

impl FromRef<ApiState> for IntakeSlot {
    fn from_ref(api: &ApiState) -> Self {
        api.intake.clone()
    }
}
