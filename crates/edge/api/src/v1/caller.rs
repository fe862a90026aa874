//! Tells callers who they are.

use axum::extract::State;
use serde::Serialize;
use utoipa::ToSchema;
use utoipa_axum::routes;

use crate::caller::{Caller, Role};
use crate::extract::Json;
use crate::handler::{ApiState, Routes};

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(get_caller))
}

/// The identity and rights of a caller.
#[derive(Serialize, ToSchema)]
#[schema(as = Caller)]
struct Shown {
    /// The name of the API key, or `uid:N` for a local command.
    name: String,
    role: Role,
    /// The only tenant that the caller may manage; null for all of them.
    tenant: Option<String>,
    /// The tenant that commands use if none is named.
    default_tenant: String,
}

/// Show the identity and rights of the caller
#[utoipa::path(get, path = "/v1/caller", tag = "keys", security(("key" = ["viewer", "filtered"])),
    responses((status = 200, description = "The caller", body = Shown)))]
async fn get_caller(State(api): State<ApiState>, caller: Caller) -> Json<Shown> {
    let default_tenant = match &caller.tenant {
        Some(tenant) => tenant.as_str(),
        None if api.access.is_dev => bifrust_providers::DEV_TENANT,
        None => bifrust_model::DEFAULT_TENANT,
    };
    Json(Shown {
        default_tenant: default_tenant.to_owned(),
        name: caller.name,
        role: caller.role,
        tenant: caller.tenant.map(|tenant| tenant.to_string()),
    })
}
