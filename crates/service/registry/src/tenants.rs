//! All tenants in memory, indexed by name and by number.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};

use ahash::RandomState;
use arc_swap::ArcSwap;
use bifrust_fair_queue::Weights;
use bifrust_model::{AllSettings, Tenant, TenantName, TenantNumber};
use bifrust_plugin_api::SettingsSource;
use parking_lot::{Mutex, MutexGuard};

use crate::overrides::{hold_back, rows};
use crate::store::Known;
use crate::{DEFAULT_PLAN, Plan, TenantState};

type Map<K, V> = papaya::HashMap<K, V, RandomState>;

/// Whether a tenant's clients are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TenantStatus {
    /// They are.
    Active,
    /// Not until an operator resumes the tenant.
    Suspended,
    /// Never again.
    Deleted,
}

/// Counters that increase after a change. Compare one to notice that derived values are outdated.
#[derive(Default)]
pub(crate) struct Versions {
    pub(crate) settings: AtomicU64,
    pub(crate) quotas: AtomicU64,
    /// Increases when a tenant is suspended or deleted.
    pub(crate) statuses: AtomicU64,
    pub(crate) deletions: AtomicU64,
}

pub(crate) struct Tenants {
    /// Has deleted tenants until their data is removed, because the services look them up while they remove it.
    by_number: Map<TenantNumber, Entry>,
    by_name: Map<TenantName, Arc<Tenant>>,
    /// Locked for each change of the maps. Lookups take no lock.
    index: Mutex<Index>,
    source: Arc<dyn SettingsSource>,
    /// The cluster version, but never below the version of the previous release, also while it is unknown.
    usable_version: AtomicU16,
    pub(crate) versions: Versions,
    pub(crate) weights: Weights,
}

#[derive(Clone)]
struct Entry {
    tenant: Arc<Tenant>,
    /// The settings in effect. `tenant` has their view.
    settings: Arc<AllSettings>,
    /// `None` stands for the default, which most tenants have.
    state: Option<Arc<TenantState>>,
    /// The settings and limits of its state over those of its plan; `None` if there are none.
    in_force: Option<Arc<Plan>>,
    is_deleted: bool,
}

#[derive(Default)]
struct Index {
    /// The tenants that are not deleted.
    names: BTreeMap<TenantName, TenantNumber>,
    /// The deleted tenants in `by_number`.
    deleted: BTreeSet<TenantNumber>,
    /// The follower has seen all tenants up to this number. Those of them that are missing were deleted.
    followed: u64,
    plans: BTreeMap<String, Arc<Plan>>,
}

impl Index {
    fn plan_of(&self, state: Option<&TenantState>) -> Option<Arc<Plan>> {
        let named = state.and_then(|state| self.plans.get(state.plan.as_ref()?));
        named.or_else(|| self.plans.get(DEFAULT_PLAN)).cloned()
    }

    /// Tenants that differ in nothing from their plan share it.
    fn in_force(&self, state: Option<&TenantState>) -> Option<Arc<Plan>> {
        let plan = self.plan_of(state);
        let Some(state) = state
            .filter(|it| !(it.settings.is_empty() && it.chosen.is_empty() && it.quotas.is_empty()))
        else {
            return plan;
        };
        let plan = plan.unwrap_or_default();
        Some(Arc::new(Plan {
            settings: plan.settings_of(state),
            quotas: plan.limits_of(state),
            ..Plan::default()
        }))
    }
}

impl Tenants {
    pub(crate) fn new(source: Arc<dyn SettingsSource>, weights: Weights) -> Self {
        Self {
            by_number: Map::with_hasher(RandomState::new()),
            by_name: Map::with_hasher(RandomState::new()),
            index: Mutex::default(),
            source,
            usable_version: bifrust_versions::OLDEST.into(),
            versions: Versions::default(),
            weights,
        }
    }

    pub(crate) fn by_name(&self, name: &TenantName) -> Option<Arc<Tenant>> {
        self.by_name.pin().get(name).cloned()
    }

    pub(crate) fn by_number(&self, number: TenantNumber) -> Option<Arc<Tenant>> {
        (self.by_number.pin().get(&number)).map(|entry| entry.tenant.clone())
    }

    /// `None` if the tenant has the default state, or is unknown.
    pub(crate) fn state(&self, number: TenantNumber) -> Option<Arc<TenantState>> {
        self.by_number.pin().get(&number)?.state.clone()
    }

