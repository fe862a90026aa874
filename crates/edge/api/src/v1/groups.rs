//! The queues of groups, and their declarations.

mod history;
pub(super) mod joining;
mod messages;
mod showing;

use axum::extract::State;
use axum::http::StatusCode;
use bifrust_formats::paging::Paging;
use bifrust_inbox::{Declaration, GroupOptions};
use bifrust_management::access::caller::Caller;
use bifrust_management::broker::Broker;
use bifrust_management::error::ErrorKind;
use bifrust_management::groups::{
    self, Ceiling, call, check_partitions, declaration_of, group_filter, takes_more_disk,
};
use bifrust_model::{TenantName, TenantNumber, TopicFilter};
use futures_util::future::join_all;
use serde::Deserialize;
use utoipa::IntoParams;

use crate::extract::{Json, OfTenant, Path, Query, Running};
use crate::handler::{ApiState, Routes, routes};
use crate::problem::Problem;
use crate::types::{Group, GroupBacklog, GroupFields, Page, Role};

/// Number of groups that a list reads at once.
const AT_ONCE: usize = 16;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_groups))
        .routes(routes!(get_group, declare_group, delete_group))
        .routes(routes!(pause_group))
        .routes(routes!(resume_group))
        .routes(routes!(get_group_backlog))
        .merge(messages::routes())
        .merge(history::routes())
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct Named {
    /// The group's filter exactly as members subscribe to it, percent-encoded.
    #[param(min_length = 1, example = "$share/workers/jobs/#")]
    filter: String,
}

async fn resolve(
    broker: &Broker,
    tenant: &TenantName,
    filter: &str,
) -> Result<(TenantNumber, TopicFilter), Problem> {
    let filter = group_filter(filter)?;
    Ok((broker.existing_tenant(tenant).await?.number, filter))
}

/// List the groups of a tenant that have a queue, with what waits there
#[utoipa::path(get, path = "/v1/tenants/{tenant}/groups", tag = "subscriptions", security(("key" = ["viewer"])), params(Paging),
    responses((status = 200, description = "A page of groups, in the order of their filters", body = Page<Group>)))]
async fn list_groups(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Group>>, Problem> {
    let (limit, after) = (
        paging.limit()?,
        paging.position(|it| group_filter(it).ok())?,
    );
    let tenant = broker.existing_tenant(&tenant).await?.number;
    let mut listed = groups::list(&broker, Some(tenant)).await?;
    listed.retain(|group| {
        after
            .as_ref()
            .is_none_or(|after| group.filter.as_str() > after.as_str())
    });
    let next = (listed.len() > limit).then(|| listed[limit - 1].filter.to_string());
    listed.truncate(limit);
    let mut items = Vec::new();
    for some in listed.chunks(AT_ONCE) {
        for group in join_all(
            some.iter()
                .map(|it| showing::state(&broker, tenant, &it.filter)),
        )
        .await
        {
            match group {
                Ok(state) => items.push(showing::summary(&broker, tenant, &state)),
                // It was deleted meanwhile.
                Err(error) if matches!(error.kind, ErrorKind::NotFound) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(Json(Page { items, next }))
}

/// Show the queue and the members of a group
#[utoipa::path(get, path = "/v1/tenants/{tenant}/groups/{filter}", tag = "subscriptions", security(("key" = ["viewer"])), params(Named),
    responses((status = 200, description = "The group", body = Group), (status = 404, description = "The group has no queue")))]
async fn get_group(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
) -> Result<Json<Group>, Problem> {
    let (tenant, filter) = resolve(&broker, &tenant, &named.filter).await?;
    Ok(Json(showing::details(&broker, tenant, &filter).await?))
}

/// Declare a group, or change its declaration
///
/// From the answer on, the group keeps all matching messages of QoS 1 and 2, even while it has no member. A new
/// declaration needs a join rule with users or roles, or the field `anyone`. Members must subscribe with QoS 1 or 2.
#[utoipa::path(put, path = "/v1/tenants/{tenant}/groups/{filter}", tag = "subscriptions",
    security(("key" = ["operator"])), params(Named), request_body = GroupFields,
    responses(
        (status = 201, description = "The group was not declared before", body = Group),
        (status = 200, description = "The group existed, and has the new declaration", body = Group),
        (status = 404, description = "The tenant does not exist"),
        (status = 409, description = "The order or the partitions cannot change in this way, or no client could subscribe to the filter")))]
