//! Lists, reads, stores and deletes retained messages.

use std::time::{Duration, Instant};

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bifrust_formats::paging::Paging;
use bifrust_management::access::caller::Caller;
use bifrust_management::access::holder::Holder;
use bifrust_management::broker::Broker;
use bifrust_management::clients::wall_ms;
use bifrust_model::{Expiry, Message, Topic, TopicFilter};
use bifrust_retain::Cursor;
use serde::Deserialize;
use utoipa::IntoParams;

use super::entry::time;
use super::messages::decode_properties;
use super::messages::draft_of;
use super::search;
use crate::extract::{Json, OfKnownTenant, OfTenant, Query, Running, with_json};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{
    CountedRetained, DeletedRetained, NewMessage, Page, PayloadEncoding, RetainedMessage,
    RetainedTopic,
};

/// Maximum length of a topic or filter in bytes: the highest value of the setting `MaxTopicLength`.
const TOPIC_BYTES_MAX: usize = 16_384;

/// Number of messages that a count reads at once.
const COUNTED_AT_ONCE: usize = 1_024;

/// A count ends after this time, because it reads each message.
const COUNT_FOR: Duration = Duration::from_secs(5);

/// How long a list reads past topics that were just cleared or do not match, before it returns an empty page.
const SKIP_FOR: Duration = Duration::from_secs(1);

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_retained, delete_retained))
        .routes(routes!(count_retained))
        .routes(routes!(
            get_retained_message,
            set_retained_message,
            delete_retained_message
        ))
}

/// Checks a filter that selects topics, so that it has no shared prefix.
pub(super) fn filter_of(member: &str, text: &str) -> Result<TopicFilter, Problem> {
    let invalid = |why: &dyn std::fmt::Display| Problem::invalid(format!("{member}: {why}"));
    if text.len() > TOPIC_BYTES_MAX {
        return Err(invalid(&format_args!(
            "longer than {TOPIC_BYTES_MAX} bytes"
        )));
    }
    let filter = TopicFilter::new(text.into()).map_err(|error| invalid(&error))?;
    if filter.is_shared() {
        return Err(invalid(&"leave out the prefix of the shared subscription"));
    }
    Ok(filter)
}

/// Checks the parameter `topic`.
pub(super) fn topic_of(text: &str) -> Result<Topic, Problem> {
    let topic = Topic::new(text.into()).map_err(|error| Problem::invalid(error.to_string()))?;
    if text.len() > TOPIC_BYTES_MAX {
        return Err(Problem::invalid(format!(
            "topic: longer than {TOPIC_BYTES_MAX} bytes"
        )));
    }
    Ok(topic)
}

fn head_of(message: &Message, broker: &Broker) -> RetainedTopic {
    let clock = &broker.services.clock;
    RetainedTopic {
        topic: message.topic.to_string(),
        qos: message.qos.level(),
        payload_bytes: message.payload.len(),
        publisher: message.publisher.to_string(),
        published_at: time(wall_ms(clock, message.stamp.millis())),
        expiry_seconds: match message.expiry(clock.now_for(message.stamp)) {
            Expiry::Never => None,
            Expiry::Left(seconds) => Some(seconds),
            Expiry::Expired => Some(0),
        },
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Listed {
    /// Only topics that match this filter. As in MQTT, `#` does not match topics that begin with `$`.
    #[param(default = "#", min_length = 1)]
    filter: Option<String>,
}

/// List retained messages, without their payloads
///
/// The list is ordered by the levels of the topics.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/retained", tag = "messages", security(("key" = ["viewer"])),
    params(Listed, Paging),
    responses((status = 200, description = "A page of the list", body = Page<RetainedTopic>)))]
