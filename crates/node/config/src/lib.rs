//! A node's configuration, merged from built-in defaults < config file < environment < flags.
//!
//! ```text
//! file         -> document::read    \
//! BIFRUST__*   -> environment::read  > Values by key, each with its origin -> assemble -> Config
//! flags        -> Flags             /
//! ```
//!
//! Every layer is checked against one list of known keys (`keys`). All mistakes are reported
//! together, each with its place, its key and the correct form.
//!
//! Programs that embed the broker use these items through `bifrust_node::config` and `bifrust_node::memory`.

mod advertised_name;
mod assemble;
mod document;
mod documented;
mod effective;
mod environment;
mod first_user;
pub mod internal;
mod keys;
pub mod memory;
mod profile;
mod retired;
mod sources;
mod types;
mod value_kind;
mod values;

#[cfg(test)]
mod tests;

use bifrust_text::{problem, suggest};

pub use assemble::backup::BackupConfig;
pub use assemble::chains::{ChainNames, Chains, MethodConfig};
pub use assemble::export::Export;
pub use documented::{Documented, documented};
pub use effective::Effective;
pub use first_user::FirstUser;
pub use problem::{Place, Problem, Problems};
pub use retired::RETIRED_FLAGS;
pub use sources::{DEFAULT_FILE, Flags, Loaded, Sources};
pub use types::{
    Advertised, Auth, ClientFiles, Cluster, ClusterFiles, ClusterTimes, Config, HostFiles,
    IdentityFiles, Limits, Listener, Log, LogFormat, Storage, Sys, TlsFiles, Transport,
};
