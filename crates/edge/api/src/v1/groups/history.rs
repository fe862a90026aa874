//! Moves a group to a time: back by a rewind, or forward by a purge.

use bifrust_formats::fields::Time;
use bifrust_inbox::{GroupError, GroupHistory};
use bifrust_kv::Clock;
use bifrust_management::audit::notes::note_result;
use bifrust_management::clients::{node_ms, wall_ms};
use bifrust_management::groups::call;
use serde::Deserialize;
use utoipa::IntoParams;

use super::{Named, resolve, showing};
use crate::extract::{Json, OfTenant, Path, Query, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{MovedMessages, Rewound};
use crate::v1::entry::time;

/// The time of a rewind that brings back the whole history.
const START: &str = "start";

/// A time may lie this many milliseconds ahead, because the caller has another clock.
const AHEAD_MS_MAX: u64 = 5_000;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(rewind_group))
        .routes(routes!(purge_group_before))
        .routes(routes!(forget_group_history))
}

/// Reads a time or an age, as milliseconds of the node's time.
fn past_time(clock: &Clock, name: &str, text: &str) -> Result<u64, Problem> {
    let ago = || {
        let age = bifrust_text::time::parse_duration(text).ok()?;
        Some((clock.now_ms()).saturating_sub(age.as_millis().try_into().ok()?))
    };
    let wrong = |why: &str| Problem::invalid(format!("{name}: {why}"));
    match Time::parse_ms(text)
        .map(|it| node_ms(clock, it))
        .or_else(ago)
    {
        None => Err(wrong(
            "write a time such as 2030-01-31T12:00:00Z or 2030-01-31T13:00:00+01:00, or an age such as 15m",
        )),
        Some(ms) if ms > clock.now_ms() + AHEAD_MS_MAX => Err(wrong(&format!(
            "this time lies in the future; check its time zone. It is now {}",
            time(clock.wall_ms())
        ))),
        Some(ms) => Ok(ms),
    }
}

/// Fails if the group may have lost messages from this time on.
fn check_reach(clock: &Clock, history: &GroupHistory, to_ms: u64) -> Result<(), Problem> {
    // A script that notes the time in seconds after its declaration must be able to return to that time.
    let rounding_ms = history.cut_by.map_or(history.since_ms % 1_000, |_| 0);
    if to_ms + rounding_ms >= history.since_ms {
        return Ok(());
    }
    Err(Problem::conflict(format!(
        "the group's history begins only at {}; give a later time, or {START} for all that it has",
        time(wall_ms(clock, history.since_ms))
    )))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Rewind {
    /// A time as in RFC 3339, an age such as `15m`, or `start` for the whole history.
    #[param(min_length = 1, example = "15m")]
    to: String,
    /// Only count the messages.
    #[serde(default)]
    dry_run: bool,
}

/// Deliver the messages of a group again that were published from a time on
///
/// The group must keep a history. Finished and purged messages wait again, in their order and before those that wait now.
/// Publishers and members need not stop. After an error, only some partitions may be rewound; repeat the request.
#[utoipa::path(post, path = "/v1/tenants/{tenant}/groups/{filter}/rewind", tag = "subscriptions", security(("key" = ["operator"])),
    params(Named, Rewind), responses((status = 200, description = "The messages wait again", body = Rewound),
        (status = 404, description = "The group has no queue"),
        (status = 409, description = "The group keeps no history, or its history begins later")))]
async fn rewind_group(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
    Query(Rewind { to, dry_run }): Query<Rewind>,
) -> Result<Json<Rewound>, Problem> {
    let (inbox, clock) = (&broker.services.inbox, &broker.services.clock);
    let asked_ms = (to != START)
        .then(|| past_time(clock, "to", &to))
        .transpose()?;
    let (tenant, filter) = resolve(&broker, &tenant, &named.filter).await?;
    let history = showing::state(&broker, tenant, &filter).await?.history;
    let history = history.ok_or_else(|| {
        Problem::conflict(format!("{:?}: {}", filter.as_str(), GroupError::NoHistory))
    })?;
    asked_ms.map_or(Ok(()), |to_ms| check_reach(clock, &history, to_ms))?;
    let to_ms = asked_ms.unwrap_or(0);
    let messages = call(&filter, |done| match dry_run {
        true => inbox.count_kept(tenant, filter.clone(), to_ms, done),
        false => inbox.rewind_group(tenant, filter.clone(), (to_ms, clock.stamp()), done),
    })
    .await?;
    note_result(if dry_run { "counted" } else { "rewound" }, messages.into());
    Ok(Json(Rewound {
        messages,
        to: time(wall_ms(clock, asked_ms.unwrap_or(history.since_ms))),
    }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Before {
    /// A time as in RFC 3339, or an age such as `15m`.
    #[param(min_length = 1, example = "15m")]
    time: String,
}

/// Delete the waiting messages of a group that were published before a time
///
/// After 503, the purge may still be under way; repeat the request with the same time.
#[utoipa::path(post, path = "/v1/tenants/{tenant}/groups/{filter}/purge-before", tag = "subscriptions", security(("key" = ["operator"])),
    params(Named, Before), responses((status = 200, description = "The messages are deleted", body = MovedMessages),
        (status = 404, description = "The group has no queue")))]
async fn purge_group_before(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
    Query(before): Query<Before>,
) -> Result<Json<MovedMessages>, Problem> {
    let before_ms = past_time(&broker.services.clock, "time", &before.time)?;
    let (tenant, filter) = resolve(&broker, &tenant, &named.filter).await?;
    let messages = call(&filter, |done| {
        broker
            .services
            .inbox
            .purge_group_before(tenant, filter.clone(), before_ms, done)
    })
    .await?;
    note_result("deleted", messages.into());
    Ok(Json(MovedMessages { messages }))
}

/// Delete the history of a group for good
///
/// The waiting messages stay, and the group goes on keeping the messages that it finishes.
#[utoipa::path(delete, path = "/v1/tenants/{tenant}/groups/{filter}/history", tag = "subscriptions", security(("key" = ["operator"])),
    params(Named), responses((status = 200, description = "The history is deleted", body = MovedMessages),
        (status = 404, description = "The group has no queue")))]
async fn forget_group_history(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
) -> Result<Json<MovedMessages>, Problem> {
    let (tenant, filter) = resolve(&broker, &tenant, &named.filter).await?;
    let messages = call(&filter, |done| {
        broker
            .services
            .inbox
            .forget_history(tenant, filter.clone(), done)
    })
    .await?;
    note_result("deleted", messages.into());
    Ok(Json(MovedMessages { messages }))
}
