//! A running node, and how it stops.

mod sinks;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, Instant};

use bifrust_api::{
    BackupSlot, ClusterSlot, Health, IntakeSlot, LastHour, MeterRegistry, Readiness,
};
use bifrust_dist::{Deliverer, Dist};
use bifrust_fair_queue::Weights;
use bifrust_inbox::{Inbox, WillSender};
use bifrust_kv::Timekeeper;
use bifrust_model::{NodeRef, Settings, TenantName};
use bifrust_mqtt::{ListenerKind, Server, SysTopics};
use bifrust_plugin_api::{Meter, Meters};
use bifrust_providers::{ConfigSettings, PasswordAuth, SettingLayers};
use bifrust_registry::Registry;
use bifrust_sinks::Sinks;
use bifrust_storage::Store;
use bifrust_threads::{Failure, Supervisor, Thread};
use parking_lot::Mutex;

use crate::bridge::Bridge;
use crate::cluster::{Around, Ended, Part, WhenEnded};
use crate::config::{Config, Transport};
use crate::management::Management;
use crate::metering::Metering;
use crate::probe::Probe;
use crate::run_mark::RunMark;
use crate::runtime::Runtime;

/// Part of the stop's time limit that is reserved for the steps after all clients are disconnected.
const AFTER_CLIENTS: Duration = Duration::from_secs(1);

/// How long a node that stops waits for the others to take back its leases.
const LEASES_RETURNED_WITHIN: Duration = Duration::from_millis(300);

/// A running or partly started node. Dropping it stops it.
pub struct RunningNode {
    pub(crate) health: Health,
    pub(crate) api: Option<bifrust_api::Server>,
    pub(crate) server: Option<Server>,
    pub(crate) certificates: Option<Thread>,
    pub(crate) sys: Option<SysTopics>,
    pub(crate) sinks: Option<Sinks>,
    pub(crate) timekeeper: Option<Timekeeper>,
    pub(crate) cluster_slot: ClusterSlot,
    pub(crate) backup_slot: BackupSlot,
    pub(crate) backup_scheduler: Option<bifrust_api::Scheduler>,
    pub(crate) intake_slot: IntakeSlot,
    cluster: Option<Part>,
    /// Runs what waits for the other nodes of a cluster.
    pub(crate) sharing: Option<Runtime>,
    pub(crate) management: Option<Management>,
    pub(crate) metering: Option<Metering>,
    /// Runs the tasks of [`crate::registry`].
    pub(crate) registry_tasks: Option<Runtime>,
    pub(crate) memory_guard: Option<Runtime>,
    pub(crate) run_mark: Option<RunMark>,
    /// Runs the requests to the URLs of tenants.
    pub(crate) egress: Option<Runtime>,
    pub(crate) when_ended: Arc<WhenEnded>,
    /// The weights of tenants. All queues share them; the registry sets them.
    pub(crate) weights: Weights,
    pub(crate) settings: Arc<ConfigSettings>,
    parts: Arc<Parts>,
    stop_within: Duration,
    pub(crate) supervisor: Supervisor,
    is_stopped: bool,
}

/// The services that the gauges read and the stop needs; set while the node starts.
#[derive(Default)]
struct Parts {
    passwords: OnceLock<Arc<PasswordAuth>>,
    store: OnceLock<Store>,
    ranges: OnceLock<bifrust_kv::Node>,
    registry: OnceLock<Registry>,
    dist: OnceLock<Dist>,
    inbox: OnceLock<Inbox>,
    last_hour: OnceLock<Arc<LastHour>>,
    durable: OnceLock<Arc<Bridge<dyn Deliverer>>>,
    wills: OnceLock<Arc<Bridge<dyn WillSender>>>,
    /// Held while the gauges are updated. The HTTP port and the OTLP export must not both add the same difference.
    scraping: Mutex<()>,
}

/// Sets a part, which must not have been set before.
fn set<T>(slot: &OnceLock<T>, part: T) {
    let is_first = slot.set(part).is_ok();
    debug_assert!(is_first, "a part of the node is set twice");
}

