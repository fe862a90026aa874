//! Estimates the memory, disk and settings that a fleet and an outage of its consumers need.
//!
//! The memory of connections and subscriptions comes from docs/reference/benchmarks.md. The sums use floating point, so no
//! input can overflow them.

use bifrust_model::{SettingRow, SettingTakes, Settings};
use bifrust_node::Config;
use bifrust_text::units::Unit;
use clap::value_parser;

const KIB: f64 = 1024.0;
const MIB: f64 = 1024.0 * KIB;
const GIB: f64 = 1024.0 * MIB;

/// The memory of an idle node.
const PROGRAM_BYTES: f64 = 96.0 * MIB;
const TLS_CONNECTION_BYTES: f64 = 10.3 * KIB;
const PLAIN_CONNECTION_BYTES: f64 = 2.2 * KIB;
/// The kernel's memory for a connection.
const SOCKET_BYTES: f64 = 4.0 * KIB;
const SUBSCRIPTION_BYTES: f64 = 0.9 * KIB;
/// What a route in memory takes besides its client id, which its filter may have too.
const ROUTE_BYTES: f64 = 33.0;
/// Routes get at least this part of the memory limit, however large it is.
const ROUTES_PART: f64 = 0.05;
/// The room for routes that each connection adds.
const CONNECTION_ROUTES_BYTES: f64 = 512.0;
/// The memory of an idle tenant, and of a user or key with short rules. `benches/tenants.py` measures both.
const TENANT_BYTES: f64 = 2.0 * KIB;
const USER_BYTES: f64 = 1.0 * KIB;
/// What such a user counts towards `limits.registry_bytes`, and what reading it adds to a start.
const USER_ROOM_BYTES: f64 = 700.0;
const USER_START_SECONDS: f64 = 8e-6;
/// The part of `limits.registry_bytes` that the keys of tenants may fill.
const TENANT_KEYS_PART: f64 = 0.75;
/// The parts of `limits.memory_limit` that incomplete packets, API requests and Raft logs take in addition to it.
const BUFFERS_PART: f64 = 1.0 / 12.0 + 1.0 / 4.0 + 1.0 / 8.0;

/// The spare part on top of memory and queue limits. It keeps a node below the 85 % at which it refuses clients.
const SPARE_PART: f64 = 0.25;

/// What a queue counts for a message's stamp, flags, expiry and lengths.
const HEADER_BYTES: f64 = 24.0;
/// An allowance for a stored message's key, most of which it shares with its neighbours.
const KEY_BYTES: f64 = 16.0;
/// An allowance for the rows of a session, or of one subscription.
const SESSION_ROW_BYTES: f64 = 256.0;
const WRITES_PER_BYTE: f64 = 7.0;
/// The largest default of `storage.free_bytes_min`.
const FREE_BYTES_MIN: u64 = 512 << 20;

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Sizing")]
pub(super) struct Fleet {
    /// Number of connected devices
    #[arg(long, value_name = "N", requires = "rate")]
    devices: Option<u32>,
    /// Messages per second of all devices together
    #[arg(long, value_name = "N", requires = "devices", value_parser = rate)]
    rate: Option<f64>,
    /// Size of a message's payload and properties
    #[arg(long, value_name = "SIZE", requires = "devices", default_value = "256", value_parser = bytes)]
    payload: u32,
    /// Length of a message's topic
    #[arg(long, value_name = "SIZE", requires = "devices", default_value = "64", value_parser = bytes)]
    topic_length: u32,
    /// Length of a device's client id, which is stored with each of its messages
    #[arg(long, value_name = "SIZE", requires = "devices", default_value = "36", value_parser = bytes)]
    client_id_length: u32,
    /// How long the consumers may be away without losing a message
    #[arg(long, value_name = "DURATION", requires = "devices", default_value = "1h", value_parser = seconds)]
    outage: u32,
    /// Number of persistent sessions that each get all messages; a $share group counts as one
    #[arg(long, value_name = "N", requires = "devices", default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    consumers: u32,
    /// Subscriptions of each device
    #[arg(long, value_name = "N", requires = "devices", default_value_t = 2)]
    subscriptions: u32,
    /// Number of nodes, each of which serves clients and stores data
    #[arg(long, value_name = "N", requires = "devices", default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    nodes: u32,
    /// Number of replicas of the data, if there are enough nodes
    #[arg(long, value_name = "N", requires = "devices", default_value_t = 3, value_parser = value_parser!(u32).range(1..=5))]
    replicas: u32,
    /// Number of tenants
    #[arg(long, value_name = "N", requires = "devices", default_value_t = 0)]
    tenants: u32,
    /// Number of users and API keys of all tenants together
    #[arg(long, value_name = "N", requires = "devices", default_value_t = 0)]
    users: u32,
    /// The devices connect without TLS
    #[arg(long, requires = "devices")]
    no_tls: bool,
}

