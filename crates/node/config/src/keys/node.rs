//! The keys that a config has once, by their full paths.

use super::row::{Row, keys};
use crate::memory;
use crate::value_kind::GIB;
use crate::value_kind::ValueKind::{
    AddressOrOff, Bytes, Host, Hosts, List, Networks, Node, NodeName, Nodes, Number, Path, Roles,
    Secret, Switch, Tenant, Text, Word, Zone,
};

/// Maximum number of seconds that Linux accepts for TCP keep-alive times.
const TCP_SECONDS_MAX: u64 = 32_767;

keys! {
    /// The data folder and the standard ports.
    DATA_AND_PORTS:
    DATA = "data", Path, "the data folder", default("/var/lib/bifrust for root and in the image, else ~/.local/share/bifrust");
    LISTEN_TCP = "listen.tcp", AddressOrOff,
        "MQTT over TCP; localhost is 127.0.0.1 and ::1, and [::] is all addresses; a node of a cluster must set it";
    LISTEN_WS = "listen.ws", AddressOrOff, "MQTT over WebSocket; a node of a cluster must set it";
    LISTEN_TLS = "listen.tls", AddressOrOff, "MQTT over TLS; off if left out", default("\"off\"");
    LISTEN_WSS = "listen.wss", AddressOrOff, "MQTT over WebSocket over TLS; off if left out", default("\"off\"");
}

