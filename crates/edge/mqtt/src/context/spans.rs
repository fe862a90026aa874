//! Times a sample of the requests of clients, from their packet to its answer, for the export of traces.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use ahash::RandomState;
use bifrust_model::{ClientInfo, TenantName};
use bifrust_mqtt_codec::{Connect, ReasonCode};
use hashbrown::HashMap;

use crate::exports::{Request, Span, SpanSink, TraceParent};
use crate::id::ConnectionId;
use crate::session::acks::{AckKind, Answer};
use crate::time::Time;

/// Maximum number of open spans of one connection. Further requests get none.
const OPEN_MAX: usize = 16;

/// Stands for the packet identifier of CONNECT, which has none.
const CONNECT_ID: u16 = 0;

/// The spans of a shard that have begun and not ended. They are kept here, so that connections do not grow.
pub(crate) struct Spans {
    sink: Arc<dyn SpanSink>,
    one_in: u32,
    pub(crate) time: Time,
    rng: fastrand::Rng,
    open: HashMap<ConnectionId, Vec<Open>, RandomState>,
    /// The second that `sampled` is about.
    second: u64,
    /// The number of sampled requests of each tenant in that second.
    sampled: HashMap<TenantName, u32, RandomState>,
}

struct Open {
    pub(crate) packet_id: u16,
    began: Instant,
    span: Span,
}

impl Spans {
    pub(crate) fn new(sink: Arc<dyn SpanSink>, time: Time, rng: fastrand::Rng) -> Self {
        Self {
            one_in: sink.one_in(),
            sink,
            time,
            rng,
            open: HashMap::default(),
            second: 0,
            sampled: HashMap::default(),
        }
    }

    /// Follows the client's decision if it has made one.
    pub(crate) fn samples(&mut self, parent: Option<TraceParent>) -> bool {
        match parent {
            Some(parent) => parent.is_sampled,
            None => self.one_in > 0 && self.rng.u32(..self.one_in) == 0,
        }
    }

    /// Applies the tenant's limit to this shard alone. The sink applies it to the whole node, but takes a lock for
    /// that, and a client can ask for a span with each request.
    pub(crate) fn admits(&mut self, tenant: &TenantName, now_ms: u64) -> bool {
        if self.second != now_ms / 1000 {
            self.second = now_ms / 1000;
            self.sampled.clear();
        }
        let count = match self.sampled.get_mut(tenant) {
            Some(count) => count,
            None => self.sampled.entry(tenant.clone()).or_default(),
        };
        *count = count.saturating_add(1);
        let is_admitted = *count <= self.sink.per_second_max();
        if !is_admitted {
            self.sink.count_limited();
        }
        is_admitted
    }

    pub(crate) fn begin(&mut self, id: ConnectionId, packet_id: u16, span: Span) {
        let open = self.open.entry(id).or_default();
        // A repeated packet gets no second answer while the first one waits.
        if open.len() < OPEN_MAX && open.iter().all(|open| open.packet_id != packet_id) {
            open.push(Open {
                packet_id,
                began: self.time.now(),
                span,
            });
        }
    }

    fn take(&mut self, id: ConnectionId, packet_id: u16) -> Option<Open> {
        let open = self.open.get_mut(&id)?;
        let at = open.iter().position(|open| open.packet_id == packet_id)?;
        let taken = open.swap_remove(at);
        if open.is_empty() {
            self.open.remove(&id);
        }
        Some(taken)
    }

    fn end(&self, open: Open, reason: Option<ReasonCode>) {
        self.sink.accept(Span {
            duration: self.time.now() - open.began,
            reason,
            ..open.span
        });
    }

    pub(crate) fn begin_connect(&mut self, id: ConnectionId, connect: &Connect) {
        let parent = TraceParent::find(connect.properties.user_properties.iter());
        if self.samples(parent) {
            let span = new_span(Request::Connect, parent, self.time.wall());
            self.begin(id, CONNECT_ID, span);
        }
    }

    pub(crate) fn end_connect(
        &mut self,
        id: ConnectionId,
        reason: ReasonCode,
        client: impl FnOnce() -> Option<Arc<ClientInfo>>,
    ) {
        if let Some(mut open) = self.take(id, CONNECT_ID) {
            open.span.client = client();
            self.end(open, Some(reason));
        }
    }

    pub(crate) fn end_answered(&mut self, id: ConnectionId, answer: &Answer) {
        let reason = match &answer.kind {
            AckKind::Puback | AckKind::Pubrec => Some(&answer.reason),
            AckKind::Suback(reasons) | AckKind::Unsuback(reasons) => {
                let error = reasons.iter().find(|reason| reason.is_error());
                error.or_else(|| reasons.first())
            }
            AckKind::Pubcomp => return,
        };
        if let Some(open) = self.take(id, answer.packet_id) {
            self.end(open, reason.copied());
        }
    }

    /// The connection has ended, so its remaining requests get no answer.
    pub(crate) fn end_unanswered(&mut self, id: ConnectionId) {
        for open in self.open.remove(&id).unwrap_or_default() {
            self.end(open, None);
        }
    }
}

pub(crate) fn new_span(request: Request, parent: Option<TraceParent>, start: SystemTime) -> Span {
    Span {
        request,
        parent,
        client: None,
        topic: None,
        start,
        duration: Duration::ZERO,
        reason: None,
    }
}
