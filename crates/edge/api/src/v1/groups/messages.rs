//! Reads, requeues and purges the messages of a group.

use axum::response::{IntoResponse, Response};
use bifrust_formats::paging::Paging;
use bifrust_inbox::{AsideMessage, AsidePosition, AsideReason, PeekPosition, Purged};
use bifrust_kv::Clock;
use bifrust_management::access::caller::Caller;
use bifrust_management::access::holder::Holder;
use bifrust_management::audit::notes::note_result;
use bifrust_management::clients::wall_ms;
use bifrust_management::groups::call;
use bifrust_model::Message;
use serde::Deserialize;
use std::sync::Arc;
use utoipa::IntoParams;

use super::{Named, resolve};
use crate::extract::{Json, OfTenant, Path, Query, Running, with_json};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{
    MovedMessages, Page, PayloadEncoding, QueuedMessage, Role, SetAsideMessage, WaitingMessage,
    WaitingMessageList, WholePayload,
};
use crate::v1::entry::time;
use crate::v1::queue::queued_message_of;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(peek_group))
        .routes(routes!(get_waiting_message))
        .routes(routes!(list_set_aside))
        .routes(routes!(get_set_aside))
        .routes(routes!(requeue_group))
        .routes(routes!(purge_group))
}

fn id_of(position: AsidePosition) -> String {
    format!("{}-{}", position.partition, position.number)
}

fn position_of(id: &str) -> Option<AsidePosition> {
    let (partition, number) = id.split_once('-')?;
    Some(AsidePosition {
        partition: partition.parse().ok()?,
        number: number.parse().ok()?,
    })
}

fn no_message(id: &str) -> Problem {
    Problem::not_found(format!(
        "the group has set aside no message with the id {id:?}"
    ))
}

/// A viewer gets no payloads.
fn shown(message: &Message, caller: &Caller, clock: &Clock) -> QueuedMessage {
    let mut shown = queued_message_of(message, message.qos, true, clock);
    shown
        .payload_start
        .take_if(|_| caller.role < Role::Operator);
    shown
}

fn shown_set_aside(aside: &AsideMessage, caller: &Caller, clock: &Clock) -> SetAsideMessage {
    let note = aside.note.as_ref();
    let (reason, reason_code) = note
        .map(|note| match note.reason {
            AsideReason::ConnectionEnded => ("connection_ended", None),
            AsideReason::TimedOut => ("ack_timeout", None),
            AsideReason::Refused(code) => ("refused", Some(code)),
            AsideReason::SessionEnded => ("session_ended", None),
        })
        .unzip();
    SetAsideMessage {
        id: id_of(aside.position),
        deliveries: aside.returns,
        reason: reason.map(str::to_owned),
        reason_code: reason_code.flatten(),
        member: note.map(|it| it.member.to_string()),
        set_aside_at: note
            .filter(|it| it.at_ms > 0)
            .map(|it| time(wall_ms(clock, it.at_ms))),
        message: shown(&aside.message, caller, clock),
    }
}

async fn whole_payload(caller: &Caller, message: Arc<Message>) -> Result<Response, Problem> {
    let bytes = message.weight();
    let write = move || {
        let (payload, payload_encoding) = PayloadEncoding::encode(&message.payload);
        Json(WholePayload {
            payload,
            payload_encoding,
        })
        .into_response()
    };
    with_json(Holder::of(caller), bytes, write).await
}

/// Maximum number of messages that a peek shows, and the default.
const PEEKED_MAX: usize = 100;
const PEEKED_DEFAULT: usize = 20;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Peek {
    /// Maximum number of messages. Default: 20.
    #[param(minimum = 1, maximum = 100)]
    limit: Option<usize>,
}

/// List the oldest messages that wait in a group's queue
///
/// Fewer if they are large. The queue stays as it is, and lent messages are not listed. A viewer gets no payloads.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/groups/{filter}/messages", tag = "subscriptions", security(("key" = ["viewer"])),
    params(Named, Peek), responses((status = 200, description = "The messages", body = WaitingMessageList),
        (status = 404, description = "The group has no queue")))]
async fn peek_group(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
    Query(Peek { limit }): Query<Peek>,
) -> Result<Json<WaitingMessageList>, Problem> {
    let limit = limit.unwrap_or(PEEKED_DEFAULT);
    if !(1..=PEEKED_MAX).contains(&limit) {
        return Err(Problem::invalid(format!(
            "limit must be between 1 and {PEEKED_MAX}"
        )));
    }
    let (tenant, filter) = resolve(&broker, &tenant, &named.filter).await?;
    let found = call(&filter, |done| {
        broker
            .services
            .inbox
            .peek_group(tenant, filter.clone(), (None, limit), done)
    })
    .await?;
    let items = found.iter().map(|it| WaitingMessage {
        id: format!(
            "{}-{}-{}",
            it.position.partition, it.position.lane, it.position.number
        ),
        deliveries: it.returns,
        withheld: it.is_withheld,
        message: QueuedMessage {
            payload_bytes: it.payload_bytes,
            ..shown(&it.message, &caller, &broker.services.clock)
        },
    });
    Ok(Json(WaitingMessageList {
        items: items.collect(),
    }))
}

fn peek_position_of(id: &str) -> Option<PeekPosition> {
    let (partition, rest) = id.split_once('-')?;
    let (lane, number) = rest.split_once('-')?;
    Some(PeekPosition {
        partition: partition.parse().ok()?,
        lane: lane.parse().ok()?,
        number: number.parse().ok()?,
    })
}

