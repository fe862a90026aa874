//! The threads of one method, and their bounded queue, in which tenants take turns.
//!
//! Threads start when they are needed. A thread takes as many checks as wait, up to the batch size, so batches form
//! only under load and delay no check.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Instant;

use bifrust_fair_queue::{FairQueue, Key, Room, Usage, Weight, Weights};
use bifrust_model::TenantName;
use bifrust_plugin_api::{AuthError, Counter, Gauge};
use bifrust_threads::{Supervisor, Thread};
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::breaker::Breaker;
use super::{ServerLimits, Surroundings};
use crate::later::{Answering, later};

/// Maximum size of the waiting checks of one method.
const QUEUE_BYTES_MAX: usize = 128 << 20;

/// A batch of this size takes no further check, because servers limit the size of a request.
const BATCH_BYTES_FULL: usize = 32 << 10;

/// Answers a batch of checks, each with one answer, or fails as a whole. It belongs to one thread.
pub(super) type Worker<C, A> = Box<dyn FnMut(&[C]) -> Result<Vec<A>, Failure>>;

/// Why a batch has no answers.
#[derive(Debug)]
pub(super) enum Failure {
    /// The server is unavailable for all clients. Only this counts toward the circuit breaker.
    Outage(String),
    /// The server has responded, but with no usable answer. The input of one client may be the cause.
    Rejected(String),
}

impl Failure {
    pub(super) fn outage(&self) -> Option<&str> {
        match self {
            Self::Outage(why) => Some(why),
            Self::Rejected(_) => None,
        }
    }

    pub(super) fn error(&self) -> AuthError {
        let (Self::Outage(why) | Self::Rejected(why)) = self;
        AuthError::Failed(why.clone())
    }
}

/// Anybody can claim a tenant in a CONNECT, so CONNECTs share neither turns nor room with its connected clients.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Lane {
    Connect(Option<TenantName>),
    Topic(TenantName),
}

impl Key for Lane {
    fn weight(&self, weights: &Weights) -> Weight {
        match self {
            Self::Connect(tenant) => tenant.weight(weights),
            Self::Topic(tenant) => tenant.weight(weights),
        }
    }
}

/// The size of a pool.
pub(super) struct Size {
    pub(super) threads: usize,
    pub(super) batch: usize,
    pub(super) queue: usize,
}

/// Dropping it refuses the waiting checks and ends the threads after their current batch.
pub(super) struct Pool<C, A>(Arc<Inner<C, A>>);

struct Inner<C, A> {
    name: String,
    supervisor: Supervisor,
    size: Size,
    new_worker: Box<dyn Fn() -> Worker<C, A> + Send + Sync>,
    state: Mutex<State<C, A>>,
    ready: Condvar,
    waiting: Gauge,
}

struct State<C, A> {
    jobs: FairQueue<Job<C, A>, Lane>,
    room: Room<Lane>,
    threads: usize,
    idle_threads: usize,
    is_stopped: bool,
    server: Option<Server>,
}

struct Job<C, A> {
    check: C,
    lane: Lane,
    bytes: usize,
    answering: Answering<Result<A, AuthError>>,
}

/// The health of the server that the threads ask.
struct Server {
    breaker: Breaker,
    is_open: Gauge,
    requests: Counter,
    failures: Counter,
}

impl<C: Send + 'static, A: Send + 'static> Pool<C, A> {
    /// A pool for work that needs no server.
    pub(super) fn new(
        size: Size,
        around: Surroundings<'_>,
        new_worker: impl Fn() -> Worker<C, A> + Send + Sync + 'static,
    ) -> Self {
        let (items, bytes) = (size.queue, QUEUE_BYTES_MAX);
        Self(Arc::new(Inner {
            name: around.name.to_owned(),
            supervisor: Supervisor::current(),
            size,
            new_worker: Box::new(new_worker),
            state: Mutex::new(State {
                jobs: FairQueue::new(1, around.weights.clone()),
                room: Room::new(Usage { items, bytes }),
                threads: 0,
                idle_threads: 0,
                is_stopped: false,
                server: None,
            }),
            ready: Condvar::new(),
            waiting: around.meters.gauge(around.meter(
                "bifrust_auth_queued",
                "Checks that wait for a thread of a named authenticator.",
            )),
        }))
    }

