//! What all shards and listeners of a node have in common.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bifrust_model::{ClientInfo, SessionKey};
use bifrust_plugin_api::{AuthError, Counter, Gauge, Later, Meter};
use bifrust_transport::TransportConfig;
use parking_lot::{Mutex, MutexGuard};

use crate::barrier::Barrier;
use crate::config::{Config, Listener};
use crate::flapping::{Flapping, Takeover};
use crate::habits::Habits;
use crate::keeper::Keeper;
#[cfg(feature = "testing")]
use crate::late::LateAnswers;
use crate::mailbox::{Mailboxes, Then};
use crate::refusals::Refusals;
use crate::services::Services;
use crate::session::rate::UsedRates;
use crate::time::Time;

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
    used_rates: Mutex<UsedRates>,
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
    #[cfg(feature = "testing")]
    Memory(LateAnswers),
}

impl Edge {
    /// The TLS settings of the listener with this index.
    pub(crate) fn tls(&self, listener: u16) -> Option<&crate::Tls> {
        self.listeners.get(usize::from(listener))?.tls.as_ref()
    }

    /// The habits of the listener with this index.
    pub(crate) fn habits(&self, listener: u16) -> Habits {
        let listener = self.listeners.get(usize::from(listener));
        listener.map(|it| it.habits).unwrap_or_default()
    }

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
            used_rates: Mutex::default(),
            refusals: Refusals::default(),
            time,
            host,
            active_workers,
        })
    }

    /// Records that a session was taken over by another connection of its client.
    pub(crate) fn taken_over(&self, key: SessionKey, client: &ClientInfo) {
        let now_ms = self.services.clock.now_ms();
        let mut flapping = self.flapping.lock();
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

    pub(crate) fn used_rates(&self) -> MutexGuard<'_, UsedRates> {
        self.used_rates.lock()
    }

    pub(crate) fn leave(&self, listener: usize) {
        if let Some(count) = self.per_listener.get(listener) {
            count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Calls `done` with the answer of a provider, or with an error after `auth_timeout`. Does not block.
    pub(crate) fn await_answer<T: Send + 'static>(
        &self,
        answer: Later<Result<T, AuthError>>,
        done: Then<Result<T, AuthError>>,
    ) {
        let timeout = self.config.auth_timeout;
        let done = move |answer: Option<_>| done(answer.unwrap_or_else(|| Err(late_answer())));
        match &self.host {
            Host::Threads(runtime) => {
                runtime
                    .spawn(async move { done(tokio::time::timeout(timeout, answer).await.ok()) });
            }
            #[cfg(feature = "testing")]
            Host::Memory(late) => late.wait(answer, timeout, Box::new(done)),
        }
    }
}

/// The error of a provider whose time limit has passed.
pub(crate) fn late_answer() -> AuthError {
    AuthError::Failed("no answer in time".to_owned())
}
