//! Finds out whether the range would refuse one of many changes, before the first of them is made.
//!
//! It follows the rules of `store/declare.rs` on this node's copy. The range still decides, because others may change the
//! registry meanwhile.

use std::collections::{BTreeMap, HashMap, HashSet};

use bifrust_model::TenantName;

use super::declare::refused;
use crate::schema::command::Bounds;
use crate::schema::item::CLUSTER;
use crate::store::Refusal;
use crate::{
    Author, Change, ChangeError, DEFAULT_PLAN, Item, Kind, Limits, Quota, Registry, Target,
    TenantState, steps,
};

/// The registry as it will be after the operator's changes so far.
pub struct Forecast {
    registry: Registry,
    /// Without the room that a tenant's quota adds to its own.
    bounds: Bounds,
    tenants: u64,
    bytes: u64,
    owners: HashMap<Option<TenantName>, Owner>,
    /// The quotas of plans; `None` if there is no such plan.
    plans: HashMap<String, Option<Limits>>,
    /// The host names of all tenants, once a change has needed them.
    hosts: Option<HashSet<String>>,
}

/// A tenant, or the cluster.
struct Owner {
    state: Option<TenantState>,
    bytes: u64,
    /// By how much the number of its items of each kind has changed.
    added: BTreeMap<Kind, i64>,
}

impl Owner {
    fn of(registry: &Registry, tenant: Option<&TenantName>) -> Self {
        let number = tenant.and_then(|name| Some(registry.known(name)?.number));
        let owner = if tenant.is_some() {
            number
        } else {
            Some(CLUSTER)
        };
        Self {
            state: number.map(|it| registry.state(it)),
            bytes: registry.items.bytes(owner).0.all,
            added: BTreeMap::new(),
        }
    }
}

impl Forecast {
    /// Begins with the registry as this node knows it.
    pub fn of(registry: &Registry) -> Self {
        Self {
            registry: registry.clone(),
            bounds: registry.bounds(Author::Operator, std::iter::empty()).0,
            tenants: registry.tenant_count() as u64,
            bytes: registry.items.bytes(None).1.all,
            owners: HashMap::new(),
            plans: HashMap::new(),
            hosts: None,
        }
    }

    /// Takes the next changes. Fails as [`Registry::change`] would for one of their [`steps`].
    pub fn add(&mut self, changes: &[Change]) -> Result<(), ChangeError> {
        for step in steps(changes) {
            self.registry.check_step(step)?;
            let of_bans = self.registry.bounds_of_bans(Author::Operator, step);
            for change in step {
                let mut bounds = self.bounds_of(change.target.tenant.as_ref());
                if let Some(more) = of_bans {
                    bounds.tenant_bytes_max = more.tenant_bytes_max;
                    bounds.bytes_max = bounds.bytes_max.max(more.bytes_max);
                }
                (self.change(change, bounds))
                    .map_err(|why| refused(change.target.clone(), why, bounds))?;
            }
        }
        Ok(())
    }

    fn owner(&mut self, tenant: Option<&TenantName>) -> &mut Owner {
        let entry = self.owners.entry(tenant.cloned());
        entry.or_insert_with(|| Owner::of(&self.registry, tenant))
    }

    fn raised_room(&mut self, tenant: Option<&TenantName>) -> u64 {
        let config = crate::Config::clone(&self.registry.config);
        config.raised_room(self.owner(tenant).state.as_ref())
    }

    fn bounds_of(&mut self, tenant: Option<&TenantName>) -> Bounds {
        let raised = self.raised_room(tenant);
        Bounds {
            tenant_bytes_max: self.bounds.tenant_bytes_max + raised,
            ..self.bounds
        }
    }

