//! The causes that concern the stored data: ranges that cannot work, and copies that are missing.

use std::collections::BTreeSet;
use std::time::Duration;

use bifrust_formats::types::HealthState::{Degraded, Down, Healthy};
use bifrust_formats::types::{Cluster, HealthCause, Node, Range};

use super::kind::Kind;
use super::{ClusterView, Observation, has_storing_role, ids, is_down, is_unreached, joined};
use crate::cluster::service_shares::WORDS;

/// An election, or a slow answer of a node, that takes less time than this is no outage.
const PATIENCE: Duration = Duration::from_secs(10);

/// Requests give up on a range that lacks its majority and has had no leader for this long. A node that was suspected by
/// mistake has answered by then.
const HOPELESS_AFTER: Duration = Duration::from_secs(2);

const ADD_NODES: &str = "add nodes that store data";

/// The service without which clients are still served.
const OPTIONAL: &str = "retain";

/// What the nodes have answered about their ranges.
#[derive(Default)]
pub(crate) struct RangeSurvey {
    /// Each range, with the time for which it has had no leader.
    pub(crate) ranges: Vec<(Range, Duration)>,
    /// The services with keys that lie in none of these ranges, with the time for which that has been so.
    pub(crate) uncovered: Vec<(&'static str, Duration)>,
    /// The ids of the nodes that gave no answer.
    pub(crate) silent: BTreeSet<String>,
    /// The ids of the silent nodes that have not opened their ranges yet.
    pub(crate) starting: BTreeSet<String>,
}

/// The services that one cause has put out of work.
#[derive(Default)]
struct Outage {
    /// Each service in words, as in "routes" or "2 of 5 ranges of sessions".
    parts: Vec<String>,
    services: Vec<&'static str>,
}

impl Outage {
    /// `is_hit` gets each range with the time for which it has had no leader.
    fn of_ranges(survey: &RangeSurvey, is_hit: impl Fn(&Range, Duration) -> bool) -> Self {
        let mut outage = Self::default();
        for (word, service) in WORDS {
            let all = (survey.ranges.iter()).filter(|(range, _)| range.service == service);
            let hit = all.clone().filter(|(range, time)| is_hit(range, *time));
            let part = match (hit.count(), all.count()) {
                (0, _) => continue,
                (hit, all) if hit == all => word.to_owned(),
                (hit, all) => format!("{hit} of {all} ranges of {word}"),
            };
            outage.parts.push(part);
            outage.services.push(service);
        }
        outage
    }

    /// The cause, whose message begins with what `describe` makes of the list of services. `None` without an outage.
    fn cause(&self, kind: Kind, describe: impl FnOnce(&str) -> String) -> Option<HealthCause> {
        let has = |service| self.services.contains(&service);
        let (state, effect) = match (has("inbox"), has("dist"), has("registry")) {
            (true, true, _) => (
                Down,
                "clients cannot connect, subscribe or publish reliably",
            ),
            (true, false, _) => (
                Down,
                "clients cannot connect, and messages cannot be queued",
            ),
            (false, true, _) => (Down, "clients cannot subscribe, or publish with QoS 1 or 2"),
            (false, false, true) => (
                Down,
                "nodes are not ready, and tenants, users and keys cannot change",
            ),
            _ if has(OPTIONAL) => (Degraded, "clients are served without retained messages"),
            _ => return None,
        };
        let what = describe(&joined(&self.parts));
        Some(kind.cause(state, format!("{what}, so {effect}")))
    }
}

impl ClusterView<'_> {
    pub(super) fn data_causes(&self) -> Vec<HealthCause> {
        let mut causes = Vec::new();
        if let Some(survey) = self.seen.survey {
            causes.extend(self.no_majority_cause(survey));
            causes.extend(self.no_copy_cause(survey));
            causes.extend(self.no_leader_cause(survey));
        }
        let is_available = causes.is_empty();
        causes.extend(self.absence_causes(is_available));
        if !is_down(&causes) {
            causes.extend(self.few_copies_cause());
            causes.extend(self.catching_up_cause());
        }
        causes.extend(self.replica_causes());
        causes
    }

    fn member(&self, id: &str) -> Option<&Node> {
        self.members().find(|node| node.id == id)
    }

    fn is_running(&self, id: &str) -> bool {
        self.running().any(|node| node.id == id)
    }

    /// During a change of replicas, the old and the new voters each need a majority.
    fn has_majority(&self, range: &Range) -> bool {
        [&range.joining, &range.leaving].into_iter().all(|others| {
            let voters = range.voters.iter().filter(|id| !others.contains(id));
            2 * voters.clone().filter(|id| self.is_running(id)).count() > voters.count()
        })
    }