impl RunningNode {
    pub(crate) fn new(settings: Arc<ConfigSettings>, stop_seconds: u64) -> Self {
        Self {
            health: Health::new(),
            api: None,
            server: None,
            certificates: None,
            sys: None,
            sinks: None,
            timekeeper: None,
            cluster_slot: ClusterSlot::default(),
            backup_slot: BackupSlot::default(),
            backup_scheduler: None,
            intake_slot: IntakeSlot::default(),
            cluster: None,
            sharing: None,
            management: None,
            metering: None,
            registry_tasks: None,
            memory_guard: None,
            run_mark: None,
            egress: None,
            when_ended: Arc::default(),
            weights: Weights::default(),
            settings,
            parts: Arc::default(),
            stop_within: Duration::from_secs(stop_seconds),
            supervisor: Supervisor::for_node(),
            is_stopped: false,
        }
    }

    pub(crate) fn passwords(&self) -> Option<Arc<PasswordAuth>> {
        self.parts.passwords.get().cloned()
    }

    pub(crate) fn set_passwords(&self, passwords: Arc<PasswordAuth>) {
        set(&self.parts.passwords, passwords);
    }

    pub(crate) fn set_store(&self, store: Store) {
        set(&self.parts.store, store);
    }

    pub(crate) fn set_ranges(&self, ranges: bifrust_kv::Node) {
        set(&self.parts.ranges, ranges);
    }

    pub(crate) fn set_registry(&self, registry: Registry) {
        set(&self.parts.registry, registry);
    }

    pub(crate) fn set_dist(&self, dist: Dist) {
        set(&self.parts.dist, dist);
    }

    pub(crate) fn set_inbox(&self, inbox: Inbox) {
        set(&self.parts.inbox, inbox);
    }

    pub(crate) fn set_last_hour(&self, last_hour: Arc<LastHour>) {
        set(&self.parts.last_hour, last_hour);
    }

    pub(crate) fn set_ways_up(
        &self,
        durable: Arc<Bridge<dyn Deliverer>>,
        wills: Arc<Bridge<dyn WillSender>>,
    ) {
        set(&self.parts.durable, durable);
        set(&self.parts.wills, wills);
    }

    /// Starts the membership if a cluster is configured.
    pub(crate) fn join(
        &mut self,
        config: &Config,
        node: NodeRef,
        accepts_loss: bool,
        store: &Store,
        meters: &Arc<MeterRegistry>,
    ) -> Result<(), crate::StartError> {
        let (parts, settings) = (self.parts.clone(), self.settings.clone());
        let chains = bifrust_config::internal::chains_fingerprint(config);
        let profile = bifrust_config::internal::profile(config);
        bifrust_api::node_names::remember(node.id, profile.clone());
        let around = Around {
            node,
            profile,
            advertised_name: bifrust_config::internal::advertised_name(config),
            folder: config.data.clone(),
            store,
            meters: meters.clone(),
            when_ended: self.when_ended.clone(),
            api: self.cluster_slot.clone(),
            accepts_loss,
            weights: self.weights.clone(),
            link_threads: config.limits.link_threads,
            fingerprints: Arc::new(move || {
                let users = parts.passwords.get().map(|users| users.fingerprint());
                [users.unwrap_or_default(), settings.fingerprint(), chains]
            }),
        };
        self.cluster = (config.cluster.clone())
            .map(|config| Part::start(config, around))
            .transpose()?;
        let cluster = self.cluster.as_ref().map(|part| part.cluster().clone());
        self.cluster_slot.set(cluster);
        Ok(())
    }

    /// The membership and the links, if a cluster is configured.
    pub(crate) fn part(&self) -> Option<&Part> {
        self.cluster.as_ref()
    }

    /// The address that other nodes of the cluster use to reach this one.
    pub fn cluster_address(&self) -> Option<SocketAddr> {
        self.cluster.as_ref().map(Part::address)
    }

    /// Calls `told` when this node has failed, or its membership of the cluster has ended; the caller
    /// must then stop the node.
    pub fn when_ended(&self, told: impl FnOnce(Ended) + Send + 'static) {
        self.when_ended.call(Box::new(told));
    }

