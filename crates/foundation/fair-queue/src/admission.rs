//! Keeps the queues behind the turns short.
//!
//! Turns are fair only if little waits behind them: what has had its turn is handled in order, whatever its tenant. So
//! while tenants share the cluster, each has only a small window of work under way. The rest waits in its lane.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bifrust_model::TenantNumber;
use hashbrown::HashMap;

use crate::{Key as _, Weights};

/// Minimum number of tenants at which those without work are forgotten.
const PRUNE_MIN: usize = 1_024;

/// The work that each tenant has under way in one stage. It counts nothing while one tenant is alone.
#[derive(Debug)]
pub struct Admission {
    weights: Weights,
    under_way: HashMap<TenantNumber, Arc<AtomicUsize>>,
    prune_at: usize,
}

/// Work that is under way until this is dropped. The default counts nothing.
#[derive(Debug, Default)]
pub struct Admitted(Option<(Arc<AtomicUsize>, usize)>);

impl Admission {
    /// Nothing is under way.
    pub fn new(weights: Weights) -> Self {
        Self {
            weights,
            under_way: HashMap::new(),
            prune_at: PRUNE_MIN,
        }
    }

    /// The weights of the node.
    pub fn weights(&self) -> &Weights {
        &self.weights
    }

    /// Whether the tenant may begin more work. `window` is the limit for the weight 1; the last item may exceed it.
    #[inline]
    pub fn admits(&self, tenant: TenantNumber, window: usize) -> bool {
        !self.weights.is_contended()
            || self.under_way.get(&tenant).is_none_or(|work| {
                work.load(Relaxed) < window * usize::from(tenant.weight(&self.weights).get())
            })
    }

    /// Counts work as under way.
    #[inline]
    pub fn begin(&mut self, tenant: TenantNumber, work: usize) -> Admitted {
        if !self.weights.is_contended() {
            return Admitted(None);
        }
        if self.under_way.len() >= self.prune_at {
            self.under_way.retain(|_, work| work.load(Relaxed) > 0);
            self.prune_at = PRUNE_MIN.max(2 * self.under_way.len());
        }
        let total = self.under_way.entry(tenant).or_default();
        total.fetch_add(work, Relaxed);
        Admitted(Some((total.clone(), work)))
    }
}

impl Drop for Admitted {
    #[inline]
    fn drop(&mut self) {
        if let Some((total, work)) = &self.0 {
            total.fetch_sub(*work, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::TenantName;

    use super::*;
    use crate::Weight;

    const FLOOD: TenantNumber = TenantNumber(1);

    fn contended() -> Admission {
        let weights = Weights::default();
        weights.set_contended(true);
        Admission::new(weights)
    }

    #[test]
    fn a_tenant_waits_for_its_own_work_only() {
        let mut admission = contended();
        let work = admission.begin(FLOOD, 10);
        assert!(!admission.admits(FLOOD, 10) && admission.admits(FLOOD, 11));
        assert!(admission.admits(TenantNumber(2), 10));
        drop(work);
        assert!(admission.admits(FLOOD, 10));
    }

    #[test]
    fn the_window_grows_with_the_weight_and_ends_with_the_contention() {
        let mut admission = contended();
        let _work = admission.begin(FLOOD, 25);
        let name = TenantName::new("flood").unwrap();
        admission.weights.set(FLOOD, &name, Weight::new(3).unwrap());
        assert!(admission.admits(FLOOD, 9) && !admission.admits(FLOOD, 8));
        admission.weights.set_contended(false);
        assert!(admission.admits(FLOOD, 1));
    }

    #[test]
    fn only_tenants_with_work_are_remembered() {
        let mut admission = contended();
        let _work = admission.begin(FLOOD, 10);
        (2..10_000).for_each(|tenant| drop(admission.begin(TenantNumber(tenant), 1)));
        assert!(admission.under_way.len() <= PRUNE_MIN);
        assert!(!admission.admits(FLOOD, 10));
    }
}
