//! Gives each tenant at most half of the time of the port's thread, so that its costly operations do not line up in front
//! of probes and other tenants.
//!
//! Steps are measured in wall-clock time, not CPU time: on a busy machine, others wait for as long as a step really takes.

use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::ready;
use std::time::Duration;

use bifrust_model::TenantNumber;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep_until};

/// The debt up to which a tenant goes on without a pause.
const BURST: Duration = Duration::from_millis(10);

/// Maximum pause after one step. A longer step means that the whole process was stopped.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The time by which each tenant has paid for its steps. A debt outlasts the operation that caused it.
#[derive(Default)]
pub(super) struct Paces(Mutex<HashMap<TenantNumber, Instant>>);

impl Paces {
    /// Runs an operation, and delays each of its steps while the tenant is in debt.
    pub(super) async fn run<T>(
        &self,
        tenant: TenantNumber,
        mut operation: impl Future<Output = T> + Unpin,
    ) -> T {
        let mut pause = pin!(sleep_until(Instant::now()));
        poll_fn(|context| {
            let began = Instant::now();
            let paid = self.debts().get(&tenant).copied().unwrap_or(began);
            if paid > began + BURST {
                pause.as_mut().reset(paid - BURST);
                ready!(pause.as_mut().poll(context));
            }
            let step = Pin::new(&mut operation).poll(context);
            let (took, mut debts) = (began.elapsed(), self.debts());
            if debts.len() == debts.capacity() {
                debts.retain(|_, paid| *paid > began);
            }
            debts.insert(tenant, paid.max(began) + took + took.min(PAUSE_MAX));
            step
        })
        .await
    }

    fn debts(&self) -> MutexGuard<'_, HashMap<TenantNumber, Instant>> {
        self.0.lock()
    }
}
