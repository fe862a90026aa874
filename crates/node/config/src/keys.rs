//! All config keys, with their accepted values and descriptions.

use bifrust_model::{SettingTakes, Settings};

use crate::memory;
use crate::takes::{GIB, Takes};

/// Maximum number of seconds that Linux accepts for TCP keep-alive times.
const TCP_SECONDS_MAX: u64 = 32_767;

/// The only key below `tenants` that is not the name of a tenant.
pub(crate) const MUST_EXIST: &str = "tenants.must_exist";

/// A key. In its path, `[]` stands for each entry of a list and `*` for the name of a tenant or a method.
#[derive(Clone, Debug)]
pub(crate) struct Key {
    pub(crate) path: String,
    pub(crate) takes: Takes,
    pub(crate) help: &'static str,
}

/// Options of every listener; those in `[listen]` apply to all listeners.
const LISTENER_OPTIONS: [(&str, Takes, &str); 15] = [
    (
        "cert",
        Takes::Path,
        "PEM file with the certificate and its chain, for tls and wss",
    ),
    ("key", Takes::Path, "PEM of its private key"),
    (
        "client_ca",
        Takes::Path,
        "PEM file with the authorities that sign client certificates",
    ),
    (
        "client_crl",
        Takes::Path,
        "PEM file with revocation lists for client certificates",
    ),
    (
        "client_auth",
        Takes::Word(&["off", "optional", "required"]),
        "whether clients need a certificate; required if client_ca is set",
    ),
    (
        "min_version",
        Takes::Word(&["1.2", "1.3"]),
        "the oldest accepted version of TLS",
    ),
    (
        "auth",
        Takes::AuthMethods,
        "the chain of authentication methods; the first that applies to a client decides",
    ),
    (
        "certificate_tenant",
        Takes::Word(&["common-name", "organization", "organizational-unit"]),
        "the field of a client's certificate that names its tenant",
    ),
    (
        "proxy_protocol",
        Takes::Switch,
        "whether connections begin with a PROXY header",
    ),
    (
        "forwarded_for",
        Takes::Switch,
        "whether X-Forwarded-For states the address of a WebSocket client",
    ),
    (
        "trusted_proxies",
        Takes::Networks,
        "networks of the proxies that may state a client's address",
    ),
    (
        "allowed_origins",
        Takes::Origins,
        "origins of web pages that may connect; all if left out",
    ),
    (
        "subprotocol",
        Takes::Word(&["required", "optional"]),
        "whether a WebSocket request must name its sub-protocol",
    ),
    (
        "advertise",
        Takes::Server,
        "the address that clients of other nodes are sent to; without a port, that of the listener",
    ),
    (
        "max_connections",
        Takes::Number(1..=10_000_000),
        "maximum number of simultaneous connections",
    ),
];

