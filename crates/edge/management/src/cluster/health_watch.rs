//! Collects the input of the health in the background, and keeps the metric of the health up to date.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_formats::types::{HealthState, Range};
use bifrust_model::NodeId;
use bifrust_plugin_api::{Gauge, Meter, Meters};
use bifrust_storage::Store;
use serde::{Deserialize, Serialize};

use crate::cluster::health::findings::{Findings, shares_data};
use crate::cluster::health::{OwnNode, RangeSurvey, Starts, needs_survey};
use crate::cluster::membership::{current_health, membership};
use crate::cluster::readiness::Health;
use crate::cluster::replicas::{Replicas, SERVICES};
use crate::cluster::slot::ClusterSlot;
use crate::cluster::survey::AskRanges;
use crate::nodes::{NoAnswer, NodeRequest, Nodes};

/// Time between two looks at the cluster.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The pause between two surveys, for each node of the cluster. So a node answers at most ten surveys per second.
const SURVEY_PAUSE_PER_NODE: Duration = Duration::from_millis(100);

/// A disk hangs if a sync has taken this long. The fitness of a cluster's nodes has the same limit.
const HANGING_AFTER: Duration = Duration::from_secs(3);

/// [`AskRanges`] with a short time limit, because a node that hangs must not delay the news about it.
#[derive(Serialize, Deserialize)]
struct AskRangesQuickly;

impl NodeRequest for AskRangesQuickly {
    const NAME: &'static str = AskRanges::NAME;
    const TIMEOUT: Duration = Duration::from_secs(1);
    type Answer = Vec<Range>;
}

/// The parts of a node that its view of the cluster's health comes from.
pub struct HealthWatch {
    /// Gets the findings.
    pub slot: ClusterSlot,
    /// The readiness of the node.
    pub health: Health,
    /// The way to the other nodes.
    pub nodes: Nodes,
    /// The node's disk.
    pub store: Store,
    /// Whether the node has ports for clients.
    pub has_listeners: bool,
    /// Lists the nodes that are low on memory, among this node and the nodes that share its data.
    pub low_on_memory: Box<dyn Fn() -> Vec<NodeId> + Send + Sync>,
}

impl HealthWatch {
    /// Takes a first look, and returns the task that goes on looking until it is dropped.
    pub fn start(self, meters: &dyn Meters) -> impl Future<Output = ()> + use<> {
        let states = [
            HealthState::Healthy,
            HealthState::Degraded,
            HealthState::Down,
        ];
        let gauges = states.map(|state| {
            let help =
                "1 for the health of the cluster as this node sees it: healthy, degraded or down.";
            let meter = Meter::new("bifrust_health", help).label("state", state.name());
            (state, meters.gauge(meter))
        });
        self.publish(None, Arc::default());
        self.run(gauges)
    }

    async fn run(self, gauges: [(HealthState, Gauge); 3]) {
        let (mut surveyor, mut starts) = (Surveyor::default(), Arc::<Starts>::default());
        loop {
            let cluster = membership(&self.slot).await.ok().filter(shares_data);
            if let Some(cluster) = &cluster {
                starts = Arc::new(starts.updated(&self.nodes, cluster).await);
            }
            match cluster.filter(needs_survey) {
                Some(cluster) => surveyor.update(&self.nodes, cluster.nodes.len()).await,
                None => surveyor = Surveyor::default(),
            }
            self.publish(surveyor.last.clone(), starts.clone());
            let present = current_health(&self.slot).await.state;
            for (state, gauge) in &gauges {
                gauge.set((*state == present).into());
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    fn publish(&self, survey: Option<Arc<RangeSurvey>>, starts: Arc<Starts>) {
        self.slot.set_findings(Findings {
            health: self.health.clone(),
            own: OwnNode {
                has_listeners: self.has_listeners,
                is_disk_full: !self.store.admits_writes(),
                is_disk_hanging: self.store.busy_for() >= HANGING_AFTER,
            },
            survey,
            starts,
            low_on_memory: (self.low_on_memory)()
                .iter()
                .map(NodeId::to_string)
                .collect(),
        });
    }
}

/// Asks all nodes for their ranges, and remembers since when each fault has lasted.
#[derive(Default)]
struct Surveyor {
    last: Option<Arc<RangeSurvey>>,
    next_at: Option<Instant>,
    /// By the service and the id of a range without a leader. The id is empty for keys that lie in no range.
    since: BTreeMap<(String, String), Instant>,
}

impl Surveyor {
    async fn update(&mut self, nodes: &Nodes, node_count: usize) {
        if self.next_at.is_some_and(|at| Instant::now() < at) {
            return;
        }
        let answers = nodes.ask_all(&AskRangesQuickly).await;
        let (replicas, now) = (Replicas::new(answers.answered), Instant::now());
        let earlier = std::mem::take(&mut self.since);
        let mut lasting = |service: &str, id: &str| {
            let fault = (service.to_owned(), id.to_owned());
            let since = earlier.get(&fault).copied().unwrap_or(now);
            self.since.insert(fault, since);
            now - since
        };
        let mut survey = RangeSurvey::default();
        for range in replicas.ranges() {
            let leaderless = (range.leader.is_none()).then(|| lasting(&range.service, &range.id));
            (survey.ranges).push((range.clone(), leaderless.unwrap_or_default()));
        }
        for service in SERVICES.into_iter().filter(|it| !replicas.cover(&[it])) {
            survey.uncovered.push((service, lasting(service, "")));
        }
        for (node, why) in answers.missing {
            survey.silent.insert(node.to_string());
            if why == NoAnswer::Unsupported {
                survey.starting.insert(node.to_string());
            }
        }
        self.last = Some(Arc::new(survey));
        self.next_at = Some(now + SURVEY_PAUSE_PER_NODE * node_count as u32);
    }
}