keys! {
    /// The sections from `[api]` to `[storage]`.
    SECTIONS:
    API_ADDRESS = "api.address", AddressOrOff, "the HTTP port: management API, health and metrics";
    API_TENANT_ADDRESS = "api.tenant_address", AddressOrOff,
        "a second HTTP port, only for the console and the keys of tenants, without /metrics; off if left out";
    API_CERT = "api.cert", Path, "PEM file with a certificate and its chain; the port then speaks only HTTPS";
    API_KEY = "api.key", Path, "PEM file with the private key of that certificate";
    API_HOSTS = "api.hosts", Hosts,
        "host names under which the management API answers, besides addresses and localhost";
    API_METRICS_TOKEN = "api.metrics_token", Secret,
        "the bearer token for /metrics, which opens nothing else; without one, /metrics answers only if api.address is a loopback address";
    API_METRICS_TOKEN_FILE = "api.metrics_token_file", Path, "a file that holds that token";
    API_PUBLIC_METRICS = "api.public_metrics", Switch,
        "whether everybody who reaches the HTTP port may read /metrics, which names tenants, groups and topic filters";
    API_REQUESTS_PER_SECOND = "api.requests_per_second", Number(1..=1_000_000),
        "maximum rate of one API key on this node; the keys of a tenant share it";
    API_AUDIT_FILE = "api.audit_file", Path, "file that gets a JSON line for each change and each denied request";
    CLUSTER_BIND = "cluster.bind", AddressOrOff,
        "the address for other nodes of the cluster, on UDP and TCP; off if left out";
    CLUSTER_ADVERTISE = "cluster.advertise", Node,
        "the address that other nodes use for this one, if it differs; the node follows a host name whose address changes",
        default("as cluster.bind");
    CLUSTER_KEY = "cluster.key", Secret, "the secret that all nodes of the cluster share";
    CLUSTER_KEY_FILE = "cluster.key_file", Path, "a file that holds the cluster key";
    CLUSTER_SECOND_KEY = "cluster.second_key", Secret,
        "another secret that this node accepts from other nodes, while the cluster key is being changed";
    CLUSTER_SECOND_KEY_FILE = "cluster.second_key_file", Path, "a file that holds the second key";
    CLUSTER_SEEDS = "cluster.seeds", Nodes, "addresses of other nodes; a name may stand for many nodes";
    CLUSTER_EXPECT = "cluster.expect", Number(1..=bifrust_cluster::EXPECT_MAX as u64),
        "number of new nodes that form a cluster together; if left out, this node only joins existing clusters";
    CLUSTER_ROLES = "cluster.roles", Roles,
        "what this node does: \"mqtt\" serves clients, \"store\" stores data; both if left out. Instead of \"store\", \"sessions\", \"retained\" and \"routes\" store only this data; \"routes\" includes tenants and users";
    CLUSTER_NAME = "cluster.name", NodeName,
        "the name of this node in commands, logs and the console; it need not be unique",
        default("the name of the host");
    CLUSTER_ZONE = "cluster.zone", Zone,
        "the data centre or rack with which this node may fail; replicas are spread over the zones";
    CLUSTER_REPLICA_THREADS = "cluster.replica_threads", Number(1..=64),
        "the most threads that run this node's replicas; all but the first work only under load",
        default("one per 2 cores, from 1 to 16");
    CLUSTER_LINK_THREADS = "cluster.link_threads", Number(1..=64),
        "threads that read the links to other nodes",
        default("one per 8 cores, from 1 to 4");
    CLUSTER_PROBE_MS = "cluster.probe_ms", Number(100..=10_000),
        "milliseconds between two probes of other nodes; must be the same on all nodes";
    CLUSTER_SUSPICION_MS = "cluster.suspicion_ms", Number(300..=60_000),
        "milliseconds until a silent node counts as failed; must be the same on all nodes";
    CLUSTER_ANNOUNCE_SECONDS = "cluster.announce_seconds", Number(3..=600),
        "seconds between two attempts to reach failed nodes; must be the same on all nodes";
    CLUSTER_TLS = "cluster.tls", Word(&["beyond-loopback", "always", "off"]),
        "which links between nodes are encrypted, the same on all nodes",
        default("\"beyond-loopback\"");
    CLUSTER_TLS_CERT = "cluster.tls_cert", Path,
        "PEM file with this node's certificate for links between nodes; if left out, one is made at each start";
    CLUSTER_TLS_KEY = "cluster.tls_key", Path, "PEM of its private key";
    CLUSTER_TLS_CA = "cluster.tls_ca", Path,
        "PEM file with the CAs that sign certificates of this cluster's nodes only",
        restricting();
    CLUSTER_TLS_NAME = "cluster.tls_name", Host,
        "the name that the certificates of all nodes are issued for",
        default("\"bifrust\"");
    LOG_FORMAT = "log.format", Word(&["text", "json"]), "the format of log lines";
    LOG_LEVEL = "log.level", Word(&["error", "warn", "info", "debug", "trace"]),
        "the least severe level that is logged";
    LOG_CONNECTIONS = "log.connections", Switch, "whether each event of a connection is logged";
    SYS_TENANT = "sys.tenant", Tenant,
        "the only tenant that sees $SYS/broker/, the metrics of the whole node; none if left out",
        restricting();
    SYS_INTERVAL_SECONDS = "sys.interval_seconds", Number(1..=3600), "seconds between two publications of $SYS/broker/";
    AUTH_FILE = "auth.file", Path,
        "the users file",
        default("users.toml beside the config file, else in the data folder");
    AUTH_THREADS = "auth.threads", Number(1..=256), "threads that hash passwords, with 19 MiB each",
        default("one per core, within a sixteenth of the memory");
    AUTH_QUEUE = "auth.queue", Number(1..=1_000_000), "maximum number of queued password checks";
    LIMITS_SHARDS = "limits.shards", Number(1..=memory::SHARDS_MAX),
        "connection shards, and the most threads that serve them",
        default("one per core, and at most one per 48 MiB of limits.memory_limit");
    LIMITS_LOW_LATENCY = "limits.low_latency", Switch,
        "whether the node spends CPU time to avoid waits: up to 20 ms for messages to many receivers, 1 ms for a sync, 0.2 ms under load, and 250 ms until an acknowledgement is stored; each shard then has a thread of its own";
    LIMITS_MAX_CONNECTIONS = "limits.max_connections", Number(1..=10_000_000),
        "maximum number of connections of one listener";
    LIMITS_MAX_TENANTS = "limits.max_tenants", Number(1..=10_000_000), "maximum number of tenants";
    LIMITS_REGISTRY_BYTES = "limits.registry_bytes", Bytes(4 << 20..=1024 * GIB),
        "maximum size of the users, keys and objects of all tenants, which each node holds in addition to limits.memory_limit",
        default("512 MiB");
    LIMITS_METERING_DAYS = "limits.metering_days", Number(2..=3_660),
        "days for which metering records are kept; the lowest value of all nodes applies";
    LIMITS_METERING_ROWS_PER_SECOND = "limits.metering_rows_per_second", Number(0..=10_000_000),
        "the most metering records that all nodes together update per second; beyond that, tenants take turns, and a crash loses more of their use; 0 is no limit";
    LIMITS_CONNECT_TIMEOUT_SECONDS = "limits.connect_timeout_seconds", Number(1..=300),
        "seconds from connection to complete CONNECT";
    LIMITS_PUBLISH_TIMEOUT_SECONDS = "limits.publish_timeout_seconds", Number(1..=300),
        "seconds without progress of the stores until an unanswered publish closes its connection";
    LIMITS_TCP_KEEP_ALIVE_SECONDS = "limits.tcp_keep_alive_seconds", Number(0..=TCP_SECONDS_MAX),
        "seconds of silence before TCP probes a client; 0 turns probes off";
    LIMITS_TCP_KEEP_ALIVE_INTERVAL_SECONDS = "limits.tcp_keep_alive_interval_seconds", Number(1..=TCP_SECONDS_MAX),
        "seconds between two such probes";
    LIMITS_TCP_KEEP_ALIVE_PROBES = "limits.tcp_keep_alive_probes", Number(1..=127),
        "number of unanswered probes after which the connection is closed";
    LIMITS_STOP_SECONDS = "limits.stop_seconds", Number(1..=600), "maximum seconds for a graceful stop";
    LIMITS_MEMORY_LIMIT = "limits.memory_limit", Bytes(memory::LIMIT_MIN..=1024 * GIB),
        "memory for caches, memtables and queues together, without connections",
        default("a quarter of the memory of the machine, the cgroup or limits.memory_ceiling, from 256 MiB to 1 GiB, or to 48 MiB per core; half of a smaller memory than 512 MiB, but at least 128 MiB");
    LIMITS_MEMORY_CEILING = "limits.memory_ceiling", Bytes(0..=1 << 50),
        "memory of the whole process and its sockets, near which the node refuses new work; a lower limit of its cgroup also applies; at least 64 MiB, or 0 to turn the memory guard off",
        default("the limit of the cgroup, or the node's use plus the machine's available memory");
    STORAGE_CACHE_BYTES = "storage.cache_bytes", Bytes(1 << 20..=256 * GIB),
        "cache of cold rows; its share of limits.memory_limit if left out",
        default("an eighth of limits.memory_limit");
    STORAGE_MEMTABLE_BYTES = "storage.memtable_bytes", Bytes(1 << 20..=GIB),
        "recent rows in memory, per keyspace, within the share of limits.memory_limit";
    STORAGE_JOURNAL_BYTES = "storage.journal_bytes", Bytes(64 << 20..=64 * GIB),
        "maximum size of journals on disk before they are flushed; a start after a crash reads them again";
    STORAGE_FREE_BYTES_MIN = "storage.free_bytes_min", Bytes(0..=1 << 50),
        "free disk space below which writes stop; if left out, 5 % of the disk, at least 128 and at most 512 MiB";
    STORAGE_BACKUP_OVERDUE_SECONDS = "storage.backup_overdue_seconds", Number(0..=366 * 86_400),
        "age of the last backup at which the health warns, also if there is no backup; 0 turns the warning off; the lowest value of all nodes applies",
        default("6 hours after the time of backup.schedule; without one, 8 days once there is a backup");
}

