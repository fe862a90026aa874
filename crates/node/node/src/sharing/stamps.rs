//! Orders the stamps of this node and others.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bifrust_kv::Clock;
use bifrust_model::{Event, EventKind, Hlc, NodeRef};
use bifrust_plugin_api::Events;
use bifrust_rpc::SharedClock;

struct StampClock {
    clock: Clock,
    events: Events,
    /// When the log may tell again that a clock is far ahead, in the node's time.
    warns_at_ms: AtomicU64,
}

/// Time between two warnings about the clocks of other nodes, in milliseconds.
const WARN_EVERY_MS: u64 = 60_000;

/// The clock for the links between nodes.
pub(crate) fn clock(clock: &Clock, events: &Events) -> Arc<dyn SharedClock> {
    Arc::new(StampClock {
        clock: clock.clone(),
        events: events.clone(),
        warns_at_ms: AtomicU64::new(0),
    })
}

impl SharedClock for StampClock {
    fn stamp(&self) -> u64 {
        self.clock.stamp().0
    }

    fn observe(&self, from: NodeRef, stamp: u64) {
        let Err(error) = self.clock.observe(Hlc(stamp)) else {
            return;
        };
        self.events.emit(EventKind::ClockDrift, || {
            Event::new(EventKind::ClockDrift, self.clock.event_stamp())
                .detail(format!("node {}: {error}", from.id))
        });
        let now_ms = self.clock.now_ms();
        if self.warns_at_ms.load(Ordering::Relaxed) <= now_ms {
            self.warns_at_ms
                .store(now_ms + WARN_EVERY_MS, Ordering::Relaxed);
            tracing::warn!(node = %from.id, %error, "the clocks of two nodes differ too much: connects may be refused, and changes of subscriptions and retained messages ignored; synchronise the clocks");
        }
    }
}
