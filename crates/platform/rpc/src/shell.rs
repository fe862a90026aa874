//! Sockets, clocks and tasks of links. The rules of the protocol are in `link.rs` and `hello.rs`.

mod accept;
mod connection;
mod dial;
mod stream;
mod wire;

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::task::{Wake, Waker};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use bifrust_cluster::NodeRef;
use hashbrown::HashMap;
use parking_lot::Mutex;

use crate::config::Config;
use crate::error::{CallError, Status};
use crate::link::{Body, Effect, Incoming, Link};
use crate::metrics::Metrics;
use crate::service::{MessageCredit, Reply, Request, Service};
use crate::wakes::{gather_wakes, wake};

pub(crate) use accept::accept;
pub(crate) use connection::Ended;
pub(crate) use dial::{dial, identify};
use stream::{ClockSlot, Stream};

/// Called with the result of a request.
pub(crate) type Waiter = Box<dyn FnOnce(Result<Body, CallError>) + Send>;

/// Converts between instants and milliseconds since the node started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock(Instant);

impl Clock {
    pub(crate) fn new() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn now_ms(self) -> u64 {
        self.ms_of(Instant::now())
    }

    pub(crate) fn ms_of(self, instant: Instant) -> u64 {
        let since = instant.saturating_duration_since(self.0);
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    pub(crate) fn at_ms(self, ms: u64) -> Instant {
        self.0 + Duration::from_millis(ms)
    }
}

/// A link, shared by its task and its callers.
pub(crate) struct LinkHandle {
    pub(crate) clock: Clock,
    core: Mutex<Core>,
}

impl std::fmt::Debug for LinkHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedLink").finish_non_exhaustive()
    }
}

/// State behind the lock of a link. The lock is held only to encode or decode messages, never while
/// a service runs.
pub(crate) struct Core {
    pub(crate) link: Link<Waiter>,
    /// Wakes the task of the link.
    task: Option<Waker>,
    /// Whether the task waits. Otherwise it sees each change by itself.
    is_asleep: bool,
    /// The connection that the task serves; dangling without one.
    stream: Weak<Mutex<Stream>>,
    /// When a timer wakes the task of that connection.
    timer_ms: u64,
    /// Until this time calls fail at once, because the last connection attempt failed.
    unreachable_until_ms: u64,
    /// Whether the peer's system refused the last connection attempt, because nothing listens on the port.
    pub(crate) is_port_closed: bool,
    /// The own and the peer's address of the last connection that this node has made.
    pub(crate) ends: Option<(SocketAddr, SocketAddr)>,
    is_closing: bool,
}

impl LinkHandle {
    pub(crate) fn new(clock: Clock, config: &Config) -> Arc<Self> {
        Arc::new(Self {
            clock,
            core: Mutex::new(Core {
                link: Link::weighted(config.bounds, &config.weights),
                task: None,
                is_asleep: false,
                stream: Weak::new(),
                timer_ms: 0,
                unreachable_until_ms: 0,
                is_port_closed: false,
                ends: None,
                is_closing: false,
            }),
        })
    }

    /// Changes the link. If its task sleeps, what the change has made due is done at the end of this thread's
    /// [burst](gather_wakes).
    pub(crate) fn update<T>(self: &Arc<Self>, act: impl FnOnce(&mut Core) -> T) -> T {
        let (result, is_due) =
            self.update_from_task(|core| (act(core), core.has_work_for_sleeper()));
        if is_due {
            wake(self.clone().into());
        }
        result
    }

    /// Writes the link's output on this thread. Returns false if the task has to write some of it.
    fn write(&self) -> bool {
        let Some(shared) = self.read(|core| core.stream.upgrade()) else {
            return false;
        };
        let mut stream = stream::lock(&shared);
        let is_current = self.update_from_task(|core| {
            // Otherwise the output is for a later connection.
            let is_current = std::ptr::eq(core.stream.as_ptr(), Arc::as_ptr(&shared));
            if is_current {
                stream.take(&mut core.link);
            }
            is_current
        });
        is_current && stream.try_write()
    }

    /// Reads the state of the link.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&Core) -> T) -> T {
        self.update_from_task(|core| read(core))
    }

    /// Like [`update`](Self::update), for the task itself, which needs no wake-up.
    fn update_from_task<T>(&self, act: impl FnOnce(&mut Core) -> T) -> T {
        let mut core = self.core.lock();
        act(&mut core)
    }

    /// Ends the link after its open requests are answered. Queued calls fail.
    pub(crate) fn close(self: &Arc<Self>) {
        self.update(|core| core.is_closing = true);
    }
}

impl Wake for LinkHandle {
    fn wake(self: Arc<Self>) {
        let is_written = self.write();
        let task = self.update_from_task(|core| {
            let needs_task = !is_written || core.has_work_for_sleeper();
            core.is_asleep &= !needs_task;
            needs_task.then(|| core.task.clone())?
        });
        task.into_iter().for_each(Waker::wake);
    }
}

