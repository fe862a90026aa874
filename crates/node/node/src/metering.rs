//! Runs the periodic work on what tenants use: collects the accounts, exchanges totals with the other nodes, and
//! writes the metering records.

mod backlog;
mod exchange;

use std::convert::Infallible;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bifrust_api::Nodes;
use bifrust_kv::Clock;
use bifrust_mqtt::Services;
use bifrust_objects::{Accounts, Objects};
use bifrust_registry::{MeteringError, Registry};
use bifrust_threads::JobStatus;
use bifrust_usage::{Ledger, REPORT_EVERY, ROUND};
use tokio::sync::oneshot;
use tokio::time::{Interval, MissedTickBehavior};

use self::backlog::Backlog;
use crate::runtime::Runtime;
use crate::{Config, StartError};

/// Maximum time in which a node sends the records of resting tenants before it turns to traffic again, or ends its stop.
const RESTING_WITHIN: Duration = Duration::from_secs(1);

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
        config: &Config,
    ) -> Result<Self, StartError> {
        let runtime = Runtime::start("usage").map_err(StartError::service("usage"))?;
        let ledger = Ledger::new(services.usage.clone());
        exchange::serve(&ledger, nodes);
        runtime.spawn("ledger", collect(ledger.clone(), services.clock.clone()));
        if services.others.is_some() {
            exchange::start(&runtime, &ledger, nodes);
        }
        let reporter = Reporter {
            ledger: ledger.clone(),
            registry: services.registry.clone(),
            clock: services.clock.clone(),
            nodes: nodes.clone(),
            rows_per_second: config.limits.metering_rows_per_second,
            kept_hours: u32::try_from(24 * config.limits.metering_days).unwrap_or(u32::MAX),
            backlog: Backlog::new(services.node),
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

async fn collect(ledger: Ledger, clock: Clock) {
    let mut rounds = every(ROUND);
    loop {
        rounds.tick().await;
        ledger.collect(Instant::now(), clock.wall_ms());
    }
}

/// Sends this node's reports, one at a time.
struct Reporter {
    ledger: Ledger,
    registry: Registry,
    clock: Clock,
    nodes: Nodes,
    /// The budget of the whole cluster.
    rows_per_second: Option<u64>,
    kept_hours: u32,
    backlog: Backlog,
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
        self.progress = stopped.ok();
        if let (Ok(()), Some(progress)) = (self.report_rest().await, &self.progress) {
            let _ = progress.send(true); // The node may no longer wait.
        }
    }

    async fn report_regularly(&mut self) -> Infallible {
        let (mut reports, status) = (every(REPORT_EVERY), JobStatus::new("metering"));
        loop {
            reports.tick().await;
            let rows = self.own_budget().await;
            self.backlog.allow(rows);
            status.begin();
            status.report(&self.report().await);
        }
    }

    /// The rows that this node may send until its next report is due.
    async fn own_budget(&self) -> Option<u64> {
        let rows = self.rows_per_second? * REPORT_EVERY.as_secs();
        Some(rows / self.nodes.ids().await.len() as u64)
    }

    async fn report(&mut self) -> Result<(), MeteringError> {
        self.send_backlog(None).await?;
        if !self.backlog.has_due() {
            // With a budget, all tenants take turns already.
            let records = self.ledger.take_due(self.rows_per_second.is_some());
            self.backlog.add_due(records);
        }
        if !self.backlog.has_resting() {
            self.backlog.add_resting(self.ledger.take_resting(false));
        }
        self.send_backlog(None).await?;
        (self.send_backlog(Some(Instant::now() + RESTING_WITHIN))).await
    }

    /// Reports all use of a node that stops, but the use of resting tenants only as far as there is time.
    async fn report_rest(&mut self) -> Result<(), MeteringError> {
        let resting_until = Instant::now() + RESTING_WITHIN;
        self.ledger.collect(Instant::now(), self.clock.wall_ms());
        self.backlog.begin_stop();
        self.backlog.add_due(self.ledger.take_due(true));
        self.send_backlog(None).await?;
        self.backlog.add_resting(self.ledger.take_resting(true));
        self.send_backlog(Some(resting_until)).await?;
        if self.backlog.has_resting() {
            tracing::info!(
                "metering misses up to an hour of the stored bytes of some idle tenants, because this node stops"
            );
        }
        Ok(())
    }

    /// Sends what is due, and until `resting_until` the records of resting tenants.
    async fn send_backlog(&mut self, resting_until: Option<Instant>) -> Result<(), MeteringError> {
        // A wrong time would delete records that are not old yet.
        if !self.clock.is_settled() {
            return Ok(());
        }
        // The node's time does not follow a jump of the wall clock, so such a jump deletes nothing.
        let now_ms = self.clock.wall_ms().min(self.clock.now_ms());
        let hour = u32::try_from(now_ms / 3_600_000).unwrap_or(u32::MAX);
        let keep_from = hour.saturating_sub(self.kept_hours);
        let with_resting = || resting_until.is_some_and(|until| Instant::now() < until);
        while let Some(report) = self.backlog.next(with_resting(), keep_from) {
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