    /// A pool with a circuit breaker, in which each batch is one request to a server.
    pub(super) fn for_server(
        limits: &ServerLimits,
        batch: usize,
        around: Surroundings<'_>,
        new_worker: impl Fn() -> Worker<C, A> + Send + Sync + 'static,
    ) -> Self {
        let size = Size {
            threads: limits.concurrency,
            batch,
            queue: limits.queue_max,
        };
        let pool = Self::new(size, around, new_worker);
        pool.0.state().server = Some(Server {
            breaker: Breaker::new(limits.breaker_failures, limits.breaker_pause),
            is_open: around.meters.gauge(around.meter(
                "bifrust_auth_breaker_open",
                "1 while a named authenticator refuses checks because its server keeps failing.",
            )),
            requests: around.meters.counter(around.meter(
                "bifrust_auth_requests",
                "Requests of a named authenticator to its server.",
            )),
            failures: around.meters.counter(around.meter(
                "bifrust_auth_request_failures",
                "Requests of a named authenticator that got no usable answer in time.",
            )),
        });
        pool
    }

    /// Queues a check of this size at once. Dropping the future withdraws it.
    pub(super) fn submit(
        &self,
        lane: Lane,
        bytes: usize,
        check: C,
    ) -> impl Future<Output = Result<A, AuthError>> + Send + use<C, A> {
        let (answering, waiting) = later();
        let job = Job {
            check,
            lane,
            bytes,
            answering,
        };
        let queued = self.push(job);
        async move {
            queued?;
            waiting.await
        }
    }

    fn push(&self, job: Job<C, A>) -> Result<(), AuthError> {
        let inner = &self.0;
        let mut state = inner.state();
        if let Some(server) = &state.server {
            (server.breaker.check(Instant::now())).map_err(AuthError::Failed)?;
        }
        if state.jobs.len() >= state.idle_threads && state.threads < inner.size.threads {
            let own = inner.clone();
            let start = || Thread::job(&format!("auth-{}", inner.name), move |_| own.work());
            // Not joined, because a request to a server cannot be interrupted.
            match inner.supervisor.run(start).map(Thread::detach) {
                Ok(()) => state.threads += 1,
                Err(_) if state.threads > 0 => {}
                Err(error) => return Err(AuthError::Failed(format!("no thread starts: {error}"))),
            }
        }
        if !state.room.take(job.lane.clone(), job.bytes) {
            return Err(AuthError::Busy);
        }
        state.jobs.push(job.lane.clone(), 1, job);
        inner.waiting.add(1);
        drop(state);
        inner.ready.notify_one();
        Ok(())
    }
}

impl<C, A> Drop for Pool<C, A> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.is_stopped = true;
        for job in state.jobs.extract(|_| true) {
            job.answering.answer(Err(AuthError::Busy));
        }
        self.0.ready.notify_all();
    }
}

