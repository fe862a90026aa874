//! Sets up what the objects of tenants need on a node.

use std::sync::Arc;

use bifrust_egress::Egress;
use bifrust_objects::{Keyring, Objects, Opener};
use bifrust_plugin_api::Meters;
use bifrust_providers::{Surroundings, TenantShare};
use rustix::process::{Resource, getrlimit};

use crate::auth::mistake;
use crate::runtime::Runtime;
use crate::{Config, RunningNode, StartError};

/// The name of all methods of tenants in metrics and threads.
const NAME: &str = "(tenants)";

/// Three sockets for a method and three for a webhook, so that a quarter of the descriptors stays for clients.
const FILES_PER_REQUEST: u64 = 8;

/// The objects are empty until they follow the registry.
pub(crate) fn open(
    node: &mut RunningNode,
    config: &Config,
    meters: &dyn Meters,
) -> Result<Arc<Objects>, StartError> {
    let Some(own) = config.self_service.as_ref() else {
        return Ok(Objects::new(None));
    };
    let (files, mut own) = (getrlimit(Resource::Nofile).current, own.clone());
    if let Some(most) = files
        .and_then(|it| usize::try_from(it / FILES_PER_REQUEST).ok())
        .filter(|it| *it < own.requests_max)
    {
        tracing::warn!(
            "self_service.max_requests is lowered to {most}, because each needs {FILES_PER_REQUEST} in the limit of open files; raise that limit"
        );
        own.requests_max = most;
    }
    let runtime = Runtime::start("egress").map_err(StartError::service("egress"))?;
    let egress = Egress::new(
        &own.egress,
        bifrust_mqtt::first_reserved(files),
        node.egress.insert(runtime).handle.clone(),
    );
    let share = TenantShare::new(
        config.auth.threads,
        Surroundings {
            name: NAME,
            weights: &node.weights,
            meters,
        },
    );
    let opener = share.and_then(|share| Opener::new(&own, egress, share));
    Ok(Objects::new(Some(opener.map_err(mistake)?)))
}

/// The keys that encrypt the secrets of tenants.
pub(crate) fn keyring(config: &Config) -> Result<Keyring, String> {
    Keyring::read(
        config
            .self_service
            .as_ref()
            .and_then(|it| it.key_file.as_deref()),
    )
}
