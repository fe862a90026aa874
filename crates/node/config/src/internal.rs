//! What `bifrust-node` derives from the config and the machine.
//!
//! That crate re-exports the types of the config, but none of these functions except [`is_temporary`] and
//! [`unproved_logins`].

use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use bifrust_model::TenantName;
use bifrust_providers::SettingLayers;

pub use crate::advertised_name::{AdvertisedName, is_of_this_machine};
pub use crate::assemble::cluster::placement_of;
pub use crate::assemble::localhost::check_addresses;
use crate::assemble::tenant_proof::Entrance;
pub use crate::profile::profile;
pub use crate::value_kind::auth_method;
use crate::{Config, Export, Problems};

/// Bytes of memory that this process may use, if that is known.
pub fn available_memory() -> Option<u64> {
    crate::memory::available()
}

/// The files that may hold a memory limit of this process's cgroup or of its ancestors.
pub fn cgroup_limit_files() -> Vec<String> {
    crate::memory::cgroup_files(&bifrust_os::kernel_file("/proc/self/cgroup").unwrap_or_default())
}

/// The limit in one of these files. `read` returns the text of a file.
pub fn cgroup_limit(read: &dyn Fn(&str) -> Option<String>, file: &str) -> Option<u64> {
    crate::memory::cgroup_limit(read, file)
}

/// The sections that must be the same on all nodes that have them, each with its values as a text.
pub fn shared_sections(config: &Config) -> &[(&'static str, String)] {
    &config.shared_sections
}

/// The settings of all tenants.
pub fn settings(config: &Config) -> SettingLayers {
    SettingLayers::new(config.settings.clone(), config.tenants.clone())
        .with_safeguards_of(&config.loaded_settings)
}

/// Equal on nodes with the same chains and methods; 0 on a node without listeners.
pub fn chains_fingerprint(config: &Config) -> u64 {
    config.chains.fingerprints[usize::from(config.auth.had_deny_without_rules)]
}

/// The [`chains_fingerprint`] of the same config with `auth.deny_without_rules`, if this one has listeners and lacks that key.
pub fn fingerprint_with_denial(config: &Config) -> Option<u64> {
    let [_, with_key] = config.chains.fingerprints;
    (with_key != 0 && !config.auth.had_deny_without_rules).then_some(with_key)
}

/// The threads that run the queries of one service.
pub fn reader_threads() -> NonZeroUsize {
    let threads = crate::memory::Machine::of_process().reader_threads();
    NonZeroUsize::new(threads as usize).unwrap_or(NonZeroUsize::MIN)
}

/// Whether TCP keep-alive has its defaults, which adapt to each client's keep alive.
pub fn has_default_probes(config: &Config) -> bool {
    !config.has_own_probes && config.tcp_keep_alive == Some(Default::default())
}

/// The event sinks and the OTLP export.
pub fn sinks(config: &Config) -> bifrust_sinks::Config {
    let Export { sinks, otlp } = config.export.clone();
    bifrust_sinks::Config { sinks, otlp }
}

/// Whether the config is only refused because no name server answers at present.
pub fn is_temporary(problems: &Problems) -> bool {
    let mut all = problems.0.iter();
    all.all(|problem| {
        problem
            .message
            .ends_with(crate::assemble::cluster::TEMPORARY)
    })
}

/// The host names of a listener, with their tenants.
pub fn host_tenants(listener: &crate::Listener) -> bifrust_mqtt::HostTenants {
    let hosts = listener.tls.iter().flat_map(|files| &files.hosts);
    let entries = hosts.map(|host| (host.name.clone(), host.tenant.clone()));
    bifrust_mqtt::HostTenants(entries.collect())
}

/// The tenants that credentials of an authenticator enter at this listener without proving them, besides `default` and
/// the listener's own.
pub fn vouched_tenants(
    config: &Config,
    listener: &crate::Listener,
    name: &str,
) -> BTreeSet<TenantName> {
    let entrance = Entrance {
        chains: &config.chains,
        listeners: &Vec::from_iter(&config.listeners),
        listener,
    };
    entrance.vouched_tenants(name)
}

/// The logins that release 0.5.0 admitted to a tenant without proof, each with what keeps them working.
pub fn unproved_logins(config: &Config) -> BTreeSet<String> {
    let listeners = Vec::from_iter(&config.listeners);
    let entrances = listeners.iter().map(|listener| Entrance {
        chains: &config.chains,
        listeners: &listeners,
        listener,
    });
    entrances.flat_map(Entrance::newly_refused).collect()
}

/// The host name in `cluster.advertise`; `None` if the node advertises a fixed address.
pub fn advertised_name(config: &Config) -> Option<AdvertisedName> {
    let cluster = config.cluster.as_ref()?;
    let (name, address) = cluster.advertised_name.clone()?;
    // A program that embeds the broker may have replaced the address. A node that listens on only this address could
    // not serve another one.
    (cluster.advertise == address && cluster.bind.ip() != address.ip()).then_some(name)
}
