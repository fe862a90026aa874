//! Whether a node may use the default addresses, which serve only its own machine.

use bifrust_storage::Manifest;

use crate::config::{Config, Problems};

/// The first cluster version whose programs listen on loopback by default.
const LOOPBACK_BY_DEFAULT: u16 = 8;

/// Fails if the config leaves out the address of a listener, although the node is in a cluster or has the data folder
/// of release 0.5.0 or earlier. The folder may be in use.
pub fn check_addresses(config: &Config) -> Result<(), Problems> {
    bifrust_config::internal::check_addresses(config, has_old_data(config))
}

/// Whether the data folder is from release 0.5.0 or earlier, or from a cluster whose upgrade has not ended.
pub fn has_old_data(config: &Config) -> bool {
    Manifest::version_of(&config.data).is_some_and(|version| version < LOOPBACK_BY_DEFAULT)
}
