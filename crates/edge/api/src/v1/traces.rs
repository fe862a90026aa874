//! Traces: what happens to one client or topic on all nodes, for a limited time.
//!
//! Each node keeps the entries of its own clients. The node that gets a request for entries merges them by their times,
//! and its cursor holds a position for each node. So no node keeps state for a reader, and any node can continue.

mod node;

use std::collections::{BTreeMap, VecDeque};

use axum::http::StatusCode;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bifrust_formats::paging::Paging;
use bifrust_management::access::caller::Caller;
use bifrust_management::parse::client_id;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub(super) use self::node::serve;
use self::node::{Delete, List, Part, Read, Start, text_of};
use super::retained::filter_of;
use crate::extract::{Json, OfTenant, Path, Query, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{MissingNode, NewTrace, StartedTrace, TraceEntries, TraceInfo};

/// Duration of a trace in seconds, if the request does not say.
const SECONDS: u32 = 60;

/// Maximum duration of a trace in seconds.
const SECONDS_MAX: u32 = 3600;

/// The highest value of the setting `MaxClientIdLength`.
const CLIENT_ID_BYTES_MAX: usize = 8192;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(start_trace, list_traces))
        .routes(routes!(delete_trace))
        .routes(routes!(read_trace))
}

#[derive(Deserialize)]
struct Named {
    id: String,
}

impl Named {
    fn id(&self) -> Result<u64, Problem> {
        u64::from_str_radix(&self.id, 16).map_err(|_| self.absent())
    }

    fn absent(&self) -> Problem {
        Problem::not_found(format!(
            "the tenant has no trace {:?}; a trace is discarded a minute after its end",
            self.id
        ))
    }
}

/// Start a trace of a client or a topic filter
///
/// When the answer arrives, all nodes that are not missing record. A tenant can have 4 running traces, and a cluster 16.
/// Those that keys of one tenant start count apart, and 48 more places are kept for the first trace of a tenant. The tenant
/// need not exist.
#[utoipa::path(post, path = "/v1/tenants/{tenant}/traces", tag = "diagnosis", security(("key" = ["operator"])),
    request_body = NewTrace,
    responses(
        (status = 201, description = "The trace runs", body = StartedTrace),
        (status = 409, description = "Too many traces run")))]
async fn start_trace(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Json(new): Json<NewTrace>,
) -> Result<(StatusCode, Json<StartedTrace>), Problem> {
    if new.client_id.is_none() && new.filter.is_none() {
        return Err(Problem::invalid("give client_id, filter or both"));
    }
    if new
        .client_id
        .as_ref()
        .is_some_and(|id| id.len() > CLIENT_ID_BYTES_MAX)
    {
        let why =
            format!("client_id: longer than {CLIENT_ID_BYTES_MAX} bytes, which no tenant accepts");
        return Err(Problem::invalid(why));
    }
    new.client_id.as_deref().map(client_id).transpose()?;
    (new.filter.as_deref().map(|it| filter_of("filter", it))).transpose()?;
    let seconds = new.duration_seconds.unwrap_or(SECONDS);
    if !(1..=SECONDS_MAX).contains(&seconds) {
        let why = format!("a trace lasts 1 to {SECONDS_MAX} seconds, not {seconds}");
        return Err(Problem::invalid(why));
    }
    let start = Start {
        tenant: tenant.to_string(),
        id: fastrand::u64(..),
        client: new.client_id,
        filter: new.filter,
        seconds,
        is_of_tenant: caller.tenant.is_some(),
    };
    let answers = broker.nodes.ask_all(&start).await;
    let (tenant, id, is_of_tenant) = (start.tenant, start.id, start.is_of_tenant);
    if let Some(why) = (answers.answered.into_iter()).find_map(|(_, started)| started.err()) {
        let delete = Delete {
            tenant,
            id,
            is_of_tenant,
        };
        broker.nodes.ask_all(&delete).await;
        let why = format!("{why}; delete one, or wait until one has ended");
        return Err(Problem::conflict(why));
    }
    let started = StartedTrace {
        trace: TraceInfo {
            id: text_of(id),
            client_id: start.client,
            filter: start.filter,
            remaining_seconds: seconds,
        },
        missing_nodes: MissingNode::all(&answers.missing),
    };
    Ok((StatusCode::CREATED, Json(started)))
}

/// The traces of a tenant.
#[derive(Serialize, ToSchema)]
struct Traces {
    items: Vec<TraceInfo>,
    missing_nodes: Vec<MissingNode>,
}

