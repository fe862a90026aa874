//! Each node's part of each service: its ranges, and the work of those that it leads.
//!
//! Nodes publish their numbers of ranges in the landscape. So `GET /v1/cluster` asks no node, and answers at once
//! while one hangs.

use std::collections::BTreeMap;
use std::time::Duration;

use bifrust_cluster::{Cluster, RowKey, RowKind, RowName, Snapshot};
use bifrust_formats::types::{ServiceShare, ServiceTotal};
use bifrust_kv::{Hosted, RangeSummary};
use bifrust_model::NodeId;
use bifrust_registry::{Item, Registry, Target};
use serde::{Deserialize, Serialize};

use crate::node_names;
use crate::outage::answer;

/// The users' word for each service, and the name that its ranges have.
pub const WORDS: [(&str, &str); 4] = [
    ("sessions", "inbox"),
    ("retained", "retain"),
    ("routes", "dist"),
    ("registry", "registry"),
];

/// The users' word for the service whose ranges have this name.
pub fn service_word(service: &str) -> &str {
    let known = WORDS.into_iter().find(|(_, name)| *name == service);
    known.map_or(service, |(word, _)| word)
}

/// Time between two counts of this node's ranges.
const COUNT_EVERY: Duration = Duration::from_secs(1);

fn row_key() -> Option<RowKey> {
    let name = RowName::new("ranges-by-service").ok()?;
    let kind = RowKind::Load;
    Some(RowKey { kind, name })
}

/// What a node publishes, as JSON.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Published {
    /// By the name of the service: the number of replicas on the node, and of the ranges that it leads.
    ranges: BTreeMap<String, [u32; 2]>,
    /// The roles in the node's placement rule, if it has one.
    rule: Option<Vec<String>>,
}

fn count(ranges: &[RangeSummary], this: NodeId) -> BTreeMap<String, [u32; 2]> {
    let mut counts = BTreeMap::<_, [u32; 2]>::new();
    for range in ranges {
        let [replicas, leads] = counts.entry(range.service.to_owned()).or_default();
        *replicas += 1;
        *leads += u32::from(range.leader == Some(this));
    }
    counts
}

/// Publishes this node's numbers of ranges whenever they change, until the future is dropped.
pub async fn publish_service_shares(
    this: NodeId,
    cluster: Cluster,
    ranges: bifrust_kv::Node,
    registry: Registry,
) {
    let mut published = None;
    loop {
        if let Some(all) = answer(&[], COUNT_EVERY, |done| ranges.ranges(done)).await {
            let rule = match registry.get(&Target::placement(this)) {
                Some(Item::Placement(rule)) => Some(rule.roles),
                _ => None,
            };
            let ranges = count(&all, this);
            let own = Published { ranges, rule };
            if published.as_ref() != Some(&own)
                && let (Some(key), Ok(row)) = (row_key(), serde_json::to_vec(&own))
                && matches!(cluster.put_row(key, row.into()).await, Ok(Ok(())))
            {
                published = Some(own);
            }
        }
        tokio::time::sleep(COUNT_EVERY).await;
    }
}

/// What the running nodes have published.
#[derive(Default)]
pub(crate) struct ServiceShares {
    published: BTreeMap<NodeId, Published>,
    /// [`Hosted::work`].
    work: BTreeMap<String, BTreeMap<NodeId, u32>>,
}

impl ServiceShares {
    pub(crate) fn of(seen: &Snapshot, hosted: &Hosted) -> Self {
        let key = row_key();
        let rows = key.iter().flat_map(|key| seen.rows(key));
        let decoded =
            rows.filter_map(|row| Some((row.owner.id, serde_json::from_slice(&row.value).ok()?)));
        Self {
            published: decoded.collect(),
            work: hosted.work.clone(),
        }
    }

    /// The roles in a node's config. A placement rule replaces those for data.
    pub(crate) fn roles(&self, node: NodeId) -> Option<Vec<String>> {
        let mut roles = node_names::profile_of(node)?.roles;
        if let Some(rule) = self.published.get(&node).and_then(|it| it.rule.as_ref()) {
            roles.retain(|role| role == "mqtt");
            roles.extend_from_slice(rule);
        }
        Some(roles)
    }

    /// The services of which a node has a replica.
    pub(crate) fn on(&self, node: NodeId) -> BTreeMap<String, ServiceShare> {
        let shares = WORDS.into_iter().filter_map(|(word, service)| {
            let [ranges, leads] = *self.published.get(&node)?.ranges.get(service)?;
            let work = self.work.get(service).and_then(|work| work.get(&node));
            let (work_per_second, all) = (work.copied().unwrap_or(0), self.work_of(service));
            let share = ServiceShare {
                ranges,
                leads,
                work_per_second,
                work_share: (all > 0).then(|| f64::from(work_per_second) / all as f64),
            };
            Some((word.to_owned(), share))
        });
        shares.collect()
    }

    /// The services of which any node has a replica.
    pub(crate) fn totals(&self) -> BTreeMap<String, ServiceTotal> {
        let totals = WORDS.into_iter().filter_map(|(word, service)| {
            let counts = (self.published.values()).filter_map(|it| it.ranges.get(service));
            let led = counts
                .clone()
                .map(|[_, leads]| *leads)
                .fold(0, u32::saturating_add);
            let total = ServiceTotal {
                // Ranges without a leader still exist.
                ranges: counts.map(|[replicas, _]| *replicas).max()?.max(led),
                work_per_second: self.work_of(service),
            };
            Some((word.to_owned(), total))
        });
        totals.collect()
    }

    fn work_of(&self, service: &str) -> u64 {
        let nodes = self.work.get(service).into_iter().flatten();
        nodes.map(|(_, work)| u64::from(*work)).sum()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::node_names::Profile;

    #[test]
    fn ranges_without_a_leader_are_counted() {
        let (mut shares, ranges) = (
            ServiceShares::default(),
            [("inbox".to_owned(), [3, 0])].into(),
        );
        shares
            .published
            .insert(NodeId(1), Published { ranges, rule: None });
        assert_eq!(shares.totals()["sessions"].ranges, 3);
    }

    #[test]
    fn a_share_is_a_nodes_part_of_the_work_of_one_service() {
        let (first, second) = (NodeId(121), NodeId(122));
        let published = |ranges, rule| Published {
            ranges: serde_json::from_value(ranges).unwrap(),
            rule,
        };
        let rule = Some(vec!["sessions".to_owned()]);
        let shares = ServiceShares {
            published: BTreeMap::from([
                (first, published(json!({"inbox": [3, 2]}), rule)),
                (
                    second,
                    published(json!({"inbox": [3, 1], "dist": [1, 1]}), None),
                ),
            ]),
            work: [("inbox".to_owned(), [(first, 300), (second, 100)].into())].into(),
        };
        assert_eq!(
            json!(shares.on(second)),
            json!({
                "sessions": {"ranges": 3, "leads": 1, "work_per_second": 100, "work_share": 0.25},
                "routes": {"ranges": 1, "leads": 1, "work_per_second": 0, "work_share": null},
            })
        );
        assert_eq!(
            json!(shares.totals()),
            json!({"sessions": {"ranges": 3, "work_per_second": 400}, "routes": {"ranges": 1, "work_per_second": 0}})
        );
        let (name, roles) = ("a".to_owned(), vec!["mqtt".to_owned(), "store".to_owned()]);
        node_names::remember(first, Profile { name, roles });
        assert_eq!(shares.roles(first).unwrap(), ["mqtt", "sessions"]);
        assert_eq!(shares.roles(second), None);
    }
}
