//! The fourth step of a start: starts the background tasks, and waits until the node may serve clients.

use std::sync::Arc;

use bifrust_api::{AbsentMembers, FigureSources, HealthWatch, LastHour};
use bifrust_cluster::Cluster;
use bifrust_config::internal;
use bifrust_mqtt::Services;
use bifrust_storage::Store;

use super::front::Front;
use super::services::Connected;
use super::storage::Storage;
use super::{hints, proofs, replication};
use crate::cluster::version::{self, Version};
use crate::conversion::{self, lists::Lists};
use crate::registry::{self, Deletions, RemovedUsers, Rollbacks};
use crate::runtime::Runtime;
use crate::timing::Timing;
use crate::{Config, RunningNode, StartError, damage, memory_guard, sharing};

/// Returns the thread that runs the tasks.
pub(super) fn start(
    node: &RunningNode,
    config: &Config,
    front: &Front,
    storage: &mut Storage,
    connected: &Connected,
    removed_users: RemovedUsers,
) -> Result<Runtime, StartError> {
    let (services, nodes, store) = (&connected.services, &connected.nodes, &storage.store);
    let background = Runtime::start("registry").map_err(StartError::service("registry"))?;
    let cluster = node.part().map(|part| part.cluster());
    start_watches(node, config, front, store, connected, cluster, &background);
    replication::start_checks(node, services, nodes, &storage.ranges, store, &background);
    if let Some(cluster) = cluster {
        wait_for_shared_data(
            node,
            config,
            front,
            storage,
            connected,
            cluster,
            &background,
        )?;
    } else {
        lists(config, services).start(&background, true)?;
    }
    reconcile_rollbacks(node, config, storage, connected, &background)?;
    // Only now, because wills need complete routes. Marks the sessions of the previous run as disconnected, before any
    // client connects.
    services.inbox.start();
    if let (Some(first), Some(passwords)) = (&config.first_user, node.passwords())
        && !config.is_dev
    {
        crate::first_user::add(first, &services.registry, &passwords)
            .map_err(StartError::service("a node with BIFRUST_FIRST_USER"))?;
    }
    hints::log(config, node.passwords().as_deref(), &services.registry);
    let deletions = Deletions {
        registry: services.registry.clone(),
        inbox: services.inbox.clone(),
        retain: services.retain.clone(),
        clock: services.clock.clone(),
        quiet_for: Timing::of_process().quiet_after_deletion,
    };
    background.spawn("deletions", deletions.run());
    let absent_members = AbsentMembers {
        services: services.clone(),
        passwords: node.passwords(),
    };
    background.spawn("absent-members", absent_members.run());
    background.spawn(
        "kept-sessions",
        registry::forget_ended_sessions(services.registry.clone(), services.inbox.clone()),
    );
    background.spawn(
        "old-passwords",
        registry::delete_ended_passwords(services.registry.clone()),
    );
    if let Some(passwords) = node.passwords() {
        let registry = services.registry.clone();
        background.spawn(
            "weak-hashes",
            registry::replace_weak_hashes(registry.clone(), &passwords),
        );
        background.spawn(
            "removed-users",
            removed_users.run(registry, services.inbox.clone(), passwords),
        );
    }
    Ok(background)
}

fn lists(config: &Config, services: &Services) -> Lists {
    Lists::new(
        &services.registry,
        &services.dist,
        config.auth.had_deny_without_rules,
    )
}

/// Starts to collect the figures of the dashboard and the input of the health.
fn start_watches(
    node: &RunningNode,
    config: &Config,
    front: &Front,
    store: &Store,
    connected: &Connected,
    cluster: Option<&Cluster>,
    background: &Runtime,
) {
    let (services, nodes) = (&connected.services, &connected.nodes);
    let last_hour = LastHour::open(
        &config.data,
        front.meters.clone(),
        connected.mailboxes.clone(),
    );
    let last_hour = Arc::new(last_hour);
    node.set_last_hour(last_hour.clone());
    let figures = FigureSources {
        meters: front.meters.clone(),
        last_hour,
        slot: node.cluster_slot.clone(),
        store: store.clone(),
        folder: config.data.clone(),
        memory_total_bytes: internal::available_memory(),
        backups: node.backup_slot.clone(),
    };
    // Before the health, whose first look needs the record of the last backup.
    background.spawn("figures", figures.serve(nodes));
    let (settings, with_chain) = (
        node.settings.clone(),
        Vec::from_iter(config.chains.tenants.keys().cloned()),
    );
    let health_watch = HealthWatch {
        configured_tenants: Box::new(move || {
            [settings.configured_tenants(), with_chain.clone()].concat()
        }),
        slot: node.cluster_slot.clone(),
        health: node.health.clone(),
        nodes: nodes.clone(),
        store: store.clone(),
        has_listeners: !config.listeners.is_empty(),
        expects_others: (config.cluster.as_ref()).is_some_and(|it| it.expect != Some(1)),
        supervisor: node.supervisor.clone(),
        low_on_memory: memory_guard::share_state(services, cluster, background),
        meters: front.meters.clone(),
        objects: front.objects.clone(),
        services: services.clone(),
        backup_overdue_seconds: config.storage.backup_overdue_seconds,
        sections: internal::shared_sections(config).to_vec(),
    };
    background.spawn("health", health_watch.start());
}