/// List traces
///
/// The list has the running traces, and those that ended less than a minute ago. A key of one tenant can list, read
/// and delete only the traces that such keys have started.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/traces", tag = "diagnosis", security(("key" = ["operator"])),
    responses((status = 200, description = "The traces", body = Traces)))]
async fn list_traces(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
) -> Json<Traces> {
    let list = List {
        tenant: tenant.to_string(),
        is_of_tenant: caller.tenant.is_some(),
    };
    let answers = broker.nodes.ask_all(&list).await;
    let all = answers.answered.into_iter().flat_map(|(_, traces)| traces);
    let by_id: BTreeMap<_, _> = all.map(|trace| (trace.id.clone(), trace)).collect();
    Json(Traces {
        items: by_id.into_values().collect(),
        missing_nodes: MissingNode::all(&answers.missing),
    })
}

/// End a trace and discard its entries
///
/// On a node that does not answer, the trace ends by itself.
#[utoipa::path(delete, path = "/v1/tenants/{tenant}/traces/{id}", tag = "diagnosis", security(("key" = ["operator"])),
    params(("id" = String, Path, description = "The id of the trace.")),
    responses(
        (status = 204, description = "The trace is deleted"),
        (status = 404, description = "No node has the trace")))]
async fn delete_trace(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
) -> Result<StatusCode, Problem> {
    let delete = Delete {
        tenant: tenant.to_string(),
        id: named.id()?,
        is_of_tenant: caller.tenant.is_some(),
    };
    let answers = broker.nodes.ask_all(&delete).await;
    if answers.answered.iter().any(|(_, had_it)| *had_it) {
        Ok(StatusCode::NO_CONTENT)
    } else {
        Err(named.absent())
    }
}

/// Read the entries of a trace
///
/// Ask again with `next` until it is null. Each node keeps 1 MiB of entries, about 4,000, and then discards the oldest.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/traces/{id}/entries", tag = "diagnosis",
    security(("key" = ["operator"])),
    params(("id" = String, Path, description = "The id of the trace."), Paging),
    responses(
        (status = 200, description = "The entries", body = TraceEntries),
        (status = 404, description = "No node has the trace")))]
async fn read_trace(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
    Query(paging): Query<Paging>,
) -> Result<Json<TraceEntries>, Problem> {
    let from = paging.position(|after| {
        serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(after).ok()?).ok()
    })?;
    let read = Read {
        tenant: tenant.to_string(),
        id: named.id()?,
        from: from.unwrap_or_default(),
        limit: paging.limit()?,
        is_of_tenant: caller.tenant.is_some(),
    };
    let answers = broker.nodes.ask_all(&read).await;
    let (mut parts, mut missing_nodes) = (Vec::new(), MissingNode::all(&answers.missing));
    for (node, part) in answers.answered {
        match part {
            Some(part) => parts.push((node.to_string(), part)),
            None => missing_nodes.push(MissingNode::new(node, "has missed the start of the trace")),
        }
    }
    if parts.is_empty() {
        return Err(named.absent());
    }
    Ok(Json(TraceEntries {
        missing_nodes,
        ..merge(&read, parts)
    }))
}

/// Takes the oldest entries of all nodes, and keeps the order of each node.
fn merge(read: &Read, parts: Vec<(String, Part)>) -> TraceEntries {
    let mut positions: BTreeMap<_, _> = read.from.iter().cloned().collect();
    let (mut lost, mut has_ended, mut waiting) = (0, true, Vec::new());
    for (node, part) in parts {
        lost += part.first.saturating_sub(read.first_of(&node));
        has_ended &= part.is_last;
        waiting.push((node, part.first, VecDeque::from(part.entries)));
    }
    let mut items = Vec::new();
    while items.len() < read.limit {
        let nodes = waiting.iter_mut().filter(|(.., left)| !left.is_empty());
        // These times have a fixed length, so their texts have their order.
        let Some((_, next, left)) = nodes.min_by(|one, other| one.2[0].at.cmp(&other.2[0].at))
        else {
            break;
        };
        items.extend(left.pop_front());
        *next += 1;
    }
    let is_last = has_ended && waiting.iter().all(|(.., left)| left.is_empty());
    positions.extend(waiting.into_iter().map(|(node, next, _)| (node, next)));
    let cursor = serde_json::json!(Vec::from_iter(positions)).to_string();
    TraceEntries {
        items,
        next: (!is_last).then(|| BASE64_URL_SAFE_NO_PAD.encode(cursor)),
        lost,
        missing_nodes: Vec::new(),
    }
}
