//! A node's configuration, merged from built-in defaults < config file < environment < flags.
//!
//! [`Sources::load`] checks them and returns the [`Config`]. All mistakes are reported together, each with its place,
//! its key and the correct form.

pub use bifrust_api::{Access, MetricsAccess, MetricsToken, OidcConfig};
pub use bifrust_config::internal::{is_temporary, unproved_logins};
pub use bifrust_config::{
    Advertised, Auth, BackupConfig, ChainNames, Chains, ClientFiles, Cluster, ClusterFiles,
    ClusterTimes, Config, DEFAULT_FILE, Documented, Effective, Export, FirstUser, Flags, HostFiles,
    IdentityFiles, Limits, Listener, Loaded, Log, LogFormat, MethodConfig, Place, Problem,
    Problems, RETIRED_FLAGS, Sources, Storage, Sys, TlsFiles, Transport, documented,
};
pub use bifrust_mqtt::{CertificateTenant, Habits, Network, Proxies, TcpKeepAlive, WebSocketRules};
pub use bifrust_plugin_api::AuthMethod;
pub use bifrust_rpc::Encryption;
