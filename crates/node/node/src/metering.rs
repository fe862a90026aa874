//! Runs the periodic work on what tenants use: collects the accounts, exchanges totals with the other nodes, and
//! writes the metering records.

mod backlog;

use std::convert::Infallible;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bifrust_api::{Nodes, UsageChanges};
use bifrust_kv::Clock;
use bifrust_model::NodeId;
use bifrust_mqtt::Services;
use bifrust_objects::{Accounts, Objects};
use bifrust_registry::{MeteringError, Registry};
use bifrust_usage::{Changes, ChangesWanted, Ledger, Peers, ROUND};
use tokio::sync::oneshot;
use tokio::time::{Interval, MissedTickBehavior};

use self::backlog::Backlog;
use crate::StartError;
use crate::runtime::Runtime;

/// Time between two reports. With a round of the ledger and a tick of the shards, a crash loses about 5 s of use.
const REPORT_EVERY: Duration = Duration::from_secs(4);

/// Records are kept for 62 days, so the whole previous month is always there.
const KEPT_HOURS: u32 = 62 * 24;

/// Maximum time for each of the last reports of a node that stops, and for all of them.
const CONFIRMED_WITHIN: Duration = Duration::from_millis(500);
const STOP_WITHIN: Duration = Duration::from_secs(5);

/// Tells a node that stops about each confirmed report: true after the last one.
type Progress = mpsc::Sender<bool>;

/// The thread `usage`.
pub(crate) struct Metering {
    pub(crate) ledger: Ledger,
    stop: oneshot::Sender<Progress>,
    _runtime: Runtime,
    /// Meters the requests to the URLs of tenants.
    _objects: Option<Arc<Accounts>>,
}

impl Metering {
    pub(crate) fn start(
        services: &Services,
        nodes: &Nodes,
        objects: &Objects,
        rows_per_second: Option<u64>,
    ) -> Result<Self, StartError> {
        let runtime = Runtime::start("usage").map_err(StartError::service("usage"))?;
        let ledger = Ledger::new(services.usage.clone());
        let asked = ledger.clone();
        nodes.serve(move |UsageChanges(wanted)| {
            std::future::ready(asked.changes(&wanted, Instant::now()))
        });
        runtime.spawn("ledger", collect(ledger.clone()));
        if services.others.is_some() {
            let peers = Peers::new(services.usage.clone(), &ledger);
            runtime.spawn("peers", exchange(peers, nodes.clone()));
        }
        let reporter = Reporter {
            ledger: ledger.clone(),
            registry: services.registry.clone(),
            clock: services.clock.clone(),
            nodes: nodes.clone(),
            rows_per_second,
            backlog: Backlog::new(services.node),
            last_hour: 0,
            progress: None,
        };
        let (stop, stopped) = oneshot::channel();
        runtime.spawn("metering", reporter.run(stopped));
        let (registry, usage) = (services.registry.clone(), services.usage.clone());
        Ok(Self {
            _objects: (objects.opener().ok()).map(|it| it.traffic().start(registry, usage)),
            ledger,
            stop,
            _runtime: runtime,
        })
    }

    /// Reports the remaining use. Call this after the shards have stopped, and before the ranges do. `left` is
    /// the time that the node's stop has for this.
    pub(crate) fn stop(self, left: Duration) {
        let (tell, told) = mpsc::channel();
        let until = Instant::now() + left.clamp(CONFIRMED_WITHIN, STOP_WITHIN);
        let mut progress = std::iter::from_fn(|| told.recv_timeout(CONFIRMED_WITHIN).ok())
            .take_while(|_| Instant::now() < until);
        if self.stop.send(tell).is_ok() && !progress.any(|is_done| is_done) {
            tracing::info!("the registry did not confirm the last seconds of metering in time");
        }
    }
}