fn rate(text: &str) -> Result<f64, &'static str> {
    let rate = text.parse().ok().filter(|rate| (0.0..=1e9).contains(rate));
    rate.ok_or("expected a number from 0 to 1000000000, such as 2000 or 0.5")
}

fn bytes(text: &str) -> Result<u32, String> {
    Unit::Bytes.parse_argument(text)
}

/// Needs a unit, because `--outage 48` could mean hours.
fn seconds(text: &str) -> Result<u32, &'static str> {
    let seconds = Unit::Seconds
        .parse(text)
        .ok()
        .and_then(|it| it.try_into().ok());
    seconds.ok_or("expected whole seconds with a unit, such as 90s, 30m, 60h or 3d")
}

impl Fleet {
    /// The text of the estimate; `None` if the flags state no fleet.
    pub(super) fn estimate(&self, config: &Config) -> Option<String> {
        let (devices, rate) = (f64::from(self.devices?), self.rate?);
        let mut parts = vec![
            self.memory(devices, config),
            self.disk(devices, rate, config),
            self.queue(rate, &config.settings),
        ];
        parts.extend(self.routes(devices, config));
        parts.extend(self.has_registry().then(|| self.registry()));
        let parts: Vec<_> = parts.iter().map(|lines| lines.join("\n")).collect();
        Some(parts.join("\n\n"))
    }

    /// Says what it costs that a node has no room for the routes of all devices; `None` if it has even without connections.
    fn routes(&self, devices: f64, config: &Config) -> Option<Vec<String>> {
        let route = ROUTE_BYTES + 2.0 * f64::from(self.client_id_length);
        let all = devices * f64::from(self.subscriptions) * route;
        let connections = devices / f64::from(self.nodes);
        let (room, added) = (
            config.memory.routes() as f64,
            connections * CONNECTION_ROUTES_BYTES,
        );
        (all > room).then(|| {
            let mib = (all / ROUTES_PART / MIB).ceil();
            let (all, connected, room) = (size(all), size(room + added), size(room));
            vec![
                format!("Routes of persistent sessions: {all}. Each node has room for {connected}, or for {room} while the devices are absent."),
                "  A message to a device whose route is not in memory waits for one read. Telemetry needs none.".to_owned(),
                format!("  All routes fit with limits.memory_limit = \"{mib}MiB\"."),
            ]
        })
    }

    fn has_registry(&self) -> bool {
        self.tenants > 0 || self.users > 0
    }

    /// The spare quarter keeps the registry below the 80 % at which the health warns.
    fn registry(&self) -> Vec<String> {
        let with_spare = |amount: f64| (amount * (1.0 + SPARE_PART)).floor() + 1.0;
        let users = f64::from(self.users);
        let mib = with_spare(users * USER_ROOM_BYTES / TENANT_KEYS_PART / MIB).max(4.0);
        let tenants = with_spare(self.tenants.max(1).into());
        let seconds = (users * USER_START_SECONDS).ceil();
        vec![
            "The least limits for the registry, with a quarter to spare:".to_owned(),
            format!("  limits.max_tenants = {tenants}"),
            format!("  limits.registry_bytes = \"{mib}MiB\""),
            format!("Each start reads the users and keys for about {seconds} s"),
        ]
    }

    fn replica_count(&self) -> u32 {
        self.replicas.min(self.nodes)
    }

    /// The nodes that are left after as many failures as the cluster tolerates.
    fn surviving_nodes(&self) -> u32 {
        self.nodes - (self.replica_count() - 1) / 2
    }

    fn message_bytes(&self) -> f64 {
        let parts = [self.payload, self.topic_length, self.client_id_length];
        parts.map(f64::from).iter().sum::<f64>() + HEADER_BYTES
    }

