//! What tenants use on this node, as metrics and for other nodes.

pub mod statistics;

use std::time::Duration;

use bifrust_registry::Metered;
use bifrust_usage::{Ledger, Level, Levels, LevelsWanted, NodeLevels, OTHER_TENANTS, Shown};
use serde::{Deserialize, Serialize};

use crate::metrics::meters::Labels;
use crate::metrics::values::{Metric, Samples};
use crate::nodes::NodeRequest;

/// Asks a node for the levels of some tenants, and for those that have changed.
#[derive(Serialize, Deserialize)]
pub struct UsageLevels(pub LevelsWanted);

impl NodeRequest for UsageLevels {
    const NAME: &'static str = "usage.levels";
    const TIMEOUT: Duration = Duration::from_secs(1);
    type Answer = NodeLevels;
}

/// The name, description and value of a counter per tenant.
type Counter = (&'static str, &'static str, fn(&Metered) -> f64);

const COUNTERS: [Counter; 9] = [
    ("connects", "Accepted CONNECT packets.", |it| {
        it.connects as f64
    }),
    (
        "connection_seconds",
        "Sum of the durations of connections.",
        |it| it.connection_ms as f64 / 1e3,
    ),
    (
        "messages_received",
        "Messages from clients and from the API.",
        |it| it.messages_in as f64,
    ),
    (
        "bytes_received",
        "Bytes of MQTT packets from clients, and of messages from the API.",
        |it| it.bytes_in as f64,
    ),
    ("messages_sent", "PUBLISH packets sent to clients.", |it| {
        it.messages_out as f64
    }),
    (
        "bytes_sent",
        "Bytes of MQTT packets sent to clients.",
        |it| it.bytes_out as f64,
    ),
    ("api_bytes_sent", "Bytes of responses of the API.", |it| {
        it.api_bytes_out as f64
    }),
    (
        "webhook_bytes_sent",
        "Bytes of requests to the tenant's webhooks.",
        |it| it.webhook_bytes_out as f64,
    ),
    (
        "auth_bytes_sent",
        "Bytes of requests to the servers of the tenant's authenticators.",
        |it| it.auth_bytes_out as f64,
    ),
];

const SUBSCRIPTIONS: [(&str, Level); 3] = [
    ("transient", Level::TransientSubscriptions),
    ("persistent", Level::PersistentSubscriptions),
    ("shared", Level::SharedSubscriptions),
];

/// Levels that are also shown for all tenants together.
const TOTALS: [(&str, Level); 2] = [
    ("bifrust_persistent_sessions", Level::PersistentSessions),
    ("bifrust_queued_messages", Level::QueuedMessages),
];

/// The metrics of tenants. They are not in the registry of metrics, because their series come and go.
pub fn metrics(ledger: &Ledger) -> Vec<Metric> {
    let shown = ledger.shown();
    let mut all = Levels::default();
    shown.iter().for_each(|tenant| all += tenant.levels);
    let by_kind = SUBSCRIPTIONS
        .map(|(kind, level)| (vec![("kind", kind.to_owned())], all.amount(level) as f64));
    let mut metrics = vec![Metric::new(
        "bifrust_subscriptions",
        "Subscriptions. In a cluster, add up all nodes.",
        Samples::Gauge(by_kind.into()),
    )];
    for (name, level) in TOTALS {
        let help = format!("{} In a cluster, add up all nodes.", level.help());
        let samples = Samples::Gauge(vec![(Vec::new(), all.amount(level) as f64)]);
        metrics.push(Metric::new(name, help, samples));
    }
    metrics.extend(of_tenants(&shown));
    let labelled = Vec::from_iter(shown.iter().map(|it| (labels(it), &it.statistics)));
    metrics.extend(statistics::metrics(&labelled));
    metrics
}

/// The metrics with a series for each of these tenants.
pub fn of_tenants(shown: &[Shown]) -> Vec<Metric> {
    let mut metrics = Vec::new();
    for level in Level::ALL {
        let name = format!("bifrust_tenant_{}", level.name());
        let samples = by_tenant(shown, |it| it.levels.amount(*level) as f64);
        metrics.push(Metric::new(name, level.help(), Samples::Gauge(samples)));
    }
    for (name, help, value) in COUNTERS {
        let samples = Samples::Counter(by_tenant(shown, |it| value(&it.metered)));
        metrics.push(Metric::new(format!("bifrust_tenant_{name}"), help, samples));
    }
    metrics
}

fn by_tenant(shown: &[Shown], value: impl Fn(&Shown) -> f64) -> Vec<(Labels, f64)> {
    shown.iter().map(|one| (labels(one), value(one))).collect()
}

fn labels(shown: &Shown) -> Labels {
    let tenant = shown
        .tenant
        .as_ref()
        .map_or(OTHER_TENANTS, |it| it.as_str());
    vec![("tenant", tenant.to_owned())]
}
