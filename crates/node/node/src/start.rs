//! Creates and connects the services of a node.

mod api;
mod background;
mod configs;
mod front;
mod hints;
mod logins;
mod proofs;
mod replication;
mod services;
mod serving;
mod storage;

use std::sync::Arc;

use bifrust_api::Readiness;
use bifrust_plugin_api::SettingsSource;
use bifrust_providers::ConfigSettings;
use rustix::process::{Resource, getrlimit, setrlimit};

pub(crate) use self::configs::storage_config;
use crate::builder::{Builder, Callbacks, Providers};
use crate::run_mark::RunMark;
use crate::settings::ProvidedSettings;
use crate::{Config, Ended, RunningNode, StartError, memory_guard, waiting};

/// Starts a node; returns when it serves clients. The first nodes of a cluster wait for each other before that.
pub fn start(config: Config) -> Result<RunningNode, StartError> {
    Builder::new(config).start()
}

pub(crate) fn launch(
    config: Config,
    providers: Providers,
    callbacks: Callbacks,
) -> Result<RunningNode, StartError> {
    crate::check_addresses(&config)?;
    raise_fd_limit();
    let settings = Arc::new(ConfigSettings::default());
    settings.replace(bifrust_config::internal::settings(&config));
    let mut node = RunningNode::new(settings.clone(), config.limits.stop_seconds);
    node.when_ended(callbacks.when_ended);
    node.when_ended
        .call_before_restart(callbacks.before_restart);
    let (health, when_ended) = (node.health.clone(), node.when_ended.clone());
    let supervisor = node.supervisor.clone();
    supervisor.on_failure(move |_| health.set(Readiness::Stopping));
    supervisor.on_failure(callbacks.when_failed);
    supervisor.on_failure(|failure| tracing::error!("this node has failed: {failure}"));
    supervisor.on_failure(move |_| when_ended.tell(Ended::Failed));
    let opened = supervisor.run(|| {
        let opened = open(&mut node, config, settings, providers);
        // Other errors are usually consequences of a failure.
        waiting::check().and(opened)
    });
    if let Err(error) = opened {
        // The node leaves its cluster because of the error, which the caller gets.
        node.when_ended(|_| {});
        return Err(error);
    }
    Ok(node)
}

/// Opens the parts of a node, the ports for clients last.
fn open(
    node: &mut RunningNode,
    config: Config,
    settings: Arc<ConfigSettings>,
    mut providers: Providers,
) -> Result<(), StartError> {
    let front = front::open(node, &config, &mut providers)?;
    let mut storage = storage::open(node, &config, &front, providers.accepts_data_loss)?;

    let provided =
        (providers.settings.take()).map(|it| ProvidedSettings::new(it, settings.clone()));
    let settings: Arc<dyn SettingsSource> = match &provided {
        Some(provided) => provided.clone(),
        None => settings,
    };
    let (registry, removed_users) =
        services::open_registry(node, &config, &front, &storage, settings)?;
    let allocator = providers.allocator;
    let services = services::open(node, &config, &front, &storage, registry.clone(), providers)?;
    let connected = services::connect(node, &config, &front, &storage, services)?;
    node.backup_slot
        .set_memory(connected.services.memory.clone());
    node.memory_guard = memory_guard::start(
        &config,
        allocator,
        &connected.services,
        &connected.mailboxes,
    )
    .map_err(StartError::service("memory guard"))?;

    let tasks = background::start(
        node,
        &config,
        &front,
        &mut storage,
        &connected,
        removed_users,
    )?;
    if let Some(provided) = provided {
        tasks.spawn("settings", provided.follow(registry));
    }
    let (mailboxes, health) = (connected.mailboxes.clone(), node.health.clone());
    let (serves, served) = tokio::sync::oneshot::channel::<()>();
    tasks.spawn("liveness", async move {
        // Nothing answers before the shards have started.
        let _ = served.await;
        crate::liveness::watch_shards(mailboxes, health).await;
    });
    node.registry_tasks = Some(tasks);

    // Not earlier, because a signal may end a node that still waits for its cluster without a stop.
    node.run_mark = RunMark::create(&config.data);
    serving::start(node, config, front, storage, connected)?;
    drop(serves);
    node.health.set(Readiness::Ready);
    Ok(())
}

pub(crate) fn keyspaces() -> Vec<bifrust_storage::Keyspace> {
    [bifrust_kv::keyspaces(), &service_keyspaces()[..]].concat()
}

/// The keyspaces whose rows a backup contains.
pub(crate) fn service_keyspaces() -> Vec<bifrust_storage::Keyspace> {
    [
        bifrust_registry::keyspaces(),
        bifrust_dist::keyspaces(),
        bifrust_retain::keyspaces(),
        bifrust_inbox::keyspaces(),
    ]
    .concat()
}

/// Raises the soft limit of open files to the hard limit, because each connection needs a file
/// descriptor.
fn raise_fd_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    let highest = bifrust_os::open_files_max();
    if limit.current == highest {
        return;
    }
    let before = limit.current;
    limit.current = highest;
    match setrlimit(Resource::Nofile, limit) {
        Ok(()) => tracing::debug!(?before, now = ?highest, "limit of open files raised"),
        Err(error) => tracing::warn!(%error, ?before, "could not raise the limit of open files"),
    }
}
