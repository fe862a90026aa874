//! Keeps the queues behind the turns short.
//!
//! Turns are fair only if little waits behind them: what has had its turn is handled in order, whatever its tenant. So
//! each tenant has only a window of work under way, and the rest waits in its lane. Each stage chooses the size of its
//! window, which is small while tenants [compete](Weights::is_contended).

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bifrust_model::TenantNumber;
use hashbrown::HashMap;

use crate::{Key as _, Weights};

/// Minimum number of tenants at which those without work are forgotten.
const PRUNE_MIN: usize = 1_024;

/// The work that each tenant has under way in one stage.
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
        self.under_way.get(&tenant).is_none_or(|work| {
            work.load(Relaxed) < window * usize::from(tenant.weight(&self.weights).get())
        })
    }

    /// Counts work as under way.
    #[inline]
    pub fn begin(&mut self, tenant: TenantNumber, work: usize) -> Admitted {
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

    #[test]
    fn a_tenant_waits_for_its_own_work_only() {
        let mut admission = Admission::new(Weights::default());
        let work = admission.begin(FLOOD, 10);
        assert!(!admission.admits(FLOOD, 10) && admission.admits(FLOOD, 11));
        assert!(admission.admits(TenantNumber(2), 10));
        drop(work);
        assert!(admission.admits(FLOOD, 10));
    }

    #[test]
    fn the_window_grows_with_the_weight() {
        let mut admission = Admission::new(Weights::default());
        let _work = admission.begin(FLOOD, 25);
        let name = TenantName::new("flood").unwrap();
        admission.weights.set(FLOOD, &name, Weight::new(3).unwrap());
        assert!(admission.admits(FLOOD, 9) && !admission.admits(FLOOD, 8));
    }

    #[test]
    fn only_tenants_with_work_are_remembered() {
        let mut admission = Admission::new(Weights::default());
        let _work = admission.begin(FLOOD, 10);
        (2..10_000).for_each(|tenant| drop(admission.begin(TenantNumber(tenant), 1)));
        assert!(admission.under_way.len() <= PRUNE_MIN);
        assert!(!admission.admits(FLOOD, 10));
    }
}
