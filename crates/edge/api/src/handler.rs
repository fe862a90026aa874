//! The state that handlers get, and the routers that hold them.

use axum::extract::{FromRef, Request};
use axum::handler::Handler;
use axum::response::Response;
use bifrust_management::backup::BackupSlot;
use bifrust_management::backup::intake::IntakeSlot;
use bifrust_management::cluster::slot::ClusterSlot;
use bifrust_management::erased::Erased;
use bifrust_management::registry::missing;
use bifrust_model::TenantName;
use bifrust_registry::Target;
use futures_util::future::BoxFuture;
use utoipa_axum::router::OpenApiRouter;

use crate::config::Config;
use crate::problem::Problem;

/// Handlers with their part of the OpenAPI document.
pub(crate) type Routes = OpenApiRouter<ApiState>;

/// A handler without its own type.
///
/// axum instantiates dozens of functions for each type of handler, and for each of these the compiler proves again that
/// all services of a node are `Send`. With one type for all handlers, this crate compiles in a fraction of the time.
#[derive(Clone, Copy)]
pub(crate) struct ErasedHandler(pub(crate) fn(Request, ApiState) -> BoxFuture<'static, Response>);

impl Handler<(), ApiState> for ErasedHandler {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, state: ApiState) -> Self::Future {
        self.0(request, state)
    }
}

/// `utoipa_axum::routes!` for the handlers of one path, each as an [`ErasedHandler`].
macro_rules! routes {
    ($($name:ident),+ $(,)?) => {{
        // utoipa finds the description of an operation by the handler's name, so the variable has that name too.
        $(let $name = $crate::handler::ErasedHandler(|request, state| {
            axum::handler::Handler::call($name, request, state)
        });)+
        utoipa_axum::routes!($($name),+)
    }};
}

pub(crate) use routes;

/// The state of all handlers.
#[derive(Clone)]
pub(crate) struct ApiState(pub(crate) Erased<Config>);

impl ApiState {
    /// Whether the tenant does not exist, and its name may be mistyped. The default tenant and the tenants of the users file
    /// enter the registry only with their first client, but their names are known to be right.
    pub(crate) fn is_unknown(&self, tenant: &TenantName) -> bool {
        let is_default = tenant.as_str() == bifrust_model::DEFAULT_TENANT
            || (self.access.is_dev && tenant.as_str() == bifrust_providers::DEV_TENANT);
        self.broker.get().is_some_and(|broker| {
            let registry = &broker.services.registry;
            registry.known(tenant).is_none()
                && (registry.was_deleted(tenant)
                    || (!is_default && broker.file_user_count(tenant) == 0))
        })
    }

    /// Fails for an [unknown](Self::is_unknown) tenant.
    pub(crate) fn refuse_unknown(&self, tenant: &TenantName) -> Result<(), Problem> {
        if self.is_unknown(tenant) {
            return Err(missing(&Target::tenant(tenant)).into());
        }
        Ok(())
    }
}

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
