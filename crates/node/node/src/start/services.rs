//! The third step of a start: opens the services, and connects them with each other and with other nodes.

use std::sync::Arc;
use std::time::Duration;

use bifrust_api::Nodes;
use bifrust_dist::Dist;
use bifrust_inbox::Inbox;
use bifrust_mqtt::{Diagnosis, Drain, LiveSessions, Mailboxes, MemoryPressure, Services};
use bifrust_plugin_api::SettingsSource;
use bifrust_registry::{AlwaysHeld, Registry};
use bifrust_retain::Retain;
use bifrust_session_dict::Dict;
use bifrust_usage::{Ledger, Usage};

use super::configs::{dist_config, inbox_config, registry_config, size};
use super::front::Front;
use super::storage::Storage;
use crate::bridge::Bridge;
use crate::builder::Providers;
use crate::management::Management;
use crate::metering::Metering;
use crate::registry::{self, RemovedUsers};
use crate::sharing::{self, Sharing};
use crate::timing::Timing;
use crate::{Config, RunningNode, StartError};

/// The services once they can deliver messages.
pub(super) struct Connected {
    pub(super) services: Services,
    pub(super) mailboxes: Arc<Mailboxes>,
    pub(super) nodes: Nodes,
    pub(super) ledger: Ledger,
    /// `None` without a cluster.
    pub(super) others: Option<Arc<Sharing>>,
}

pub(super) fn open_registry(
    node: &RunningNode,
    config: &Config,
    front: &Front,
    storage: &Storage,
    settings: Arc<dyn SettingsSource>,
) -> Result<(Registry, RemovedUsers), StartError> {
    let Storage { store, ranges, .. } = storage;
    let registry = Registry::open_with(ranges, settings, &registry_config(config))
        .map_err(StartError::service("registry"))?;
    registry.set_cluster_version(store.format().version.unwrap_or(bifrust_versions::OLDEST));
    node.set_registry(registry.clone());
    let removed_users = registry::watch(
        &registry,
        front.objects.clone(),
        node.passwords(),
        ranges.clone(),
        storage.this.id,
    );
    Ok((registry, removed_users))
}

/// Opens the other services. They know no other node before [`connect`].
pub(super) fn open(
    node: &RunningNode,
    config: &Config,
    front: &Front,
    storage: &Storage,
    registry: Registry,
    providers: Providers,
) -> Result<Services, StartError> {
    let (ranges, this, clock) = (&storage.ranges, storage.this, storage.clock.clone());
    let (meters, events) = (front.meters.clone(), front.events.clone());
    let dist = Dist::open_with(ranges, this, &dist_config(config), &*meters)
        .map_err(StartError::service("dist"))?;
    node.set_dist(dist.clone());
    let usage = Usage::new(registry.clone(), &*meters);
    let retain = Retain::open(
        ranges,
        registry.clone(),
        usage.clone(),
        providers.quotas.clone(),
        &*meters,
    )
    .map_err(StartError::service("retain"))?;
    // In a cluster, a stored stamp that is far ahead is from a wrong clock.
    if node.part().is_none() {
        clock.resume_after(retain.latest_stamp().max(dist.latest_stamp()));
    }
    let inbox = Inbox::open(
        ranges,
        dist.clone(),
        registry.clone(),
        usage.clone(),
        events.clone(),
        &*meters,
        inbox_config(config),
    )
    .map_err(StartError::service("inbox"))?;
    node.set_inbox(inbox.clone());
    let diagnosis = Diagnosis::new(registry.clone(), clock.clone());
    inbox.observe_losses(diagnosis.loss_observer());
    let observer = diagnosis.clone();
    dist.observe_groups_left_out(move |it, groups| observer.record_groups_left_out(it, groups));
    Ok(Services {
        auth: front.auth.clone(),
        acls: node.passwords().map(crate::acls::of_users),
        bans: Some(front.revocations.beside(front.objects.bans())),
        join_rules: front.objects.join_rules(),
        user_connections: Default::default(),
        balancer: providers.balancer,
        quotas: providers.quotas,
        usage,
        registry,
        dict: Dict::new(),
        dist,
        inbox,
        retain,
        clock,
        events,
        exports: front.exports.clone(),
        diagnosis,
        memory: MemoryPressure::new(&*meters),
        meters,
        node: this,
        others: None,
        lease: Arc::new(AlwaysHeld),
        drain: Drain::default(),
        sys_tenant: config.sys.as_ref().map(|sys| sys.tenant.clone()),
    })
}

