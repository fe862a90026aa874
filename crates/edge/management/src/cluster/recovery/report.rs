//! Combines what the nodes report about ranges without a majority.

use std::collections::{BTreeMap, BTreeSet};

use bifrust_formats::types::{MissingNode, Range, RangeWithoutMajority, Recovery};
use bifrust_kv::{RecoveryError, RecoveryReport};
use bifrust_model::NodeId;
use serde::{Deserialize, Serialize};

use crate::cluster::replicas::SERVICES;
use crate::nodes::{Answers, NoAnswer};

/// Ticks of a replica in one second.
const TICKS_PER_SECOND: u64 = 10;

/// The ranges that each node has a replica of.
type Survey = Answers<Vec<Range>>;

/// What one node has found out about a range.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Finding {
    range: String,
    verdict: Verdict,
    last_entry: u64,
    seconds_without_leader: Option<u64>,
}

/// If nodes differ about a range, the first of these counts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Verdict {
    /// The node's replica may become the only voter, or has.
    Recoverable,
    /// The range can elect a leader by itself.
    HasMajority,
    /// No replica may become the only voter, for this reason.
    Refused(String),
    /// This replica may not, for this reason. Another one may.
    NotThisReplica(String),
}

impl Finding {
    pub(super) fn of(own: NodeId, report: &RecoveryReport) -> Self {
        use RecoveryError::{Behind, Empty, Left, Majority, NotHere};
        let replica = report.survivors.iter().find(|one| one.node == own);
        let ticks = replica.and_then(|one| one.ticks_without_leader);
        Self {
            range: format!("{:016x}", report.range.0),
            verdict: match report.outcome {
                Ok(()) => Verdict::Recoverable,
                Err(Majority) => Verdict::HasMajority,
                Err(why @ (Behind(_) | Empty | Left | NotHere)) => {
                    Verdict::NotThisReplica(why.to_string())
                }
                Err(why) => Verdict::Refused(why.to_string()),
            },
            last_entry: replica.map_or(0, |one| one.last),
            seconds_without_leader: ticks.map(|ticks| ticks / TICKS_PER_SECOND),
        }
    }
}

pub(super) fn recovery_of(
    lost: &[NodeId],
    survey: &Survey,
    found: &Answers<Vec<Finding>>,
) -> Recovery {
    let mut best = BTreeMap::<&str, (NodeId, &Finding)>::new();
    for (node, findings) in &found.answered {
        for finding in findings {
            let known = best.entry(&finding.range).or_insert((*node, finding));
            if finding.verdict < known.1.verdict {
                *known = (*node, finding);
            }
        }
    }
    let services: BTreeMap<_, _> = (replicas(survey))
        .map(|range| (&range.id, &range.service))
        .collect();
    let shown = |(node, finding): (NodeId, &Finding)| {
        let service = services.get(&finding.range);
        Some(RangeWithoutMajority {
            id: finding.range.clone(),
            service: service.copied().cloned().unwrap_or_default(),
            node: node.to_string(),
            last_entry: finding.last_entry,
            seconds_without_leader: finding.seconds_without_leader,
            refusal: match &finding.verdict {
                Verdict::Recoverable => None,
                Verdict::HasMajority => return None,
                Verdict::Refused(why) | Verdict::NotThisReplica(why) => Some(why.clone()),
            },
        })
    };
    let is_incomplete = |service: &&str| !has_all_keys(survey, service);
    let survivors = survey.answered.iter().map(|(node, _)| node.to_string());
    let mut recovery = Recovery {
        lost: lost.iter().map(ToString::to_string).collect(),
        survivors: survivors.collect(),
        ranges: best.into_values().filter_map(shown).collect(),
        incomplete_services: SERVICES
            .into_iter()
            .filter(is_incomplete)
            .map(str::to_owned)
            .collect(),
        missing_nodes: Vec::new(),
    };
    add_missing(&mut recovery, lost, &found.missing);
    recovery
}

/// Adds the nodes that have not answered a request, unless they are lost.
pub(super) fn add_missing(
    recovery: &mut Recovery,
    lost: &[NodeId],
    missing: &[(NodeId, NoAnswer)],
) {
    let missing = missing.iter().filter(|(node, _)| !lost.contains(node));
    let missing: Vec<_> = missing.copied().collect();
    recovery.missing_nodes.extend(MissingNode::all(&missing));
}

pub(super) fn has_recoverable(recovery: &Recovery) -> bool {
    recovery.ranges.iter().any(|range| range.refusal.is_none())
}

/// Whether the range of the registry still has its majority.
pub(super) fn has_registry(recovery: &Recovery) -> bool {
    let without_majority = recovery.ranges.iter().map(|range| &range.service);
    (without_majority.chain(&recovery.incomplete_services)).all(|service| service != "registry")
}

fn replicas(survey: &Survey) -> impl Iterator<Item = &Range> {
    survey.answered.iter().flat_map(|(_, ranges)| ranges)
}

