//! Runs the periodic work on what tenants use: collects the accounts, exchanges totals with the other nodes, and
//! writes the metering records.

use std::collections::VecDeque;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bifrust_api::{Nodes, UsageChanges};
use bifrust_kv::Clock;
use bifrust_model::{NodeId, NodeRef};
use bifrust_mqtt::Services;
use bifrust_objects::{Accounts, Objects};
use bifrust_registry::{MeteringError, Registry, Report};
use bifrust_usage::{Changes, ChangesWanted, Ledger, Peers, ROUND};
use tokio::sync::oneshot;
use tokio::time::{Interval, MissedTickBehavior};

use crate::StartError;
use crate::sharing::Runtime;

/// Time between two reports. With a round of the ledger and a tick of the shards, a crash loses about 5 s of use.
const REPORT_EVERY: Duration = Duration::from_secs(4);

/// Maximum number of tenants in one report. Other commands wait while it is applied.
const REPORT_TENANTS_MAX: usize = 250;

/// Records are kept for 62 days, so the whole previous month is always there.
const KEPT_HOURS: u32 = 62 * 24;

/// Maximum time for the last reports of a node that stops.
const STOP_WITHIN: Duration = Duration::from_millis(500);

/// The thread `usage`.
pub(crate) struct Metering {
    pub(crate) ledger: Ledger,
    stop: oneshot::Sender<mpsc::Sender<()>>,
    _runtime: Runtime,
    /// Meters the requests to the URLs of tenants.
    _objects: Option<Arc<Accounts>>,
}

impl Metering {
    pub(crate) fn start(
        services: &Services,
        nodes: &Nodes,
        objects: &Objects,
    ) -> Result<Self, StartError> {
        let runtime = Runtime::start("usage").map_err(StartError::service("usage"))?;
        let ledger = Ledger::new(services.usage.clone());
        let asked = ledger.clone();
        nodes.serve(move |UsageChanges(wanted)| {
            std::future::ready(asked.changes(&wanted, Instant::now()))
        });
        runtime.handle.spawn(collect(ledger.clone()));
        if services.others.is_some() {
            let peers = Peers::new(services.usage.clone(), &ledger);
            runtime.handle.spawn(exchange(peers, nodes.clone()));
        }
        let reporter = Reporter {
            ledger: ledger.clone(),
            registry: services.registry.clone(),
            clock: services.clock.clone(),
            node: services.node,
            last_number: 0,
            unconfirmed: VecDeque::new(),
        };
        let (stop, stopped) = oneshot::channel();
        runtime.handle.spawn(reporter.run(stopped));
        let (registry, usage) = (services.registry.clone(), services.usage.clone());
        Ok(Self {
            _objects: (objects.opener().ok()).map(|it| it.traffic().start(registry, usage)),
            ledger,
            stop,
            _runtime: runtime,
        })
    }

    /// Reports the remaining use. Call this after the shards have stopped, and before the ranges do.
    pub(crate) fn stop(self) {
        let (tell, told) = mpsc::channel();
        if self.stop.send(tell).is_ok() && told.recv_timeout(STOP_WITHIN).is_err() {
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
        let wanted = UsageChanges(peers.wanted());
        for (node, first) in nodes.ask_all(&wanted).await.answered {
            if let Some(changes) = all_pages(&nodes, node, &wanted.0, first).await {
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
    node: NodeRef,
    last_number: u64,
    /// No more are made until these are confirmed. Meanwhile the ledger adds up the use.
    unconfirmed: VecDeque<Report>,
}

impl Reporter {
    async fn run(mut self, mut stopped: oneshot::Receiver<mpsc::Sender<()>>) {
        let mut reports = every(REPORT_EVERY);
        let stopped = loop {
            tokio::select! {
                stopped = &mut stopped => break stopped,
                _ = reports.tick() => {}
            }
            if let Err(error) = self.report(false).await {
                tracing::debug!(%error, "metering waits");
            }
        };
        self.ledger.collect(Instant::now());
        if let (Ok(tell), Ok(())) = (stopped, self.report(true).await) {
            let _ = tell.send(()); // The node may no longer wait.
        }
    }

    async fn report(&mut self, is_last: bool) -> Result<(), MeteringError> {
        // A wrong time would delete records that are not old yet.
        if !self.clock.is_settled() {
            return Ok(());
        }
        self.send_unconfirmed().await?;
        let hour_of = |ms: u64| u32::try_from(ms / 3_600_000).unwrap_or(u32::MAX);
        let hour = hour_of(self.clock.wall_ms());
        // The node's time does not follow a jump of the wall clock, so such a jump deletes nothing.
        let keep_from = (hour.min(hour_of(self.clock.now_ms()))).saturating_sub(KEPT_HOURS);
        for tenants in (self.ledger.take_unreported(is_last)).chunks(REPORT_TENANTS_MAX) {
            self.last_number += 1;
            self.unconfirmed.push_back(Report {
                node: self.node,
                number: self.last_number,
                hour,
                keep_from,
                tenants: tenants.to_vec(),
            });
        }
        self.send_unconfirmed().await
    }

    async fn send_unconfirmed(&mut self) -> Result<(), MeteringError> {
        while let Some(report) = self.unconfirmed.front() {
            let (tell, told) = oneshot::channel();
            (self.registry).report(report.clone(), Box::new(|result| drop(tell.send(result))));
            told.await.unwrap_or(Err(MeteringError::Damaged))?;
            self.unconfirmed.pop_front();
        }
        Ok(())
    }
}
