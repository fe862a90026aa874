//! All tenants in memory, indexed by name and by number.

mod plans;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};

use ahash::RandomState;
use arc_swap::ArcSwap;
use bifrust_fair_queue::Weights;
use bifrust_model::{Settings, Tenant, TenantName, TenantNumber};
use bifrust_plugin_api::SettingsSource;
use parking_lot::{Mutex, MutexGuard};

use self::plans::{Plans, SharedPlan};
use crate::overrides::{hold_back, rows};
use crate::store::Known;
use crate::{Config, Limits, Plan, Quota, TenantState};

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
    /// The names that have a [`Mark::DeletedTenant`](crate::Mark::DeletedTenant).
    deleted_names: Map<TenantName, ()>,
    /// Whether the follower has read a declared change.
    pub(crate) has_had_changes: AtomicBool,
    /// Locked for each change of the maps. Lookups take no lock.
    index: Mutex<Index>,
    source: Arc<dyn SettingsSource>,
    /// The cluster version, but never below the version of the previous release, also while it is unknown.
    usable_version: AtomicU16,
    config: Config,
    pub(crate) versions: Versions,
    pub(crate) weights: Weights,
}

#[derive(Clone)]
struct Entry {
    tenant: Arc<Tenant>,
    /// The settings in effect. `tenant` has the same, but reading them there costs an atomic operation.
    settings: Arc<Settings>,
    /// `None` stands for the default, which most tenants have.
    state: Option<Arc<TenantState>>,
    plan: SharedPlan,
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
    plans: Plans,
    /// The room that all tenants together have above their default.
    raised_room: u64,
}

impl Entry {
    fn limits(&self) -> Limits {
        let plan = self.plan.load();
        match &self.state {
            Some(state) => state.quotas.over(&plan.quotas),
            None => plan.quotas.clone(),
        }
    }

    fn is_suspended(&self) -> bool {
        self.state.as_ref().is_some_and(|it| it.is_suspended)
    }
}

impl Tenants {
    pub(crate) fn new(source: Arc<dyn SettingsSource>, weights: Weights, config: &Config) -> Self {
        Self {
            by_number: Map::with_hasher(RandomState::new()),
            by_name: Map::with_hasher(RandomState::new()),
            deleted_names: Map::with_hasher(RandomState::new()),
            has_had_changes: AtomicBool::new(false),
            index: Mutex::default(),
            source,
            usable_version: bifrust_versions::OLDEST.into(),
            config: config.clone(),
            versions: Versions::default(),
            weights,
        }
    }

    pub(crate) fn by_name(&self, name: &TenantName) -> Option<Arc<Tenant>> {
        self.by_name.pin().get(name).cloned()
    }

    pub(crate) fn has_deleted_name(&self, name: &TenantName) -> bool {
        self.deleted_names.pin().contains_key(name)
    }

    pub(crate) fn deleted_name_count(&self) -> usize {
        self.deleted_names.len()
    }

    pub(crate) fn set_deleted_name(&self, name: TenantName, is_deleted: bool) {
        let names = self.deleted_names.pin();
        if is_deleted {
            names.insert(name, ());
        } else {
            names.remove(&name);
        }
    }

    pub(crate) fn by_number(&self, number: TenantNumber) -> Option<Arc<Tenant>> {
        (self.by_number.pin().get(&number)).map(|entry| entry.tenant.clone())
    }

    /// `None` if the tenant has the default state, or is unknown.
    pub(crate) fn state(&self, number: TenantNumber) -> Option<Arc<TenantState>> {
        self.by_number.pin().get(&number)?.state.clone()
    }

    /// The tenant's own limits, and for other quotas those of its plan.
    pub(crate) fn limits(&self, number: TenantNumber) -> Limits {
        (self.by_number.pin().get(&number)).map_or_else(Limits::default, Entry::limits)
    }

    /// One of these limits. Allocates nothing, because each stored message asks.
    pub(crate) fn limit(&self, number: TenantNumber, quota: Quota) -> Option<u64> {
        let by_number = self.by_number.pin();
        let entry = by_number.get(&number)?;
        let own = entry.state.as_ref().and_then(|it| it.quotas.get(quota));
        own.or_else(|| entry.plan.load().quotas.get(quota))
    }

    /// The room that all tenants together have above their default.
    pub(crate) fn raised_room(&self) -> u64 {
        self.lock().raised_room
    }