    pub(crate) fn in_force(&self, number: TenantNumber) -> Option<Arc<Plan>> {
        self.by_number.pin().get(&number)?.in_force.clone()
    }

    /// Reads the settings in effect for a tenant. Clones nothing, because each stored message asks.
    pub(crate) fn setting<T>(
        &self,
        number: TenantNumber,
        read: impl FnOnce(&Arc<AllSettings>) -> T,
    ) -> T {
        match self.by_number.pin().get(&number) {
            Some(entry) => read(&entry.settings),
            None => read(&Arc::default()),
        }
    }

    pub(crate) fn plan_of(&self, state: &TenantState) -> Arc<Plan> {
        self.lock().plan_of(Some(state)).unwrap_or_default()
    }

    /// Sets or removes a plan, and applies that to its tenants.
    pub(crate) fn set_plan(&self, name: &str, plan: Option<&Plan>) {
        let before = match plan {
            Some(plan) => self
                .lock()
                .plans
                .insert(name.to_owned(), Arc::new(plan.clone())),
            None => self.lock().plans.remove(name),
        };
        if before.as_deref() == plan {
            return;
        }
        for &number in self.by_number.pin().keys() {
            let mut index = self.lock();
            if let Some(entry) = self
                .by_number
                .pin()
                .get(&number)
                .filter(|it| !it.is_deleted)
                && (name == DEFAULT_PLAN
                    || entry
                        .state
                        .as_ref()
                        .is_some_and(|it| it.plan.as_deref() == Some(name)))
            {
                let name = entry.tenant.name.clone();
                self.put(
                    &mut index,
                    Known { name, number },
                    entry.state.clone(),
                    false,
                );
            }
        }
        self.versions.settings.fetch_add(1, Ordering::Release);
        self.versions.quotas.fetch_add(1, Ordering::Release);
    }

    pub(crate) fn tenant_status(&self, number: TenantNumber) -> TenantStatus {
        let by_number = self.by_number.pin();
        let entry = by_number.get(&number).filter(|entry| !entry.is_deleted);
        match entry.map(|entry| entry.state.as_deref()) {
            None => TenantStatus::Deleted,
            Some(Some(state)) if state.is_suspended => TenantStatus::Suspended,
            Some(_) => TenantStatus::Active,
        }
    }

    /// The settings of a tenant without those of the registry.
    pub(crate) fn settings_below(&self, name: &TenantName) -> Arc<AllSettings> {
        let mut settings = self.source.all_settings(name);
        hold_back(&mut settings, self.usable_version.load(Ordering::Acquire));
        settings
    }

    /// Applies the settings of the config that have waited for this cluster version.
    pub(crate) fn follow_cluster_version(&self, version: u16) {
        let before = self.usable_version.fetch_max(version, Ordering::AcqRel);
        if rows().any(|row| before < row.version && row.version <= version) {
            self.refresh();
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.lock().names.len()
    }

    /// Tenants in the order of their names.
    pub(crate) fn page(&self, after: Option<&TenantName>, limit: usize) -> Vec<Arc<Tenant>> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let index = self.lock();
        let names = index.names.range((start, Bound::Unbounded)).take(limit);
        names.filter_map(|(name, _)| self.by_name(name)).collect()
    }

    /// Deleted tenants whose data may still exist.
    pub(crate) fn deleted(&self) -> Vec<Arc<Tenant>> {
        let index = self.lock();
        (index.deleted.iter().filter_map(|n| self.by_number(*n))).collect()
    }

    /// Adds a tenant that the range has reported outside the history. Concurrent calls for one number return the same
    /// [`Tenant`]. `None` if the report contradicts what is known: then one of the two is older than a deletion.
    pub(crate) fn add(&self, known: Known) -> Option<Arc<Tenant>> {
        let mut index = self.lock();
        match index.names.get(&known.name) {
            Some(number) if *number == known.number => self.by_number(known.number),
            Some(_) => None,
            None if known.number.0 <= index.followed || index.deleted.contains(&known.number) => {
                None
            }
            None => Some(self.put(&mut index, known, None, false)),
        }
    }

