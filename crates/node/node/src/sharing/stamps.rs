//! Orders the stamps of this node and others, and reports clocks that differ.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bifrust_kv::Clock;
use bifrust_kv::fitness::Observed;
use bifrust_model::{Event, EventKind, Hlc, NodeRef};
use bifrust_plugin_api::Events;
use bifrust_rpc::NodeClock;
use tokio::sync::watch;

use crate::cluster::WhenEnded;

struct StampClock {
    clock: Clock,
    events: Events,
    /// When the log may tell again that a clock is far ahead, in the node's time.
    warns_at_ms: AtomicU64,
}

/// Time between two warnings about the clocks of other nodes, in milliseconds.
const WARN_EVERY_MS: u64 = 60_000;

/// The clock for the links between nodes.
pub(crate) fn clock(clock: &Clock, events: &Events) -> Arc<dyn NodeClock> {
    Arc::new(StampClock {
        clock: clock.clone(),
        events: events.clone(),
        warns_at_ms: AtomicU64::new(0),
    })
}

impl NodeClock for StampClock {
    fn stamp(&self) -> u64 {
        self.clock.stamp_for_others().0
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
            tracing::warn!(node = %from.id, %error, "the times of two nodes differ too much, so requests of clients may be refused; a node corrects its time by itself once a majority agrees (docs/operating/time.md)");
        }
    }
}

/// Reports a system clock that differs from those of the other nodes, and restarts a node whose time is ahead of theirs.
pub(super) async fn watch(
    mut observed: watch::Receiver<Observed>,
    clock: Clock,
    events: Events,
    when_ended: Arc<WhenEnded>,
) {
    let mut reported = 0;
    observed.mark_changed();
    while observed.changed().await.is_ok() {
        let Observed {
            fitness,
            must_restart,
            ..
        } = *observed.borrow_and_update();
        if must_restart {
            tracing::warn!(
                "this node restarts: its time is ahead of the cluster's, and can be set back only at a start"
            );
            return when_ended.ask_for_restart();
        }
        let seconds = fitness.clock_ahead_seconds;
        if std::mem::replace(&mut reported, seconds) == seconds {
            continue;
        }
        if seconds == 0 {
            tracing::info!("the system clock agrees with those of the other nodes again");
            continue;
        }
        let way = if seconds > 0 { "ahead of" } else { "behind" };
        let detail = format!(
            "the system clock is {} s {way} those of the other nodes",
            seconds.unsigned_abs()
        );
        tracing::warn!(
            "{detail}; this affects only the times of events, tokens and certificates; synchronise it"
        );
        events.emit(EventKind::ClockDrift, || {
            Event::new(EventKind::ClockDrift, clock.event_stamp()).detail(detail.clone())
        });
    }
}
