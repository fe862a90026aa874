//! The retained topics as a tree, one level at a time.

use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bifrust_formats::paging::Paging;
use bifrust_model::Message;
use bifrust_retain::Cursor;
use serde::Deserialize;
use utoipa::IntoParams;

use super::retained::filter_of;
use crate::extract::{Json, OfTenant, Query, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{Page, RetainedLevel};

/// Number of messages that are read before the rest of a branch is skipped.
const READ_AT_ONCE: usize = 32;

/// A page ends early after this time, because each large branch needs a read of its own.
const SEARCH_FOR: Duration = Duration::from_millis(300);

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_retained_levels))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Parent {
    /// The topic whose next level is wanted. Left out: the first level, without the topics that begin with `$`.
    below: Option<String>,
}

/// List one level of the tree of retained topics
#[utoipa::path(get, path = "/v1/tenants/{tenant}/retained/levels", tag = "messages", security(("key" = ["viewer"])),
    params(Parent, Paging),
    responses((status = 200, description = "A page of the level", body = Page<RetainedLevel>)))]
async fn list_retained_levels(
    Running(broker): Running,
    OfTenant(name): OfTenant,
    Query(parent): Query<Parent>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<RetainedLevel>>, Problem> {
    let prefix = parent.below.map(|topic| topic + "/").unwrap_or_default();
    if prefix.contains(['+', '#']) {
        return Err(Problem::invalid("below must be a topic, without wildcards"));
    }
    let (filter, limit) = (
        filter_of("below", &format!("{prefix}+/#"))?,
        paging.limit()?,
    );
    let tenant = broker.existing_tenant(&name).await?.number;
    let mut next = paging.position(|after| {
        Cursor::at(tenant, &filter, &BASE64_URL_SAFE_NO_PAD.decode(after).ok()?)
    })?;
    let (mut items, began) = (Vec::new(), Instant::now());
    loop {
        let page = broker
            .scan_retained(tenant, &filter, next, READ_AT_ONCE)
            .await?;
        page.messages
            .iter()
            .for_each(|it| add(&mut items, &prefix, it));
        let behind = |level: &RetainedLevel| Cursor::behind(tenant, &level.topic);
        if items.len() > limit {
            items.truncate(limit);
            next = items.last().map(behind);
            break;
        }
        // Whether the last topic has children is known only after the next message.
        let finished = items.last().filter(|last| last.has_children).map(behind);
        let may_end = finished.is_some() || items.is_empty();
        next = page.next.map(|read| match finished {
            Some(behind) if behind.position() > read.position() => behind,
            _ => read,
        });
        if next.is_none() || (may_end && began.elapsed() > SEARCH_FOR) {
            break;
        }
        if items.len() > 1 && began.elapsed() > SEARCH_FOR {
            items.pop();
            next = items.last().map(behind);
            break;
        }
    }
    let next = next.map(|next| BASE64_URL_SAFE_NO_PAD.encode(next.position()));
    Ok(Json(Page { items, next }))
}

/// Adds the next message of a scan. A topic comes right before those below it.
fn add(levels: &mut Vec<RetainedLevel>, prefix: &str, message: &Message) {
    let whole = message.topic.as_str();
    let rest = whole.strip_prefix(prefix).unwrap_or_default();
    let topic = rest
        .find('/')
        .map_or(whole, |end| &whole[..prefix.len() + end]);
    match levels.last_mut() {
        Some(last) if last.topic == topic => last.has_children = true,
        _ => levels.push(RetainedLevel {
            topic: topic.to_owned(),
            payload_bytes: (topic == whole).then_some(message.payload.len()),
            has_children: topic != whole,
        }),
    }
}
