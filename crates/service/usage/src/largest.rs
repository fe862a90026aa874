//! Chooses the tenants that metrics show by name, and adds up all others.
//!
//! Use is added to the series that shows the tenant at that moment. So no counter falls when the choice changes.

use std::collections::BTreeMap;
use std::time::Instant;

use bifrust_model::{TenantName, TenantNumber};
use bifrust_registry::Metered;

use crate::account::Collected;
use crate::ledger::Entry;
use crate::{Level, Levels, Statistics};

/// The label of all tenants that are not shown by name. A tenant of this name is always one of them.
pub const OTHER_TENANTS: &str = "other";

/// Maximum number of tenants that are shown by name.
pub(crate) const NAMED_MAX: usize = 20;

/// Rounds between two choices. Free places are filled in each round.
pub(crate) const CHOOSE_EVERY: u64 = 60;

/// The figures of a tenant on this node.
#[derive(Clone, Debug, Default)]
pub struct Shown {
    /// `None` for the sum of all tenants that are not shown by name.
    pub tenant: Option<TenantName>,
    /// The present use.
    pub levels: Levels,
    /// The use while it was shown in this way.
    pub metered: Metered,
    /// The statistics while it was shown in this way.
    pub statistics: Statistics,
}

impl Shown {
    fn add(&mut self, collected: &Collected) {
        self.metered.add(&collected.metered);
        if let Some(statistics) = &collected.statistics {
            self.statistics.add(statistics);
        }
    }
}

#[derive(Default)]
pub(crate) struct Largest {
    named: BTreeMap<TenantNumber, Shown>,
    other: Shown,
}

impl Largest {
    /// Starts a round.
    pub(crate) fn choose(
        &mut self,
        entries: &mut BTreeMap<TenantNumber, Entry>,
        round: u64,
        now: Instant,
    ) {
        self.other.levels = Levels::default();
        self.named.retain(|tenant, _| entries.contains_key(tenant));
        let is_due = round.is_multiple_of(CHOOSE_EVERY);
        if !is_due && self.named.len() >= NAMED_MAX.min(entries.len()) {
            return;
        }
        let ranked = rank(entries, now);
        if is_due {
            self.named.clear();
            (entries.values_mut()).for_each(|entry| entry.recent_bytes = 0);
        }
        for tenant in ranked {
            if self.named.len() >= NAMED_MAX {
                break;
            }
            // A deleted tenant and a new one can have the same name.
            let name = entries.get(&tenant).and_then(|entry| entry.name.as_ref());
            let is_free = (self.named.values()).all(|shown| shown.tenant.as_ref() != name);
            if is_free && name.is_some_and(|name| name.as_str() != OTHER_TENANTS) {
                self.named.entry(tenant).or_default().tenant = name.cloned();
            }
        }
    }

    /// Adds what a tenant has used in this round.
    pub(crate) fn add(&mut self, tenant: TenantNumber, entry: &mut Entry, collected: &Collected) {
        let (levels, metered) = (collected.own, &collected.metered);
        let bytes = metered.bytes().saturating_add(metered.http_bytes());
        entry.recent_bytes = entry.recent_bytes.saturating_add(bytes);
        if let Some(shown) = self.named.get_mut(&tenant) {
            let total = entry.shown.get_or_insert_default();
            total.add(collected);
            (shown.levels, shown.metered) = (levels, total.metered);
            shown.statistics.clone_from(&total.statistics);
        } else {
            self.other.levels += levels;
            self.other.add(collected);
        }
    }

    pub(crate) fn shown(&self) -> Vec<Shown> {
        self.named.values().chain([&self.other]).cloned().collect()
    }
}

/// All tenants, the largest first. A tenant's size is the sum of its shares of connections, traffic and stored bytes.
fn rank(entries: &BTreeMap<TenantNumber, Entry>, now: Instant) -> Vec<TenantNumber> {
    let measure = |entry: &Entry| {
        let (own, _) = entry.account.own(now);
        let connections = own.amount(Level::Connections);
        [connections, entry.recent_bytes, own.stored_bytes()].map(|amount| amount as f64)
    };
    let measured: Vec<_> = entries.values().map(measure).collect();
    let totals = [0, 1, 2].map(|at| measured.iter().map(|one| one[at]).sum::<f64>().max(1.0));
    let size = |one: [f64; 3]| (0..3).map(|at| one[at] / totals[at]).sum::<f64>();
    let mut sizes: Vec<_> = measured.into_iter().map(size).zip(entries.keys()).collect();
    sizes.sort_by(|a, b| b.0.total_cmp(&a.0));
    sizes.into_iter().map(|(_, tenant)| *tenant).collect()
}