    /// Reads the settings in effect for a tenant. Clones nothing, because each stored message asks.
    pub(crate) fn setting<T>(
        &self,
        number: TenantNumber,
        read: impl FnOnce(&Arc<Settings>) -> T,
    ) -> T {
        match self.by_number.pin().get(&number) {
            Some(entry) => read(&entry.settings),
            None => read(&Arc::default()),
        }
    }

    pub(crate) fn plan_of(&self, state: &TenantState) -> Arc<Plan> {
        self.lock().plans.of(state)
    }

    /// The oldest tenant that names this plan.
    pub(crate) fn first_with_plan(&self, plan: &str) -> Option<Arc<Tenant>> {
        let index = self.lock();
        self.by_number(index.plans.first_member(plan)?)
    }

    /// Sets or removes a plan, and applies that to its tenants. A change of only its quotas visits no tenant.
    pub(crate) fn set_plan(&self, name: &str, plan: Option<&Plan>) {
        let change = self.lock().plans.set(name, plan);
        (self.versions.quotas).fetch_add(change.has_new_quotas.into(), Ordering::Release);
        if !change.with_new_settings.is_empty() {
            self.renew_settings(change.with_new_settings);
        }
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
    pub(crate) fn settings_below(&self, name: &TenantName) -> Arc<Settings> {
        let mut settings = self.source.settings(name);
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
        let by_number = self.by_number.pin();
        let (number, old) = (known.number, by_number.get(&known.number));
        let state = (state != TenantState::default()).then(|| Arc::new(state));
        self.put(&mut index, known, state, false);
        // A tenant that was unknown has no connections, so the shards have nothing to review.
        let Some((old, new)) = old.zip(by_number.get(&number)) else {
            return;
        };
        let changed = [
            (&self.versions.settings, new.settings != old.settings),
            (&self.versions.quotas, new.limits() != old.limits()),
            (
                &self.versions.statuses,
                new.is_suspended() && !old.is_suspended(),
            ),
        ];
        // Versions increase last, so that readers of a new version also see the new state.
        for (version, is_changed) in changed {
            version.fetch_add(is_changed.into(), Ordering::Release);
        }
    }

    /// Marks a tenant as deleted, which frees its name.
    pub(crate) fn delete(&self, known: Known) {
        self.put(&mut self.lock(), known, None, true);
        self.versions.deletions.fetch_add(1, Ordering::Release);
        self.versions.statuses.fetch_add(1, Ordering::Release);
    }

    /// Forgets a tenant that is marked as deleted.
    pub(crate) fn remove(&self, number: TenantNumber) {
        let mut index = self.lock();
        if index.deleted.remove(&number) {
            self.by_number.pin().remove(&number);
            index.plans.leave(number, None);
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
        self.renew_settings(self.by_number.pin().keys().copied());
    }

    /// Locks the index for one tenant at a time, so that a client's new tenant does not wait for all of them.
    fn renew_settings(&self, numbers: impl IntoIterator<Item = TenantNumber>) {
        let by_number = self.by_number.pin();
        for number in numbers {
            let mut index = self.lock();
            let Some(entry) = by_number.get(&number) else {
                continue;
            };
            let below = self.settings_below(&entry.tenant.name);
            let settings = index.plans.settings(entry.state.as_deref(), below);
            if settings == entry.settings {
                continue;
            }
            entry.tenant.settings.store(settings.clone());
            let entry = Entry {
                settings,
                ..entry.clone()
            };
            by_number.insert(number, entry);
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
        if let Some(old) = self.by_number.pin().get(&number) {
            index.plans.leave(number, old.state.as_deref());
            index.raised_room -= self.config.raised_room(old.state.as_deref());
        }
        let plan = index.plans.join(number, state.as_deref());
        index.raised_room += self.config.raised_room(state.as_deref());
        let settings = (index.plans).settings(state.as_deref(), self.settings_below(&name));
        let weight = state.as_ref().map(|state| state.weight);
        self.weights.set(number, &name, weight.unwrap_or_default());
        let tenant = match self.by_number(number) {
            Some(tenant) => {
                tenant.settings.store(settings.clone());
                tenant
            }
            None => Arc::new(Tenant {
                number,
                name: name.with_number(number),
                settings: ArcSwap::new(settings.clone()),
            }),
        };
        let entry = Entry {
            tenant: tenant.clone(),
            settings,
            state,
            plan,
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

    /// The settings that a tenant would have if a client created it now.
    pub(crate) fn settings_of_new(&self, name: &TenantName) -> Arc<Settings> {
        let below = self.settings_below(name);
        self.lock().plans.settings(None, below)
    }

    fn lock(&self) -> MutexGuard<'_, Index> {
        self.index.lock()
    }
}