/// All keys.
pub(crate) fn known() -> Vec<Key> {
    use Takes::{
        Address, AddressOrOff, Bytes, Host, Nodes, Number, Path, Roles, Secret, Switch, Tenant,
        Word,
    };
    let own = [
        ("data", Path, "the data folder"),
        ("listen.tcp", AddressOrOff, "MQTT over TCP"),
        ("listen.ws", AddressOrOff, "MQTT over WebSocket"),
        ("listen.tls", AddressOrOff, "MQTT over TLS; off if left out"),
        (
            "listen.wss",
            AddressOrOff,
            "MQTT over WebSocket over TLS; off if left out",
        ),
        (
            "listeners.[].kind",
            Word(&["tcp", "tls", "ws", "wss"]),
            "the protocol of an additional listener",
        ),
        (
            "listeners.[].address",
            Address,
            "the address that it listens on",
        ),
        (
            "listeners.[].tenant",
            Tenant,
            "the tenant of all its clients",
        ),
        (
            "listeners.[].hosts.[].name",
            Host,
            "a host name that clients request (SNI)",
        ),
        (
            "listeners.[].hosts.[].cert",
            Path,
            "PEM file with the certificate for this host name",
        ),
        (
            "listeners.[].hosts.[].key",
            Path,
            "the private key of that certificate",
        ),
        (
            "listeners.[].hosts.[].tenant",
            Tenant,
            "the tenant of its clients",
        ),
        (
            "api.address",
            AddressOrOff,
            "the HTTP port: management API, health and metrics",
        ),
        (
            "api.cert",
            Path,
            "PEM file with a certificate and its chain; the port then speaks only HTTPS",
        ),
        (
            "api.key",
            Path,
            "PEM file with the private key of that certificate",
        ),
        (
            "api.hosts",
            Takes::Hosts,
            "host names under which the management API answers, besides addresses and localhost",
        ),
        (
            "api.requests_per_second",
            Number(1..=1_000_000),
            "maximum rate of one API key on this node; the keys of a tenant share it",
        ),
        (
            "api.audit_file",
            Path,
            "file that gets a JSON line for each change and each denied request",
        ),
        (
            "api.legacy_routes",
            Switch,
            "whether /cluster, /backup and /restore answer programs on this machine without a key, as in 0.1.0; turn it off if anything forwards connections to this port",
        ),
        (
            "cluster.bind",
            AddressOrOff,
            "the address for other nodes of the cluster, on UDP and TCP; off if left out",
        ),
        (
            "cluster.advertise",
            Takes::Node,
            "the address that other nodes use for this one, if it differs; a host name is resolved at the start",
        ),
        (
            "cluster.key",
            Secret,
            "the secret that all nodes of the cluster share",
        ),
        (
            "cluster.key_file",
            Path,
            "a file that holds the cluster key",
        ),
        (
            "cluster.second_key",
            Secret,
            "another secret that this node accepts from other nodes, while the cluster key is being changed",
        ),
        (
            "cluster.second_key_file",
            Path,
            "a file that holds the second key",
        ),
        (
            "cluster.seeds",
            Nodes,
            "addresses of other nodes; a name may stand for many nodes",
        ),
        (
            "cluster.expect",
            Number(1..=bifrust_cluster::EXPECT_MAX as u64),
            "number of new nodes that form a cluster together; if left out, this node only joins \
             existing clusters",
        ),
        (
            "cluster.roles",
            Roles,
            "what this node does: \"mqtt\" serves clients, \"store\" stores data; both if left out. Instead of \"store\", \
             \"sessions\", \"retained\" and \"routes\" store only this data",
        ),
        (
            "cluster.zone",
            Takes::Zone,
            "the data centre or rack with which this node may fail; the copies of the data are spread over the zones",
        ),
        (
            "cluster.probe_ms",
            Number(100..=10_000),
            "milliseconds between two probes of other nodes; must be the same on all nodes",
        ),
        (
            "cluster.suspicion_ms",
            Number(300..=60_000),
            "milliseconds until a silent node counts as failed; must be the same on all nodes",
        ),
        (
            "cluster.announce_seconds",
            Number(3..=600),
            "seconds between two attempts to reach failed nodes; must be the same on all nodes",
        ),
        (
            "cluster.tls",
            Word(&["beyond-loopback", "always", "off"]),
            "which links between nodes are encrypted, the same on all nodes",
        ),
        (
            "cluster.tls_cert",
            Path,
            "PEM file with this node's certificate for links between nodes; if left out, one is \
             made at each start",
        ),
        ("cluster.tls_key", Path, "PEM of its private key"),
        (
            "cluster.tls_ca",
            Path,
            "PEM file with the authorities that sign certificates of this cluster's nodes only",
        ),
        (
            "cluster.tls_name",
            Host,
            "the name that the certificates of all nodes are issued for",
        ),
        (
            "log.format",
            Word(&["text", "json"]),
            "the format of log lines",
        ),
        (
            "log.level",
            Word(&["error", "warn", "info", "debug", "trace"]),
            "the least severe level that is logged",
        ),
        (
            "log.connections",
            Switch,
            "whether each event of a connection is logged",
        ),
        (
            "sys.tenant",
            Tenant,
            "the only tenant that sees $SYS/broker/, the metrics of the whole node; none if left out",
        ),
        (
            "sys.interval_seconds",
            Number(1..=3600),
            "seconds between two publications of $SYS/broker/",
        ),
        ("auth.file", Path, "the users file"),
        (
            "auth.threads",
            Number(1..=256),
            "threads that hash passwords",
        ),
        (
            "auth.queue",
            Number(1..=1_000_000),
            "maximum number of queued password checks",
        ),
        (
            "limits.shards",
            Number(1..=64),
            "connection shards, and the most threads that serve them; one per core if left out",
        ),
        (
            "limits.max_connections",
            Number(1..=10_000_000),
            "maximum number of connections of one listener",
        ),
        (
            "limits.max_tenants",
            Number(1..=10_000_000),
            "maximum number of tenants",
        ),
        (
            "limits.connect_timeout_seconds",
            Number(1..=300),
            "seconds from connection to complete CONNECT",
        ),
        (
            "limits.publish_timeout_seconds",
            Number(1..=300),
            "seconds until an unanswered publish closes its connection",
        ),
        (
            "limits.tcp_keep_alive_seconds",
            Number(0..=TCP_SECONDS_MAX),
            "seconds of silence before TCP probes a client; 0 turns probes off",
        ),
        (
            "limits.tcp_keep_alive_interval_seconds",
            Number(1..=TCP_SECONDS_MAX),
            "seconds between two such probes",
        ),
        (
            "limits.tcp_keep_alive_probes",
            Number(1..=127),
            "number of unanswered probes after which the connection is closed",
        ),
        (
            "limits.stop_seconds",
            Number(1..=600),
            "maximum seconds for a graceful stop",
        ),
        (
            "limits.memory_limit",
            Bytes(memory::LIMIT_MIN..=1024 * GIB),
            "memory for caches, memtables and queues together, without connections",
        ),
        (
            "storage.cache_bytes",
            Bytes(1 << 20..=256 * GIB),
            "cache of cold rows; its share of limits.memory_limit if left out",
        ),
        (
            "storage.memtable_bytes",
            Bytes(1 << 20..=GIB),
            "recent rows in memory, per keyspace, within the share of limits.memory_limit",
        ),
        (
            "storage.journal_bytes",
            Bytes(64 << 20..=64 * GIB),
            "maximum size of journals on disk before they are flushed; a start after a crash reads them again",
        ),
        (
            "storage.free_bytes_min",
            Bytes(0..=1 << 50),
            "free disk space below which writes stop; if left out, 5 % of the disk, at least 128 \
             and at most 512 MiB",
        ),
    ];
    let mut keys: Vec<Key> = own
        .into_iter()
        .map(|(path, takes, help)| Key {
            path: path.to_owned(),
            takes,
            help,
        })
        .collect();
    keys.extend(crate::chains::method_keys());
    for prefix in ["listen", "listeners.[]"] {
        let options = LISTENER_OPTIONS.iter();
        // For all listeners together, this is `limits.max_connections`.
        let options = options.filter(|(name, ..)| prefix != "listen" || *name != "max_connections");
        keys.extend(options.map(|(name, takes, help)| Key {
            path: format!("{prefix}.{name}"),
            takes: takes.clone(),
            help,
        }));
    }
    keys.extend(crate::export::keys());
    for prefix in ["settings", "tenants.*.settings"] {
        if prefix != "settings" {
            keys.push(Key { path: MUST_EXIST.to_owned(), takes: Switch, help: "whether clients of a tenant that does not exist are refused; otherwise the first one creates it" });
            keys.push(Key {
                path: "tenants.*.auth".to_owned(),
                takes: Takes::AuthMethods,
                help: "the chain of authentication methods for the tenant NAME, in place of those of all listeners",
            });
        }
        keys.extend(Settings::known().into_iter().map(|setting| Key {
            path: format!("{prefix}.{}", setting.name),
            takes: match setting.takes {
                SettingTakes::Switch => Switch,
                SettingTakes::Number(range) => Number(range),
                SettingTakes::Limit(range) => Takes::Limit(range),
                SettingTakes::Word(words) => Word(words),
            },
            help: setting.help.trim().trim_end_matches('.'),
        }));
    }
    keys
}
