//! The thread of a sink: takes batches from its queue, and sends each one until it is accepted or given up.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_registry::Registry;
use bifrust_threads::Thread;

use crate::counters::Counters;
use crate::queue::{Queue, Queued};

/// The pause after the first failure. It doubles with each further one.
pub(crate) const BACKOFF_FIRST: Duration = Duration::from_millis(100);

/// Maximum pause between two attempts.
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// Why a batch was not sent completely.
pub(crate) enum Failure {
    /// The cause may pass, so the same batch is sent again.
    Passing(String),
    /// This many items were refused, and sending them again would not help.
    Refused(usize, String),
}

/// The place where the items of a sink go.
pub(crate) trait Target<T>: Send + 'static {
    /// Sends a batch. May block.
    fn send(&mut self, batch: &[Queued<T>]) -> Result<(), Failure>;
}

/// A thread that sends something, and can be told to finish.
pub(crate) struct Pump {
    pub(crate) counters: Arc<Counters>,
    close: Box<dyn Fn(Instant) + Send + Sync>,
    /// Drops the handles of the node's services, which a blocked thread would otherwise keep.
    release: Box<dyn Fn() + Send + Sync>,
    thread: Thread,
}

impl Pump {
    /// Starts the thread. One batch is under way at a time, so items keep their order also when it is sent again.
    pub(crate) fn start<T: Send + 'static>(
        queue: Arc<Queue<T>>,
        registry: &Registry,
        retry_for: Duration,
        mut target: impl Target<T>,
    ) -> io::Result<Self> {
        queue.set_registry(Some(registry.clone()));
        let (closed, released) = (queue.clone(), queue.clone());
        Self::spawn(
            queue.counters.clone(),
            move |deadline| closed.close(deadline),
            move || released.set_registry(None),
            move || {
                let batches = std::iter::repeat_with(|| queue.next_batch());
                for batch in batches.take_while(|batch| !batch.is_empty()) {
                    queue.counters.sending.begin();
                    let sent = send(&queue, &mut target, &batch, retry_for);
                    queue.counters.count(batch.len(), sent);
                    queue.counters.queued.add(-(batch.len() as i64));
                }
            },
        )
    }

    pub(crate) fn spawn(
        counters: Arc<Counters>,
        close: impl Fn(Instant) + Send + Sync + 'static,
        release: impl Fn() + Send + Sync + 'static,
        run: impl FnOnce() + Send + 'static,
    ) -> io::Result<Self> {
        let thread = Thread::job(&format!("sink-{}", counters.name), |_| run())?;
        Ok(Self {
            counters,
            close: Box::new(close),
            release: Box::new(release),
            thread: thread.without_join_on_drop(),
        })
    }
}

/// Lets the threads send what waits, for at most this time. A thread that is still blocked then is left behind, because
/// a write to a pipe cannot be interrupted.
pub(crate) fn finish(pumps: &[Pump], within: Duration) {
    let deadline = Instant::now() + within;
    pumps.iter().for_each(|pump| (pump.close)(deadline));
    for pump in pumps {
        let left = deadline.saturating_duration_since(Instant::now());
        pump.thread.finishes_within(left); // The counters say what is unsent.
        (pump.release)();
        pump.counters.log_at_stop();
    }
}

/// The random part keeps the nodes of a cluster from retrying at the same moment.
pub(crate) fn next_pause(backoff: &mut Duration) -> Duration {
    let pause = backoff.mul_f64(0.5 + fastrand::f64() / 2.0);
    *backoff = (*backoff * 2).min(BACKOFF_MAX);
    pause
}

fn send<T>(
    queue: &Queue<T>,
    target: &mut impl Target<T>,
    batch: &[Queued<T>],
    retry_for: Duration,
) -> Result<(), Failure> {
    let (began, mut backoff) = (Instant::now(), BACKOFF_FIRST);
    loop {
        let why = match target.send(batch) {
            Err(Failure::Passing(why)) => why,
            result => return result,
        };
        let pause = next_pause(&mut backoff);
        if began.elapsed() + pause > retry_for {
            return Err(Failure::Passing(why));
        }
        queue.counters.count_retry(&why);
        if !queue.pause(pause) {
            return Err(Failure::Passing(why));
        }
    }
}
