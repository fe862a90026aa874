//! Collects the input of the health in the background, and keeps the metric of the health up to date.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_formats::fields::Time;
use bifrust_formats::types::{HealthState, Range};
use bifrust_model::{NodeId, TenantName};
use bifrust_mqtt::Services;
use bifrust_objects::Objects;
use bifrust_plugin_api::{Gauge, Meter, Meters as _};
use bifrust_storage::Store;
use bifrust_text::time;
use bifrust_threads::Supervisor;
use serde::{Deserialize, Serialize};

use crate::cluster::calendar::agreed_time;
use crate::cluster::health::findings::Findings;
use crate::cluster::health::{OwnNode, RangeSurvey, Starts, needs_survey};
use crate::cluster::membership::{current_health, membership};
use crate::cluster::notices::{self, AllNotices, Notices, RecentCount, UnusedSections};
use crate::cluster::readiness::Health;
use crate::cluster::replicas::{Replicas, SERVICES};
use crate::cluster::slot::ClusterSlot;
use crate::cluster::survey::AskRanges;
use crate::metrics::logins;
use crate::metrics::meters::MeterRegistry;
use crate::nodes::{NoAnswer, NodeRequest, Nodes};

/// Time between two looks at the cluster.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The pause between two surveys, for each node of the cluster. So a node answers at most ten surveys per second.
const SURVEY_PAUSE_PER_NODE: Duration = Duration::from_millis(100);

/// A disk hangs if a sync has taken this long. The fitness of a cluster's nodes has the same limit.
const HANGING_AFTER: Duration = Duration::from_secs(3);

/// Time between two counts of the expired certificates of tenants, each of which visits all objects.
const COUNT_OBJECTS_EVERY: Duration = Duration::from_secs(10);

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
    /// Whether the node's config means it to be one of several nodes.
    pub expects_others: bool,
    /// Knows the background jobs of the node.
    pub supervisor: Supervisor,
    /// Lists the nodes that are low on memory, including this one.
    pub low_on_memory: Box<dyn Fn() -> Vec<NodeId> + Send + Sync>,
    /// Has the counters of logins, and gets the metric of the health.
    pub meters: Arc<MeterRegistry>,
    /// The objects of tenants.
    pub objects: Arc<Objects>,
    /// Say how full the registry is, and which queues and members are in trouble.
    pub services: Services,
    /// `storage.backup_overdue_seconds`, if the config has that key.
    pub backup_overdue_seconds: Option<u64>,
    /// The sections of the config that must be the same on all nodes, each with its values as a text.
    pub sections: Vec<(&'static str, String)>,
    /// Lists the tenants that have a section in the config.
    pub configured_tenants: Box<dyn Fn() -> Vec<TenantName> + Send + Sync>,
}

impl HealthWatch {
    /// Takes a first look, and returns the task that goes on looking until it is dropped.
    pub fn start(self) -> impl Future<Output = ()> + use<> {
        let states = [
            HealthState::Healthy,
            HealthState::Degraded,
            HealthState::Down,
        ];
        let gauges = states.map(|state| {
            let help =
                "1 for the health of the cluster as this node sees it: healthy, degraded or down.";
            let meter = Meter::new("bifrust_health", help).label("state", state.name());
            (state, self.meters.gauge(meter))
        });
        let failing_jobs = self.meters.gauge(Meter::new(
            "bifrust_failing_jobs",
            "Background jobs of this node that keep failing or hang. The health names them.",
        ));
        let mut noticer = Noticer::default();
        self.publish(None, Arc::default(), noticer.look(&self));
        self.run(gauges, failing_jobs, noticer)
    }

