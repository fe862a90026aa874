//! Tells the other nodes, the log and the metrics about replicas that cannot follow the log of their range.

use bifrust_cluster::Cluster;
use bifrust_kv::{RangeId, StuckReason, StuckReplicas};
use bifrust_model::NodeId;
use bifrust_plugin_api::{Gauge, Meter, Meters};

use crate::cluster::published;

/// Under this name, nodes publish the stuck replicas that they have found.
const ROW: &str = "stuck";

/// The most replicas that a node publishes.
const PUBLISHED_MAX: usize = 256;

/// The range, the two halves of the node's id, and the reason.
type Entry = [u64; 4];

pub(super) struct StuckReport {
    gauge: Gauge,
    /// What this node has found and published last.
    found: StuckReplicas,
}

impl StuckReport {
    pub(super) fn new(meters: &dyn Meters) -> Self {
        let meter = Meter::new(
            "bifrust_kv_stuck_replicas",
            "Replicas on this node that cannot follow the log of their range.",
        );
        Self {
            gauge: meters.gauge(meter),
            found: StuckReplicas::new(),
        }
    }

    /// Publishes what this node has found, and returns what all nodes have found.
    pub(super) async fn exchange(
        &mut self,
        cluster: &Cluster,
        this: NodeId,
        found: StuckReplicas,
    ) -> StuckReplicas {
        let mut all = found.clone();
        let of_others = published::lists_of_others(&cluster.landscape().load(), ROW, this);
        for (replica, reason) in of_others.into_iter().filter_map(decode) {
            let known = all.entry(replica).or_insert(reason);
            *known = reason.min(*known);
        }
        if found != self.found {
            let entries: Vec<_> = found.iter().map(encode).take(PUBLISHED_MAX).collect();
            if published::publish_list(cluster, ROW, &entries).await {
                self.log_news(&found, &all);
                self.found = found;
            }
        }
        let own = all.keys().filter(|(_, node)| *node == this).count();
        self.gauge.set(i64::try_from(own).unwrap_or(i64::MAX));
        all
    }

    fn log_news(&self, found: &StuckReplicas, all: &StuckReplicas) {
        for (replica @ (range, node), reason) in found {
            // A copy is part of each new replica's start. Only the replica's node knows that it installs one.
            let is_copying =
                [Some(reason), all.get(replica)].contains(&Some(&StuckReason::Copying));
            if !is_copying && self.found.get(replica) != Some(reason) {
                let why = reason.explanation();
                tracing::warn!(range = range.0, %node, "a replica cannot follow the log of its range: {why}");
            }
        }
    }
}

fn encode(((range, node), reason): (&(RangeId, NodeId), &StuckReason)) -> Entry {
    [
        range.0,
        (node.0 >> 64) as u64,
        node.0 as u64,
        *reason as u64,
    ]
}

fn decode([range, high, low, reason]: Entry) -> Option<((RangeId, NodeId), StuckReason)> {
    let reason = (StuckReason::ALL.into_iter()).find(|one| *one as u64 == reason)?;
    let node = NodeId(u128::from(high) << 64 | u128::from(low));
    Some(((RangeId(range), node), reason))
}