    fn change(&mut self, change: &Change, bounds: Bounds) -> Result<(), Refusal> {
        let target = &change.target;
        match (target.kind, &change.after) {
            (Kind::Tenant, _) => return self.change_tenant(change),
            (Kind::Plan, Some(Item::Plan(plan))) => {
                (self.plans).insert(target.name.clone(), Some(plan.quotas.clone()));
            }
            (Kind::Plan, _) => {
                self.plans.insert(target.name.clone(), None);
            }
            _ => {}
        }
        self.count(change)?;
        let growth = change.growth();
        self.bytes = self.bytes.saturating_add_signed(growth);
        let owner = self.owner(target.tenant.as_ref());
        owner.bytes = owner.bytes.saturating_add_signed(growth);
        let needs_room = growth > 0 && target.kind != Kind::Mark;
        if needs_room && owner.bytes > bounds.tenant_bytes_max {
            return Err(Refusal::TenantFull);
        }
        if needs_room && self.bytes > bounds.bytes_max {
            return Err(Refusal::RegistryFull);
        }
        Ok(())
    }

    fn change_tenant(&mut self, change: &Change) -> Result<(), Refusal> {
        if change.before.is_none() && self.tenants >= self.bounds.tenants_max {
            return Err(Refusal::TooManyTenants);
        }
        self.tenants = self.tenants.saturating_add_signed(added_by(change));
        let tenant = change.target.tenant.as_ref();
        let earlier = self.raised_room(tenant);
        self.owner(tenant).state = match &change.after {
            Some(Item::Tenant(state)) => Some(state.clone()),
            _ => None,
        };
        let raised = self.raised_room(tenant);
        self.bounds.bytes_max = (self.bounds.bytes_max + raised).saturating_sub(earlier);
        Ok(())
    }

    /// Counts an item that comes or goes.
    fn count(&mut self, change: &Change) -> Result<(), Refusal> {
        let (target, added) = (&change.target, added_by(change));
        let Some((tenant, quota)) = target.tenant.as_ref().zip(target.kind.quota()) else {
            return Ok(());
        };
        let known = self.registry.known(tenant);
        let stored = known.map_or(0, |it| self.registry.count(it.number, target.kind));
        let sum = (self.owner(Some(tenant)).added.entry(target.kind)).or_default();
        *sum += added;
        let count = stored.saturating_add_signed(*sum);
        if added > 0 && self.limit(tenant, quota).is_some_and(|it| count > it) {
            return Err(Refusal::Quota);
        }
        if target.kind == Kind::Host {
            let hosts = (self.hosts).get_or_insert_with(|| hosts_of(&self.registry));
            if added < 0 {
                hosts.remove(&target.name);
            } else if added > 0 && !hosts.insert(target.name.clone()) {
                return Err(Refusal::Taken);
            }
        }
        Ok(())
    }

    fn limit(&mut self, tenant: &TenantName, quota: Quota) -> Option<u64> {
        let state = self.owner(Some(tenant)).state.as_ref()?;
        let (own, plan) = (state.quotas.get(quota), state.plan.clone());
        let mut names = plan.into_iter().chain([DEFAULT_PLAN.to_owned()]);
        let mut of_plan = |name: String| {
            let stored = |name: &String| match self.registry.get(&Target::plan(name)) {
                Some(Item::Plan(plan)) => Some(plan.quotas),
                _ => None,
            };
            let quotas = self.plans.entry(name).or_insert_with_key(stored);
            Some(quotas.as_ref()?.get(quota))
        };
        own.or_else(|| names.find_map(&mut of_plan)?)
            .or_else(|| quota.default_limit())
    }
}

/// 1 if the change creates its item, and -1 if it removes the item.
fn added_by(change: &Change) -> i64 {
    i64::from(change.after.is_some()) - i64::from(change.before.is_some())
}

fn hosts_of(registry: &Registry) -> HashSet<String> {
    let tenants = registry.tenants(None, usize::MAX).into_iter();
    let hosts = tenants
        .flat_map(|it| registry.list(&Target::new(Some(&it.name), Kind::Host, ""), usize::MAX));
    hosts.map(|(name, _)| name).collect()
}