fn wait_for_shared_data(
    node: &RunningNode,
    config: &Config,
    front: &Front,
    storage: &mut Storage,
    connected: &Connected,
    cluster: &Cluster,
    background: &Runtime,
) -> Result<(), StartError> {
    let (services, nodes) = (&connected.services, &connected.nodes);
    let (store, ranges) = (&storage.store, &storage.ranges);
    if let Some(files) = storage.set_aside.take() {
        let cluster = cluster.clone();
        let removal = damage::remove_when_replaced(files, storage.this.id, cluster, ranges.clone());
        background.spawn("damaged-files", removal);
    }
    let lost = sharing::take_lost_nodes(&config.data);
    serve_recovery(node, config, connected, ranges, cluster);
    front.broker.set_sharing_nodes(nodes.clone());
    let lists = lists(config, services);
    let raising = Version::new(
        cluster,
        store,
        ranges,
        &services.registry,
        &lists,
        storage.had_ranges,
    );
    let led = replication::start_tasks(node, cluster, services, nodes, ranges, raising, background);
    let expect = config.cluster.as_ref().and_then(|cluster| cluster.expect);
    sharing::wait_for_ranges(cluster, expect, storage.is_creator, led, &node.cluster_slot)?;
    // Only now may sessions expire.
    ranges.settle_time();
    registry::wait_until_read(&services.registry)?;
    if !services.registry.is_converted() && !version::has_ended_conversion(cluster) {
        // A new cluster has no users yet, and its nodes need not agree on a retired key.
        if services.registry.has_had_changes() {
            conversion::check_denial(config, cluster, storage.this.id)?;
        }
        lists.start(background, false)?;
    }
    version::wait_until_known(cluster, store, &services.registry);
    if let Some((links, passwords)) = config.cluster.as_ref().zip(node.passwords()) {
        proofs::exchange(links, nodes, passwords, background);
    }
    if let Some(mark) = storage.fetching.take() {
        let newcomer = sharing::Newcomer {
            mark,
            cluster: cluster.clone(),
            nodes: nodes.clone(),
            ranges: ranges.clone(),
            health: node.health.clone(),
        };
        newcomer.start(&background.handle);
    } else if !lost.is_empty() {
        background.spawn(
            "lost-copies",
            sharing::replace_copies_of(lost, ranges.clone()),
        );
    }
    Ok(())
}

/// Lets this node take part in `bifrust cluster recover`.
fn serve_recovery(
    node: &RunningNode,
    config: &Config,
    connected: &Connected,
    ranges: &bifrust_kv::Node,
    cluster: &Cluster,
) {
    let Some(recovering) = recovering(node, config, connected) else {
        return;
    };
    let (nodes, registry) = (&connected.nodes, connected.services.registry.clone());
    bifrust_api::serve_recovery(nodes, ranges.clone(), registry, cluster.clone(), recovering);
}

/// `None` without a cluster.
fn recovering(
    node: &RunningNode,
    config: &Config,
    connected: &Connected,
) -> Option<sharing::Recovering> {
    Some(sharing::Recovering {
        reach: connected.others.as_ref()?.reach(),
        mailboxes: connected.mailboxes.clone(),
        inbox: connected.services.inbox.clone(),
        when_ended: node.when_ended.clone(),
        folder: config.data.clone(),
    })
}

fn reconcile_rollbacks(
    node: &RunningNode,
    config: &Config,
    storage: &Storage,
    connected: &Connected,
    background: &Runtime,
) -> Result<(), StartError> {
    let (services, cluster) = (&connected.services, node.part().map(|part| part.cluster()));
    let rollbacks = Rollbacks {
        registry: services.registry.clone(),
        inbox: services.inbox.clone(),
        dist: services.dist.clone(),
        retain: services.retain.clone(),
        lease: services.lease.clone(),
    };
    if storage.store.has_accepted_loss() {
        rollbacks.record_loss(&storage.store)?;
        if let Some(cluster) = cluster {
            background.spawn("loss", sharing::withdraw_loss(cluster.clone()));
        }
    }
    // Before the wait, so that this node either sees the loss of another one there, or is asked to halt.
    if let Some(recovering) = recovering(node, config, connected) {
        bifrust_api::serve_accepted_losses(&connected.nodes, storage.ranges.clone(), recovering);
    }
    background.spawn("rollbacks", rollbacks.clone().run(cluster.is_some()));
    let is_announced = || cluster.is_some_and(|it| sharing::is_loss_announced(it, storage.this.id));
    rollbacks.wait_until_reconciled(&node.cluster_slot, is_announced)
}