fn every(period: Duration) -> Interval {
    let mut interval = tokio::time::interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

async fn collect(ledger: Ledger) {
    let mut rounds = every(ROUND);
    loop {
        rounds.tick().await;
        ledger.collect(Instant::now());
    }
}

/// Asks the other nodes for their levels. It asks twice per round, so that news waits half a round at most.
async fn exchange(mut peers: Peers, nodes: Nodes) {
    let mut rounds = every(ROUND / 2);
    loop {
        rounds.tick().await;
        let answers = nodes
            .ask_each(|node| UsageChanges(peers.wanted(node)))
            .await;
        for (node, first) in answers.answered {
            if let Some(changes) = all_pages(&nodes, node, &peers.wanted(node), first).await {
                peers.apply(node, changes, Instant::now());
            }
        }
        peers.forget_silent(Instant::now());
    }
}

async fn all_pages(
    nodes: &Nodes,
    node: NodeId,
    wanted: &ChangesWanted,
    mut changes: Changes,
) -> Option<Changes> {
    while let Some(rest) = changes.rest(wanted) {
        let page = nodes.ask(node, &UsageChanges(rest)).await.ok()?;
        changes.append(page).then_some(())?;
    }
    Some(changes)
}

/// Sends this node's reports, one at a time.
struct Reporter {
    ledger: Ledger,
    registry: Registry,
    clock: Clock,
    nodes: Nodes,
    /// The budget of the whole cluster.
    rows_per_second: Option<u64>,
    backlog: Backlog,
    /// The hour of the last attempt to report.
    last_hour: u32,
    /// Set when the node stops.
    progress: Option<Progress>,
}

impl Reporter {
    async fn run(mut self, stopped: oneshot::Receiver<Progress>) {
        // A report that is interrupted stays in the backlog. The registry ignores it if it arrives twice.
        let stopped = tokio::select! {
            stopped = stopped => stopped,
            never = self.report_regularly() => match never {},
        };
        self.ledger.collect(Instant::now());
        self.progress = stopped.ok();
        self.backlog.allow(None);
        if let (Ok(()), Some(progress)) = (self.report().await, &self.progress) {
            let _ = progress.send(true); // The node may no longer wait.
        }
    }

    async fn report_regularly(&mut self) -> Infallible {
        let mut reports = every(REPORT_EVERY);
        loop {
            reports.tick().await;
            let rows = self.own_budget().await;
            self.backlog.allow(rows);
            if let Err(error) = self.report().await {
                tracing::debug!(%error, "metering waits");
            }
        }
    }

    /// The rows that this node may send until its next report is due.
    async fn own_budget(&self) -> Option<u64> {
        let rows = self.rows_per_second? * REPORT_EVERY.as_secs();
        Some(rows / self.nodes.ids().await.len() as u64)
    }

    async fn report(&mut self) -> Result<(), MeteringError> {
        // A wrong time would delete records that are not old yet.
        if !self.clock.is_settled() {
            return Ok(());
        }
        let hour_of = |ms: u64| u32::try_from(ms / 3_600_000).unwrap_or(u32::MAX);
        let now = hour_of(self.clock.wall_ms());
        // The node's time does not follow a jump of the wall clock, so such a jump deletes nothing.
        let keep_from = (now.min(hour_of(self.clock.now_ms()))).saturating_sub(KEPT_HOURS);
        let last_hour = std::mem::replace(&mut self.last_hour, now);
        // Use that has waited behind the reports of an hour belongs to that hour too.
        if last_hour < now && self.backlog.first_hour() == Some(last_hour) {
            (self.backlog).add(&self.ledger.take_unreported(true), last_hour, keep_from);
        }
        self.send_backlog().await?;
        if self.backlog.first_hour().is_none() {
            // With a budget, all tenants take turns already.
            let takes_all = self.progress.is_some() || self.rows_per_second.is_some();
            let tenants = self.ledger.take_unreported(takes_all);
            self.backlog.add(&tenants, now, keep_from);
        }
        self.send_backlog().await
    }

    async fn send_backlog(&mut self) -> Result<(), MeteringError> {
        while let Some(report) = self.backlog.next() {
            let (tell, told) = oneshot::channel();
            (self.registry).report(report.clone(), Box::new(|result| drop(tell.send(result))));
            told.await.unwrap_or(Err(MeteringError::Damaged))?;
            self.backlog.handle_confirmed();
            if let Some(progress) = &self.progress {
                let _ = progress.send(false);
            }
        }
        Ok(())
    }
}
