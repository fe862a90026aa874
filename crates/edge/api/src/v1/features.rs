//! Tells tenants which optional features they can use.

use crate::extract::{Json, OfTenant, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::Features;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(get_features))
}

/// Show which optional features are turned on for a tenant
#[utoipa::path(get, path = "/v1/tenants/{tenant}/features", tag = "tenants", security(("key" = ["viewer"])),
    responses((status = 200, description = "The features", body = Features)))]
async fn get_features(
    Running(broker): Running,
    OfTenant(name): OfTenant,
) -> Result<Json<Features>, Problem> {
    let settings = broker.existing_tenant(&name).await?.settings.load_full();
    let opener = broker.objects.opener().ok();
    Ok(Json(Features {
        self_service: opener.is_some(),
        secrets: opener.is_some_and(|it| !it.key_fingerprints().is_empty()),
        retained_messages: settings.retain_enabled,
        shared_subscriptions: settings.shared_subscription_enabled,
    }))
}