async fn declare_group(
    State(api): State<ApiState>,
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
    Json(fields): Json<GroupFields>,
) -> Result<(StatusCode, Json<Group>), Problem> {
    let (filter, tenant) = (
        group_filter(&named.filter)?,
        broker.existing_tenant(&tenant).await?,
    );
    let settings = tenant.settings.load_full();
    let ceiling = match caller.tenant.is_none() && caller.role == Role::Admin {
        true => Ceiling::NONE,
        false => Ceiling::of_tenant(&settings),
    };
    let mut others = groups::list(&broker, Some(tenant.number)).await?;
    let before = others
        .extract_if(.., |it| it.filter == filter)
        .last()
        .map(|it| it.declaration);
    let new =
        declaration_of(&filter, &fields, before.as_ref(), ceiling).map_err(Problem::invalid)?;
    ceiling
        .check(before.as_ref(), &new)
        .map_err(Problem::forbidden)?;
    if settings.force_transient && caller.tenant.is_some() && takes_more_disk(before.as_ref(), &new)
    {
        return Err(Problem::forbidden(
            "the tenant has the setting ForceTransient, so only a key for all tenants can declare a queue on disk, or raise its limits",
        ));
    }
    if let Some(why) = before.and_then(|it| it.conflict(&new)) {
        return Err(Problem::conflict(format!("{:?}: {why}", filter.as_str())));
    }
    if before.is_none() {
        groups::check_joinable(&filter, &settings).map_err(Problem::conflict)?;
    }
    check_partitions(others.iter().map(|it| &it.declaration).chain([&new]))
        .map_err(Problem::conflict)?;
    let is_new = before.is_none_or(|it| it.is_automatic);
    let must_say = is_new && !api.access.is_dev;
    let of_rule = joining::check(&broker, (&tenant.name, &filter), &fields, must_say).await?;
    let mut warnings = groups::shrink_warnings(&broker, tenant.number, &filter, &new).await?;
    warnings.extend(of_rule);
    call(&filter, |done| {
        broker
            .services
            .inbox
            .declare_group(tenant.number, filter.clone(), new, done)
    })
    .await?;
    let status = if is_new {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    let group = showing::details(&broker, tenant.number, &filter).await?;
    Ok((status, Json(Group { warnings, ..group })))
}

/// Stop a declared group from giving out messages
///
/// Its queue goes on storing messages, and members can finish those that they have. Messages of QoS 0 are dropped and counted.
#[utoipa::path(post, path = "/v1/tenants/{tenant}/groups/{filter}/pause", tag = "subscriptions", security(("key" = ["operator"])),
    params(Named), responses((status = 200, description = "The group is paused", body = Group),
        (status = 404, description = "The group has no queue"), (status = 409, description = "The group is not declared")))]
async fn pause_group(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
) -> Result<Json<Group>, Problem> {
    set_paused(&broker, &tenant, &named, true).await.map(Json)
}

/// Let a paused group give out messages again
#[utoipa::path(post, path = "/v1/tenants/{tenant}/groups/{filter}/resume", tag = "subscriptions", security(("key" = ["operator"])),
    params(Named), responses((status = 200, description = "The group gives out messages", body = Group),
        (status = 404, description = "The group has no queue"), (status = 409, description = "The group is not declared")))]
async fn resume_group(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
) -> Result<Json<Group>, Problem> {
    set_paused(&broker, &tenant, &named, false).await.map(Json)
}

async fn set_paused(
    broker: &Broker,
    tenant: &TenantName,
    named: &Named,
    is_paused: bool,
) -> Result<Group, Problem> {
    let (tenant, filter) = resolve(broker, tenant, &named.filter).await?;
    let before = showing::state(broker, tenant, &filter).await?.declaration;
    if before.is_automatic {
        return Err(Problem::conflict(format!(
            "{:?}: only a declared group can be paused; `bifrust group declare` keeps its messages",
            filter.as_str()
        )));
    }
    let new = Declaration {
        options: GroupOptions {
            is_paused,
            ..before.options
        },
        ..before
    };
    call(&filter, |done| {
        broker
            .services
            .inbox
            .declare_group(tenant, filter.clone(), new, done)
    })
    .await?;
    Ok(showing::details(broker, tenant, &filter).await?)
}

/// Show the backlog of a group in the last hour
///
/// The leader of each partition keeps its part in memory.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/groups/{filter}/backlog", tag = "subscriptions", security(("key" = ["viewer"])),
    params(Named), responses((status = 200, description = "The backlog", body = GroupBacklog), (status = 404, description = "The group has no queue")))]
async fn get_group_backlog(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
) -> Result<Json<GroupBacklog>, Problem> {
    let (tenant, filter) = resolve(&broker, &tenant, &named.filter).await?;
    Ok(Json(showing::backlog(&broker, tenant, &filter).await?))
}

/// Delete a group's queue and declaration, with all its messages
///
/// Its members stay subscribed, and get new messages as in a group that is not declared. Persistent members give the
/// group an empty queue at once.
#[utoipa::path(delete, path = "/v1/tenants/{tenant}/groups/{filter}", tag = "subscriptions", security(("key" = ["operator"])), params(Named),
    responses((status = 204, description = "The group is deleted"), (status = 404, description = "The group has no queue")))]
async fn delete_group(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
) -> Result<StatusCode, Problem> {
    let (tenant, filter) = resolve(&broker, &tenant, &named.filter).await?;
    call(&filter, |done| {
        broker
            .services
            .inbox
            .delete_group(tenant, filter.clone(), done)
    })
    .await?;
    Ok(StatusCode::NO_CONTENT)
}
