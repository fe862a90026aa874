//! Starts a node with providers of the program that embeds it.

use std::collections::HashMap;
use std::sync::Arc;

use bifrust_plugin_api::{
    Auth, Balancer, EventSink, NoRedirect, Quotas, SettingsSource, Unlimited,
};

use crate::guarded::Guarded;
use crate::memory_guard::Allocator;
use crate::{Config, Ended, Failure, RunningNode, StartError};

/// A node that is not started yet. Without further calls it starts like [`start`](crate::start).
///
/// The node calls providers on the threads that serve clients, so they must not block. A panic counts as an error.
/// Give all nodes of a cluster the same providers.
#[must_use = "nothing runs before `start`"]
pub struct Builder {
    config: Config,
    providers: Providers,
    callbacks: Callbacks,
}

/// How the embedding program learns of the node's end.
pub(crate) struct Callbacks {
    pub(crate) when_ended: Box<dyn FnOnce(Ended) + Send>,
    pub(crate) when_failed: Box<dyn FnOnce(&Failure) + Send>,
    pub(crate) before_restart: Box<dyn FnOnce() + Send>,
}

/// What the embedding program supplies.
pub(crate) struct Providers {
    pub(crate) auth: Option<Arc<dyn Auth>>,
    pub(crate) named_auth: HashMap<String, Arc<dyn Auth>>,
    pub(crate) event_sinks: Vec<Box<dyn EventSink>>,
    pub(crate) settings: Option<Arc<dyn SettingsSource>>,
    pub(crate) quotas: Arc<dyn Quotas>,
    pub(crate) balancer: Arc<dyn Balancer>,
    pub(crate) accepts_data_loss: bool,
    pub(crate) allocator: Allocator,
}

impl Builder {
    /// A node with this config and the built-in providers.
    pub fn new(config: Config) -> Self {
        let providers = Providers {
            auth: None,
            named_auth: HashMap::new(),
            event_sinks: Vec::new(),
            settings: None,
            quotas: Arc::new(Unlimited),
            balancer: Arc::new(NoRedirect),
            accepts_data_loss: false,
            allocator: Allocator::default(),
        };
        Self {
            config,
            providers,
            callbacks: Callbacks {
                when_ended: Box::new(|_| {}),
                when_failed: Box::new(|_| {}),
                before_restart: Box::new(|| {}),
            },
        }
    }

    /// Authenticates and authorises clients with `provider` instead of the users of the file and the registry.
    pub fn auth(mut self, provider: Arc<dyn Auth>) -> Self {
        self.providers.auth = Some(Arc::new(Guarded(provider)));
        self
    }

    /// Adds an authentication method that the `auth` lists of the config can name.
    pub fn named_auth(mut self, name: impl Into<String>, provider: Arc<dyn Auth>) -> Self {
        self.providers
            .named_auth
            .insert(name.into(), Arc::new(Guarded(provider)));
        self
    }

    /// Adds an event sink to those of the config.
    pub fn event_sink(mut self, sink: impl EventSink + 'static) -> Self {
        self.providers.event_sinks.push(Box::new(Guarded(sink)));
        self
    }

    /// Takes the settings of tenants from `provider` instead of the config. Settings that an operator sets through the
    /// API override them. The node notices a new [`SettingsSource::version`] within a second. A tenant whose settings
    /// are invalid gets those of the config, and the log says why. The config's
    /// [safeguards](bifrust_model::Settings::with_safeguards_of) stay in force.
    pub fn settings(mut self, provider: Arc<dyn SettingsSource>) -> Self {
        self.providers.settings = Some(provider);
        self
    }

    /// Asks `provider` before a tenant gets a connection, a persistent session or a retained topic. The quotas of the
    /// registry apply as well.
    pub fn quotas(mut self, provider: Arc<dyn Quotas>) -> Self {
        self.providers.quotas = Arc::new(Guarded(provider));
        self
    }

    /// Asks `provider` whether a client should use another server.
    pub fn balancer(mut self, provider: Arc<dyn Balancer>) -> Self {
        self.providers.balancer = Arc::new(Guarded(provider));
        self
    }

    /// The memory guard refuses new work when the process is near the limit of its cgroup or machine. Before that, the
    /// guard calls `release`, which should make the allocator return unused memory to the operating system.
    pub fn guard_memory(mut self, release: fn()) -> Self {
        self.providers.allocator.release = Some(release);
        self
    }

    /// The memory guard calls `notify` with true when less than 192 MiB are left below its ceiling, and with false when
    /// there is room again. Meanwhile the allocator should keep little freed memory: with large messages, that memory can
    /// fill the rest between two of the guard's measurements.
    pub fn when_memory_is_tight(mut self, notify: fn(bool)) -> Self {
        self.providers.allocator.set_tight = Some(notify);
        self
    }

    /// If the data folder is damaged, the node drops what is damaged and starts, like `bifrust start
    /// --accept-data-loss`. Acknowledged messages may be lost, so an operator should decide this for one start.
    pub fn accept_data_loss(mut self, accepts: bool) -> Self {
        self.providers.accepts_data_loss = accepts;
        self
    }

    /// Calls `told` when the node has failed, or its membership of the cluster has ended, which can happen while it
    /// still waits for other nodes. The caller must then stop the node, or end the process.
    pub fn when_ended(mut self, told: impl FnOnce(Ended) + Send + 'static) -> Self {
        self.callbacks.when_ended = Box::new(told);
        self
    }

    /// Calls `told` before the callback of [`Self::when_ended`], if the node has a [failure](RunningNode::failure). Both
    /// run on the failed thread, so they must not block, and another thread has to stop the node.
    pub fn when_failed(mut self, told: impl FnOnce(&Failure) + Send + 'static) -> Self {
        self.callbacks.when_failed = Box::new(told);
        self
    }

    /// Calls `told` before the callback of [`Self::when_ended`], if the node ends because its cluster has recovered from
    /// a lost majority. The caller should start it again. Unlike [`RunningNode::must_restart`], this also works while
    /// the node still waits for other nodes.
    pub fn before_restart(mut self, told: impl FnOnce() + Send + 'static) -> Self {
        self.callbacks.before_restart = Box::new(told);
        self
    }

    /// Starts the node; returns when it serves clients. The first nodes of a cluster wait for each other before that.
    pub fn start(self) -> Result<RunningNode, StartError> {
        crate::start::launch(self.config, self.providers, self.callbacks)
    }
}
