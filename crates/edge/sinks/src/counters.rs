//! Counts what each sink has sent and dropped, and tells the log and the health of its trouble.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_plugin_api::{Counter, Gauge, Meter, Meters};
use bifrust_threads::{JobStatus, Thread};
use parking_lot::Mutex;

use crate::pump::Failure;

/// The target of the log lines, by which operators may filter them.
const LOG_TARGET: &str = "bifrust_sinks::tally";

/// Time between two checks of the counters.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Minimum time between two log lines about one sink.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// A sink with nothing to send stops counting as failing after this time, because its receiver may have been mended.
const FAILING_FOR: Duration = Duration::from_secs(60);

/// The metrics of one sink.
pub(crate) struct Counters {
    pub(crate) name: String,
    pub(crate) queued: Gauge,
    pub(crate) full: Counter,
    pub(crate) sending: JobStatus,
    /// Fails while the queue overflows although the sink sends.
    queueing: JobStatus,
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
    /// The number of items that had found the queue full at the last check.
    overflowed: u64,
    /// When the last request failed or was refused; `None` if it has succeeded.
    failed_at: Option<Instant>,
}

impl Counters {
    /// For a sink of the config.
    pub(crate) fn new(name: &str, meters: &dyn Meters) -> Arc<Self> {
        Self::with_status(name, meters, || JobStatus::new(format!("the sink {name}")))
    }

    /// For the sinks of all tenants. Each tenant sees the trouble of its own, and none can raise a warning in the health.
    pub(crate) fn of_tenants(name: &str, meters: &dyn Meters) -> Arc<Self> {
        Self::with_status(name, meters, JobStatus::default)
    }

    fn with_status(name: &str, meters: &dyn Meters, status: impl Fn() -> JobStatus) -> Arc<Self> {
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
            sending: status(),
            queueing: status(),
            log: Mutex::default(),
        })
    }

    /// Counts the items of a batch by its final result.
    pub(crate) fn count(&self, items: usize, result: Result<(), Failure>) {
        self.log.lock().retrying = None;
        let (counter, dropped, why) = match result {
            Ok(()) => {
                self.log.lock().failed_at = None;
                self.sending.succeed();
                return self.sent.add(items as u64);
            }
            Err(Failure::Passing(why)) => (&self.failed, items, why),
            Err(Failure::Refused(count, why)) => (&self.refused, count.min(items), why),
        };
        // One failure does not count, because no further event may come to end the warning.
        let earlier = self.log.lock().failed_at.replace(Instant::now());
        if earlier.is_some() {
            self.sending.fail(&why);
        } else {
            self.sending.succeed();
        }
        self.log.lock().error = Some(why);
        counter.add(dropped as u64);
        self.sent.add((items - dropped) as u64);
    }

    pub(crate) fn count_retry(&self, why: &str) {
        self.log.lock().retrying = Some(why.to_owned());
        self.log.lock().failed_at = Some(Instant::now());
        self.sending.fail(why);
        self.retries.add(1);
    }

    fn check_queue(&self, now: Instant) {
        let (mut log, full) = (self.log.lock(), self.full.value());
        if self.queued.value() == 0 && log.failed_at.is_some_and(|at| now >= at + FAILING_FOR) {
            self.sending.succeed();
        }
        if std::mem::replace(&mut log.overflowed, full) < full && log.retrying.is_none() {
            self.queueing.fail("it is too slow, so its queue is full");
        } else {
            self.queueing.succeed();
        }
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
            for counters in &sinks {
                counters.check_queue(Instant::now());
                counters.log_trouble(LOG_EVERY);
            }
        }
    })?;
    Ok(thread.without_join_on_drop())
}

#[cfg(test)]
mod tests {
    use bifrust_management::metrics::meters::MeterRegistry;
    use bifrust_threads::Supervisor;

    use super::*;

    #[test]
    fn the_health_learns_of_a_full_queue_and_repeated_refusals_but_of_no_trouble_of_a_tenants_sink()
    {
        let (node, meters) = (Supervisor::for_node(), MeterRegistry::default());
        let failing = || node.failing_jobs(Instant::now() + Duration::from_secs(60));
        let own = node.run(|| Counters::new("own", &meters));
        let of_tenants = node.run(|| Counters::of_tenants("tenants", &meters));
        of_tenants.count_retry("no answer");
        own.full.add(1);
        own.check_queue(Instant::now());
        let names = Vec::from_iter(failing().into_iter().map(|it| it.name));
        assert_eq!(names, ["the sink own"]);
        own.check_queue(Instant::now());
        assert!(failing().is_empty());
        let refusals = [(); 2].map(|()| {
            own.count(1, Err(Failure::Refused(1, "400".to_owned())));
            failing().len()
        });
        assert_eq!(refusals, [0, 1]);
        own.check_queue(Instant::now() + FAILING_FOR);
        assert!(failing().is_empty(), "nothing has waited for a minute");
    }
}