    fn memory(&self, devices: f64, config: &Config) -> Vec<String> {
        let (left, nodes) = (self.surviving_nodes(), self.nodes);
        let clients = (devices / f64::from(left)).ceil();
        let connection = if self.no_tls {
            PLAIN_CONNECTION_BYTES
        } else {
            TLS_CONNECTION_BYTES
        };
        let client = connection + SOCKET_BYTES + f64::from(self.subscriptions) * SUBSCRIPTION_BYTES;
        let limit = config.memory.limit as f64;
        let of_clients = format!("{clients} devices, with {left} of {nodes} nodes running");
        let (tenants, users) = (f64::from(self.tenants), f64::from(self.users));
        let of_registry = format!("{tenants} tenants, and {users} users and keys");
        let mut parts = vec![
            (
                limit,
                "caches and queues (limits.memory_limit; set it on the nodes)",
            ),
            (
                PROGRAM_BYTES + limit * BUFFERS_PART,
                "the program, buffers and logs",
            ),
            (clients * client, &of_clients),
        ];
        if self.has_registry() {
            parts.push((tenants * TENANT_BYTES + users * USER_BYTES, &of_registry));
        }
        parts.push((
            sum(&parts) * SPARE_PART,
            "spare, so that the node refuses no client",
        ));
        table("Memory of each node", &parts)
    }

    fn disk(&self, devices: f64, rate: f64, config: &Config) -> Vec<String> {
        let replicas = f64::from(self.replica_count());
        let per_node = |all: f64| {
            (all * replicas / f64::from(self.surviving_nodes()))
                .ceil()
                .min(all)
        };
        // A queue is never split, so further nodes help only with several queues.
        let per_second =
            per_node(self.consumers.into()) * rate * (self.message_bytes() + KEY_BYTES);
        let sessions =
            per_node(devices) * (1.0 + f64::from(self.subscriptions)) * SESSION_ROW_BYTES;
        let stored = per_second * f64::from(self.outage) + sessions;
        let reserved =
            config.storage.journal_bytes + config.storage.free_bytes_min.unwrap_or(FREE_BYTES_MIN);
        let mut parts = vec![
            (stored, "queued messages and sessions, before compression"),
            (stored, "deleted rows and compactions"),
            (
                reserved as f64,
                "journals, and the free space below which writes stop",
            ),
        ];
        if self.replica_count() > 1 {
            parts.push((
                stored.max(GIB),
                "logs held for a node that is away, at most",
            ));
        }
        let mut lines = table("Disk of each node", &parts);
        let written = size(per_second * WRITES_PER_BYTE);
        lines.push(format!(
            "Writes of each node during the outage: about {written} per second"
        ));
        lines
    }

    fn queue(&self, rate: f64, settings: &Settings) -> Vec<String> {
        let seconds = (f64::from(self.outage) * (1.0 + SPARE_PART)).ceil();
        let messages = (rate * seconds).ceil();
        let bytes = messages * self.message_bytes();
        let needs = [
            (
                "SessionInboxSize",
                messages,
                settings.session_inbox_size.map(f64::from),
            ),
            (
                "SessionInboxBytes",
                bytes,
                settings.session_inbox_bytes.map(|it| it as f64),
            ),
            (
                "MaxSessionExpirySeconds",
                seconds,
                Some(settings.max_session_expiry_seconds.into()),
            ),
            (
                "V3SessionExpirySeconds",
                seconds,
                Some(settings.v3_session_expiry(false).into()),
            ),
        ];
        let mut lines =
            vec!["Settings for each consumer's queue, with a quarter to spare:".to_owned()];
        for (name, needed, configured) in needs {
            let remark = match (maximum_of(name).filter(|max| needed > *max), configured) {
                (Some(max), _) => format!(
                    "above the maximum of {max}; divide the topics among {} sessions",
                    (needed / max).ceil()
                ),
                (None, None) => {
                    "leave it unset: the queue grows while the disk has room".to_owned()
                }
                (None, Some(set)) if needed > set => format!("raise it from {set}"),
                (None, Some(set)) => format!("the config's {set} is enough"),
            };
            lines.push(format!("  {name} = {needed}  # {remark}"));
        }
        lines
    }
}

/// The maximum of a setting that limits the size of a queue.
fn maximum_of(name: &str) -> Option<f64> {
    let row = SettingRow::named(name).filter(|_| name.starts_with("SessionInbox"))?;
    match &row.known.takes {
        SettingTakes::Limit(range) => Some(*range.end() as f64),
        _ => None,
    }
}

fn sum(parts: &[(f64, &str)]) -> f64 {
    parts.iter().map(|(bytes, _)| bytes).sum()
}

fn table(title: &str, parts: &[(f64, &str)]) -> Vec<String> {
    let mut lines = vec![format!("{title}: {}", size(sum(parts)))];
    lines.extend(
        parts
            .iter()
            .map(|(bytes, what)| format!("{:>12}  {what}", size(*bytes))),
    );
    lines
}

fn size(bytes: f64) -> String {
    crate::manage::dashboard::size(bytes as u64)
}
