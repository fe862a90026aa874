//! The checked configuration, as the node reads it.

use std::collections::HashMap;
use std::net::{Ipv6Addr, SocketAddr};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use bifrust_cluster::ClusterKey;
use bifrust_kv::Placement;
use bifrust_model::{Settings, TenantName};
use bifrust_mqtt::{CertificateTenant, Habits, Proxies, TcpKeepAlive, WebSocketRules};
use bifrust_plugin_api::AuthMethod;
use bifrust_providers::SettingLayers;
use bifrust_rpc::Encryption;

use crate::advertised_name::AdvertisedName;
use crate::assemble::localhost::Unnamed;
use crate::memory::Memory;
use crate::{BackupConfig, ChainNames, Chains, Export, FirstUser, value_kind};

/// The checked configuration of a node, from [`Sources::load`](crate::Sources::load).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The data folder.
    pub data: PathBuf,
    /// `cluster.name`: the name that operators see; `None` takes the name of the host.
    pub node_name: Option<String>,
    /// Ports for MQTT clients.
    pub listeners: Vec<Listener>,
    /// The addresses at which clients of other nodes reach the listeners, by the address that a listener is bound to.
    pub advertised: HashMap<SocketAddr, Advertised>,
    /// TCP keep-alive probes on all listeners; `None` turns them off.
    pub tcp_keep_alive: Option<TcpKeepAlive>,
    /// Whether any of the keys `limits.tcp_keep_alive_*` is set.
    pub(crate) has_own_probes: bool,
    /// Address of the HTTP port; `None` for no HTTP port.
    pub api: Option<SocketAddr>,
    /// Address of a second HTTP port, only for tenants.
    pub api_tenant_address: Option<SocketAddr>,
    /// The addresses that the config calls `localhost`. A listener or HTTP port with one of them also listens on ::1.
    pub localhost: Vec<SocketAddr>,
    pub(crate) unnamed_listeners: Vec<Unnamed>,
    /// Who may use the management API on the HTTP port.
    pub api_access: bifrust_api::Access,
    /// The certificate of the HTTP port; `None` for plain HTTP.
    pub api_tls: Option<TlsFiles>,
    /// Single sign-on; `None` turns it off.
    pub oidc: Option<bifrust_api::OidcConfig>,
    /// What tenants may set up themselves; `None` turns self-service off.
    pub self_service: Option<bifrust_objects::Config>,
    /// The target and the schedule of backups.
    pub backup: BackupConfig,
    /// The sections that must be the same on all nodes that have them, each with its values as a text.
    pub(crate) shared_sections: Vec<(&'static str, String)>,
    /// Cluster settings; `None` for a node that runs alone.
    pub cluster: Option<Cluster>,
    /// Logging.
    pub log: Log,
    /// `$SYS` topics; `None` turns them off.
    pub sys: Option<Sys>,
    /// Event sinks, and the export of metrics and traces.
    pub export: Export,
    /// Authentication of clients.
    pub auth: Auth,
    /// The user that `BIFRUST_FIRST_USER` names.
    pub first_user: Option<FirstUser>,
    /// Named authentication methods, and the chains of tenants.
    pub chains: Chains,
    /// Limits of the node.
    pub limits: Limits,
    /// Memory for caches, memtables and queues.
    pub memory: Memory,
    /// The storage engine.
    pub storage: Storage,
    /// Settings of tenants without an entry in `tenants`.
    pub settings: Settings,
    /// Settings of individual tenants.
    pub tenants: HashMap<TenantName, Settings>,
    /// The settings as they were loaded. A program that changes the two fields above cannot lift their
    /// [safeguards](Settings::with_safeguards_of).
    pub(crate) loaded_settings: SettingLayers,
    /// Whether clients of a tenant that does not exist are refused. Otherwise the first one creates it.
    pub tenants_must_exist: bool,
    /// Development mode: anonymous clients, loopback only.
    pub is_dev: bool,
    /// `BIFRUST_TEST_NO_FSYNC=1`: nothing is synced, so a power failure loses acknowledged
    /// messages.
    pub is_unsynced_for_tests: bool,
}

impl Config {
    /// Whether a chain has a method that can accept clients without an entry among the users.
    pub fn has_named_methods(&self) -> bool {
        self.self_service.is_some() || self.all_chains().any(ChainNames::has_named_method)
    }

    /// Whether a client of this listener can log in without any credentials.
    pub fn needs_no_password(&self, listener: &Listener) -> bool {
        let of_tenants = (self.chains.tenants.iter())
            .filter(|(tenant, _)| listener.tenant.as_ref().is_none_or(|own| own == *tenant))
            .flat_map(|(_, chain)| &chain.names)
            .filter_map(|name| value_kind::auth_method(name));
        let mut methods = listener.auth.iter().copied().chain(of_tenants);
        self.is_dev || methods.any(|method| method == AuthMethod::Anonymous)
    }

