//! The state that handlers get, and the routers that hold them.

use axum::extract::{FromRef, Request};
use axum::handler::Handler;
use axum::response::Response;
use bifrust_management::backup::BackupSlot;
use bifrust_management::backup::intake::IntakeSlot;
use bifrust_management::cluster::slot::ClusterSlot;
use bifrust_management::erased::Erased;
use futures_util::future::BoxFuture;
use utoipa_axum::router::OpenApiRouter;

use crate::config::Config;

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