keys! {
    /// Scheduled backups, and how S3 is reached.
    BACKUP:
    BACKUP_SCHEDULE = "backup.schedule", Text("a cron expression, or \"off\""), "when the cluster makes a backup, in UTC";
    BACKUP_TARGET = "backup.target", Text("\"s3://BUCKET/PREFIX\" or a path"), "the folder for these backups; all nodes must share it";
    BACKUP_RECIPIENTS = "backup.recipients", List("a list of public keys of age"), "the keys to which they are encrypted";
    BACKUP_KEEP_LAST = "backup.keep_last", Number(1..=1_000_000), "number of the newest backups that are kept",
        default("all, unless backup.keep_days is set");
    BACKUP_KEEP_DAYS = "backup.keep_days", Number(1..=36_600), "days for which backups are kept, besides those of backup.keep_last";
    BACKUP_ENDPOINT = "backup.endpoint", Text("a URL"), "an S3 server other than Amazon's";
    BACKUP_REGION = "backup.region", Text("a name in quotes"), "the region of the bucket", default("AWS_REGION, else us-east-1");
    BACKUP_CREDENTIALS_FILE = "backup.credentials_file", Path, "a file like ~/.aws/credentials, instead of the variables AWS_*";
    BACKUP_CA_FILE = "backup.ca_file", Path, "the authorities for the S3 server, instead of the system's";
    BACKUP_METADATA_SERVICE = "backup.metadata_service", Switch, "whether the cloud's metadata service is asked if there are no other credentials";
    BACKUP_PART_BYTES = "backup.part_bytes", Bytes(5 << 20..=GIB),
        "size of the parts of an upload, of which one is in memory",
        default("1/2500 of the node's data, at least 16 MiB");
    BACKUP_BUCKET_IN_HOST = "backup.bucket_in_host", Switch, "whether requests name the bucket in the host name instead of the path";
    BACKUP_CHECKSUMS = "backup.checksums", Switch, "whether each part has a SHA-256 checksum, which Object Lock needs and some servers refuse";
    BACKUP_SERVER_SIDE_ENCRYPTION = "backup.server_side_encryption", Word(&["AES256", "aws:kms", "aws:kms:dsse"]),
        "the encryption that an upload asks of the server", default("\"aws:kms\" with backup.kms_key, else that of the bucket");
    BACKUP_KMS_KEY = "backup.kms_key", Text("an id, an alias or an ARN in quotes"), "the KMS key for that encryption";
}