async fn list_retained(
    Running(broker): Running,
    OfTenant(name): OfTenant,
    Query(listed): Query<Listed>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<RetainedTopic>>, Problem> {
    let filter = filter_of("filter", listed.filter.as_deref().unwrap_or("#"))?;
    let limit = paging.limit()?;
    let tenant = broker.existing_tenant(&name).await?.number;
    let from = paging.position(|after| {
        Cursor::at(tenant, &filter, &BASE64_URL_SAFE_NO_PAD.decode(after).ok()?)
    })?;
    let began = Instant::now();
    let mut page = broker.scan_retained(tenant, &filter, from, limit).await?;
    while page.messages.is_empty() && page.next.is_some() && began.elapsed() < SKIP_FOR {
        page = broker
            .scan_retained(tenant, &filter, page.next, limit)
            .await?;
    }
    let items = page.messages.iter();
    Ok(Json(Page {
        items: items.map(|it| head_of(it, &broker)).collect(),
        next: (page.next).map(|next| BASE64_URL_SAFE_NO_PAD.encode(next.position())),
    }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Aged {
    /// Only messages that were published longer ago than this.
    older_than_seconds: Option<u32>,
}

/// Count retained messages
///
/// Says how many messages a deletion with the same parameters would remove.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/retained/count", tag = "messages", security(("key" = ["viewer"])),
    params(Listed, Aged),
    responses((status = 200, description = "The number of messages", body = CountedRetained)))]
async fn count_retained(
    Running(broker): Running,
    caller: Caller,
    OfTenant(name): OfTenant,
    Query(listed): Query<Listed>,
    Query(aged): Query<Aged>,
) -> Result<Json<CountedRetained>, Problem> {
    let filter = filter_of("filter", listed.filter.as_deref().unwrap_or("#"))?;
    let tenant = broker.existing_tenant(&name).await?.number;
    let before_ms = match aged.older_than_seconds {
        None | Some(0) => u64::MAX,
        Some(seconds) => (broker.services.clock.now_ms()).saturating_sub(u64::from(seconds) * 1000),
    };
    let _turn = search::turn(&caller, true).await?;
    let (mut count, mut from, began) = (0, None, Instant::now());
    loop {
        let page = broker
            .scan_retained(tenant, &filter, from, COUNTED_AT_ONCE)
            .await?;
        let old = page
            .messages
            .iter()
            .filter(|it| it.stamp.millis() < before_ms);
        count += old.count() as u64;
        from = page.next;
        if from.is_none() || began.elapsed() > COUNT_FOR {
            let is_complete = from.is_none();
            return Ok(Json(CountedRetained { count, is_complete }));
        }
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Named {
    /// The topic name, without wildcards.
    #[param(min_length = 1, example = "sensors/1")]
    topic: String,
}

impl Named {
    /// The filter that matches only this topic.
    fn filter(&self) -> Result<TopicFilter, Problem> {
        filter_of("topic", topic_of(&self.topic)?.as_str())
    }

    fn absent(&self) -> Problem {
        Problem::not_found(format!(
            "the topic {:?} has no retained message",
            self.topic
        ))
    }
}

/// Read a retained message
///
/// The response counts against the tenant's quotas like a retained message that a transient session gets.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/retained/message", tag = "messages", security(("key" = ["operator"])),
    params(Named),
    responses(
        (status = 200, description = "The message", body = RetainedMessage),
        (status = 404, description = "The topic has no retained message"),
        (status = 429, description = "A quota of the tenant is used up")))]
async fn get_retained_message(
    Running(broker): Running,
    caller: Caller,
    OfTenant(name): OfTenant,
    Query(named): Query<Named>,
) -> Result<Response, Problem> {
    let filter = named.filter()?;
    let tenant = broker.existing_tenant(&name).await?.number;
    let page = broker.scan_retained(tenant, &filter, None, 1).await?;
    let message = (page.messages.into_iter().next()).ok_or_else(|| named.absent())?;
    let (head, bytes) = (head_of(&message, &broker), message.weight());
    let write = move || {
        let (payload, payload_encoding) = PayloadEncoding::encode(&message.payload);
        let shown = RetainedMessage {
            head,
            payload,
            payload_encoding,
            properties: decode_properties(&message.properties),
        };
        Json(shown).into_response()
    };
    with_json(Holder::of(&caller), bytes, write).await
}

/// Store a retained message
///
/// Only later subscriptions get it; to reach the current ones too, publish it with `retain`. Here `retain` has no effect.
/// The tenant is created as by a publish.
#[utoipa::path(put, path = "/v1/tenants/{tenant}/retained/message", tag = "messages", security(("key" = ["operator"])),
    request_body = NewMessage,
    responses(
        (status = 204, description = "The message is on disk"),
        (status = 409, description = "The tenant is suspended, or its settings forbid the QoS or retained messages"),
        (status = 413, description = "The message is larger than the tenant allows"),
        (status = 429, description = "A quota of the tenant is used up")))]
async fn set_retained_message(
    Running(broker): Running,
    OfKnownTenant(name): OfKnownTenant,
    Json(message): Json<NewMessage>,
) -> Result<StatusCode, Problem> {
    let draft = draft_of(message)?;
    if draft.payload.is_empty() {
        return Err(Problem::invalid(
            "MQTT cannot retain an empty payload; give one, or delete the retained message",
        ));
    }
    let tenant = broker.tenant_for_writing(&name).await?;
    broker.retain(tenant, draft).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Delete a retained message
///
/// Subscribers are not told.
#[utoipa::path(delete, path = "/v1/tenants/{tenant}/retained/message", tag = "messages", security(("key" = ["operator"])),
    params(Named),
    responses(
        (status = 204, description = "The message is deleted"),
        (status = 404, description = "The topic has no retained message")))]
async fn delete_retained_message(
    Running(broker): Running,
    OfTenant(name): OfTenant,
    Query(named): Query<Named>,
) -> Result<StatusCode, Problem> {
    let filter = Some(named.filter()?);
    let tenant = broker.existing_tenant(&name).await?.number;
    if broker
        .remove_retained(tenant, filter, Duration::ZERO)
        .await?
        == 0
    {
        return Err(named.absent());
    }
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Selected {
    /// The topics that match this filter.
    #[param(min_length = 1)]
    filter: Option<String>,
    /// All topics, also those that begin with `$`. Give either this or `filter`.
    all: Option<bool>,
}

/// Delete many retained messages
///
/// Subscribers are not told. A message that is published meanwhile may stay.
#[utoipa::path(delete, path = "/v1/tenants/{tenant}/retained", tag = "messages", security(("key" = ["operator"])),
    params(Selected, Aged),
    responses(
        (status = 200, description = "The messages are deleted", body = DeletedRetained),
        (status = 503, description = "Some messages may remain; repeat the request")))]
async fn delete_retained(
    Running(broker): Running,
    OfTenant(name): OfTenant,
    Query(selected): Query<Selected>,
    Query(aged): Query<Aged>,
) -> Result<Json<DeletedRetained>, Problem> {
    if selected.filter.is_some() == selected.all.unwrap_or(false) {
        return Err(Problem::invalid("give either filter or all=true"));
    }
    let filter = (selected.filter.as_deref()).map(|filter| filter_of("filter", filter));
    let filter = filter.transpose()?;
    let age = Duration::from_secs(aged.older_than_seconds.unwrap_or(0).into());
    let tenant = broker.existing_tenant(&name).await?.number;
    let deleted = broker.remove_retained(tenant, filter, age).await?;
    bifrust_management::audit::notes::note_result("deleted", deleted.into());
    Ok(Json(DeletedRetained { deleted }))
}
