//! What a shard remembers about packets for traces, spans, delivery events and latency histograms.

use bifrust_plugin_api::Meters;

use super::exchanges::Exchanges;
use super::spans::Spans;
use super::times::Times;
use super::unconfirmed::Unconfirmed;
use crate::id::ConnectionId;

pub(crate) struct Observers {
    is_tracing: bool,
    /// Derived from `is_tracing` and `spans`, so that a packet costs only one branch.
    want_packets: bool,
    /// `None` unless spans are exported.
    pub(crate) spans: Option<Spans>,
    pub(crate) exchanges: Exchanges,
    pub(crate) unconfirmed: Unconfirmed,
    pub(crate) times: Times,
}

impl Observers {
    pub(super) fn new(meters: &dyn Meters, spans: Option<Spans>) -> Self {
        Self {
            is_tracing: false,
            want_packets: spans.is_some(),
            spans,
            exchanges: Exchanges::default(),
            unconfirmed: Unconfirmed::default(),
            times: Times::new(meters),
        }
    }

    /// Whether a trace runs on this node.
    pub(crate) fn is_tracing(&self) -> bool {
        self.is_tracing
    }

    /// Whether a trace runs or spans are exported.
    pub(crate) fn want_packets(&self) -> bool {
        self.want_packets
    }

    pub(super) fn set_tracing(&mut self, is_tracing: bool) {
        if self.is_tracing && !is_tracing {
            self.exchanges = Exchanges::default();
        }
        self.is_tracing = is_tracing;
        self.want_packets = is_tracing || self.spans.is_some();
    }

    /// The connection has ended, so no further acknowledgement will be sent or arrive.
    pub(crate) fn forget(&mut self, id: ConnectionId) {
        self.times.forget(id);
        self.unconfirmed.forget(id);
        if let Some(spans) = &mut self.spans {
            spans.end_unanswered(id);
        }
    }
}