/// Read the payload of a message that waits in a group's queue
#[utoipa::path(get, path = "/v1/tenants/{tenant}/groups/{filter}/messages/{id}", tag = "subscriptions",
    security(("key" = ["operator"])), params(NamedMessage),
    responses((status = 200, description = "The payload", body = WholePayload),
        (status = 404, description = "There is no such group or message")))]
async fn get_waiting_message(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Path(NamedMessage { filter, id }): Path<NamedMessage>,
) -> Result<Response, Problem> {
    let (tenant, filter) = resolve(&broker, &tenant, &filter).await?;
    let missing = || {
        Problem::not_found(format!(
            "the group has no message with the id {id:?}; a member may have finished it"
        ))
    };
    let position = peek_position_of(&id).ok_or_else(missing)?;
    let found = call(&filter, |done| {
        broker
            .services
            .inbox
            .peek_group(tenant, filter.clone(), (Some(position), 1), done)
    })
    .await?;
    whole_payload(
        &caller,
        found.into_iter().next().ok_or_else(missing)?.message,
    )
    .await
}

/// List the messages that a group has set aside
///
/// A viewer gets no payloads.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/groups/{filter}/set-aside", tag = "subscriptions",
    security(("key" = ["viewer"])), params(Named, Paging),
    responses((status = 200, description = "A page of messages", body = Page<SetAsideMessage>),
        (status = 404, description = "The group has no queue")))]
async fn list_set_aside(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<SetAsideMessage>>, Problem> {
    let page = (
        paging.position(position_of)?.unwrap_or_default(),
        paging.limit()?,
    );
    let (tenant, filter) = resolve(&broker, &tenant, &named.filter).await?;
    let found = call(&filter, |done| {
        broker
            .services
            .inbox
            .set_aside(tenant, filter.clone(), page, done)
    })
    .await?;
    let next = found.last().map(|last| {
        id_of(AsidePosition {
            number: last.position.number + 1,
            ..last.position
        })
    });
    let items = found
        .iter()
        .map(|it| shown_set_aside(it, &caller, &broker.services.clock));
    Ok(Json(Page {
        items: items.collect(),
        next,
    }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct NamedMessage {
    /// The group's filter, percent-encoded.
    #[param(min_length = 1, example = "$share/workers/jobs/#")]
    filter: String,
    /// The id in the list of messages.
    #[param(min_length = 1, example = "0-17")]
    id: String,
}

/// Read the payload of a message that a group has set aside
#[utoipa::path(get, path = "/v1/tenants/{tenant}/groups/{filter}/set-aside/{id}", tag = "subscriptions",
    security(("key" = ["operator"])), params(NamedMessage),
    responses((status = 200, description = "The payload", body = WholePayload),
        (status = 404, description = "There is no such group or message")))]
async fn get_set_aside(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Path(NamedMessage { filter, id }): Path<NamedMessage>,
) -> Result<Response, Problem> {
    let (tenant, filter) = resolve(&broker, &tenant, &filter).await?;
    let position = position_of(&id).ok_or_else(|| no_message(&id))?;
    let found = call(&filter, |done| {
        broker
            .services
            .inbox
            .set_aside(tenant, filter.clone(), (position, 1), done)
    })
    .await?;
    let message = found
        .into_iter()
        .find(|it| it.position == position)
        .ok_or_else(|| no_message(&id))?
        .message;
    whole_payload(&caller, message).await
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Requeued {
    /// Only the message with this id. Default: all that are set aside.
    #[param(min_length = 1, example = "0-17")]
    id: Option<String>,
}

/// Put set-aside messages back at the end of their group's queue
#[utoipa::path(post, path = "/v1/tenants/{tenant}/groups/{filter}/requeue", tag = "subscriptions",
    security(("key" = ["operator"])), params(Named, Requeued),
    responses((status = 200, description = "The messages wait again", body = MovedMessages),
        (status = 404, description = "There is no such group or message")))]
async fn requeue_group(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
    Query(Requeued { id }): Query<Requeued>,
) -> Result<Json<MovedMessages>, Problem> {
    let (tenant, filter) = resolve(&broker, &tenant, &named.filter).await?;
    let only = id
        .as_deref()
        .map(|id| position_of(id).ok_or_else(|| no_message(id)))
        .transpose()?;
    let messages = call(&filter, |done| {
        broker
            .services
            .inbox
            .requeue(tenant, filter.clone(), only, done)
    })
    .await?;
    if let Some(id) = id.filter(|_| messages == 0) {
        return Err(no_message(&id));
    }
    note_result("requeued", messages.into());
    Ok(Json(MovedMessages { messages }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Which {
    /// Delete the set-aside messages, instead of the waiting and withheld ones.
    #[serde(default)]
    set_aside: bool,
}

/// Delete the messages that wait in a group's queue
///
/// Messages that members have already got stay until they are acknowledged. If the group keeps a history, a rewind
/// brings the waiting messages back.
#[utoipa::path(post, path = "/v1/tenants/{tenant}/groups/{filter}/purge", tag = "subscriptions",
    security(("key" = ["operator"])), params(Named, Which),
    responses((status = 200, description = "The messages are deleted", body = MovedMessages),
        (status = 404, description = "The group has no queue")))]
async fn purge_group(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
    Query(which): Query<Which>,
) -> Result<Json<MovedMessages>, Problem> {
    let (tenant, filter) = resolve(&broker, &tenant, &named.filter).await?;
    let which = if which.set_aside {
        Purged::SetAside
    } else {
        Purged::Waiting
    };
    let messages = call(&filter, |done| {
        broker
            .services
            .inbox
            .purge_group(tenant, filter.clone(), which, done)
    })
    .await?;
    note_result("deleted", messages.into());
    Ok(Json(MovedMessages { messages }))
}
