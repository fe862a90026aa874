//! Counts what each sink has sent and dropped, and writes its trouble to the log.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_plugin_api::{Counter, Gauge, Meter, Meters};
use bifrust_threads::Thread;
use parking_lot::Mutex;

use crate::pump::Failure;

/// The target of the log lines, by which operators may filter them.
const LOG_TARGET: &str = "bifrust_sinks::tally";

/// Time between two checks of the counters.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Minimum time between two log lines about one sink.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// The metrics of one sink.
pub(crate) struct Counters {
    pub(crate) name: String,
    pub(crate) queued: Gauge,
    pub(crate) full: Counter,
    sent: Counter,
    refused: Counter,
    failed: Counter,
    retries: Counter,
    log: Mutex<Log>,
}

/// The state of the log lines about a sink.
#[derive(Default)]
struct Log {
    /// The last error that caused a drop since the last line.
    error: Option<String>,
    /// The error of the batch that is being repeated.
    retrying: Option<String>,
    /// The number of dropped items at the last line.
    dropped: u64,
    written_at: Option<Instant>,
}

impl Counters {
    pub(crate) fn new(name: &str, meters: &dyn Meters) -> Arc<Self> {
        let meter = |metric, help| Meter::new(metric, help).label("sink", name);
        Arc::new(Self {
            name: name.to_owned(),
            queued: meters.gauge(meter(
                "bifrust_sink_queued",
                "Events or spans that wait for a sink, or are being sent.",
            )),
            sent: meters.counter(meter(
                "bifrust_sink_sent",
                "Events, spans or points of metrics that a sink has passed on.",
            )),
            retries: meters.counter(meter(
                "bifrust_sink_retries",
                "Failed writes or requests that a sink has repeated.",
            )),
            full: dropped(name, "full", meters),
            refused: dropped(name, "refused", meters),
            failed: dropped(name, "failed", meters),
            log: Mutex::default(),
        })
    }

    /// Counts the items of a batch by its final result.
    pub(crate) fn count(&self, items: usize, result: Result<(), Failure>) {
        self.log.lock().retrying = None;
        let (counter, dropped, why) = match result {
            Ok(()) => return self.sent.add(items as u64),
            Err(Failure::Passing(why)) => (&self.failed, items, why),
            Err(Failure::Refused(count, why)) => (&self.refused, count.min(items), why),
        };
        self.log.lock().error = Some(why);
        counter.add(dropped as u64);
        self.sent.add((items - dropped) as u64);
    }

    pub(crate) fn count_retry(&self, why: &str) {
        self.log.lock().retrying = Some(why.to_owned());
        self.retries.add(1);
    }

    /// The number of items that were dropped since the last result, and the last error, unless a retry has overcome it.
    /// `None` if there was no trouble, or if the last result was less than `interval` ago.
    fn take_trouble(&self, interval: Duration) -> Option<(u64, Option<String>)> {
        let mut log = self.log.lock();
        let total = self.full.value() + self.refused.value() + self.failed.value();
        let is_due = log.written_at.is_none_or(|at| at.elapsed() >= interval);
        if !is_due || (total == log.dropped && log.error.is_none() && log.retrying.is_none()) {
            return None;
        }
        log.written_at = Some(Instant::now());
        Some((
            total - std::mem::replace(&mut log.dropped, total),
            log.error.take().or_else(|| log.retrying.clone()),
        ))
    }

    fn log_trouble(&self, interval: Duration) {
        let sink = self.name.as_str();
        match self.take_trouble(interval) {
            Some((dropped, Some(error))) => {
                tracing::warn!(target: LOG_TARGET, sink, dropped, error, "a sink cannot send")
            }
            Some((dropped, None)) => tracing::warn!(target: LOG_TARGET,
                sink,
                dropped,
                "a sink is too slow, so its queue is full; check its destination"
            ),
            None => {}
        }
    }

    pub(crate) fn log_at_stop(&self) {
        self.log_trouble(Duration::ZERO);
        let (sink, dropped) = (self.name.as_str(), self.queued.value());
        if dropped > 0 {
            tracing::warn!(target: LOG_TARGET,
                sink,
                dropped,
                "a sink could not send everything before the node stopped"
            );
        }
    }
}

/// The counter of the items that a sink drops for this reason.
pub(crate) fn dropped(sink: &str, reason: &str, meters: &dyn Meters) -> Counter {
    let meter = Meter::new(
        "bifrust_sink_dropped",
        "Events, spans or points of metrics that a sink has dropped: its queue was full, the receiver refused them, all attempts failed, or a tenant exceeded its limit of spans.",
    );
    meters.counter(meter.label("sink", sink).label("reason", reason))
}

/// Starts the thread that logs trouble; it ends when the result is dropped. A sink's own thread cannot do this, because
/// it may be blocked, and the thread that reports an event must not wait for the log.
pub(crate) fn watch(sinks: Vec<Arc<Counters>>) -> io::Result<Thread> {
    let thread = Thread::service("sinks-watch", move |stop| {
        while stop.sleep(CHECK_EVERY) {
            sinks
                .iter()
                .for_each(|counters| counters.log_trouble(LOG_EVERY));
        }
    })?;
    Ok(thread.without_join_on_drop())
}
