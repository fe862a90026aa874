//! Removes the sessions and retained messages of deleted tenants. The node that leads the registry's range does this.
//! The registry keeps a record of each deletion until it is finished, so the work goes on after a crash.

use std::collections::HashMap;
use std::error::Error;
use std::time::{Duration, Instant};

use bifrust_inbox::{Inbox, PendingWills};
use bifrust_kv::{Clock, Then};
use bifrust_model::{Tenant, TenantNumber};
use bifrust_registry::Registry;
use bifrust_retain::Retain;
use bifrust_threads::JobStatus;
use futures_util::future::join_all;
use tokio::sync::oneshot;

/// Interval between two rounds. Within it, all nodes have disconnected the clients of a newly deleted tenant.
const INTERVAL: Duration = Duration::from_secs(1);

/// Deletions that take a step at the same time. A step mostly waits for syncs, so one at a time would fall ever further behind
/// an operator who deletes many tenants.
const AT_ONCE: usize = 64;

/// The services that have data of tenants.
pub(crate) struct Deletions {
    pub(crate) registry: Registry,
    pub(crate) inbox: Inbox,
    pub(crate) retain: Retain,
    pub(crate) clock: Clock,
    /// How long a tenant must have had no data before its deletion is finished.
    pub(crate) quiet_for: Duration,
}

/// The next step of a deletion.
#[derive(Clone, Copy)]
enum Step {
    Remove,
    /// No data was found at this time.
    Confirm(Instant),
}

pub(crate) type Failure = Box<dyn Error + Send + Sync>;

impl Deletions {
    pub(crate) async fn run(self) {
        let mut steps: HashMap<TenantNumber, Step> = HashMap::new();
        let status = JobStatus::new("removing the data of deleted tenants");
        loop {
            tokio::time::sleep(INTERVAL).await;
            let (before, mut result) = (std::mem::take(&mut steps), Ok(()));
            if !self.registry.is_leader() {
                status.succeed();
                continue;
            }
            let mut due = Vec::new();
            for tenant in self.registry.unfinished_deletions() {
                match before.get(&tenant.number).copied() {
                    Some(step) if self.is_due(step) => due.push((step, tenant)),
                    step => drop(steps.insert(tenant.number, step.unwrap_or(Step::Remove))),
                }
            }
            for some in due.chunks(AT_ONCE) {
                let taken =
                    Vec::from_iter(some.iter().map(|(step, tenant)| self.take(*step, tenant)));
                let taken = join_all(taken).await;
                for ((_, tenant), next) in some.iter().zip(taken) {
                    steps.insert(tenant.number, *next.as_ref().unwrap_or(&Step::Remove));
                    if let Err(error) = next {
                        tracing::warn!(tenant = %tenant.name, %error, "could not remove the data of a deleted tenant; trying again");
                        status.fail(&error);
                        result = Err(error);
                    }
                }
            }
            status.report(&result);
        }
    }

    fn is_due(&self, step: Step) -> bool {
        !matches!(step, Step::Confirm(since) if since.elapsed() < self.quiet_for)
    }

    async fn take(&self, step: Step, tenant: &Tenant) -> Result<Step, Failure> {
        let number = tenant.number;
        if self.remove_data(number).await? > 0 {
            return Ok(Step::Remove);
        }
        if matches!(step, Step::Confirm(_)) {
            while !ask(|done| self.registry.finish_deletion(number, done)).await? {}
            tracing::info!(tenant = %tenant.name, "all data of the deleted tenant is removed");
        }
        Ok(Step::Confirm(Instant::now()))
    }

    /// Returns the number of sessions, retained messages and groups that the tenant still had.
    async fn remove_data(&self, tenant: TenantNumber) -> Result<u64, Failure> {
        let (any_age, wills) = (Duration::ZERO, PendingWills::Discard);
        let sessions =
            ask(|done| self.inbox.end_idle_sessions(tenant, any_age, wills, done)).await?;
        let now_ms = self.clock.now_ms();
        let retained = ask(|done| self.retain.remove(tenant, None, any_age, now_ms, done)).await?;
        let groups = ask(|done| self.inbox.group_queues(Some(tenant), done)).await?;
        for group in &groups {
            ask(|done| self.inbox.delete_group(tenant, group.filter.clone(), done)).await?;
        }
        Ok(sessions.ended + sessions.connected + retained + groups.len() as u64)
    }
}

pub(crate) async fn ask<T, E>(call: impl FnOnce(Then<Result<T, E>>)) -> Result<T, Failure>
where
    T: Send + 'static,
    E: Error + Send + Sync + 'static,
{
    let (tell, told) = oneshot::channel();
    call(Box::new(move |answer| drop(tell.send(answer))));
    Ok(told.await??)
}
