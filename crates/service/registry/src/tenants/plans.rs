//! The plans in memory, each with its tenants. The tenants share the plan's quotas and settings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arc_swap::ArcSwap;
use bifrust_model::{Settings, TenantNumber};

use crate::{DEFAULT_PLAN, Plan, TenantState};

/// The plan in effect for some tenants. One store changes it for all of them.
pub(super) type SharedPlan = Arc<ArcSwap<Plan>>;

#[derive(Default)]
pub(super) struct Plans {
    declared: BTreeMap<String, Arc<Plan>>,
    /// By the name of the plan in the state of the tenants, which need not exist. No group is empty.
    groups: BTreeMap<Option<String>, Group>,
}

/// The tenants that name the same plan.
struct Group {
    plan: SharedPlan,
    members: BTreeSet<TenantNumber>,
    /// The settings that the source gave last, and the plan's settings over them. One pair is enough, because a source
    /// gives most tenants the same settings.
    settings: Option<(Arc<Settings>, Arc<Settings>)>,
}

/// What the change of a plan means for tenants.
#[derive(Default)]
pub(super) struct PlanChange {
    pub(super) has_new_quotas: bool,
    /// The tenants whose settings may differ now.
    pub(super) with_new_settings: Vec<TenantNumber>,
}

fn name_in(state: Option<&TenantState>) -> &Option<String> {
    state.map_or(&None, |it| &it.plan)
}

fn in_effect(declared: &BTreeMap<String, Arc<Plan>>, name: Option<&str>) -> Arc<Plan> {
    let named = name.and_then(|name| declared.get(name));
    (named.or_else(|| declared.get(DEFAULT_PLAN)).cloned()).unwrap_or_default()
}

impl Plans {
    /// The plan of a tenant with this state; an empty one if there is not even a default plan.
    pub(super) fn of(&self, state: &TenantState) -> Arc<Plan> {
        in_effect(&self.declared, state.plan.as_deref())
    }

    /// The oldest tenant that names this plan.
    pub(super) fn first_member(&self, name: &str) -> Option<TenantNumber> {
        let group = self.groups.get(&Some(name.to_owned()))?;
        group.members.first().copied()
    }

    /// Sets or removes a plan. Its quotas apply at once, but the caller has to store the new settings of each tenant.
    pub(super) fn set(&mut self, name: &str, plan: Option<&Plan>) -> PlanChange {
        match plan {
            Some(plan) => self.declared.insert(name.into(), Arc::new(plan.clone())),
            None => self.declared.remove(name),
        };
        let mut change = PlanChange::default();
        for (name, group) in &mut self.groups {
            let new = in_effect(&self.declared, name.as_deref());
            if Arc::ptr_eq(&new, &group.plan.load()) {
                continue;
            }
            let old = group.plan.swap(new.clone());
            change.has_new_quotas |= new.quotas != old.quotas;
            if new.settings != old.settings {
                group.settings = None;
            }
            if new.settings != old.settings || new.adjustable != old.adjustable {
                change.with_new_settings.extend(&group.members);
            }
        }
        change
    }

    /// Adds a tenant to the plan that its state names.
    pub(super) fn join(&mut self, tenant: TenantNumber, state: Option<&TenantState>) -> SharedPlan {
        let name = name_in(state);
        let group = self.groups.entry(name.clone()).or_insert_with(|| Group {
            plan: Arc::new(in_effect(&self.declared, name.as_deref()).into()),
            members: BTreeSet::new(),
            settings: None,
        });
        group.members.insert(tenant);
        group.plan.clone()
    }

    /// Undoes [`Self::join`].
    pub(super) fn leave(&mut self, tenant: TenantNumber, state: Option<&TenantState>) {
        let name = name_in(state);
        if let Some(group) = self.groups.get_mut(name) {
            group.members.remove(&tenant);
            if group.members.is_empty() {
                self.groups.remove(name);
            }
        }
    }

    /// The settings of a tenant with this state, given those of the source. Tenants without settings of their own share
    /// the result.
    pub(super) fn settings(
        &mut self,
        state: Option<&TenantState>,
        below: Arc<Settings>,
    ) -> Arc<Settings> {
        if let Some(own) = state.filter(|it| !(it.settings.is_empty() && it.chosen.is_empty())) {
            return Arc::new(self.of(own).settings_of(own).over(&below));
        }
        let name = name_in(state);
        let group = self.groups.get_mut(name);
        if let Some((base, shared)) = group.as_ref().and_then(|it| it.settings.as_ref())
            && *base == below
        {
            return shared.clone();
        }
        let plan = in_effect(&self.declared, name.as_deref());
        let settings = plan.settings.shared_over(below.clone());
        if let Some(group) = group {
            group.settings = Some((below, settings.clone()));
        }
        settings
    }
}
