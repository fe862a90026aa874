//! The queues of groups. Each partition is reported by the node that leads it.

use crate::groups::figures::GroupFigures;
use crate::metrics::values::{Metric, Samples};

/// Maximum number of groups with series on one node, or of one tenant. The fullest ones have them.
pub const GROUPS_MAX: usize = 1_000;

/// The name, description and value of a gauge.
type Gauge = (&'static str, &'static str, fn(&GroupFigures) -> u64);

const GAUGES: [Gauge; 11] = [
    (
        "waiting_messages",
        "Messages that wait for a member with room. Add up all nodes.",
        |it| it.waiting,
    ),
    (
        "lent_messages",
        "Messages that members have got and not acknowledged. Add up all nodes.",
        |it| it.lent,
    ),
    (
        "withheld_messages",
        "Messages that a member's topic rules forbid. Add up all nodes.",
        |it| it.withheld,
    ),
    (
        "set_aside_messages",
        "Messages that have failed, and wait for an operator. Add up all nodes.",
        |it| it.set_aside,
    ),
    (
        "bytes",
        "Size of the messages in the queue. Add up all nodes.",
        |it| it.bytes,
    ),
    (
        "history_bytes",
        "Size of the finished messages that the group keeps for a rewind. Add up all nodes.",
        |it| it.history_bytes,
    ),
    (
        "oldest_age_seconds",
        "Age of the oldest waiting or lent message. Take the maximum of all nodes.",
        |it| it.age_seconds,
    ),
    (
        "members",
        "Connected members. Take the maximum of all nodes.",
        |it| it.members,
    ),
    (
        STALLED,
        "Members that have not acknowledged their oldest message for 60 s. Add up all nodes.",
        |it| it.stalled_members,
    ),
    (
        "fill_percent",
        "Used share of the limits of the fullest partition. Take the maximum of all nodes.",
        |it| it.fill_percent,
    ),
    (
        "expiry_percent",
        "Share of the session expiry that all members of an undeclared group with messages have used. Take the maximum of all nodes.",
        |it| it.expiry_percent,
    ),
];

/// The only gauge that comes from the node of a member, which need not lead a partition.
const STALLED: &str = "stalled_members";

/// The metrics `bifrust_group_*` of these groups.
pub fn metrics(groups: &[GroupFigures]) -> Vec<Metric> {
    let metrics = GAUGES.iter().filter_map(|(name, help, value)| {
        let known = groups
            .iter()
            .filter(|it| it.included != 0 || *name == STALLED);
        let samples = Vec::from_iter(known.map(|it| {
            (
                vec![("tenant", it.tenant.clone()), ("group", it.filter.clone())],
                value(it) as f64,
            )
        }));
        (!samples.is_empty()).then(|| {
            Metric::new(
                format!("bifrust_group_{name}"),
                *help,
                Samples::Gauge(samples),
            )
        })
    });
    metrics.collect()
}
