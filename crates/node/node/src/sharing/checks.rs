//! Gives the checks and repairs of this node's ranges their rounds, and reports differences, copies and stuck replicas.

mod copies;
mod stuck;

use std::time::{Duration, Instant};

use bifrust_api::ClusterSlot;
use bifrust_cluster::Cluster;
use bifrust_kv::fitness::gives_way;
use bifrust_kv::{Clock, Conditions, Driver, Hosted, Round};
use bifrust_model::NodeId;
use bifrust_plugin_api::{Meter, Meters};
use bifrust_storage::Store;
use tokio::sync::oneshot;

use self::copies::CopyReport;
use self::stuck::StuckReport;
use crate::cluster::published;
use crate::test_variables::TEST_VARIABLES;

/// Under this name, nodes publish for how many of their ranges the replicas differ.
const ROW: &str = "differing";

/// Time between two checks of a range in the background.
const PERIOD: Duration = Duration::from_secs(24 * 60 * 60);

/// A check in the background begins only this long after the node's start, and after the last check on this node.
const PAUSE: Duration = Duration::from_secs(60);

/// Time between two rounds, and the same while an operator waits.
const ROUND: Duration = Duration::from_secs(1);
const AWAITED_ROUND: Duration = Duration::from_millis(100);

/// What the rounds need of a node.
pub(crate) struct Checks {
    pub(crate) this: NodeId,
    pub(crate) driver: Driver,
    pub(crate) cluster: Cluster,
    pub(crate) clock: Clock,
    pub(crate) store: Store,
    pub(crate) api: ClusterSlot,
}

impl Checks {
    /// The task that runs the rounds until the replicas stop.
    pub(crate) fn run(self, meters: &dyn Meters) -> impl Future<Output = ()> + use<> {
        let gauge = meters.gauge(Meter::new(
            "bifrust_kv_differing_ranges",
            "Ranges with a replica on this node whose replicas have different rows.",
        ));
        let mut stuck_report = StuckReport::new(meters);
        let mut copy_report = CopyReport::new(meters);
        let period = TEST_VARIABLES.check_every.unwrap_or(PERIOD);
        async move {
            let (mut last_check, mut published) = (Instant::now(), 0);
            loop {
                let may_begin = last_check.elapsed() >= PAUSE.min(period);
                let round = self.round(may_begin.then_some(period));
                let conditions =
                    Conditions::new(self.store.spare_bytes(), &self.cluster.landscape().load());
                let (tell, told) = oneshot::channel();
                self.driver.call(move |core| {
                    core.handle_conditions(conditions);
                    let summary = core.handle_round(&round);
                    let stuck = core.stuck_replicas().clone();
                    drop(tell.send((summary, stuck, core.copies(), core.held_log_bytes())));
                });
                let Ok((summary, stuck, copies, held_bytes)) = told.await else {
                    return;
                };
                if summary.is_running {
                    last_check = Instant::now();
                }
                let differing = summary.differing as u64;
                gauge.set(differing.cast_signed());
                if differing != published
                    && published::publish(&self.cluster, ROW, [differing]).await
                {
                    published = differing;
                }
                let others = published::of_others(&self.cluster.landscape().load(), ROW, self.this);
                (self.api)
                    .set_replicas_differ(differing > 0 || others.iter().any(|one| one.1 != [0]));
                let stuck = stuck_report.exchange(&self.cluster, self.this, stuck).await;
                self.api.set_stuck_replicas(stuck);
                copy_report.set_gauges(&copies, held_bytes);
                let copies = copy_report
                    .exchange(&self.cluster, self.this, &copies)
                    .await;
                self.api.set_running_copies(copies);
                tokio::time::sleep(if summary.is_awaited {
                    AWAITED_ROUND
                } else {
                    ROUND
                })
                .await;
            }
        }
    }

    fn round(&self, period: Option<Duration>) -> Round {
        let landscape = self.cluster.landscape();
        let seen = landscape.load();
        let hosted = Hosted::of(&seen).by.into_iter();
        let unavailable =
            hosted.filter(|(node, shares)| shares.is_draining || gives_way(&seen, *node));
        let topology = landscape.topology();
        Round {
            now_ms: self.clock.now_ms(),
            boot_ms: self.clock.boot_ms(),
            up: topology.hosts.keys().copied().chain([self.this]).collect(),
            unavailable: unavailable.map(|(node, _)| node).collect(),
            period_ms: period.map(|period| period.as_millis() as u64),
        }
    }
}
