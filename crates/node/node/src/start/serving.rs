//! The last step of a start: opens the ports for clients, and gives the services to the management API.

use std::sync::Arc;
use std::time::Duration;

use bifrust_api::{BackupSchedule, Broker, Handles};
use bifrust_config::internal;
use bifrust_mqtt::{Listener, Services, SysConfig, SysTopics};

use super::configs::{mqtt_config, offers};
use super::front::Front;
use super::services::Connected;
use super::storage::Storage;
use super::{api, logins};
use crate::auth::tester;
use crate::cluster::version;
use crate::sharing::Drainer;
use crate::{Config, RunningNode, StartError, tenant};

pub(super) fn start(
    node: &mut RunningNode,
    config: Config,
    front: Front,
    storage: Storage,
    connected: Connected,
) -> Result<(), StartError> {
    let (services, mailboxes, nodes) = (connected.services, connected.mailboxes, connected.nodes);
    let (listeners, ranges) = (front.listeners, storage.ranges);
    node.sys = start_sys_topics(&config, &services)?;
    if let Some(others) = &connected.others {
        others.reach().expect_shards();
    }
    let server = bifrust_mqtt::start(
        mqtt_config(&config, listeners.clone()),
        services.clone(),
        mailboxes.clone(),
    )?;
    bifrust_api::serve_client_requests(&nodes, &services, &mailboxes);
    bifrust_api::serve_diagnosis(&nodes, &services, &mailboxes);
    bifrust_api::serve_drains(&nodes, &node.cluster_slot);
    let bound = listeners.into_iter().zip(server.addresses());
    let bound = bound.map(|(listener, bound)| Listener {
        address: bound.address,
        ..listener
    });
    let listeners: Vec<_> = bound.collect();
    let running = Broker::from(Handles {
        test_auth: tester(
            listeners.iter().cloned().zip(front.chains).collect(),
            services.clone(),
        ),
        listeners,
        logins: logins::start(&config, &nodes).map_err(StartError::service("console"))?,
        services: services.clone(),
        mailboxes: mailboxes.clone(),
        nodes: nodes.clone(),
        ledger: connected.ledger,
        objects: front.objects,
        passwords: node.passwords(),
        rule_book: ranges.rule_book(),
    });
    if node.part().is_none() {
        crate::waiting::check()?;
        version::raise_alone(&storage.store, &services.registry)
            .map_err(StartError::service("storage"))?;
    }
    bifrust_api::serve_views(&running, &front.broker);
    let mover = bifrust_api::serve_moves(&running, node.health.clone());
    front.broker.set(running);
    if let Some(others) = &connected.others {
        others.offer(&offers(&config, &server));
        let drainer = Drainer {
            sharing: Arc::downgrade(others),
            ranges: ranges.clone(),
            mailboxes,
            clients: services.drain.clone(),
            health: node.health.clone(),
            notice: Default::default(),
        };
        node.cluster_slot.set_drains(drainer, mover);
    }
    node.server = Some(server);

    let section = (internal::shared_sections(&config).iter()).find(|(name, _)| *name == "backup");
    let schedule = config.backup.plan.clone().map(|plan| BackupSchedule {
        plan,
        section: section.map(|(_, text)| text.clone()).unwrap_or_default(),
        cluster: storage.store.cluster_id().to_string(),
        folder: config.data.clone(),
        clock: services.clock.clone(),
        nodes,
        backups: node.backup_slot.clone(),
        slot: node.cluster_slot.clone(),
        meters: front.meters.clone(),
    });
    api::serve_backups(node, config, ranges);
    node.backup_scheduler = (schedule.map(BackupSchedule::start).transpose())
        .map_err(StartError::service("scheduled backups"))?;
    serve_restores(node, services);
    Ok(())
}

fn start_sys_topics(config: &Config, services: &Services) -> Result<Option<SysTopics>, StartError> {
    let sys = config.sys.as_ref().map(|sys| SysConfig {
        tenant: sys.tenant.clone(),
        interval: Duration::from_secs(sys.interval_seconds),
        version: format!("bifrust version {}", env!("CARGO_PKG_VERSION")),
    });
    let started = sys.map(|sys| SysTopics::start(services.clone(), sys));
    started.transpose().map_err(StartError::service("$SYS"))
}

fn serve_restores(node: &RunningNode, services: Services) {
    let intake = Arc::new(tenant::Services {
        registry: services.registry,
        retain: services.retain,
        dict: services.dict,
        inbox: services.inbox,
        clock: services.clock,
        node: services.node,
    });
    (node.intake_slot).set(move |tenant| Ok(Box::new(tenant::Intake::begin(&intake, tenant)?)));
}
