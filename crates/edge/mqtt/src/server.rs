//! Starts and stops the server: binds the listeners and starts the workers that run the shards.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bifrust_model::{ClientInfo, SessionKey};
use bifrust_plugin_api::{Counter, Gauge, Meter};
use bifrust_transport::{ListenerKind, TransportConfig};

use crate::barrier::Barrier;
use crate::config::{Config, Listener};
use crate::error::StartError;
use crate::flapping::{Flapping, Takeover};
use crate::listener::{self, Acceptor};
use crate::mailbox::{Mail, Mailboxes};
use crate::memory::LateAnswers;
use crate::refusals::Refusals;
use crate::retained::Keeper;
use crate::services::Services;
use crate::time::Time;
use crate::waiter::Waiter;
use crate::workers::Workers;

/// A bound listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bound {
    /// The protocol below MQTT.
    pub kind: ListenerKind,
    /// The bound address, with the actual port.
    pub address: SocketAddr,
}

/// The running listeners and shards. End them with [`Server::stop`]; after a drop they run on, without the late
/// answers of providers.
pub struct Server {
    addresses: Vec<Bound>,
    mailboxes: Arc<Mailboxes>,
    workers: Arc<Workers>,
    threads: Vec<JoinHandle<()>>,
    waiter: Waiter,
}

/// State shared by all shards and listeners.
pub(crate) struct Edge {
    pub(crate) config: Config,
    pub(crate) services: Services,
    pub(crate) mailboxes: Arc<Mailboxes>,
    pub(crate) keeper: Keeper,
    /// Retained copies on their way to the store.
    pub(crate) copies: Barrier,
    pub(crate) listeners: Vec<Arc<Listener>>,
    /// The layers below MQTT, by the index of the listener.
    pub(crate) transports: Vec<Arc<TransportConfig>>,
    /// Number of connections per listener.
    pub(crate) per_listener: Vec<AtomicUsize>,
    /// Recent takeovers of sessions on all shards.
    flapping: Mutex<Flapping>,
    takeovers_flapping: Counter,
    pub(crate) refusals: Refusals,
    pub(crate) time: Time,
    pub(crate) host: Host,
    pub(crate) active_workers: Gauge,
}

/// What runs the shards, with its way to wait for the late answers of providers.
pub(crate) enum Host {
    /// Worker threads.
    Threads(tokio::runtime::Handle),
    /// The caller of a [`memory::Server`](crate::memory::Server).
    Memory(LateAnswers),
}

impl Edge {
    pub(crate) fn new(
        config: Config,
        services: Services,
        mailboxes: Arc<Mailboxes>,
        time: Time,
        host: Host,
    ) -> Arc<Self> {
        let takeovers_flapping = services.meters.counter(Meter::new(
            "bifrust_takeovers_flapping",
            "Takeovers of sessions that were taken over at least three times within a minute.",
        ));
        let active_workers = services.meters.gauge(Meter::new(
        "bifrust_workers_active",
        "Threads that serve connections now. Under load and with spare cores, more of them work, up to `limits.shards`.",
    ));
        active_workers.set(1);
        Arc::new(Self {
            listeners: config.listeners.iter().cloned().map(Arc::new).collect(),
            transports: config
                .listeners
                .iter()
                .map(Listener::transport)
                .map(Arc::new)
                .collect(),
            per_listener: config
                .listeners
                .iter()
                .map(|_| AtomicUsize::new(0))
                .collect(),
            config,
            keeper: Keeper::of(&services),
            services,
            mailboxes,
            copies: Barrier::default(),
            flapping: Mutex::default(),
            takeovers_flapping,
            refusals: Refusals::default(),
            time,
            host,
            active_workers,
        })
    }

    /// Records that a session was taken over by another connection of its client.
    pub(crate) fn taken_over(&self, key: SessionKey, client: &ClientInfo) {
        let now_ms = self.services.clock.now_ms();
        let mut flapping = self.flapping.lock().unwrap_or_else(PoisonError::into_inner);
        let takeover = flapping.handle_takeover(key, now_ms);
        drop(flapping);
        if takeover != Takeover::Single {
            self.takeovers_flapping.add(1);
        }
        if let Takeover::Told { count, left_out } = takeover {
            tracing::warn!(
                tenant = client.tenant.as_str(),
                client = client.client.as_str(),
                peer = client.peer.map(tracing::field::display),
                takeovers = count,
                left_out,
                "a session is taken over again and again: check whether two devices use the same client id"
            );
        }
    }

    pub(crate) fn leave(&self, listener: usize) {
        if let Some(count) = self.per_listener.get(listener) {
            count.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Binds all listeners and starts to serve clients.
pub fn start(
    config: Config,
    services: Services,
    mailboxes: Arc<Mailboxes>,
) -> Result<Server, StartError> {
    let mut sockets = Vec::new();
    let mut addresses = Vec::new();
    for listener in &config.listeners {
        if listener.kind.has_tls() && listener.tls.is_none() {
            return Err(StartError::NoCertificate(listener.address));
        }
        let socket = listener::bind(listener.address, config.tcp_keep_alive)?;
        addresses.push(Bound {
            kind: listener.kind,
            address: socket.local_addr()?,
        });
        sockets.push(socket);
    }
    let waiter = Waiter::start()?;
    let host = Host::Threads(waiter.runtime.clone());
    let edge = Edge::new(config, services, mailboxes.clone(), Time::of_system(), host);
    let (workers, threads) = Workers::start(&edge, Acceptor::new(sockets)?, &waiter.runtime)?;
    Ok(Server {
        addresses,
        mailboxes,
        workers,
        threads,
        waiter,
    })
}

impl Server {
    /// The bound listeners, in the order of the configuration.
    pub fn addresses(&self) -> &[Bound] {
        &self.addresses
    }

    /// Number of open connections.
    pub fn connections(&self) -> usize {
        self.mailboxes.connections()
    }

    /// Lets each shard call the function that `answer_of` returns for its number, after its connections have had a turn.
    pub fn ping_shards<F: FnOnce() + Send + 'static>(&self, mut answer_of: impl FnMut(usize) -> F) {
        for shard in 0..self.mailboxes.shards() {
            let answer = answer_of(shard);
            let visit = Mail::Visit(Box::new(move |_| answer()));
            self.mailboxes.post(shard, visit);
        }
    }

    /// Accepts no more clients, disconnects the current ones and detaches their sessions. Returns
    /// when this is done or `within` has passed, with the number of connections that are left.
    pub fn stop(self, within: Duration) -> usize {
        let deadline = Instant::now() + within;
        self.workers.acceptor.stop();
        self.mailboxes.stop(deadline);
        self.threads.into_iter().for_each(join);
        join(self.waiter.stop());
        self.mailboxes.connections()
    }
}

fn join(thread: JoinHandle<()>) {
    let name = thread.thread().name().unwrap_or_default().to_owned();
    if thread.join().is_err() {
        tracing::error!(thread = name, "a thread of the broker panicked");
    }
}