    /// The panic or fatal error that has ended this node. A failed node closes its connections to clients and other
    /// nodes, and ends with [`Ended::Failed`].
    pub fn failure(&self) -> Option<&Failure> {
        self.supervisor.failure()
    }

    /// Whether the node has ended with [`Ended::Failed`] only because its cluster could not reach it for ten minutes,
    /// or has recovered from a lost majority. The caller should stop it and start it again; `bifrust start` does that.
    pub fn must_restart(&self) -> bool {
        self.when_ended.asks_for_restart() || self.parts.dist.get().is_some_and(Dist::is_given_up)
    }

    /// The first bound address of this transport.
    pub fn address(&self, transport: Transport) -> Option<SocketAddr> {
        let kind = match transport {
            Transport::Tcp => ListenerKind::Tcp,
            Transport::Tls => ListenerKind::Tls,
            Transport::Ws => ListenerKind::Ws,
            Transport::Wss => ListenerKind::Wss,
        };
        let bound = self.server.as_ref()?.addresses();
        bound
            .iter()
            .find(|bound| bound.kind == kind)
            .map(|bound| bound.address)
    }

    /// The bound address of the HTTP port.
    pub fn api_address(&self) -> Option<SocketAddr> {
        self.api.as_ref().map(bifrust_api::Server::address)
    }

    /// Open connections.
    pub fn connections(&self) -> usize {
        self.server.as_ref().map_or(0, Server::connections)
    }

    /// Asks the threads on a message's way for a sign of progress, for a watchdog. Costs one sync to disk.
    pub fn probe(&self) -> Probe {
        let parts = &self.parts;
        Probe::send(self.server.as_ref(), parts.ranges.get(), parts.store.get())
    }

    /// Applies the settings of a newly loaded config to all tenants at once. Other keys need a restart.
    pub fn reload_settings(&self, config: &crate::Config) {
        let layers = bifrust_config::internal::settings(config);
        self.settings.replace(layers);
        self.refresh_settings();
    }

    /// Applies new settings to all tenants at once. The config's [safeguards](Settings::with_safeguards_of) stay in force.
    pub fn replace_settings(&self, all: Settings, tenants: HashMap<TenantName, Settings>) {
        let layers = SettingLayers::new(all, tenants);
        self.settings.replace_keeping_safeguards(&layers);
        self.refresh_settings();
    }

    fn refresh_settings(&self) {
        if let Some(registry) = self.parts.registry.get() {
            registry.refresh_settings();
        }
    }

    /// Returns a function that updates the metrics whose values are read on each scrape.
    pub(crate) fn gauges(&self, meters: &dyn Meters, data: PathBuf) -> Box<dyn Fn() + Send + Sync> {
        let gauge = |name, help| meters.gauge(Meter::new(name, help));
        let users = gauge("bifrust_auth_users", "Users in the users file.");
        let waiting = gauge(
            "bifrust_auth_waiting",
            "Password checks waiting for a thread.",
        );
        let disk = gauge(
            "bifrust_storage_bytes",
            "Bytes that the storage engine uses on disk.",
        );
        let free = gauge(
            "bifrust_storage_free_bytes",
            "Free space on the disk with the data folder, in bytes.",
        );
        let admits = gauge(
            "bifrust_storage_admits_writes",
            "1 while there is room for new messages, 0 below the free-space floor.",
        );
        let ready = gauge("bifrust_ready", "1 while clients are served.");
        let degraded = gauge(
            "bifrust_degraded",
            "1 while clients are served, but retained messages have no leader.",
        );
        let counted = |name, help| meters.counter(Meter::new(name, help));
        let commands = counted("bifrust_kv_commands", "Commands applied.");
        let batches = counted(
            "bifrust_kv_batches",
            "Batches that commands were applied in.",
        );
        let refused = counted("bifrust_kv_refused", "Commands refused.");
        let mismatches = counted(
            "bifrust_kv_log_mismatches",
            "Messages between replicas that show logs which do not fit together. Above 0, replicas may differ.",
        );
        let parts = self.parts.clone();
        let health = self.health.clone();
        Box::new(move || {
            let _alone = parts.scraping.lock();
            if let Some(passwords) = parts.passwords.get() {
                users.set(passwords.user_count() as i64);
                waiting.set(passwords.waiting() as i64);
            }
            if let Some(store) = parts.store.get() {
                disk.set(i64::try_from(store.disk_bytes()).unwrap_or(i64::MAX));
                admits.set(store.admits_writes().into());
            }
            if let Ok(space) = rustix::fs::statvfs(&data) {
                let bytes = space.f_bavail.saturating_mul(space.f_frsize);
                free.set(i64::try_from(bytes).unwrap_or(i64::MAX));
            }
            if let Some(ranges) = parts.ranges.get() {
                let counts = ranges.counts();
                let pairs = [
                    (&commands, counts.commands),
                    (&batches, counts.batches),
                    (&refused, counts.refused),
                    (&mismatches, counts.log_mismatches),
                ];
                for (counter, count) in pairs {
                    counter.add(count.saturating_sub(counter.value()));
                }
            }
            ready.set((health.readiness() == Readiness::Ready).into());
            degraded.set(health.is_degraded().into());
        })
    }

