//! Opens the HTTP port, and connects it to the node's backups.

use std::sync::Arc;

use bifrust_api::{BrokerSlot, Health, MeterRegistry, Oidc};
use bifrust_mqtt::ListenerKind;
use bifrust_plugin_api::Events;
use bifrust_providers::UserFile;

use super::configs::size;
use crate::auth::oidc_mistake;
use crate::certificates::Certificates;
use crate::cluster::version;
use crate::config::Config;
use crate::error::StartError;
use crate::running::RunningNode;

pub(super) fn open(
    config: &Config,
    meters: &Arc<MeterRegistry>,
    events: &Events,
    node: &RunningNode,
    broker: &BrokerSlot,
    certificates: &mut Certificates,
) -> Result<Option<bifrust_api::Server>, StartError> {
    let Some(address) = config.api else {
        return Ok(None);
    };
    // WebSocket listeners negotiate HTTP/1.1, as this port must.
    let tls =
        (config.api_tls.as_ref()).map(|files| certificates.open(ListenerKind::Wss, files, false));
    let oidc = (config.oidc.clone()).map(|oidc| Oidc::start(oidc, &**meters));
    let server = bifrust_api::Server::start(bifrust_api::Config {
        address,
        tenant_address: config.api_tenant_address,
        localhost: config.localhost.clone(),
        access: config.api_access.clone(),
        oidc: oidc.transpose().map_err(oidc_mistake)?,
        memory_limit: size(config.memory.limit),
        tls: tls.transpose()?,
        broker: broker.clone(),
        meters: meters.clone(),
        events: events.clone(),
        health: Health::clone(&node.health),
        cluster: node.cluster_slot.clone(),
        backup: node.backup_slot.clone(),
        intake: node.intake_slot.clone(),
        before_scrape: node.gauges(&**meters, config.data.clone()),
    })?;
    Ok(Some(server))
}

pub(super) fn serve_backups(node: &RunningNode, config: Config, ranges: bifrust_kv::Node) {
    let users_file = UserFile::new(&config.auth.file);
    let passwords = node.passwords();
    let cluster = node.part().map(|part| part.cluster().clone());
    node.backup_slot.set(move || {
        let users = users_file.text()?;
        let in_force = passwords.as_ref().map_or(0, |it| it.user_count());
        if users.is_none() && in_force > 0 {
            let path = config.auth.file.display();
            let why = format!(
                "{path} has no users, but this node still accepts {in_force} users that it read \
                 earlier; restore the file first"
            );
            return Err(why.into());
        }
        let mut backup = ranges.back_up(env!("CARGO_PKG_VERSION"), users)?;
        if let Some(cluster) = &cluster {
            backup.raise_version(version::highest_in_use(cluster));
        }
        Ok(backup)
    });
}