    fn no_majority_cause(&self, survey: &RangeSurvey) -> Option<HealthCause> {
        let outage = Outage::of_ranges(survey, |range, _| !self.has_majority(range));
        outage.cause(Kind::NoMajority, |services| {
            format!("most replicas of {services} cannot be reached")
        })
    }

    /// A running node that was slow to answer may have the ranges that the survey lacks.
    fn is_loss_certain(&self, survey: &RangeSurvey) -> bool {
        self.lacks_storing_node() && !survey.silent.iter().any(|id| self.is_running(id))
    }

    fn no_copy_cause(&self, survey: &RangeSurvey) -> Option<HealthCause> {
        let is_certain = self.is_loss_certain(survey);
        let mut outage = Outage::default();
        for (word, service) in WORDS {
            let mut uncovered = survey.uncovered.iter();
            if uncovered.any(|(one, time)| *one == service && (is_certain || *time >= PATIENCE)) {
                let has_rest = (survey.ranges.iter()).any(|(range, _)| range.service == service);
                let part = if has_rest { "a part of " } else { "" };
                outage.parts.push(format!("{part}{word}"));
                outage.services.push(service);
            }
        }
        outage.cause(Kind::NoCopy, |services| {
            format!("no running node has a replica of {services}")
        })
    }

    fn no_leader_cause(&self, survey: &RangeSurvey) -> Option<HealthCause> {
        let is_hit = |range: &Range, time| time >= PATIENCE && self.has_majority(range);
        Outage::of_ranges(survey, is_hit).cause(Kind::NoLeader, |services| {
            format!("the nodes cannot elect a leader for {services}")
        })
    }

    /// The ids of the nodes whose copies count for a majority, whether they run or not.
    fn voters(&self) -> BTreeSet<&str> {
        let survey = self.seen.survey;
        let ranges = survey.into_iter().flat_map(|survey| &survey.ranges);
        let mut voters: BTreeSet<_> = (ranges
            .flat_map(|(range, _)| &range.voters)
            .map(String::as_str))
        .collect();
        // Only the roles tell who has the ranges that no node has reported.
        if survey.is_none_or(|survey| !survey.uncovered.is_empty()) {
            let may_vote = |node: &&Node| is_unreached(node) && has_storing_role(node);
            voters.extend(ids(self.members().filter(may_vote)));
        }
        voters
    }

    /// Names the nodes that do not run. `is_available` tells whether all data works without them.
    fn absence_causes(&self, is_available: bool) -> Vec<HealthCause> {
        let voters = self.voters();
        let effect = match (is_available, self.cluster.may_fail) {
            (false, _) => "",
            (true, 0) => "; all data is available, but no further node may fail",
            (true, _) => "; all data is available, with fewer replicas",
        };
        // The membership forgets a node that has been down for an hour, but its ranges still count on it.
        let state_of = |id: &str| self.member(id).map_or("down", |node| &node.state);
        let absences = [
            ("down", Kind::NodeDown, "is down", "are down"),
            (
                "suspect",
                Kind::NodeDown,
                "does not answer",
                "do not answer",
            ),
            ("left", Kind::NodeStopped, "was stopped", "were stopped"),
            ("evicted", Kind::NodeStopped, "was evicted", "were evicted"),
        ];
        let mut causes = Vec::new();
        for (state, kind, singular, plural) in absences {
            let absent = voters.iter().copied().filter(|id| state_of(id) == state);
            let nodes = self.subject(absent.collect(), singular, plural);
            causes.extend(nodes.map(|nodes| kind.cause(Degraded, format!("{nodes}{effect}"))));
        }
        let is_dispensable = |node: &&Node| is_unreached(node) && !voters.contains(&*node.id);
        let others = ids(self.members().filter(is_dispensable));
        let others = self.subject(others, "is down, but has", "are down, but have");
        causes.extend(
            others.map(|nodes| {
                Kind::NodeDown.cause(Healthy, format!("{nodes} no replica of the data"))
            }),
        );
        causes
    }