fn node_id(hex: &str) -> Option<NodeId> {
    u128::from_str_radix(hex, 16).ok().map(NodeId)
}

/// The nodes that give no sign of life. A node that was restarted knows them only from the replicas of its ranges.
pub(super) fn silent_nodes(survey: &Survey) -> Vec<NodeId> {
    let leaderless = replicas(survey).filter(|range| range.leader.is_none());
    let named = leaderless.flat_map(|range| range.voters.iter().chain(&range.learners));
    let mut silent: BTreeSet<_> = named.filter_map(|id| node_id(id)).collect();
    for (node, _) in &survey.answered {
        silent.remove(node);
    }
    for (node, why) in &survey.missing {
        if matches!(why, NoAnswer::Down | NoAnswer::TimedOut) {
            silent.insert(*node);
        } else {
            silent.remove(node);
        }
    }
    silent.into_iter().collect()
}

/// Whether each key of a service is in a replica. Replicas overlap, also with other bounds if one has missed a split.
fn has_all_keys(survey: &Survey, service: &str) -> bool {
    let mut ranges: Vec<_> = (replicas(survey).filter(|range| range.service == service)).collect();
    ranges.sort_by_key(|range| &range.start);
    let mut reached = "";
    for range in ranges {
        if range.start.as_str() > reached {
            return false;
        }
        match &range.end {
            Some(end) => reached = reached.max(end.as_str()),
            None => return true,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn range(id: &str, service: &str, (start, end): (&str, Option<&str>)) -> Range {
        let voters = [1, 2, 3].map(|node| NodeId(node).to_string());
        let range = json!({
            "id": id, "service": service, "start": start, "end": end, "term": 1, "voters": voters,
            "learners": [], "joining": [], "leaving": [], "behind": [],
        });
        serde_json::from_value(range).unwrap()
    }

    fn answers<T>(answered: Vec<(u128, T)>, missing: &[(u128, NoAnswer)]) -> Answers<T> {
        Answers {
            answered: Vec::from_iter(answered.into_iter().map(|(id, it)| (NodeId(id), it))),
            missing: Vec::from_iter(missing.iter().map(|(id, why)| (NodeId(*id), *why))),
        }
    }

    #[test]
    fn nodes_are_lost_if_they_give_no_sign_of_life() {
        let ranges = vec![range("a", "inbox", ("", None))];
        let missing = [(3, NoAnswer::Unsupported), (4, NoAnswer::Down)];
        let survey = answers(vec![(1, ranges)], &missing);
        assert_eq!(silent_nodes(&survey), [NodeId(2), NodeId(4)]);
    }

    #[test]
    fn a_service_is_incomplete_if_some_keys_are_in_no_replica() {
        let has_all = |bounds: &[(&str, Option<&str>)]| {
            let ranges = bounds.iter().map(|bounds| range("a", "inbox", *bounds));
            has_all_keys(&answers(vec![(1, ranges.collect())], &[]), "inbox")
        };
        assert!(has_all(&[("10", None), ("", Some("10"))]));
        assert!(has_all(&[("", Some("20")), ("", Some("10")), ("20", None)]));
        assert!(!has_all(&[("", Some("10")), ("20", None)]));
        assert!(!has_all(&[("10", None)]) && !has_all(&[("", Some("10"))]) && !has_all(&[]));
    }

    #[test]
    fn each_range_is_shown_once_with_the_node_that_decides() {
        let finding = |range: &str, verdict| Finding {
            range: range.to_owned(),
            verdict,
            last_entry: 7,
            seconds_without_leader: None,
        };
        let behind = || Verdict::NotThisReplica("behind".to_owned());
        let first = ["a", "b", "c"].map(|range| finding(range, behind()));
        let second = [
            finding("a", Verdict::Recoverable),
            finding("b", Verdict::HasMajority),
            finding("c", Verdict::Refused("silent".to_owned())),
        ];
        let missing = [(3, NoAnswer::Down), (4, NoAnswer::Unsupported)];
        let found = answers(vec![(1, first.to_vec()), (2, second.to_vec())], &missing);
        let survey = answers(vec![(1, vec![range("a", "inbox", ("", None))])], &[]);
        let recovery = recovery_of(&[NodeId(3)], &survey, &found);
        let ranges = recovery.ranges.iter();
        let ranges: Vec<_> = (ranges.map(|it| (&*it.id, it.refusal.as_deref()))).collect();
        assert_eq!(ranges, [("a", None), ("c", Some("silent"))]);
        assert_eq!(recovery.ranges[0].node, NodeId(2).to_string());
        assert_eq!(recovery.incomplete_services, ["registry", "dist", "retain"]);
        let missing: Value = serde_json::to_value(&recovery.missing_nodes).unwrap();
        assert_eq!(missing.as_array().map(Vec::len), Some(1));
    }
}
