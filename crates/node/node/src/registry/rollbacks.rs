//! Reconciles the services after a rollback: a recovery from a lost majority, a restore, or an accepted loss of data. The
//! node that leads the registry's range does this, and nodes that start wait for it. The registry keeps the record of the
//! rollback until the work is finished, so the work begins again after a crash.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_api::ClusterSlot;
use bifrust_dist::Dist;
use bifrust_inbox::{Inbox, Reconciliation};
use bifrust_kv::Then;
use bifrust_model::TenantNumber;
use bifrust_registry::{NodeLease, Registry, Rollback};
use bifrust_retain::Retain;
use bifrust_storage::Store;
use bifrust_threads::JobStatus;

use super::deletions::{Failure, ask};
use crate::{StartError, waiting};

/// Time between two looks of the leader for a rollback, and between two attempts.
const INTERVAL: Duration = Duration::from_secs(1);

/// Time between two looks of a node that waits in its start.
const WAITING_INTERVAL: Duration = Duration::from_millis(50);

/// Time between two log lines about the progress.
const SAY_EVERY: Duration = Duration::from_secs(10);

/// How long the reconciliation may make no progress before nodes serve clients anyway. A range that cannot be recovered,
/// or a full disk, must not keep the rest of the cluster down.
const OVERDUE_AFTER: Duration = Duration::from_secs(30);

/// Why a node that starts serves no clients yet.
const WAITING: &str =
    "sessions and subscriptions are being reconciled after a recovery or a restore";

/// The services whose data refers to the data of others.
#[derive(Clone)]
pub(crate) struct Rollbacks {
    pub(crate) registry: Registry,
    pub(crate) inbox: Inbox,
    pub(crate) dist: Dist,
    pub(crate) retain: Retain,
    pub(crate) lease: Arc<dyn NodeLease>,
}

impl Rollbacks {
    /// A halted node leaves the work to its next start, because the tenants and routes in its memory may be lost ones.
    fn is_responsible(&self) -> bool {
        self.registry.is_leader() && !self.lease.is_halted()
    }

    /// Reconciles each rollback while this node leads the registry. A node without a cluster can only have a rollback
    /// from before its start.
    pub(crate) async fn run(self, has_cluster: bool) {
        loop {
            if self.is_responsible() {
                match ask(|done| self.registry.rollback(done)).await {
                    Ok(Some(rollback)) => self.reconcile(rollback).await,
                    Ok(None) if !has_cluster => return,
                    Ok(None) | Err(_) => {}
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Returns when the rollback is reconciled, or this node is no longer responsible.
    async fn reconcile(&self, mut rollback: Rollback) {
        let mut progress = self.inbox.reconciliation(rollback.number);
        let (mut progressed, mut said) = (Instant::now(), Instant::now());
        let status = JobStatus::new("reconciling sessions and subscriptions");
        while self.is_responsible() {
            let result = self.step(rollback, &mut progress).await;
            status.report(&result);
            match result {
                Ok(true) => return,
                Ok(false) => progressed = Instant::now(),
                Err(error) => {
                    if !rollback.is_overdue && progressed.elapsed() >= OVERDUE_AFTER {
                        tracing::error!(
                            %error,
                            "could not reconcile sessions and subscriptions, so nodes serve clients although some \
                             subscriptions may get no messages; run `bifrust cluster status`, and check the free disk space"
                        );
                        let marked = ask(|done| self.registry.mark_overdue(rollback, done));
                        rollback.is_overdue = marked.await.is_ok();
                    }
                    tokio::time::sleep(INTERVAL).await;
                }
            }
            if said.elapsed() >= SAY_EVERY {
                said = Instant::now();
                tracing::info!(sessions = progress.sessions, "{WAITING}");
            }
        }
    }

    /// Returns whether the reconciliation is finished.
    async fn step(
        &self,
        rollback: Rollback,
        progress: &mut Reconciliation,
    ) -> Result<bool, Failure> {
        if !progress.is_complete() {
            *progress =
                ask(|done| self.inbox.reconcile(&self.dist, progress.clone(), done)).await?;
            return Ok(false);
        }
        let mut first = TenantNumber(0);
        while let Some(owner) = ask(|done| self.retain.next_owner(first, done)).await? {
            progress.owners.insert(owner);
            first = TenantNumber(owner.0 + 1);
        }
        if !self.is_responsible() {
            return Ok(false);
        }
        // The registry decides which of these it has lost. This node's copy only shortens the list.
        let owners = progress.owners.iter().copied();
        let unknown = Vec::from_iter(owners.filter(|it| self.registry.by_number(*it).is_none()));
        let lost_tenants = unknown.len();
        ask(|done| self.registry.finish_rollback(rollback, unknown, done)).await?;
        // Without a cluster, the node's copy follows only on request.
        self.registry.catch_up(Box::new(|_| ()));
        tracing::info!(
            sessions = progress.sessions,
            removed_routes = progress.removed_routes,
            lost_tenants,
            "sessions and subscriptions agree again"
        );
        Ok(true)
    }

    /// Records that this node has lost writes to damage. Blocks until the record is durable. The folder keeps its note of
    /// the loss until then, because a node may be stopped while it waits for a majority.
    pub(crate) fn record_loss(&self, store: &Store) -> Result<(), StartError> {
        while wait(|done| self.registry.record_rollback(done)).is_none() {
            waiting::sleep(INTERVAL)?;
        }
        store
            .note_loss_repaired()
            .map_err(StartError::service("storage"))
    }

    /// Blocks until no rollback waits for its reconciliation. Until then, messages could be acknowledged that miss a
    /// subscriber. `is_announced` tells whether another node has a rollback that it has yet to record.
    pub(crate) fn wait_until_reconciled(
        &self,
        operators: &ClusterSlot,
        is_announced: impl Fn() -> bool,
    ) -> Result<(), StartError> {
        let mut said = Instant::now();
        loop {
            // Asked first, because that node records its rollback before it withdraws the announcement.
            let is_announced = is_announced();
            let reason = match wait(|done| self.registry.rollback(done)) {
                Some(_) if is_announced => "another node is starting with --accept-data-loss",
                Some(rollback) if rollback.is_none_or(|it| it.is_overdue) => break,
                Some(_) => WAITING,
                None => "the tenant registry does not answer",
            };
            operators.set_waiting(Some(reason.to_owned()));
            if said.elapsed() >= SAY_EVERY {
                said = Instant::now();
                tracing::warn!("this node serves no clients yet: {reason}");
            }
            waiting::sleep(WAITING_INTERVAL)?;
        }
        operators.set_waiting(None);
        Ok(())
    }
}

/// Blocks until a call has its result; `None` if the call has failed.
fn wait<T: Send + 'static, E: Send + 'static>(call: impl FnOnce(Then<Result<T, E>>)) -> Option<T> {
    waiting::answer(call)?.ok()
}
