//! Decides whether the cluster is healthy, degraded or down, and why.
//!
//! ```text
//! readiness, disk ---------------.
//! membership, landscape ---------+--> assess --> /v1/health, /v1/cluster, /v1/dashboard, the metric bifrust_health
//! notices of the nodes ----------+
//! ranges, while there is trouble-'
//! ```
//!
//! `assess` is a pure function. `health_watch.rs` collects its input in the background, so no request waits for a dead node.

mod data;
pub mod findings;
mod kind;
mod noticed;
mod starts;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bifrust_formats::types::HealthState::{Degraded, Down, Healthy};
use bifrust_formats::types::{Cluster, ClusterHealth, HealthCause, Node};

use self::data::outage_of;
pub(crate) use self::data::{RangeSurvey, needs_survey};
use self::kind::Kind;
pub(crate) use self::starts::Starts;
use crate::cluster::notices::AllNotices;
use crate::cluster::readiness::Readiness;

/// Maximum number of nodes that one cause names.
const NAMED_MAX: usize = 5;

/// Number of hex digits that a cause shows of a node's id.
const ID_DIGITS: usize = 8;

/// What the causes say about a node with each symptom of [`bifrust_kv::fitness::Symptom`].
const SYMPTOMS: [(&str, Kind, &str); 5] = [
    ("full_disk", Kind::FullDisk, "a nearly full disk"),
    ("slow_disk", Kind::SlowDisk, "a disk that is slow or hangs"),
    ("broken_links", Kind::Links, "broken links to other nodes"),
    ("lossy_links", Kind::Links, "links that lose packets"),
    (
        "wrong_time",
        Kind::WrongTime,
        "a time that differs from the cluster's",
    ),
];

const LOW_MEMORY: &str = "low on memory, so new clients may be refused and publishers may wait";

/// What a node knows about itself.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OwnNode {
    pub(crate) has_listeners: bool,
    pub(crate) expects_others: bool,
    pub(crate) is_disk_full: bool,
    pub(crate) is_disk_hanging: bool,
}

/// All that the health depends on.
pub(crate) struct Observation<'a> {
    pub(crate) readiness: Readiness,
    pub(crate) own: OwnNode,
    /// `None` if this node is in no cluster.
    pub(crate) cluster: Option<&'a Cluster>,
    /// `None` while the membership shows no trouble with the data, and in the first second of such trouble.
    pub(crate) survey: Option<&'a RangeSurvey>,
    pub(crate) starts: &'a Starts,
    /// The ids of the nodes that are low on memory. Without a cluster, only this node can be among them.
    pub(crate) low_on_memory: &'a [String],
    pub(crate) notices: &'a AllNotices,
    /// The names of nodes by id. They include nodes that the membership has forgotten.
    pub(crate) names: &'a BTreeMap<String, String>,
}

/// The health of the cluster, as the observing node sees it.
pub(crate) fn assess(seen: &Observation<'_>) -> ClusterHealth {
    let mut causes = match seen.cluster {
        Some(cluster) => ClusterView { seen, cluster }.causes(),
        None => causes_of_single_node(seen),
    };
    causes.sort_by_key(|cause| std::cmp::Reverse(cause.state));
    let state = causes.first().map_or(Healthy, |worst| worst.state);
    ClusterHealth { state, causes }
}

fn causes_of_single_node(seen: &Observation<'_>) -> Vec<HealthCause> {
    if matches!(seen.readiness, Readiness::Starting | Readiness::Stopping) {
        let message = format!("this node is {}", seen.readiness.in_words());
        return vec![Kind::NotRunning.cause(Down, message)];
    }
    let causes = [
        (!seen.own.has_listeners).then(|| {
            let message = "this node has no listener, so clients cannot connect";
            Kind::NoMqttNode.cause(Down, message)
        }),
        seen.own.is_disk_full.then(|| {
            let message = "the disk of this node is nearly full, so the node refuses messages that it would have to store";
            Kind::FullDisk.cause(Degraded, message)
        }),
        seen.own.is_disk_hanging.then(|| {
            let message = "the disk of this node is slow or hangs, so messages that have to be stored wait";
            Kind::SlowDisk.cause(Degraded, message)
        }),
        (!seen.low_on_memory.is_empty()).then(|| {
            Kind::LowMemory.cause(Degraded, format!("this node is {LOW_MEMORY}"))
        }),
    ];
    let noticed = noticed::causes(seen.notices, &|_| "this node".to_owned());
    causes.into_iter().flatten().chain(noticed).collect()
}

