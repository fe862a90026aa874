//! What tenants use on this node, as metrics and for other nodes.

use std::time::Duration;

use bifrust_registry::Metered;
use bifrust_usage::{Changes, ChangesWanted, Ledger, Level, Levels, OTHER_TENANTS, Shown};
use serde::{Deserialize, Serialize};

use crate::nodes::NodeRequest;
use crate::text::{head, line};

/// Asks a node what has changed of its tenants' levels.
#[derive(Serialize, Deserialize)]
pub struct UsageChanges(pub ChangesWanted);

impl NodeRequest for UsageChanges {
    const NAME: &'static str = "usage.changes";
    const TIMEOUT: Duration = Duration::from_secs(1);
    type Answer = Changes;
}

/// The name, description and value of a counter per tenant.
type Counter = (&'static str, &'static str, fn(&Metered) -> f64);

const COUNTERS: [Counter; 6] = [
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

/// Writes the metrics. They are not in the registry of metrics, because series of tenants come and go.
pub(crate) fn write_metrics(text: &mut String, ledger: &Ledger) {
    let shown = ledger.shown();
    let mut all = Levels::default();
    shown.iter().for_each(|tenant| all += tenant.levels);
    let name = "bifrust_subscriptions";
    head(
        text,
        name,
        "gauge",
        "Subscriptions. In a cluster, add up all nodes.",
    );
    for (kind, level) in SUBSCRIPTIONS {
        line(
            text,
            format_args!("{name}{{kind=\"{kind}\"}} {}", all.amount(level)),
        );
    }
    for (name, level) in TOTALS {
        let help = format!("{} In a cluster, add up all nodes.", level.help());
        head(text, name, "gauge", &help);
        line(text, format_args!("{name} {}", all.amount(level)));
    }
    for level in Level::ALL {
        let name = format!("bifrust_tenant_{}", level.name());
        head(text, &name, "gauge", level.help());
        by_tenant(text, &name, &shown, |it| it.levels.amount(*level) as f64);
    }
    for (name, help, value) in COUNTERS {
        let name = format!("bifrust_tenant_{name}");
        head(text, &name, "counter", help);
        by_tenant(text, &format!("{name}_total"), &shown, |it| {
            value(&it.metered)
        });
    }
}

fn by_tenant(text: &mut String, name: &str, shown: &[Shown], value: impl Fn(&Shown) -> f64) {
    for one in shown {
        // Names of tenants have no characters that need escaping.
        let tenant = one.tenant.as_ref().map_or(OTHER_TENANTS, |it| it.as_str());
        line(
            text,
            format_args!("{name}{{tenant=\"{tenant}\"}} {}", value(one)),
        );
    }
}