    async fn run(
        self,
        gauges: [(HealthState, Gauge); 3],
        failing_jobs: Gauge,
        mut noticer: Noticer,
    ) {
        let (mut surveyor, mut starts) = (Surveyor::default(), Arc::<Starts>::default());
        loop {
            let cluster = membership(&self.slot).await.ok();
            let mut noticed = noticer.look(&self);
            failing_jobs.set(noticer.failing_jobs as i64);
            if let Some(cluster) = &cluster {
                noticer.exchange(&self.slot, &mut noticed).await;
                starts = Arc::new(starts.updated(&self.nodes, cluster).await);
            }
            match cluster.filter(needs_survey) {
                Some(cluster) => surveyor.update(&self.nodes, cluster.nodes.len()).await,
                None => surveyor = Surveyor::default(),
            }
            self.publish(surveyor.last.clone(), starts.clone(), noticed);
            let present = current_health(&self.slot).await.state;
            for (state, gauge) in &gauges {
                gauge.set((*state == present).into());
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    fn publish(&self, survey: Option<Arc<RangeSurvey>>, starts: Arc<Starts>, noticed: AllNotices) {
        self.slot.set_findings(Findings {
            health: self.health.clone(),
            own: OwnNode {
                has_listeners: self.has_listeners,
                expects_others: self.expects_others,
                is_disk_full: !self.store.admits_writes(),
                is_disk_hanging: self.store.busy_for() >= HANGING_AFTER,
            },
            survey,
            starts,
            notices: Arc::new(noticed),
            low_on_memory: (self.low_on_memory)()
                .iter()
                .map(NodeId::to_string)
                .collect(),
        });
    }
}

/// Collects the notices of this node, and exchanges them with the other nodes.
#[derive(Default)]
struct Noticer {
    own: Notices,
    published: Notices,
    busy: RecentCount,
    slow: RecentCount,
    missed_routes: RecentCount,
    unused_sections: UnusedSections,
    expired_of_tenants: usize,
    next_count_at: Option<Instant>,
    /// Number of this node's jobs that keep failing.
    failing_jobs: usize,
}

impl Noticer {
    /// What this node notices alone.
    fn look(&mut self, watch: &HealthWatch) -> AllNotices {
        let (at, Time(now)) = (Instant::now(), Time::now());
        if self.next_count_at.is_none_or(|next| at >= next) {
            self.expired_of_tenants = watch.objects.expiring_before(now).len();
            self.next_count_at = Some(at + COUNT_OBJECTS_EVERY);
        }
        let files = watch.slot.certificates();
        let jobs = watch.supervisor.failing_jobs(at);
        self.failing_jobs = jobs.len();
        let busy = logins::refused(&watch.meters).remove(logins::BUSY);
        let backup = watch.slot.last_backup();
        let finished = backup.and_then(|it| time::parse_since_1970(&it.finished_at).ok());
        let partial_tenants = watch.meters.sum(bifrust_dist::PARTIAL_TENANTS_METER);
        let reads = watch.meters.values(bifrust_dist::READS_METER);
        let missed = reads.iter().find(|(reason, _)| reason == "miss");
        let missed = (self.missed_routes).update(at, missed.map_or(0, |(_, count)| *count));
        self.own = Notices {
            expired_of_listeners: notices::expired(&files, true, now),
            expired_of_others: notices::expired(&files, false, now),
            failing_reloads: notices::failing(&jobs, true),
            failing_jobs: notices::failing(&jobs, false),
            busy_logins: self.busy.update(at, busy.unwrap_or(0)),
            slow_logins: self.slow.update(at, logins::slow(&watch.meters)),
            full_queues: notices::full_queues(&watch.services),
            marked_sessions: notices::marked_sessions(&watch.services),
            filling: notices::filling(&watch.services),
            evicted: notices::evicted(&watch.services),
            never_resumed: notices::never_resumed(&watch.services),
            stalled_members: notices::stalled_members(&watch.services),
            partial_tenants,
            missed_routes: if partial_tenants > 0 { missed } else { 0 },
            last_backup: finished.map(|since| since.as_secs()),
            backup_overdue_seconds: watch.backup_overdue_seconds,
            sections: notices::hashes(&watch.sections),
            unused_sections: (self.unused_sections)
                .update((watch.configured_tenants)(), &watch.services.registry),
            schedule: watch.slot.schedule_status(),
        };
        AllNotices {
            by_node: BTreeMap::from([(watch.nodes.own().to_string(), self.own.clone())]),
            expired_of_tenants: self.expired_of_tenants,
            registry: watch.services.registry.occupancy(),
            now: agreed_time(&watch.slot, &watch.services.clock),
        }
    }

    /// Publishes the notices of the last look if they have changed, and adds those of the other nodes to `all`.
    async fn exchange(&mut self, slot: &ClusterSlot, all: &mut AllNotices) {
        let Ok(cluster) = slot.cluster() else {
            return;
        };
        if self.own != self.published && notices::publish(&cluster, &self.own).await {
            self.published.clone_from(&self.own);
        }
        for (node, published) in notices::published(&cluster.landscape().load()) {
            all.by_node.entry(node).or_insert(published);
        }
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
