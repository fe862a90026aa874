//! The part of a trace that each node does.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bifrust_management::nodes::{NodeRequest, Nodes};
use bifrust_model::{ClientId, NodeId, TenantName, TopicFilter};
use bifrust_mqtt::{Audience, Diagnosis, Mailboxes, Trace, Watch};
use serde::{Deserialize, Serialize};

use crate::types::{Happening, TraceInfo};
use crate::v1::entry::audience;
use crate::v1::entry::happening_of;

/// Maximum number of entries in a node's answer. With the longest texts, they fit into one message between nodes.
const ENTRIES_MAX: usize = 500;

pub(super) fn text_of(id: u64) -> String {
    format!("{id:016x}")
}

/// Starts a trace. The answer says why not.
#[derive(Serialize, Deserialize)]
pub(super) struct Start {
    pub(super) tenant: String,
    pub(super) id: u64,
    pub(super) client: Option<String>,
    pub(super) filter: Option<String>,
    pub(super) seconds: u32,
    /// Whether the caller has a key of one tenant.
    pub(super) is_of_tenant: bool,
}

impl NodeRequest for Start {
    const NAME: &'static str = "traces.start";
    type Answer = Result<(), String>;
}

impl Start {
    fn watch(&self) -> Option<Watch> {
        let filter = |filter: &str| TopicFilter::new(filter.into());
        Some(Watch {
            tenant: TenantName::new(&self.tenant).ok()?,
            client: self.client.as_deref().map(ClientId::new).transpose().ok()?,
            filter: self.filter.as_deref().map(filter).transpose().ok()?,
            started_by: audience(self.is_of_tenant),
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct List {
    pub(super) tenant: String,
    /// Whether the caller has a key of one tenant.
    pub(super) is_of_tenant: bool,
}

impl NodeRequest for List {
    const NAME: &'static str = "traces.list";
    type Answer = Vec<TraceInfo>;
}

/// Reads entries. The answer is `None` if the node does not have the trace.
#[derive(Serialize, Deserialize)]
pub(super) struct Read {
    pub(super) tenant: String,
    pub(super) id: u64,
    /// The number of the first wanted entry, by node; 0 for other nodes.
    pub(super) from: Vec<(String, u64)>,
    pub(super) limit: usize,
    /// Whether the caller has a key of one tenant.
    pub(super) is_of_tenant: bool,
}

impl NodeRequest for Read {
    const NAME: &'static str = "traces.read";
    type Answer = Option<Part>;
}

impl Read {
    pub(super) fn first_of(&self, node: &str) -> u64 {
        let own = self.from.iter().find(|(id, _)| id == node);
        own.map_or(0, |(_, first)| *first)
    }
}

/// Consecutive entries of one node.
#[derive(Serialize, Deserialize)]
pub(super) struct Part {
    /// The number of the first entry.
    pub(super) first: u64,
    pub(super) entries: Vec<Happening>,
    /// Whether the trace has ended and has no further entries.
    pub(super) is_last: bool,
}

/// Deletes a trace. The answer says whether the node had it.
#[derive(Serialize, Deserialize)]
pub(super) struct Delete {
    pub(super) tenant: String,
    pub(super) id: u64,
    /// Whether the caller has a key of one tenant.
    pub(super) is_of_tenant: bool,
}

impl NodeRequest for Delete {
    const NAME: &'static str = "traces.delete";
    type Answer = bool;
}

pub(crate) fn serve(nodes: &Nodes, diagnosis: &Diagnosis, mailboxes: &Arc<Mailboxes>) {
    let (own, mailboxes) = (diagnosis.clone(), mailboxes.clone());
    nodes.serve(move |request| start(own.clone(), mailboxes.clone(), request));
    let own = diagnosis.clone();
    nodes.serve(move |request| ready(list(&own, &request)));
    let (own, node) = (diagnosis.clone(), nodes.own());
    nodes.serve(move |request| ready(read(&own, node, &request)));
    let own = diagnosis.clone();
    nodes.serve(move |request| ready(delete(&own, &request)));
}

async fn start(
    diagnosis: Diagnosis,
    mailboxes: Arc<Mailboxes>,
    request: Start,
) -> Result<(), String> {
    let watch = request.watch().ok_or("the request is invalid")?;
    let duration = Duration::from_secs(request.seconds.into());
    let started =
        bifrust_mqtt::Admin::of(&mailboxes).start_trace(&diagnosis, request.id, watch, duration);
    started.await.map_err(|error| error.to_string())
}

/// The traces that a caller may list, read and delete. For a key of one tenant, the operator's traces do not exist.
fn traces(diagnosis: &Diagnosis, tenant: &str, is_of_tenant: bool) -> Vec<Arc<Trace>> {
    let of = |tenant| diagnosis.traces(&tenant);
    let mut traces = TenantName::new(tenant).map(of).unwrap_or_default();
    traces.retain(|trace| !is_of_tenant || trace.watch.started_by == Audience::Tenant);
    traces
}

fn delete(diagnosis: &Diagnosis, request: &Delete) -> bool {
    let traces = traces(diagnosis, &request.tenant, request.is_of_tenant);
    let trace = traces.iter().find(|trace| trace.id == request.id);
    trace.is_some_and(|trace| diagnosis.delete_trace(&trace.watch.tenant, trace.id))
}

fn list(diagnosis: &Diagnosis, request: &List) -> Vec<TraceInfo> {
    let info = |trace: Arc<Trace>| {
        let remaining = diagnosis.remaining(&trace);
        TraceInfo {
            id: text_of(trace.id),
            client_id: trace.watch.client.as_ref().map(ToString::to_string),
            filter: trace.watch.filter.as_ref().map(ToString::to_string),
            remaining_seconds: remaining.as_millis().div_ceil(1000) as u32,
        }
    };
    let traces = traces(diagnosis, &request.tenant, request.is_of_tenant);
    traces.into_iter().map(info).collect()
}

fn read(diagnosis: &Diagnosis, node: NodeId, request: &Read) -> Option<Part> {
    let traces = traces(diagnosis, &request.tenant, request.is_of_tenant);
    let trace = traces.iter().find(|trace| trace.id == request.id)?;
    // Asked before the entries are read, so that none can follow the last ones.
    let has_ended = diagnosis.remaining(trace).is_zero();
    let limit = request.limit.min(ENTRIES_MAX);
    let page = trace.read(request.first_of(&node.to_string()), limit);
    let (entries, audience) = (page.entries.into_iter(), audience(request.is_of_tenant));
    Some(Part {
        first: page.first,
        is_last: has_ended && entries.len() < limit,
        entries: entries
            .map(|entry| happening_of(entry, node, audience))
            .collect(),
    })
}
