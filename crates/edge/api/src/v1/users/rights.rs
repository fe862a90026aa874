//! The resulting rights of a user, and previews of its changes.

use bifrust_management::access::caller::Caller;
use bifrust_management::access::holder::Holder;
use bifrust_management::registry;
use bifrust_management::rights::{Users, rights_of, user_warnings};
use bifrust_registry::{Change, Item, Target};

use super::{Hashes, Named, changed_user, in_files, stored};
use crate::extract::{Json, OfTenant, Path, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{RightsEffect, UserChanges, UserRights};
use crate::v1::preview::{COMPARING, effect_of};
use crate::v1::{missing_rules, roles};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(get_user_rights))
        .routes(routes!(preview_user))
        .routes(routes!(preview_user_removal))
}

/// Show the topic rights of a user, each with its source
#[utoipa::path(get, path = "/v1/tenants/{tenant}/users/{user}/rights", tag = "users", security(("key" = ["viewer"])),
    params(Named), responses((status = 200, description = "The rights", body = UserRights)))]
async fn get_user_rights(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
) -> Result<Json<UserRights>, Problem> {
    let (registry, target) = (
        broker.services.registry.clone(),
        Target::user(&tenant, &named.user.0),
    );
    registry::catch_up(&registry).await?;
    let user = match stored(&registry, &target) {
        Some(user) => user,
        None => {
            let found = in_files(&broker, &target).await?;
            Users::rules_of(found.ok_or_else(|| registry::missing(&target))?.user)
        }
    };
    let list = move || rights_of(&registry, &tenant, &target.name, user);
    COMPARING.run(Holder::of(&caller), list).await.map(Json)
}

/// Show what creating or changing a user would do to its rights
///
/// Changes nothing. The body is that of the change, but needs no password.
#[utoipa::path(post, path = "/v1/tenants/{tenant}/users/{user}/preview", tag = "users", security(("key" = ["admin"])),
    params(Named), request_body = UserChanges, responses((status = 200, description = "The effect", body = RightsEffect)))]
async fn preview_user(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
    Json(changes): Json<UserChanges>,
) -> Result<Json<RightsEffect>, Problem> {
    let (registry, target) = (
        &broker.services.registry,
        Target::user(&tenant, &named.user.0),
    );
    super::check_size(&changes, &target)?;
    registry::catch_up(registry).await?;
    let (old, hidden) = (stored(registry, &target), in_files(&broker, &target).await?);
    // Rights do not depend on the password, so none is hashed.
    let hashes = Hashes {
        password: String::new(),
        scram: Some(String::new()),
    };
    let new = changed_user(&changes, old.clone(), hidden.as_ref(), Some(&hashes))?;
    let warnings = user_warnings(&new).into_iter().map(str::to_owned);
    let change = Change {
        target,
        before: old.map(Item::User),
        after: Some(Item::User(new)),
    };
    roles::check_one(registry, &change)?;
    missing_rules::check_one(registry, &change)?;
    let mut effect = effect_of(&broker, &caller, vec![change]).await?;
    effect.warnings.extend(warnings);
    Ok(Json(effect))
}

/// Show what removing a user would delete
#[utoipa::path(get, path = "/v1/tenants/{tenant}/users/{user}/removal-preview", tag = "users", security(("key" = ["admin"])),
    params(Named), responses((status = 200, description = "The effect", body = RightsEffect)))]
async fn preview_user_removal(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
) -> Result<Json<RightsEffect>, Problem> {
    let target = Target::user(&tenant, &named.user.0);
    let before = Some(registry::find(&broker.services.registry, &target).await?);
    let change = Change {
        target,
        before,
        after: None,
    };
    effect_of(&broker, &caller, vec![change]).await.map(Json)
}