/// The observation of a node of a cluster.
struct ClusterView<'a> {
    seen: &'a Observation<'a>,
    cluster: &'a Cluster,
}

impl ClusterView<'_> {
    fn causes(&self) -> Vec<HealthCause> {
        if self.cluster.cluster.is_none() {
            let why = (self.cluster.waiting.as_deref()).unwrap_or("this node is starting");
            let message = format!("there is no cluster yet: {why}");
            return vec![Kind::NotRunning.cause(Down, message)];
        }
        let mut causes = self.data_causes();
        causes.extend(self.own_cause(&causes));
        causes.extend(self.mqtt_cause(&causes));
        causes.extend(self.starting_cause(&causes));
        causes.extend(self.fitness_causes());
        causes.extend(self.memory_cause());
        causes.extend(self.drain_cause());
        causes.extend(self.differing_files_cause());
        causes.extend(noticed::causes(self.seen.notices, &|ids| self.nodes(ids)));
        causes
    }

    fn members(&self) -> impl Iterator<Item = &Node> + Clone {
        self.cluster.nodes.iter()
    }

    fn running(&self) -> impl Iterator<Item = &Node> + Clone {
        self.members().filter(|node| node.state == "alive")
    }

    fn lacks_storing_node(&self) -> bool {
        (self.members()).any(|node| is_unreached(node) && has_storing_role(node))
    }

    /// Why this node is not ready, unless the `known` causes say so already.
    fn own_cause(&self, known: &[HealthCause]) -> Option<HealthCause> {
        let own = self.label(&self.cluster.node);
        Some(match self.seen.readiness {
            Readiness::Ready | Readiness::Draining => return None,
            Readiness::Leaderless if is_down(known) => return None,
            Readiness::Leaderless => Kind::NoLeader.cause(
                Down,
                "a part of the data has no leader, so clients cannot connect or subscribe",
            ),
            Readiness::Starting | Readiness::Stopping => {
                let why = self.cluster.waiting.as_ref().map(|why| format!(": {why}"));
                let (state, why) = (self.seen.readiness.in_words(), why.unwrap_or_default());
                Kind::NotRunning.cause(Degraded, format!("node {own} is {state}{why}"))
            }
            Readiness::Fetching => Kind::CatchingUp.cause(
                Degraded,
                format!("node {own} replaces a lost node, and is still fetching its replicas"),
            ),
            Readiness::CutOff => {
                // A node also closes its clients because of its own links or a pause, while the others serve theirs.
                let lacks_nodes = self.lacks_storing_node();
                let message = format!(
                    "node {own} is cut off from the other nodes, so it refuses clients; if the others are running, \
                     check the network and ask one of them"
                );
                Kind::CutOff.cause(if lacks_nodes { Down } else { Degraded }, message)
            }
        })
    }

    fn mqtt_cause(&self, known: &[HealthCause]) -> Option<HealthCause> {
        // A node whose roles are not known yet may have this one.
        let has_role = |node: &&Node| {
            (node.roles.as_ref()).is_none_or(|roles| roles.iter().any(|role| role == "mqtt"))
        };
        let is_own_closed = matches!(
            self.seen.readiness,
            Readiness::Starting | Readiness::Stopping | Readiness::CutOff
        );
        let accepts =
            |node: &Node| !(node.draining || (is_own_closed && node.id == self.cluster.node));
        let with_role: Vec<_> = self.members().filter(has_role).collect();
        if with_role.is_empty() {
            let message = "no node has the role mqtt, so clients cannot connect";
            return Some(Kind::NoMqttNode.cause(Down, message));
        }
        if is_down(known) || self.running().filter(has_role).any(accepts) {
            return None;
        }
        let names = self.list(with_role.iter().map(|node| node.id.as_str()));
        let message = format!(
            "clients cannot connect, because no node with the role mqtt accepts them: {names}"
        );
        Some(Kind::NoMqttNode.cause(Down, message))
    }

    /// Names the other nodes that do not serve yet, unless the `known` causes keep an operator waiting anyway.
    fn starting_cause(&self, known: &[HealthCause]) -> Option<HealthCause> {
        if known.iter().any(|cause| cause.state != Healthy) {
            return None;
        }
        let is_starting =
            |node: &&Node| node.id != self.cluster.node && !self.seen.starts.has(node);
        let starting = self.running().filter(is_starting);
        // An autoscaler starts nodes without data all the time.
        let has_data = starting.clone().any(has_storing_role);
        let nodes = self.subject(ids(starting), "is", "are")?;
        let state = if has_data { Degraded } else { Healthy };
        Some(Kind::NotRunning.cause(state, format!("{nodes} starting")))
    }

    fn fitness_causes(&self) -> impl Iterator<Item = HealthCause> {
        SYMPTOMS.into_iter().filter_map(|(symptom, kind, what)| {
            let is_unfit = |node: &&Node| node.unfit.as_deref() == Some(symptom);
            let nodes = self.subject(ids(self.running().filter(is_unfit)), "has", "have")?;
            let mut storing = self.running().filter(|node| node.ranges > 0);
            let effect = if kind == Kind::FullDisk && storing.all(|node| is_unfit(&node)) {
                ", so the cluster refuses messages that it would have to store"
            } else {
                ""
            };
            Some(kind.cause(Degraded, format!("{nodes} {what}{effect}")))
        })
    }

    fn memory_cause(&self) -> Option<HealthCause> {
        let is_low = |node: &&Node| self.seen.low_on_memory.contains(&node.id);
        let nodes = self.subject(ids(self.running().filter(is_low)), "is", "are")?;
        Some(Kind::LowMemory.cause(Degraded, format!("{nodes} {LOW_MEMORY}")))
    }

    fn drain_cause(&self) -> Option<HealthCause> {
        let draining = self.running().filter(|node| node.draining);
        let has_data = draining.clone().any(|node| node.ranges > 0);
        let nodes = self.subject(ids(draining), "is", "are")?;
        let message = format!(
            "{nodes} being drained; a drained node accepts no clients until it is restarted or resumed"
        );
        Some(Kind::Draining.cause(if has_data { Degraded } else { Healthy }, message))
    }

    fn differing_files_cause(&self) -> Option<HealthCause> {
        let differing = self.running().filter(|node| !node.differs.is_empty());
        let mut what: Vec<_> = (differing.clone().flat_map(|node| node.differs.clone())).collect();
        what.sort_unstable();
        what.dedup();
        let nodes = self.subject(ids(differing), "has", "have")?;
        let (what, own) = (joined(&what), self.label(&self.cluster.node));
        let message = format!(
            "{nodes} other {what} than node {own}, so clients are treated differently on each"
        );
        Some(Kind::FilesDiffer.cause(Degraded, message))
    }

    /// The name of a node. The beginning of its id is added if another member has the same name.
    fn label(&self, id: &str) -> String {
        let short: String = id.chars().take(ID_DIGITS).collect();
        let Some(name) = self.seen.names.get(id) else {
            return short;
        };
        let is_namesake = |node: &Node| node.id != id && node.name.as_ref() == Some(name);
        if self.cluster.nodes.iter().any(is_namesake) {
            format!("{name} ({short})")
        } else {
            name.clone()
        }
    }

    /// The names of some nodes, as in "a, b and c".
    fn list<'a>(&self, ids: impl Iterator<Item = &'a str>) -> String {
        let mut labels: Vec<_> = ids.map(|id| self.label(id)).collect();
        labels.sort_unstable();
        if labels.len() > NAMED_MAX {
            let more = labels.len() - NAMED_MAX;
            labels.truncate(NAMED_MAX);
            labels.push(format!("{more} more"));
        }
        joined(&labels)
    }

    /// Some nodes, as in "node a" or "nodes a and b".
    fn nodes(&self, ids: &[&str]) -> String {
        let noun = if ids.len() == 1 { "node" } else { "nodes" };
        format!("{noun} {}", self.list(ids.iter().copied()))
    }

    /// The beginning of a sentence, as in "node a is" or "nodes a and b are"; `None` without nodes.
    fn subject(&self, ids: Vec<&str>, singular: &str, plural: &str) -> Option<String> {
        let verb = match ids.len() {
            0 => return None,
            1 => singular,
            _ => plural,
        };
        Some(format!("{} {verb}", self.nodes(&ids)))
    }
}

fn ids<'a>(nodes: impl Iterator<Item = &'a Node>) -> Vec<&'a str> {
    nodes.map(|node| node.id.as_str()).collect()
}

fn is_down(causes: &[HealthCause]) -> bool {
    causes.iter().any(|cause| cause.state == Down)
}

/// A node that is cut off suspects the others for a long time before it declares them down.
fn is_unreached(node: &Node) -> bool {
    matches!(&*node.state, "suspect" | "down")
}

/// A node with unknown roles may have any.
fn has_storing_role(node: &Node) -> bool {
    (node.roles.as_ref()).is_none_or(|roles| roles.iter().any(|role| role != "mqtt"))
}

/// Words as a list in a sentence.
fn joined(words: &[String]) -> String {
    match words {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => words.concat(),
    }
}