    fn few_copies_cause(&self) -> Option<HealthCause> {
        let (copies, wanted) = (self.cluster.fewest_copies, self.cluster.copies? as usize);
        // Without a leader, no node reports copies.
        if copies == 0 || copies >= wanted {
            return None;
        }
        let storing = self.running().filter(|node| node.stores_data).count();
        let is_alone = self.members().count() == 1;
        let (state, remedy) = match (is_alone, self.seen.own.expects_others) {
            (true, true) => (Degraded, self.why_alone()),
            // A cluster that is meant to have one node is as healthy as a node without a cluster.
            (true, false) => (Healthy, ADD_NODES.to_owned()),
            _ if storing < wanted => (Degraded, ADD_NODES.to_owned()),
            _ => (Degraded, "the cluster is making more".to_owned()),
        };
        let message = format!("some data has only {copies} of {wanted} replicas; {remedy}");
        Some(Kind::FewCopies.cause(state, message))
    }

    fn why_alone(&self) -> String {
        let link = self.cluster.refused.last();
        let link = link.map(|it| format!(" (link with {} {})", it.address, it.reason));
        format!(
            "this node is alone{}; let the other nodes join it, or set cluster.expect = 1",
            link.unwrap_or_default()
        )
    }

    fn catching_up_cause(&self) -> Option<HealthCause> {
        let (survey, voters) = (self.seen.survey?, self.voters());
        let behind = survey.ranges.iter().flat_map(|(range, _)| &range.behind);
        let behind: BTreeSet<_> = behind.chain(&survey.starting).collect();
        // Leaders also list the nodes that give way, and these have a cause of their own.
        let is_catching_up = |node: &&Node| {
            let is_stuck = (self.cluster.stuck_replicas.iter()).any(|it| it.node == node.id);
            let has_other_cause = node.draining || node.unfit.is_some() || is_stuck;
            behind.contains(&node.id) && voters.contains(&*node.id) && !has_other_cause
        };
        let nodes = self.subject(ids(self.running().filter(is_catching_up)), "is", "are")?;
        let message = format!("{nodes} catching up with the others; stop no node meanwhile");
        Some(Kind::CatchingUp.cause(Degraded, message))
    }

    fn replica_causes(&self) -> impl Iterator<Item = HealthCause> {
        let stuck = self.cluster.stuck_replicas.iter();
        let stuck: BTreeSet<_> = stuck.map(|replica| replica.node.as_str()).collect();
        let stuck = self.subject(stuck.into_iter().collect(), "has", "have");
        let stuck = stuck.map(|nodes| {
            let is_copying = (self.cluster.stuck_replicas.iter())
                .all(|it| it.reason == bifrust_kv::StuckReason::Copying.name());
            let state = if is_copying {
                "are still being fetched; `bifrust cluster status` shows the time left"
            } else {
                "cannot follow the others; `bifrust cluster status` gives the reason"
            };
            let message = format!("{nodes} replicas that {state}");
            Kind::StuckReplicas.cause(Degraded, message)
        });
        let differing = self.cluster.replicas_differ.then(|| {
            let message = "replicas of the same data differ; `bifrust cluster check` shows them";
            Kind::ReplicasDiffer.cause(Degraded, message)
        });
        stuck.into_iter().chain(differing)
    }
}

/// Says why one of these services cannot answer any request; `None` while each has a range that may have a leader soon.
pub(super) fn outage_of(seen: &Observation<'_>, services: &[&str]) -> Option<String> {
    let (cluster, survey) = (seen.cluster?, seen.survey?);
    let view = ClusterView { seen, cluster };
    let is_lost = |service: &str| {
        let mut ranges = survey
            .ranges
            .iter()
            .filter(|(range, _)| range.service == service);
        let mut gaps = survey.uncovered.iter().filter(|(one, _)| *one == service);
        ranges.all(|(range, time)| *time >= HOPELESS_AFTER && !view.has_majority(range))
            && gaps.all(|(_, time)| *time >= HOPELESS_AFTER && view.is_loss_certain(survey))
    };
    let (word, _) = WORDS
        .into_iter()
        .find(|(_, name)| services.contains(name) && is_lost(name))?;
    let absent = view.voters().into_iter().filter(|id| !view.is_running(id));
    let nodes = view.subject(absent.collect(), "is", "are")?;
    Some(format!(
        "{nodes} down or cannot be reached, so the service {word} has no majority; run `bifrust cluster status`"
    ))
}

/// Whether the nodes have to be asked for their ranges. The landscape suffices while it shows that all copies work.
pub(crate) fn needs_survey(cluster: &Cluster) -> bool {
    let spare = cluster.copies.map_or(1, |copies| copies as usize / 2);
    let is_missing = |node: &Node| is_unreached(node) && has_storing_role(node);
    cluster.may_fail < spare || cluster.nodes.iter().any(is_missing)
}
