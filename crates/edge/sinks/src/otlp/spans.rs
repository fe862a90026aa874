//! Limits the spans of each tenant, and sends them with the attributes of OpenTelemetry's conventions.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_fair_queue::Weights;
use bifrust_http_client::Client;
use bifrust_mqtt::{Request, Span, SpanSink};
use bifrust_plugin_api::{Counter, Meters};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{
    self as otlp, ResourceSpans, ScopeSpans, SpanFlags, Status,
};
use parking_lot::Mutex;

use super::{export, number, scope, text, unix_nanos};
use crate::SpanConfig;
use crate::counters::{self, Counters};
use crate::pump::{Failure, Target};
use crate::queue::{Batching, Lane, Queue, Queued};
use crate::record::{client_bytes, version};

/// The name of this export in metrics and log lines.
pub(crate) const NAME: &str = "otlp.traces";

/// Time after which a batch that keeps failing is given up.
pub(crate) const RETRY_FOR: Duration = Duration::from_secs(30);

/// Maximum size of the spans that wait.
const QUEUE_BYTES: usize = 8 << 20;

/// Bytes that a span counts besides the identity of its client.
const SPAN_BYTES: usize = 512;

const BATCHING: Batching = Batching {
    items_max: 512,
    bytes_max: 512 << 10,
    wait: Duration::from_secs(1),
};

/// The flag of W3C Trace Context for a trace that is recorded.
const SAMPLED: u32 = 1;

/// A span with its ids. They are chosen once, so that a repeated request has the same ones.
pub(crate) struct Identified {
    trace_id: u128,
    span_id: u64,
    span: Span,
}

/// Takes the spans of the connection shards.
pub(crate) struct SpanInlet {
    config: SpanConfig,
    pub(crate) queue: Arc<Queue<Identified>>,
    /// When the current second began, and the number of spans of each tenant in it.
    second: Mutex<(Instant, HashMap<Lane, u32>)>,
    limited: Counter,
}

impl SpanInlet {
    pub(crate) fn new(config: SpanConfig, weights: &Weights, meters: &dyn Meters) -> Self {
        Self {
            config,
            queue: Queue::new(QUEUE_BYTES, BATCHING, weights, Counters::new(NAME, meters)),
            second: Mutex::new((Instant::now(), HashMap::new())),
            limited: counters::dropped(NAME, "limit", meters),
        }
    }

    /// Clients can ask for a span with each request, so each tenant has a limit.
    fn admits(&self, lane: Lane) -> bool {
        let (began, counts) = &mut *self.second.lock();
        if began.elapsed() >= Duration::from_secs(1) {
            (*began, *counts) = (Instant::now(), HashMap::new());
        }
        let count = counts.entry(lane).or_default();
        *count = count.saturating_add(1);
        *count <= self.config.per_second_max
    }
}

impl SpanSink for SpanInlet {
    fn one_in(&self) -> u32 {
        self.config.one_in
    }

    fn per_second_max(&self) -> u32 {
        self.config.per_second_max
    }

    fn count_limited(&self) {
        self.limited.add(1);
    }

    fn accept(&self, span: Span) {
        let client = span.client.as_deref();
        let lane = self.queue.lane_of(client.map(|client| &client.tenant));
        if !self.admits(lane) {
            return self.count_limited();
        }
        let bytes = SPAN_BYTES + client.map_or(0, client_bytes);
        self.queue.offer(lane, bytes, || Identified {
            trace_id: (span.parent).map_or_else(|| fastrand::u128(1..), |parent| parent.trace_id),
            span_id: fastrand::u64(1..),
            span,
        });
    }
}

pub(crate) struct SpanExport {
    pub(crate) client: Client,
    pub(crate) resource: Resource,
}

impl Identified {
    fn to_otlp(&self) -> otlp::Span {
        let span = &self.span;
        let is_remote = span
            .parent
            .map_or(0, |_| SpanFlags::ContextIsRemoteMask as u32);
        let mut attributes = attributes(span);
        let error = match span.reason {
            Some(reason) => reason.is_error().then(|| reason.name()),
            None => Some("connection ended"),
        };
        attributes.extend(error.map(|error| text("error.type", error)));
        otlp::Span {
            trace_id: self.trace_id.to_be_bytes().into(),
            span_id: self.span_id.to_be_bytes().into(),
            parent_span_id: (span.parent)
                .map_or_else(Vec::new, |it| it.span_id.to_be_bytes().into()),
            flags: SAMPLED | SpanFlags::ContextHasIsRemoteMask as u32 | is_remote,
            name: operation(span.request).to_owned(),
            kind: SpanKind::Server.into(),
            start_time_unix_nano: unix_nanos(span.start),
            end_time_unix_nano: unix_nanos(span.start + span.duration),
            attributes,
            status: error.map(|error| Status {
                message: error.to_owned(),
                code: StatusCode::Error.into(),
            }),
            ..otlp::Span::default()
        }
    }
}

impl Target<Identified> for SpanExport {
    fn send(&mut self, batch: &[Queued<Identified>]) -> Result<(), Failure> {
        let request = ExportTraceServiceRequest {
            resource_spans: vec![ResourceSpans {
                resource: Some(self.resource.clone()),
                scope_spans: vec![ScopeSpans {
                    scope: scope(),
                    spans: batch.iter().map(|queued| queued.item.to_otlp()).collect(),
                    ..ScopeSpans::default()
                }],
                ..ResourceSpans::default()
            }],
        };
        export(
            &self.client,
            &request,
            batch.len(),
            |response: ExportTraceServiceResponse| {
                (response.partial_success).map(|it| (it.rejected_spans, it.error_message))
            },
        )
    }
}

/// Also the name of the span. The topic is not part of it, because there can be millions.
fn operation(request: Request) -> &'static str {
    match request {
        Request::Connect => "connect",
        Request::Publish { .. } => "publish",
        Request::Subscribe => "subscribe",
        Request::Unsubscribe => "unsubscribe",
    }
}

fn attributes(span: &Span) -> Vec<KeyValue> {
    let mut all = vec![
        text("messaging.system", "mqtt"),
        text("messaging.operation.name", operation(span.request)),
        text("network.protocol.name", "mqtt"),
    ];
    all.extend(
        span.topic
            .as_deref()
            .map(|topic| text("messaging.destination.name", topic)),
    );
    all.extend(
        span.reason
            .map(|reason| number("bifrust.reason_code", reason.0)),
    );
    if let Request::Publish { qos, payload_bytes } = span.request {
        all.push(number("messaging.message.body.size", payload_bytes));
        all.push(number("bifrust.qos", qos.level()));
    }
    if let Some(client) = &span.client {
        all.push(text("bifrust.tenant", client.tenant.as_str()));
        all.push(text("messaging.client.id", client.client.as_str()));
        all.push(text("network.protocol.version", version(client.protocol)));
        if let Some(peer) = client.peer {
            all.push(text("client.address", peer.ip().to_string()));
            all.push(number("client.port", peer.port()));
        }
    }
    all
}
