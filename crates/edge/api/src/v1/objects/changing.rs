//! Creates, changes and deletes objects.

use std::sync::Arc;

use axum::http::StatusCode;
use bifrust_formats::fields::Time;
use bifrust_management::access::caller::Caller;
use bifrust_management::access::holder::{Account, Holder};
use bifrust_management::broker::Broker;
use bifrust_management::registry::{self, TRIES};
use bifrust_model::{DEFAULT_TENANT, Tenant};
use bifrust_objects::{
    BUILT_IN, Entered, Fields, drops_revocations, needs_self_service, stored_fields,
};
use bifrust_registry::{
    Author, CHANGES_MAX, Change, ChangeError, Item, Kind, NAME_BYTES_MAX, Object, Target, steps,
};
use serde_json::Value;

use super::{CHECKING, key_files, revoking, showing};
use crate::extract::Json;
use crate::problem::Problem;
use crate::types::{Reencrypted, RightsEffect, TenantObject};
use crate::v1::lifted_limits::lifted_limits;
use crate::v1::preview::effect_of;
use crate::v1::{missing_rules, roles};

/// Maximum size of a tenant's ban as JSON, without its subject: a reason of 1 KiB, an expiry and the names of the fields.
const BAN_BYTES_MAX: usize = 1536;

pub(super) async fn put(
    broker: &Broker,
    caller: &Caller,
    target: Target,
    mut fields: Fields,
    ends_sessions: bool,
) -> Result<(StatusCode, Json<TenantObject>), Problem> {
    let registry = &broker.services.registry;
    check_author(caller, &target)?;
    check_host(broker, &target)?;
    if ends_sessions {
        revoking::check_ending(&target, &fields)?;
    }
    if needs_self_service(target.kind) {
        broker.objects.opener().map_err(Problem::conflict)?;
    }
    if convert_expiry(&mut fields)
        .map_err(Problem::invalid)?
        .is_some_and(|at| at <= Time::now())
    {
        return Err(Problem::invalid("expires_at: this time has passed"));
    }
    for _ in 0..TRIES {
        registry::catch_up(registry).await?;
        (target.tenant.iter())
            .try_for_each(|it| registry::existing(registry, &Target::tenant(it)).map(drop))?;
        let before = registry.get(&target);
        check_granted(caller, &target, before.as_ref())?;
        let status = before
            .as_ref()
            .map_or(StatusCode::CREATED, |_| StatusCode::OK);
        let object = enter(broker, &target, fields.clone(), before.clone()).await?;
        if before.as_ref().and_then(Item::object) != Some(&object) {
            check_ban_size(broker, &target, &object)?;
        }
        let mut changes = expired_bans(broker, &target);
        let change = Change {
            target: target.clone(),
            before: before.clone(),
            after: Some(Item::Object(object)),
        };
        roles::check_one(registry, &change)?;
        missing_rules::check_one(registry, &change)?;
        let doubts = roles::doubts(&change);
        changes.extend(revoking::complete(registry, change, drops_revocations(&fields)).await?);
        let own = changes.iter().rfind(|it| it.target == target);
        let warnings =
            own.map_or_else(Vec::new, |it| lifted_limits(it, drops_revocations(&fields)));
        let stored = own.map_or(before, |it| it.after.clone());
        key_files::check(broker, &changes).await?;
        caller.confirm(registry, Time::now())?;
        match registry::commit(caller.author(), registry, changes).await {
            Ok(()) => {
                let owned = target.tenant.as_ref().map(|it| broker.objects.of(it));
                if let Some(entry) =
                    owned.and_then(|it| it.find(target.kind, &target.name).cloned())
                {
                    entry.confirm().await;
                }
                let Json(mut shown) = answer(broker, target, stored, ends_sessions).await?;
                shown.warning = roles::joined(
                    warnings
                        .into_iter()
                        .chain(doubts)
                        .chain(shown.warning.take()),
                );
                return Ok((status, Json(shown)));
            }
            Err(ChangeError::Conflict(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(ChangeError::Conflict(target).into())
}

/// What [`put`] would do to the rights of users, for a role or a join rule.
pub(super) async fn preview(
    broker: &Broker,
    caller: &Caller,
    target: Target,
    fields: Fields,
) -> Result<RightsEffect, Problem> {
    let registry = &broker.services.registry;
    registry::catch_up(registry).await?;
    let before = registry.get(&target);
    let after = Some(Item::Object(
        enter(broker, &target, fields, before.clone()).await?,
    ));
    let change = Change {
        target,
        before,
        after,
    };
    roles::check_one(registry, &change)?;
    let doubts = roles::doubts(&change);
    let mut effect = effect_of(broker, caller, vec![change]).await?;
    effect.warnings.extend(doubts);
    Ok(effect)
}

/// Shows an object that was just stored, after the sessions that it refuses have ended if the request asks for that.
async fn answer(
    broker: &Broker,
    target: Target,
    stored: Option<Item>,
    ends_sessions: bool,
) -> Result<Json<TenantObject>, Problem> {
    let object = stored.as_ref().and_then(Item::object);
    let object = object.ok_or_else(|| registry::missing(&target))?;
    let mut shown = showing::with_reports(broker, target.clone(), object).await;
    // Other nodes may still report the version before this one.
    shown.problem = broker.objects.problem(&target);
    if ends_sessions {
        shown.ended_sessions = Some(revoking::end_sessions(broker, &target, &shown.fields).await?);
    }
    Ok(Json(shown))
}

/// All clients that name no tenant take the chain of `default`, also with the operator's tokens for other tenants.
fn check_author(caller: &Caller, target: &Target) -> Result<(), Problem> {
    if matches!(target.kind, Kind::Method | Kind::Chain)
        && caller
            .tenant
            .as_ref()
            .is_some_and(|it| it.as_str() == DEFAULT_TENANT)
    {
        return Err(Problem::forbidden(
            "the authenticators and the chain of the tenant default get all clients that name no tenant, so only the operator can change them",
        ));
    }
    Ok(())
}

/// Only the operator creates a host.
fn check_granted(caller: &Caller, target: &Target, before: Option<&Item>) -> Result<(), Problem> {
    if target.kind == Kind::Host && before.is_none() && caller.tenant.is_some() {
        return Err(Problem::forbidden(format!(
            "the operator has not granted the host name {} to this tenant",
            target.name
        )));
    }
    Ok(())
}

/// Fails for a host name that this node's config leads to another tenant.
pub(crate) fn check_host(broker: &Broker, target: &Target) -> Result<(), Problem> {
    let mut tenants = broker
        .listeners
        .iter()
        .filter_map(|it| it.host_tenants.tenant_of(&target.name));
    if target.kind == Kind::Host && tenants.any(|it| Some(&it) != target.tenant.as_ref()) {
        return Err(Problem::conflict(format!(
            "a listener's config leads {} to another tenant; choose another name",
            target.name
        )));
    }
    Ok(())
}

/// Encrypts the secrets of these tenants with the first key. An object that somebody changes meanwhile is not overwritten.
pub(super) async fn reencrypt(
    broker: &Broker,
    tenants: &[Arc<Tenant>],
) -> Result<Reencrypted, Problem> {
    let (registry, mut changes, mut warnings) = (&broker.services.registry, Vec::new(), Vec::new());
    for (tenant, kind) in tenants
        .iter()
        .flat_map(|it| [Kind::Host, Kind::Method, Kind::Sink].map(|kind| (&it.name, kind)))
    {
        for (name, before) in registry.list(&Target::new(Some(tenant), kind, ""), usize::MAX) {
            let target = Target::new(Some(tenant), kind, &name);
            warnings.extend(
                broker
                    .objects
                    .open_error(&target)
                    .map(|why| format!("{target}: {why}")),
            );
            let after =
                Item::Object(enter(broker, &target, Fields::new(), Some(before.clone())).await?);
            changes.extend((after != before).then_some(Change {
                target,
                before: Some(before),
                after: Some(after),
            }));
        }
    }
    key_files::check(broker, &changes).await?;
    let mut changed = 0;
    for mut step in steps(&changes).map(<[_]>::to_vec) {
        // The other change has used the first key too.
        while let Err(error) = registry::commit(Author::Operator, registry, step.clone()).await {
            let ChangeError::Conflict(target) = error else {
                return Err(error.into());
            };
            step.retain(|it| it.target != target);
        }
        changed += step.len() as u64;
    }
    Ok(Reencrypted {
        changed,
        warnings,
        next: tenants.last().map(|it| it.name.to_string()),
    })
}

/// Keeps the bans that a quota allows from filling the registry. A larger ban that exists stays.
fn check_ban_size(broker: &Broker, target: &Target, object: &Object) -> Result<(), Problem> {
    let tenant = target.tenant.as_ref().filter(|_| target.kind == Kind::Ban);
    let Some(tenant) = tenant.and_then(|name| broker.services.registry.known(name)) else {
        return Ok(());
    };
    let id_max = tenant.settings.load().max_client_id_length as usize;
    let max = BAN_BYTES_MAX + id_max.max(NAME_BYTES_MAX);
    if object.json.len() <= max {
        return Ok(());
    }
    Err(Problem::invalid(format!(
        "{target} is larger than {max} bytes; give the client id, user or network as it is, and a shorter reason"
    )))
}

async fn enter(
    broker: &Broker,
    target: &Target,
    fields: Fields,
    before: Option<Item>,
) -> Result<Object, Problem> {
    let tenant = target.tenant.clone().map(Account::Tenant);
    let holder = tenant.map_or(Holder::Administrators, Holder::Account);
    let (objects, own) = (broker.objects.clone(), target.clone());
    let entered = CHECKING.run(holder, move || {
        objects.enter(&own, &fields, before.as_ref().and_then(Item::object), true)
    });
    let Entered { object, url } = entered.await?.map_err(Problem::invalid)?;
    if let Some((opener, url)) = broker.objects.opener().ok().zip(url) {
        opener
            .check_url(target, &url)
            .await
            .map_err(Problem::invalid)?;
    }
    let exists = |name: &str| {
        broker
            .services
            .registry
            .get(&Target::new(target.tenant.as_ref(), Kind::Method, name))
            .is_some()
    };
    check_chain(&object, exists).map_err(Problem::invalid)?;
    Ok(object)
}

/// The removals of the owner's expired bans, which make room for a new one.
fn expired_bans(broker: &Broker, new: &Target) -> Vec<Change> {
    let limit = if new.kind == Kind::Ban {
        CHANGES_MAX - 1
    } else {
        0
    };
    let expired = broker
        .objects
        .expired_bans(new.tenant.as_ref(), limit)
        .into_iter();
    let removals = expired.filter(|it| it != new).filter_map(|target| {
        // It may have been renewed just now.
        let before = broker.services.registry.get(&target)?;
        let end = convert_expiry(&mut stored_fields(before.object()?)).ok()??;
        (end <= Time::now()).then_some(Change {
            target,
            before: Some(before),
            after: None,
        })
    });
    removals.collect()
}

/// Writes the field `expires_at` in UTC, and returns it.
pub(crate) fn convert_expiry(fields: &mut Fields) -> Result<Option<Time>, String> {
    let Some(value) = fields.get_mut("expires_at").filter(|it| !it.is_null()) else {
        return Ok(None);
    };
    let time = Time::try_from(value.take()).map_err(|why| format!("expires_at: {why}"))?;
    *value = time.to_string().into();
    Ok(Some(time))
}

/// Fails if the object is a chain that names a method which does not exist.
pub(crate) fn check_chain(object: &Object, exists: impl Fn(&str) -> bool) -> Result<(), String> {
    if object.kind != Kind::Chain {
        return Ok(());
    }
    let fields = Value::from(stored_fields(object));
    let mut names = fields["methods"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    match names.find(|name| !BUILT_IN.contains(name) && !exists(name)) {
        Some(name) => Err(format!(
            "methods: the tenant has no authenticator {name:?}; create it first, or use one of {}",
            BUILT_IN.join(", ")
        )),
        None => Ok(()),
    }
}

pub(super) async fn delete(
    broker: &Broker,
    caller: &Caller,
    target: Target,
) -> Result<StatusCode, Problem> {
    check_author(caller, &target)?;
    let registry = &broker.services.registry;
    if let (Kind::Method, Some(tenant)) = (target.kind, &target.tenant) {
        registry::catch_up(registry).await?;
        if broker
            .objects
            .of(tenant)
            .chain()
            .is_some_and(|names| names.contains(&target.name))
        {
            return Err(Problem::conflict(format!(
                "the tenant's chain names the {target}; change or delete the chain first"
            )));
        }
    }
    if target.kind == Kind::Role {
        registry::catch_up(registry).await?;
        let removal = Change {
            before: Some(registry::existing(registry, &target)?),
            target: target.clone(),
            after: None,
        };
        roles::check_one(registry, &removal)?;
        caller.confirm(registry, Time::now())?;
        // Not repeated after a conflict, because the other change may have made it a default role.
        registry::commit(Author::Operator, registry, vec![removal]).await?;
        return Ok(StatusCode::NO_CONTENT);
    }
    if target.kind == Kind::Authority {
        revoking::delete_authority(registry, caller, target).await?;
    } else {
        registry::remove(registry, caller, target).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}