impl Core {
    /// Whether the task sleeps although there is something to connect, to write, to time or to close.
    fn has_work_for_sleeper(&self) -> bool {
        self.is_asleep
            && (self.stream.strong_count() == 0
                || self.link.has_output()
                || self.link.next_due_ms() < self.timer_ms
                || self.is_closing
                || self.link.peer_is_leaving())
    }

    /// Whether the link waits after a failed connection attempt.
    pub(crate) fn is_paused(&self, clock: Clock) -> bool {
        clock.now_ms() < self.unreachable_until_ms
    }

    /// An error if calls would fail at once.
    pub(crate) fn check(&self, now_ms: u64) -> Result<(), CallError> {
        if self.is_closing || now_ms < self.unreachable_until_ms {
            Err(CallError::Unreachable)
        } else {
            Ok(())
        }
    }

    /// Requests a wake-up at the next change.
    fn sleep(&mut self, waker: &Waker) {
        match &mut self.task {
            Some(task) => task.clone_from(waker), // usually the same waker, which `clone_from` detects
            None => self.task = Some(waker.clone()),
        }
        self.is_asleep = true;
    }
}

/// The services of a node, by number and instance.
pub(crate) type Services = ArcSwap<HashMap<(u16, u32), Arc<dyn Service>>>;

/// Passes received messages to the services of the node. Shared by all its links.
pub(crate) struct Dispatcher {
    pub(crate) clock: ClockSlot,
    pub(crate) services: Services,
    pub(crate) metrics: Metrics,
}

impl Dispatcher {
    /// Performs the effects of a link, without holding its lock. Adds the credit of handled one-way
    /// messages to `done`.
    fn perform(
        &self,
        handle: &Arc<LinkHandle>,
        peer: NodeRef,
        effects: &mut Vec<Effect<Waiter>>,
        done: &mut [u32; 3],
    ) {
        if !effects.is_empty() {
            gather_wakes(|| self.perform_each(handle, peer, effects, done));
        }
    }

    fn perform_each(
        &self,
        handle: &Arc<LinkHandle>,
        peer: NodeRef,
        effects: &mut Vec<Effect<Waiter>>,
        done: &mut [u32; 3],
    ) {
        let mut loaded = None; // loaded at most once, and not for results
        let load = || self.services.load();
        for effect in effects.drain(..) {
            match effect {
                Effect::OneWay(incoming) => {
                    let service = find(loaded.get_or_insert_with(load), &incoming);
                    self.deliver_one_way(handle, peer, service, incoming, done);
                }
                Effect::Request(incoming) => {
                    let service = find(loaded.get_or_insert_with(load), &incoming);
                    deliver_request(handle, peer, service, incoming);
                }
                Effect::Answered { waiter, result } => waiter(result),
                Effect::Leaving => {}
                Effect::Clock(stamp) => {
                    if let Some(clock) = self.clock.get() {
                        clock.observe(peer, stamp);
                    }
                }
            }
        }
    }

    fn deliver_one_way(
        &self,
        handle: &Arc<LinkHandle>,
        peer: NodeRef,
        service: Option<&Arc<dyn Service>>,
        incoming: Incoming,
        done: &mut [u32; 3],
    ) {
        let (priority, cost) = (incoming.priority, incoming.cost);
        let mut credit = MessageCredit {
            handle: Some(handle),
            priority,
            cost,
            is_held: false,
        };
        match service {
            Some(service) => service.one_way(request_of(handle.clock, peer, incoming), &mut credit),
            None => self.metrics.dropped.add(1),
        }
        if !credit.is_held {
            done[priority.index()] += cost;
        }
    }
}

fn find<'a>(
    services: &'a HashMap<(u16, u32), Arc<dyn Service>>,
    incoming: &Incoming,
) -> Option<&'a Arc<dyn Service>> {
    services.get(&(incoming.target.service, incoming.target.instance))
}

fn request_of(clock: Clock, peer: NodeRef, incoming: Incoming) -> Request {
    Request {
        peer,
        target: incoming.target,
        priority: incoming.priority,
        deadline: incoming.deadline_ms.map(|ms| clock.at_ms(ms)),
        body: incoming.body,
    }
}

fn deliver_request(
    handle: &Arc<LinkHandle>,
    peer: NodeRef,
    service: Option<&Arc<dyn Service>>,
    mut incoming: Incoming,
) {
    let cancelled = incoming.cancelled.take();
    let (id, priority, cost) = (incoming.id, incoming.priority, incoming.cost);
    let reply = Reply::link(handle.clone(), id, priority, cost, cancelled);
    match service {
        Some(service) => service.request(request_of(handle.clock, peer, incoming), reply),
        None => reply.fail(Status::NO_SERVICE, Body::default()),
    }
}
