//! Retained copies of QoS 0 publishes on their way to the store, counted by tenant.
//!
//! The broker routes such a publish at once, before its retained copy is stored. A subscriber whose
//! route was added too late for the live message must find the copy, so its scan of the retained
//! messages waits for all copies that were under way when it started. The message then arrives
//! retained, live or both (guarantee C3 in docs/reference/guarantees.md).

use ahash::RandomState;
use bifrust_model::TenantNumber;
use hashbrown::HashMap;
use parking_lot::{Mutex, MutexGuard};

use crate::mailbox::Then;

/// Retained copies of each tenant that has any under way: started and finished, in order.
#[derive(Default)]
pub(crate) struct Barrier {
    tenants: Mutex<HashMap<TenantNumber, Copies, RandomState>>,
}

#[derive(Default)]
struct Copies {
    begun: u64,
    arrived: u64,
    /// Callbacks, each with the number of finished copies that it waits for.
    waiting: Vec<(u64, Then<()>)>,
}

impl Barrier {
    fn lock(&self) -> MutexGuard<'_, HashMap<TenantNumber, Copies, RandomState>> {
        self.tenants.lock()
    }

    /// Notes that a copy is sent to the store. Call this before looking up the message's receivers.
    pub(crate) fn begin(&self, tenant: TenantNumber) {
        self.lock().entry(tenant).or_default().begun += 1;
    }

    /// Notes that a copy was stored or refused.
    pub(crate) fn end(&self, tenant: TenantNumber) {
        let mut tenants = self.lock();
        let Some(copies) = tenants.get_mut(&tenant) else {
            return;
        };
        copies.arrived += 1;
        let arrived = copies.arrived;
        let mut due = Vec::new();
        if !copies.waiting.is_empty() {
            let (passed, waiting) = std::mem::take(&mut copies.waiting)
                .into_iter()
                .partition(|(mark, _)| *mark <= arrived);
            (due, copies.waiting) = (passed, waiting);
        }
        if arrived == copies.begun {
            tenants.remove(&tenant);
        }
        drop(tenants);
        for (_, done) in due {
            done(());
        }
    }

    /// Whether no copy of the tenant is under way.
    pub(crate) fn is_idle(&self, tenant: TenantNumber) -> bool {
        !self.lock().contains_key(&tenant)
    }

    /// Calls `done` once all copies started so far have finished. Returns false, without a call, if
    /// none is under way. Call this after the subscriber's route has been added.
    pub(crate) fn wait(&self, tenant: TenantNumber, done: Then<()>) -> bool {
        let mut tenants = self.lock();
        let Some(copies) = tenants.get_mut(&tenant) else {
            return false;
        };
        copies.waiting.push((copies.begun, done));
        true
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn a_scan_waits_for_the_copies_before_it_and_no_others() {
        let barrier = Barrier::default();
        let (tenant, other) = (TenantNumber(1), TenantNumber(2));
        let has_passed = Arc::new(AtomicBool::new(false));
        let done = |flag: &Arc<AtomicBool>| -> Then<()> {
            let flag = flag.clone();
            Box::new(move |()| flag.store(true, Ordering::Relaxed))
        };
        assert!(!barrier.wait(tenant, done(&has_passed)));
        barrier.begin(tenant);
        barrier.begin(tenant);
        barrier.begin(other);
        assert!(barrier.wait(tenant, done(&has_passed)));
        barrier.begin(tenant);
        barrier.end(other);
        barrier.end(tenant);
        assert!(!has_passed.load(Ordering::Relaxed));
        barrier.end(tenant);
        assert!(has_passed.load(Ordering::Relaxed));
        barrier.end(tenant);
        assert!(barrier.lock().is_empty(), "idle tenants take no memory");
    }
}