pub(super) fn connect(
    node: &mut RunningNode,
    config: &Config,
    front: &Front,
    storage: &Storage,
    mut services: Services,
) -> Result<Connected, StartError> {
    let mailboxes = Mailboxes::within(config.limits.shards, size(config.memory.mailbox));
    let others = connect_other_nodes(node, storage, &services, &mailboxes);
    if let Some(others) = &others {
        services.others = Some(others.clone());
        services.lease = others.reach();
    }
    let part = node.part();
    let management =
        Management::start(storage.this.id, part).map_err(StartError::service("management"))?;
    let nodes = management.nodes.clone();
    bifrust_api::serve_survey(
        &nodes,
        node.health.clone(),
        mailboxes.clone(),
        storage.ranges.clone(),
        front.meters.clone(),
        &services,
    );
    node.management = Some(management);
    if others.is_some() {
        bifrust_api::share_user_connections(&nodes, &services.user_connections);
    }
    let metering = Metering::start(&services, &nodes, &front.objects, config)?;
    let ledger = node.metering.insert(metering).ledger.clone();
    let connected = Connected {
        services,
        mailboxes,
        nodes,
        ledger,
        others,
    };
    bind_callbacks(node, config, &connected);
    let (services, mailboxes) = (&connected.services, &connected.mailboxes);
    node.start_sinks(config, services, mailboxes, &front.meters, &front.broker)?;
    Ok(connected)
}

fn connect_other_nodes(
    node: &RunningNode,
    storage: &Storage,
    services: &Services,
    mailboxes: &Arc<Mailboxes>,
) -> Option<Arc<Sharing>> {
    let (part, runtime) = (node.part()?, node.sharing.as_ref()?);
    let others = Sharing::new(
        storage.this,
        part.cluster().clone(),
        storage.ranges.observed()?,
        &node.health,
        Timing::of_process(),
    );
    let connected = sharing::Services {
        mailboxes: mailboxes.clone(),
        registry: services.registry.clone(),
        dist: services.dist.clone(),
        inbox: services.inbox.clone(),
        dict: services.dict.clone(),
        clock: services.clock.clone(),
        events: services.events.clone(),
        diagnosis: services.diagnosis.clone(),
        when_ended: node.when_ended.clone(),
    };
    let rpc = part.rpc().clone();
    others.connect(connected, rpc, services.meters.clone(), &runtime.handle);
    Some(others)
}

/// Binds the callbacks from lower to higher layers.
fn bind_callbacks(node: &RunningNode, config: &Config, connected: &Connected) {
    let (services, mailboxes) = (&connected.services, &connected.mailboxes);
    let (dict, dist, inbox) = (&services.dict, &services.dist, &services.inbox);
    let durable = Bridge::to(inbox.deliverer());
    let auth_timeout = Duration::from_secs(config.limits.connect_timeout_seconds);
    let wills = Bridge::to(bifrust_mqtt::will_sender(services.clone(), auth_timeout));
    node.set_ways_up(durable.clone(), wills.clone());
    match &connected.others {
        Some(others) => {
            dict.bind(others.clone());
            let live = LiveSessions {
                node: services.node,
                mailboxes: mailboxes.clone(),
                others: others.clone(),
            };
            dist.bind(Arc::new(live), durable);
        }
        None => {
            dict.bind(mailboxes.clone());
            dist.bind(mailboxes.clone(), durable);
        }
    }
    inbox.bind(mailboxes.clone(), wills);
}
