//! The parts of the config that only `bifrust-node` reads.
//!
//! That crate re-exports the types of the config, so a public field or method of them would be released. It does not
//! re-export these functions.

use std::collections::{BTreeMap, HashMap};

use bifrust_model::TenantName;

pub use crate::assemble::chains::{ChainNames, MethodConfig};
pub use crate::assemble::cluster::placement_of;
pub use crate::value_kind::auth_method;
use crate::{Config, FirstUser};

/// The named authentication methods, by name.
pub fn named_methods(config: &Config) -> &BTreeMap<String, MethodConfig> {
    &config.chains.methods
}

/// The chains of listeners and tenants, and that of `[listen]`.
pub fn all_chains(config: &Config) -> impl Iterator<Item = &ChainNames> {
    config.chains.all()
}

/// The chain of the listener at this position, if it has a named method.
pub fn listener_chain(config: &Config, index: usize) -> Option<&ChainNames> {
    Some(&config.chains.listeners.get(&index)?.chain)
}

/// The chains of the tenants that have their own.
pub fn tenant_chains(config: &Config) -> &HashMap<TenantName, ChainNames> {
    &config.chains.tenants
}

/// Fails if an embedding program has moved, removed or changed a listener with a chain, which would then guard
/// another port.
pub fn check_listeners(config: &Config) -> Result<(), String> {
    for (index, recorded) in &config.chains.listeners {
        let found = config
            .listeners
            .get(*index)
            .map(|it| (it.transport, it.address));
        if found != Some((recorded.transport, recorded.address)) {
            return Err(format!(
                "{}: this chain belongs to the listener at {}, which is no longer Config::listeners[{index}]; \
                 change that listener in the config text, and add others at the end of the list",
                recorded.chain.origin, recorded.address
            ));
        }
    }
    Ok(())
}

/// Whether the HTTP port answers on the routes of version 0.1.0.
pub fn has_legacy_routes(config: &Config) -> bool {
    !config.chains.refuses_legacy_routes
}

/// The node's zone, in lower case.
pub fn zone(config: &Config) -> Option<&str> {
    config.chains.zone.as_deref()
}

/// The event sinks and the OTLP export.
pub fn sinks(config: &Config) -> &bifrust_sinks::Config {
    &config.export.0
}

/// The tenant, name and password of the first user.
pub fn credentials(user: &FirstUser) -> (&TenantName, &str, &str) {
    (&user.tenant, &user.name, &user.password)
}