    /// Stops the services in order. Clients are told and disconnected within `within`, less one
    /// second for the other steps.
    pub fn stop(mut self, within: Duration) {
        self.end(within);
    }

    fn end(&mut self, within: Duration) {
        let started = Instant::now();
        self.is_stopped = true;
        self.health.set(Readiness::Stopping);
        self.backup_scheduler = None;
        self.certificates = None;
        self.registry_tasks = None;
        self.memory_guard = None;
        self.management = None;
        self.backup_slot.end();
        self.intake_slot.end();
        if let Some(sys) = self.sys.take() {
            sys.stop();
        }
        if let Some(server) = self.server.take() {
            let connections = server.connections();
            server.stop(within.saturating_sub(AFTER_CLIENTS));
            tracing::debug!(connections, took = ?started.elapsed(), "this node has closed all client connections, because it stops");
        }
        if let Some(metering) = self.metering.take() {
            metering.stop(within.saturating_sub(started.elapsed() + AFTER_CLIENTS));
        }
        self.stop_event_topics(within.saturating_sub(started.elapsed()));
        // No new work arrives from here on; the services finish theirs from the top layer down.
        if let Some(inbox) = self.parts.inbox.get() {
            inbox.stop();
        }
        if let Some(dist) = self.parts.dist.get().filter(|_| self.sharing.is_some()) {
            let (tell, told) = mpsc::channel();
            dist.return_leases(Box::new(move |()| tell.send(()).unwrap_or_default()));
            let _ = told.recv_timeout(LEASES_RETURNED_WITHIN); // Otherwise they end by themselves.
        }
        if let Some(timekeeper) = self.timekeeper.take() {
            timekeeper.stop();
        }
        if let Some(ranges) = self.parts.ranges.get() {
            ranges.stop();
        }
        self.sharing = None;
        if let Some(durable) = self.parts.durable.get() {
            durable.cut();
        }
        if let Some(wills) = self.parts.wills.get() {
            wills.cut();
        }
        if let Some(cluster) = self.cluster.take() {
            cluster.stop(AFTER_CLIENTS);
        }
        // Only now, so that the figures include the messages that the stop has dropped.
        if let Some(Err(error)) = self.parts.last_hour.get().map(|it| it.save()) {
            tracing::warn!(%error, "could not save the dashboard's figures of the last hour");
        }
        if let Some(store) = self.parts.store.get() {
            store.shutdown();
        }
        self.run_mark = None;
        if let Some(passwords) = self.parts.passwords.get() {
            passwords.stop();
        }
        self.stop_sinks(within.saturating_sub(started.elapsed()));
        if let Some(api) = self.api.take() {
            api.stop();
        }
        tracing::debug!(took = ?started.elapsed(), "the node has stopped");
    }
}

impl Drop for RunningNode {
    fn drop(&mut self) {
        if !self.is_stopped {
            self.end(self.stop_within);
        }
    }
}
