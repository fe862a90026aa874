//! Tells the other nodes and the metrics how far this node has come with its copies of ranges.

use bifrust_api::types::RunningCopy;
use bifrust_cluster::Cluster;
use bifrust_kv::{CopyProgress, RangeId};
use bifrust_model::NodeId;
use bifrust_plugin_api::{Gauge, Meter, Meters};

use crate::cluster::published;

/// Under this name, nodes publish the copies that they fetch or install.
const ROW: &str = "copying";

/// The most copies that a node publishes.
const PUBLISHED_MAX: usize = 64;

/// Ticks after which a copy is published. A shorter one would be over before other nodes hear of it.
const PUBLISHED_AFTER_TICKS: u64 = 20;

/// The range, the two halves of the node's id, the fetched bytes, the percentage, and the seconds left.
type Entry = [u64; 6];

/// Stands for an unknown number in an entry.
const UNKNOWN: u64 = u64::MAX;

pub(super) struct CopyReport {
    remaining_bytes: Gauge,
    remaining_seconds: Gauge,
    held_bytes: Gauge,
    published: Vec<Entry>,
}

impl CopyReport {
    pub(super) fn new(meters: &dyn Meters) -> Self {
        Self {
            remaining_bytes: meters.gauge(Meter::new(
                "bifrust_kv_copy_remaining_bytes",
                "Estimated bytes that this node's running copies of ranges have yet to fetch, plus those to install.",
            )),
            remaining_seconds: meters.gauge(Meter::new(
                "bifrust_kv_copy_remaining_seconds",
                "Estimated time until this node's running copies of ranges are installed.",
            )),
            held_bytes: meters.gauge(Meter::new(
                "bifrust_kv_held_log_bytes",
                "Log entries that this node holds on disk for replicas that lag.",
            )),
            published: Vec::new(),
        }
    }

    pub(super) fn set_gauges(&self, copies: &[(RangeId, CopyProgress)], held_bytes: u64) {
        let set = |gauge: &Gauge, value: u64| gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        let bytes = copies.iter().filter_map(|(_, copy)| copy.bytes_left());
        let seconds = copies.iter().filter_map(|(_, copy)| copy.seconds_left());
        set(&self.remaining_bytes, bytes.fold(0, u64::saturating_add));
        set(&self.remaining_seconds, seconds.max().unwrap_or(0));
        set(&self.held_bytes, held_bytes);
    }

    /// Publishes the copies of this node, and returns those of all nodes.
    pub(super) async fn exchange(
        &mut self,
        cluster: &Cluster,
        this: NodeId,
        copies: &[(RangeId, CopyProgress)],
    ) -> Vec<RunningCopy> {
        let mut all = encode(this, copies);
        if all != self.published && published::publish_list(cluster, ROW, &all).await {
            self.published.clone_from(&all);
        }
        all.append(&mut published::lists_of_others(
            &cluster.landscape().load(),
            ROW,
            this,
        ));
        all.sort_unstable();
        all.into_iter().map(decode).collect()
    }
}

fn encode(node: NodeId, copies: &[(RangeId, CopyProgress)]) -> Vec<Entry> {
    let long = copies
        .iter()
        .filter(|(_, copy)| copy.ticks >= PUBLISHED_AFTER_TICKS);
    let entries = long.take(PUBLISHED_MAX).map(|(range, copy)| {
        [
            range.0,
            (node.0 >> 64) as u64,
            node.0 as u64,
            copy.fetched_bytes,
            copy.percent().unwrap_or(UNKNOWN),
            copy.seconds_left().unwrap_or(UNKNOWN),
        ]
    });
    entries.collect()
}

fn decode([range, high, low, fetched_bytes, percent, seconds]: Entry) -> RunningCopy {
    RunningCopy {
        range: format!("{range:016x}"),
        node: NodeId(u128::from(high) << 64 | u128::from(low)).to_string(),
        fetched_bytes,
        percent: (percent != UNKNOWN).then_some(percent),
        seconds_left: (seconds != UNKNOWN).then_some(seconds),
    }
}

#[cfg(test)]
mod tests {
    use bifrust_plugin_api::NoMeters;

    use super::*;

    #[test]
    fn metrics_and_other_nodes_get_the_progress_of_copies() {
        let copy = |total_bytes| CopyProgress {
            fetched_bytes: 500,
            installed_bytes: 0,
            total_bytes,
            ticks: 100,
        };
        let copies = [(RangeId(1), copy(Some(1_000))), (RangeId(2), copy(None))];
        let report = CopyReport::new(&NoMeters);
        report.set_gauges(&copies, 7);
        assert_eq!(report.remaining_bytes.value(), 1_500);
        assert_eq!(report.remaining_seconds.value(), 30);
        assert_eq!(report.held_bytes.value(), 7);

        let node = NodeId(u128::MAX - 5);
        let seen: Vec<_> = encode(node, &copies).into_iter().map(decode).collect();
        assert_eq!(seen[0].node, node.to_string());
        assert_eq!(
            (seen[0].percent, seen[0].seconds_left),
            (Some(25), Some(30))
        );
        assert_eq!((seen[1].percent, seen[1].fetched_bytes), (None, 500));
    }
}