keys! {
    /// The only key below `tenants` that is not the name of a tenant.
    TENANTS:
    TENANTS_MUST_EXIST = "tenants.must_exist", Switch,
        "whether clients of a tenant that does not exist are refused; otherwise the first one creates it",
        restricting();
}

keys! {
    /// What tenants may set up alone.
    SELF_SERVICE:
    SELF_SERVICE_ENABLED = "self_service.enabled", Switch,
        "whether tenants can have hosts, CAs, authenticators and sinks of their own; they apply at each listener without client_ca";
    SELF_SERVICE_KEY_FILE = "self_service.key_file", Path,
        "a file with the keys that encrypt the private keys and secrets of tenants, one per line and the same on all nodes; the first one encrypts";
    SELF_SERVICE_ALLOWED_NETWORKS = "self_service.allowed_networks", Networks,
        "networks that the URLs of all tenants may lead to, although they are not public";
    SELF_SERVICE_ALLOW_INSECURE = "self_service.allow_insecure", Switch,
        "whether the authenticators of tenants may reach servers on other machines without TLS";
    SELF_SERVICE_SHARED_CA_FILE = "self_service.shared_ca_file", Path,
        "PEM file with the CAs that several tenants may register; each device of such a CA can enter all of these tenants";
    SELF_SERVICE_NAME_SERVERS = "self_service.name_servers", List("a list of addresses, with or without a port"),
        "the name servers for the URLs of tenants; those of the system if left out";
    SELF_SERVICE_WEBHOOK_ORIGIN = "self_service.webhook_origin", Host,
        "the host name of this service; if it is set, a tenant's webhook gets events only after its receiver has confirmed its URL for this name";
    SELF_SERVICE_MAX_REQUESTS = "self_service.max_requests", Number(2..=1_000_000),
        "maximum number of simultaneous requests of all tenants' authenticators, and separately of their webhooks; half is reserved for the first request of each tenant",
        default("4096");
}
