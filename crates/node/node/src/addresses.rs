//! Whether a node may use the default addresses, which serve only its own machine.

use bifrust_storage::Manifest;

use crate::config::{Config, Problems};

/// The first cluster version whose programs listen on loopback by default.
const LOOPBACK_BY_DEFAULT: u16 = 8;

/// Fails if the config leaves out the address of a listener, although the node is in a cluster or has the data folder
/// of release 0.5.0 or earlier. The folder may be in use.
pub fn check_addresses(config: &Config) -> Result<(), Problems> {
    let version = Manifest::version_of(&config.data);
    let has_old_data = version.is_some_and(|version| version < LOOPBACK_BY_DEFAULT);
    bifrust_config::internal::check_addresses(config, has_old_data)
}