    /// The chains of listeners and tenants, and the chain of `[listen]`.
    pub fn all_chains(&self) -> impl Iterator<Item = &ChainNames> {
        self.chains.all(&self.listeners)
    }
}

/// The transport of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// MQTT over TCP.
    Tcp,
    /// MQTT over TLS.
    Tls,
    /// MQTT over WebSocket.
    Ws,
    /// MQTT over WebSocket over TLS.
    Wss,
}

/// A port for MQTT clients.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Listener {
    /// The transport protocol.
    pub transport: Transport,
    /// The address to listen on; port 0 picks a free port.
    pub address: SocketAddr,
    /// The tenant of all clients of this listener.
    pub tenant: Option<TenantName>,
    /// The field of the client certificate that names the tenant.
    pub certificate_tenant: Option<CertificateTenant>,
    /// Accepted built-in authentication methods; the first that a client attempts decides.
    pub auth: Vec<AuthMethod>,
    /// The whole chain if it has a named method. It then applies instead of `auth`.
    pub chain: Option<ChainNames>,
    /// The habits of other brokers that clients rely on, such as `emqx_prefixes`.
    pub habits: Habits,
    /// Maximum number of simultaneous connections.
    pub max_connections: usize,
    /// Certificate files; always set for TLS and WSS.
    pub tls: Option<TlsFiles>,
    /// Proxies that may connect on behalf of clients.
    pub proxies: Proxies,
    /// Rules for accepted WebSocket requests.
    pub websocket: WebSocketRules,
}

impl Listener {
    /// A listener that accepts passwords, with the default of every other option. TLS and WSS also need [`Self::tls`].
    pub fn new(transport: Transport, address: SocketAddr) -> Self {
        Self {
            transport,
            address,
            tenant: None,
            certificate_tenant: None,
            auth: vec![AuthMethod::Password],
            chain: None,
            habits: Habits::default(),
            max_connections: Self::MAX_CONNECTIONS,
            tls: None,
            proxies: Proxies::default(),
            websocket: WebSocketRules {
                allowed_origins: Vec::new(),
                needs_protocol: true,
            },
        }
    }

    /// Default limit of connections; the limit of open files is usually reached earlier.
    pub(crate) const MAX_CONNECTIONS: usize = 1_000_000;
}

/// An address that clients are sent to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advertised {
    host: String,
    pub(crate) port: Option<u16>,
}

impl Advertised {
    /// Parses `HOST` or `HOST:PORT`; an IPv6 address is in brackets.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if !text.ends_with(']') => {
                let port = port.parse().ok().filter(|port| *port > 0);
                (host, Some(port?))
            }
            _ => (text, None),
        };
        let in_brackets = (host.strip_prefix('[')).and_then(|host| host.strip_suffix(']'));
        let is_valid = in_brackets.map_or_else(
            || value_kind::is_host(host),
            |host| host.parse::<Ipv6Addr>().is_ok(),
        );
        let host = host.to_owned();
        is_valid.then_some(Self { host, port })
    }

    /// The address, with this port if it has none.
    pub fn with_port(&self, port: u16) -> String {
        format!("{}:{}", self.host, self.port.unwrap_or(port))
    }
}

/// A certificate and its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityFiles {
    /// PEM file with the certificate and its intermediate certificates.
    pub cert: PathBuf,
    /// PEM file with the private key.
    pub key: PathBuf,
}

/// A host name that clients ask for (SNI).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostFiles {
    /// The host name in lower case. `*.DOMAIN` stands for all names with one label before the domain.
    pub name: String,
    /// The host's own certificate; `None` uses the listener's.
    pub identity: Option<IdentityFiles>,
    /// The tenant of clients that connect to this host name. With `None`, that of a wildcard is the first label.
    pub tenant: Option<TenantName>,
}

/// How clients' certificates are checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientFiles {
    /// PEM file with the certificate authorities.
    pub authorities: PathBuf,
    /// PEM file with the revocation lists.
    pub revoked: Option<PathBuf>,
    /// Whether a client without a certificate is refused.
    pub is_required: bool,
}

/// The TLS side of a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsFiles {
    /// The certificate for hosts without their own.
    pub default: IdentityFiles,
    /// Host names with their own certificate or tenant.
    pub hosts: Vec<HostFiles>,
    /// How client certificates are checked; `None` requests none.
    pub clients: Option<ClientFiles>,
    /// Whether TLS 1.2 is refused.
    pub is_tls13_only: bool,
}

impl TlsFiles {
    /// One certificate for all host names, without client certificates.
    pub fn new(default: IdentityFiles) -> Self {
        Self {
            default,
            hosts: Vec::new(),
            clients: None,
            is_tls13_only: false,
        }
    }
}

