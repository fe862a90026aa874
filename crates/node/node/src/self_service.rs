//! Sets up what the objects of tenants need on a node.

use std::sync::Arc;

use bifrust_config::internal;
use bifrust_egress::Egress;
use bifrust_objects::{Keyring, Objects, Opener};
use bifrust_plugin_api::Meters;
use bifrust_providers::{Surroundings, TenantShare};

use crate::auth::mistake;
use crate::sharing::Runtime;
use crate::{Config, RunningNode, StartError};

/// The name of all methods of tenants in metrics and threads.
const NAME: &str = "(tenants)";

/// The objects are empty until they follow the registry.
pub(crate) fn open(
    node: &mut RunningNode,
    config: &Config,
    meters: &dyn Meters,
) -> Result<Arc<Objects>, StartError> {
    let Some(own) = internal::self_service(config) else {
        return Ok(Objects::new(None));
    };
    let runtime = Runtime::start("egress").map_err(StartError::service("egress"))?;
    let egress = Egress::new(&own.egress, node.egress.insert(runtime).handle.clone());
    let share = TenantShare::new(
        config.auth.threads,
        Surroundings {
            name: NAME,
            weights: &node.weights,
            meters,
        },
    );
    let opener = share.and_then(|share| Opener::new(own, egress, share));
    Ok(Objects::new(Some(opener.map_err(mistake)?)))
}

/// The keys that encrypt the secrets of tenants.
pub(crate) fn keyring(config: &Config) -> Result<Keyring, String> {
    Keyring::read(internal::self_service(config).and_then(|it| it.key_file.as_deref()))
}
