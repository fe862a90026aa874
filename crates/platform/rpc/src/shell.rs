//! Sockets, clocks and tasks of links. The rules of the protocol are in `link.rs` and `hello.rs`.

mod accept;
mod connection;
mod dial;
mod wire;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::Waker;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use bifrust_cluster::NodeRef;
use hashbrown::HashMap;

use crate::config::Config;
use crate::error::{CallError, Status};
use crate::link::{Body, Effect, Incoming, Link};
use crate::metrics::Metrics;
use crate::service::{MessageCredit, NodeClock, Reply, Request, Service};

pub(crate) use accept::accept;
pub(crate) use connection::Ended;
pub(crate) use dial::{dial, identify};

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
    /// Whether the task must be woken after a change.
    is_asleep: bool,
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
                unreachable_until_ms: 0,
                is_port_closed: false,
                ends: None,
                is_closing: false,
            }),
        })
    }

    /// Changes the link and wakes its task if it sleeps.
    pub(crate) fn update<T>(&self, act: impl FnOnce(&mut Core) -> T) -> T {
        let mut core = self.core.lock().unwrap_or_else(PoisonError::into_inner);
        let result = act(&mut core);
        let sleeper = if std::mem::take(&mut core.is_asleep) {
            core.task.clone()
        } else {
            None
        };
        drop(core);
        sleeper.into_iter().for_each(Waker::wake);
        result
    }

    /// Reads the state of the link.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&Core) -> T) -> T {
        self.update_from_task(|core| read(core))
    }

    /// Like [`update`](Self::update), for the task itself, which needs no wake-up.
    fn update_from_task<T>(&self, act: impl FnOnce(&mut Core) -> T) -> T {
        let mut core = self.core.lock().unwrap_or_else(PoisonError::into_inner);
        act(&mut core)
    }

    /// Ends the link after its open requests are answered. Queued calls fail.
    pub(crate) fn close(&self) {
        self.update(|core| core.is_closing = true);
    }
}

impl Core {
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
    /// The clock that this node shares with others.
    pub(crate) clock: OnceLock<Arc<dyn NodeClock>>,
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