/// Settings of a node that belongs to a cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Cluster {
    /// The secret that all nodes share.
    pub key: ClusterKey,
    /// The address to listen on, for UDP and TCP; port 0 picks a free port.
    pub bind: SocketAddr,
    /// The address that other nodes use; port 0 stands for the bound port.
    pub advertise: SocketAddr,
    /// The host name in `cluster.advertise`, and its address at the start.
    pub(crate) advertised_name: Option<(AdvertisedName, SocketAddr)>,
    /// The node's zone, in lower case.
    pub zone: Option<String>,
    /// Addresses or host names of other nodes, with ports.
    pub seeds: Vec<String>,
    /// Number of empty nodes that form a new cluster; `None`: this node only joins an existing one.
    pub expect: Option<u16>,
    /// Timing of failure detection.
    pub times: ClusterTimes,
    /// Which links are encrypted.
    pub encryption: Encryption,
    /// Certificates for the links; without them, the cluster key alone authenticates nodes.
    pub certificates: Option<ClusterFiles>,
    /// The data that this node should store.
    pub placement: Placement,
}

/// Timing of failure detection; must be the same on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterTimes {
    /// Time between two probes of other nodes.
    pub probe: Duration,
    /// Time that a suspected node has to refute the suspicion; at least three times `probe`.
    pub suspicion: Duration,
    /// Time between two attempts to reach failed nodes.
    pub announce: Duration,
}

/// The certificates of a node's links, all PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterFiles {
    /// The node's certificate and its intermediate certificates.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The authorities that sign the nodes of this cluster, and nothing else.
    pub authorities: PathBuf,
    /// The host name that the certificates of all nodes are issued for.
    pub name: String,
}

/// The form of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Readable text.
    Text,
    /// A JSON object per line.
    Json,
}

/// How the node logs to stderr.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Log {
    /// The form of lines.
    pub format: LogFormat,
    /// The lowest level that is written: error, warn, info, debug or trace.
    pub level: String,
    /// Whether each event of a connection is logged.
    pub has_connections: bool,
}

/// `$SYS/broker/`: the metrics of the whole node, published in one tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sys {
    /// The tenant whose clients may subscribe to them.
    pub tenant: TenantName,
    /// Seconds between two publications.
    pub interval_seconds: u64,
}

/// Authentication of clients.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Auth {
    /// The users file.
    pub file: PathBuf,
    /// Threads that hash passwords.
    pub threads: usize,
    /// Maximum number of queued password checks.
    pub queue_max: usize,
    /// Whether the config has the retired key `auth.deny_without_rules`, with which release 0.5.0 gave no topic to a user
    /// without rules. Only the upgrade needs to know that.
    pub had_deny_without_rules: bool,
}

/// Limits of the node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// Number of connection shards; by default one per core, as far as the memory allows.
    pub shards: usize,
    /// `cluster.replica_threads`: maximum number of threads that run the node's replicas.
    pub replica_threads: NonZeroUsize,
    /// `cluster.link_threads`: number of threads that read the links to other nodes.
    pub link_threads: usize,
    /// Whether the node avoids the waits that save CPU time.
    pub is_low_latency: bool,
    /// Bytes that the whole process may use; `None` takes the limit of its cgroup or machine, and 0 turns the memory
    /// guard off.
    pub memory_ceiling: Option<u64>,
    /// Maximum size of the registry's items; `None` takes the registry's default.
    pub registry_bytes: Option<u64>,
    /// Days for which metering records are kept.
    pub metering_days: u64,
    /// Maximum number of metering records that all nodes together update per second; `None` is no limit.
    pub metering_rows_per_second: Option<u64>,
    /// Maximum number of tenants.
    pub max_tenants: u64,
    /// Maximum seconds from connection to complete CONNECT.
    pub connect_timeout_seconds: u64,
    /// Seconds after which an unanswered publish closes its connection.
    pub publish_timeout_seconds: u64,
    /// Maximum seconds for a graceful stop.
    pub stop_seconds: u64,
}

/// The storage engine.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Storage {
    /// Bytes of the cache of cold rows.
    pub cache_bytes: u64,
    /// Bytes of recent rows in memory, per keyspace.
    pub memtable_bytes: u64,
    /// Bytes of maximum size of journals on disk before they are flushed.
    pub journal_bytes: u64,
    /// Free disk space in bytes below which writes stop; `None` is 5 % of the disk, but at least
    /// 128 and at most 512 MiB.
    pub free_bytes_min: Option<u64>,
    /// The age at which the last backup is overdue; `None` takes the default, and 0 turns the warning off.
    pub backup_overdue_seconds: Option<u64>,
}
