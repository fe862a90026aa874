//! Checks of plans, and of the settings that a tenant has with its plan.

use bifrust_model::{DEFAULT_TENANT, SettingRow, SettingTakes, TenantName};
use bifrust_registry::{Adjustable, DEFAULT_PLAN, Item, Overrides, Plan, Registry, TenantState};
use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer};

use super::amounts;
use super::fields::{Key, PlanName, Quotas, SettingName, Settings};
use crate::types::{Amount, Bounds, PlanFields, WrittenBounds};

impl Key<Option<Bounds>> for SettingName {
    fn read<'de, D: Deserializer<'de>>(&self, deserializer: D) -> Result<Option<Bounds>, D::Error> {
        let Some(WrittenBounds { min, max }) = Option::deserialize(deserializer)? else {
            return Ok(None);
        };
        let number = |bound: Amount| match bound {
            Amount::Number(number) => Ok(number),
            Amount::WithUnit(text) => (amounts::of_setting(&self.0, text.into())?.as_u64())
                .ok_or_else(|| format!("the bounds of {} must be whole numbers", self.0)),
        };
        let [min, max] = [min, max].map(|it| it.map(number).transpose().map_err(D::Error::custom));
        Ok(Some(Bounds {
            min: min?,
            max: max?,
        }))
    }

    fn check(&self, bounds: &Option<Bounds>) -> Result<(), String> {
        let takes = SettingRow::named(&self.0).map(|row| &row.known.takes);
        let is_number = matches!(
            takes,
            Some(SettingTakes::Number(_) | SettingTakes::Limit(_))
        );
        match bounds.map(|it| (it.min, it.max)) {
            None | Some((None, None)) => Ok(()),
            Some(_) if !is_number => Err(format!("{} is no number, so it takes no bounds", self.0)),
            Some((Some(min), Some(max))) if min <= max => [min, max]
                .into_iter()
                .try_for_each(|bound| self.check(&serde_json::Value::from(bound))),
            Some(_) => Err(
                "give both min and max, and no min above max; for some settings, 0 means no limit"
                    .to_owned(),
            ),
        }
    }
}

impl From<Adjustable> for Bounds {
    fn from(adjustable: Adjustable) -> Self {
        match adjustable {
            Adjustable::Freely => Self {
                min: None,
                max: None,
            },
            Adjustable::Between(min, max) => Self {
                min: Some(min),
                max: Some(max),
            },
        }
    }
}

pub(crate) fn fields_of(plan: &Plan) -> PlanFields {
    let adjustable = plan.adjustable.iter();
    PlanFields {
        settings: Settings::of(&plan.settings),
        quotas: Quotas::of(&plan.quotas),
        adjustable: adjustable
            .map(|(name, it)| (SettingName(name.clone()), Some((*it).into())))
            .collect(),
    }
}

/// The plan with these changes.
pub fn changed_plan(
    fields: &PlanFields,
    mut plan: Plan,
    registry: &Registry,
) -> Result<Plan, String> {
    fields.quotas.apply(&mut plan.quotas);
    fields.settings.apply(&mut plan.settings)?;
    for (name, bounds) in &fields.adjustable.0 {
        let between = |it: Bounds| Some(Adjustable::Between(it.min?, it.max?));
        plan.adjustable.remove(&name.0);
        (plan.adjustable)
            .extend(bounds.map(|it| (name.0.clone(), between(it).unwrap_or(Adjustable::Freely))));
    }
    if !fields.settings.is_empty() {
        check_over_config(
            &plan.settings,
            &TenantName::new(DEFAULT_TENANT).map_err(|it| it.to_string())?,
            registry,
        )?;
    }
    Ok(plan)
}

impl PlanName {
    /// The name as a tenant's state has it.
    pub fn stored(&self) -> Option<String> {
        (self.0 != DEFAULT_PLAN).then(|| self.0.clone())
    }
}

/// Fails if the settings of a tenant with this state and plan contradict each other or this node's config.
pub fn check_settings(
    state: &TenantState,
    plan: &Plan,
    tenant: &TenantName,
    registry: &Registry,
) -> Result<(), String> {
    let present = registry
        .known(tenant)
        .map(|it| registry.state(it.number))
        .unwrap_or_default();
    let settings = plan.settings_of(state);
    // A contradiction that a later config has caused must not keep an operator from other changes.
    if settings == registry.plan_of(&present).settings_of(&present) {
        return Ok(());
    }
    check_over_config(&settings, tenant, registry)
}

fn check_over_config(
    settings: &Overrides,
    tenant: &TenantName,
    registry: &Registry,
) -> Result<(), String> {
    let settings = settings.over(&registry.settings_below(tenant));
    settings
        .check()
        .map_err(|error| format!("{error}; change both settings together"))
}

/// An empty plan for anything else than a plan.
pub fn stored(item: Option<&Item>) -> Plan {
    match item {
        Some(Item::Plan(plan)) => plan.clone(),
        _ => Plan::default(),
    }
}