impl<C, A> Inner<C, A> {
    fn state(&self) -> MutexGuard<'_, State<C, A>> {
        self.state.lock()
    }

    fn work(&self) {
        let mut worker = (self.new_worker)();
        while let Some(batch) = self.next_batch() {
            let (checks, waiting): (Vec<_>, Vec<_>) =
                (batch.into_iter().map(|job| (job.check, job.answering))).unzip();
            match self.run(&mut worker, &checks) {
                Ok(answers) => (waiting.into_iter().zip(answers))
                    .for_each(|(answering, answer)| answering.answer(Ok(answer))),
                // One check must not fail the others, so each is sent once more, alone.
                Err(Failure::Rejected(_)) if checks.len() > 1 => {
                    for (check, answering) in checks.chunks(1).zip(waiting) {
                        if answering.is_awaited() && !self.state().is_stopped {
                            let answers = self.run(&mut worker, check).map_err(|it| it.error());
                            answering.answer(answers.map(|mut answers| answers.remove(0)));
                        } else {
                            answering.answer(Err(AuthError::Busy));
                        }
                    }
                }
                Err(failure) => (waiting.into_iter())
                    .for_each(|answering| answering.answer(Err(failure.error()))),
            }
        }
    }

    /// Waits for checks whose clients still need an answer; `None` when the pool has stopped.
    fn next_batch(&self) -> Option<Vec<Job<C, A>>> {
        let (mut state, mut batch, mut batch_bytes) = (self.state(), Vec::new(), 0);
        while !state.is_stopped {
            while batch.len() < self.size.batch
                && batch_bytes < BATCH_BYTES_FULL
                && let Some(job) = state.jobs.pop()
            {
                let (items, bytes) = (1, job.bytes);
                state.room.give(job.lane.clone(), Usage { items, bytes });
                self.waiting.add(-1);
                if job.answering.is_awaited() {
                    batch_bytes += bytes;
                    batch.push(job);
                }
            }
            if !batch.is_empty() {
                return Some(batch);
            }
            state.idle_threads += 1;
            self.ready.wait(&mut state);
            state.idle_threads -= 1;
        }
        None
    }

    fn run(&self, worker: &mut Worker<C, A>, checks: &[C]) -> Result<Vec<A>, Failure> {
        if let Some(server) = &mut self.state().server {
            (server.breaker.begin(Instant::now())).map_err(Failure::Outage)?;
            server.requests.add(1);
        }
        // The LDAP library panics on some malformed responses.
        let result = catch_unwind(AssertUnwindSafe(|| worker(checks))).unwrap_or_else(|_| {
            *worker = (self.new_worker)();
            Err(Failure::Outage(
                "the answer could not be processed".to_owned(),
            ))
        });
        let error = result.as_ref().err().and_then(Failure::outage);
        let change = self.state().server.as_mut().and_then(|server| {
            server.failures.add(result.is_err().into());
            server.end(error)
        });
        let method = &self.name;
        match change {
            Some(true) => tracing::warn!(
                method,
                error,
                "the server of an authenticator keeps failing; its checks are refused until it answers again"
            ),
            Some(false) => tracing::info!(method, "the server of an authenticator answers again"),
            None => {}
        }
        result
    }
}

impl Server {
    /// Records the end of a request, and its error in an outage. If that opens or closes the breaker, returns whether it is open.
    fn end(&mut self, error: Option<&str>) -> Option<bool> {
        let was_open = self.breaker.is_open();
        self.breaker.end(Instant::now(), error);
        let is_open = self.breaker.is_open();
        self.is_open.set(is_open.into());
        (is_open != was_open).then_some(is_open)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use bifrust_plugin_api::NoMeters;

    use super::*;

    pub(crate) fn limits() -> ServerLimits {
        ServerLimits {
            timeout: Duration::from_secs(1),
            concurrency: 1,
            queue_max: 8,
            cache_for: Duration::from_secs(60),
            cache_max: 10,
            breaker_failures: 2,
            breaker_pause: Duration::from_secs(60),
        }
    }

    pub(crate) fn with_surroundings<T>(make: impl FnOnce(Surroundings<'_>) -> T) -> T {
        make(Surroundings {
            name: "test",
            weights: &Weights::default(),
            meters: &NoMeters,
        })
    }

    #[tokio::test]
    async fn tenants_take_turns_in_batches_and_one_cannot_fill_the_queue() {
        let (tell, batches) = mpsc::sync_channel::<Vec<&str>>(0);
        let new_worker = move || -> Worker<&'static str, ()> {
            let tell = tell.clone();
            Box::new(move |checks| {
                // The second send holds the thread until the test lets it go on.
                (0..2).for_each(|_| drop(tell.send(checks.to_vec())));
                Ok(vec![(); checks.len()])
            })
        };
        let pool = with_surroundings(|around| Pool::for_server(&limits(), 3, around, new_worker));
        let submit = |tenant: &'static str| {
            pool.submit(Lane::Connect(TenantName::new(tenant).ok()), 1, tenant)
        };
        let _first = submit("first");
        assert_eq!(batches.recv().unwrap(), ["first"]);
        let _flood = ["flood"; 4].map(submit);
        assert_eq!(submit("flood").await, Err(AuthError::Busy));
        drop(submit("gone"));
        let _quiet = submit("quiet");
        batches.recv().unwrap();
        assert_eq!(batches.recv().unwrap(), ["flood", "quiet", "flood"]);
    }
}