    /// Sets the state of a tenant that is not deleted, and adds it if it is new. No other tenant may have its name.
    pub(crate) fn set(&self, known: Known, state: TenantState) {
        let mut index = self.lock();
        let before = self.state(known.number).unwrap_or_default();
        let old = self.in_force(known.number).unwrap_or_default();
        let new = index.in_force(Some(&state)).unwrap_or_default();
        let changed = [
            (&self.versions.settings, new.settings != old.settings),
            // The tenant's own quotas decide its room, also if its plan has the same ones.
            (
                &self.versions.quotas,
                new.quotas != old.quotas || state.quotas != before.quotas,
            ),
            (
                &self.versions.statuses,
                state.is_suspended && !before.is_suspended,
            ),
        ];
        let state = (state != TenantState::default()).then(|| Arc::new(state));
        self.put(&mut index, known, state, false);
        // Versions increase last, so that readers of a new version also see the new state.
        for (version, is_changed) in changed {
            version.fetch_add(is_changed.into(), Ordering::Release);
        }
    }

    /// Marks a tenant as deleted, which frees its name.
    pub(crate) fn delete(&self, known: Known) {
        self.put(&mut self.lock(), known, None, true);
        self.versions.deletions.fetch_add(1, Ordering::Release);
        self.versions.quotas.fetch_add(1, Ordering::Release);
        self.versions.statuses.fetch_add(1, Ordering::Release);
    }

    /// Forgets a tenant that is marked as deleted.
    pub(crate) fn remove(&self, number: TenantNumber) {
        let mut index = self.lock();
        if index.deleted.remove(&number) {
            self.by_number.pin().remove(&number);
        }
    }

    /// Notes that the follower has seen all tenants up to this number.
    pub(crate) fn set_followed(&self, last: u64) {
        let mut index = self.lock();
        index.followed = index.followed.max(last);
    }

    /// The tenants up to the number `last` that are not among `seen`.
    pub(crate) fn others(&self, seen: &HashSet<TenantNumber>, last: u64) -> Vec<TenantNumber> {
        let by_number = self.by_number.pin();
        let numbers = by_number.keys().copied();
        (numbers.filter(|number| number.0 <= last && !seen.contains(number))).collect()
    }

    /// Gives every tenant its current settings.
    pub(crate) fn refresh(&self) {
        // Waits for a tenant that is being added with the old settings.
        drop(self.lock());
        for number in self.by_number.pin().keys() {
            let _index = self.lock();
            if let Some(entry) = self.by_number.pin().get(number) {
                let settings = self.settings(&entry.tenant.name, entry.in_force.as_deref());
                entry.tenant.settings.store(settings.view.clone());
                let entry = Entry {
                    settings,
                    ..entry.clone()
                };
                self.by_number.pin().insert(*number, entry);
            }
        }
        // Increase the version last, so that readers of the new version also see the new settings.
        self.versions.settings.fetch_add(1, Ordering::Release);
    }

    fn put(
        &self,
        index: &mut Index,
        Known { name, number }: Known,
        state: Option<Arc<TenantState>>,
        is_deleted: bool,
    ) -> Arc<Tenant> {
        let in_force = index.in_force(state.as_deref());
        let settings = self.settings(&name, in_force.as_deref());
        let weight = state.as_ref().map(|state| state.weight);
        self.weights.set(number, &name, weight.unwrap_or_default());
        let tenant = match self.by_number(number) {
            Some(tenant) => {
                tenant.settings.store(settings.view.clone());
                tenant
            }
            None => Arc::new(Tenant {
                number,
                name: name.with_number(number),
                settings: ArcSwap::new(settings.view.clone()),
            }),
        };
        let entry = Entry {
            tenant: tenant.clone(),
            settings,
            state,
            in_force,
            is_deleted,
        };
        self.by_number.pin().insert(number, entry);
        let name = &tenant.name;
        if !is_deleted {
            index.deleted.remove(&number);
            index.names.insert(name.clone(), number);
            self.by_name.pin().insert(name.clone(), tenant.clone());
            return tenant;
        }
        index.deleted.insert(number);
        if index.names.get(name) == Some(&number) {
            index.names.remove(name);
            self.by_name.pin().remove(name);
        }
        tenant
    }

    /// Tenants without settings in the registry share those of the source.
    pub(crate) fn settings(&self, name: &TenantName, in_force: Option<&Plan>) -> Arc<AllSettings> {
        let below = self.settings_below(name);
        match in_force.filter(|it| !it.settings.is_empty()) {
            Some(own) => Arc::new(own.settings.over(&below)),
            None => below,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Index> {
        self.index.lock()
    }
}
