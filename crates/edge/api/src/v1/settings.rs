//! The settings that are in effect for a tenant, and those that its admin chooses.

use std::collections::BTreeMap;

use bifrust_formats::fields::Time;
use bifrust_formats::plans::check_settings;
use bifrust_management::access::caller::Caller;
use bifrust_management::registry::update;
use bifrust_model::{SettingRow, Settings, TenantName};
use bifrust_registry::{Adjustable, Change, Item, Plan, Registry, Target, TenantState};
use serde_json::{Value, json};

use super::tenants::state_of;
use crate::extract::{Json, OfTenant, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{ChosenSettings, Setting, SettingLayer, SettingList};

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(get_settings, choose_settings))
}

/// List the settings that are in effect for a tenant on this node
#[utoipa::path(get, path = "/v1/tenants/{tenant}/settings", tag = "tenants", security(("key" = ["viewer"])),
    responses((status = 200, description = "All settings", body = SettingList)))]
async fn get_settings(
    Running(broker): Running,
    OfTenant(name): OfTenant,
) -> Result<Json<SettingList>, Problem> {
    in_effect(&broker.services.registry, &name).map(Json)
}

/// Change the settings that a tenant's plan leaves to its admin
///
/// A chosen value applies as long as the plan allows it.
#[utoipa::path(patch, path = "/v1/tenants/{tenant}/settings", tag = "tenants", security(("key" = ["admin"])),
    request_body = ChosenSettings, responses((status = 200, description = "All settings", body = SettingList)))]
async fn choose_settings(
    Running(broker): Running,
    caller: Caller,
    OfTenant(name): OfTenant,
    Json(chosen): Json<ChosenSettings>,
) -> Result<Json<SettingList>, Problem> {
    let registry = &broker.services.registry;
    let changes = || -> Result<_, Problem> {
        caller.confirm(registry, Time::now())?;
        let before = state_of(registry, &name)?;
        let (plan, mut state) = (registry.plan_of(&before), before.clone());
        for (setting, value) in chosen.settings.0.iter().filter(|it| !it.1.is_null()) {
            check_choice(&plan, &state, &setting.0, value).map_err(Problem::forbidden)?;
        }
        chosen
            .settings
            .apply(&mut state.chosen)
            .map_err(Problem::invalid)?;
        check_settings(&state, &plan, &name, registry).map_err(Problem::invalid)?;
        Ok(vec![Change {
            target: Target::tenant(&name),
            before: Some(Item::Tenant(before)),
            after: Some(Item::Tenant(state)),
        }])
    };
    update(registry, changes).await?;
    in_effect(registry, &name).map(Json)
}

/// What the operator has set for one tenant is not adjustable.
fn adjustable(plan: &Plan, state: &TenantState, setting: &str) -> Option<Adjustable> {
    (plan.adjustable.get(setting).copied())
        .filter(|_| state.settings.iter().all(|it| it.0 != setting))
}

fn check_choice(
    plan: &Plan,
    state: &TenantState,
    setting: &str,
    value: &Value,
) -> Result<(), String> {
    match adjustable(plan, state, setting) {
        None => Err(format!(
            "only the operator can change {setting} for this tenant"
        )),
        Some(Adjustable::Between(min, max)) if !plan.allows(setting, value) => Err(format!(
            "the tenant's plan allows {setting} only from {min} to {max}"
        )),
        Some(_) => Ok(()),
    }
}

fn in_effect(registry: &Registry, name: &TenantName) -> Result<SettingList, Problem> {
    let state = state_of(registry, name)?;
    let plan = registry.plan_of(&state);
    let chosen = state
        .chosen
        .iter()
        .filter(|(name, value)| plan.allows(name, value));
    let mut own = BTreeMap::new();
    own.extend(
        plan.settings
            .iter()
            .map(|(name, value)| (name, (value, SettingLayer::Plan))),
    );
    own.extend(chosen.map(|(name, value)| (name, (value, SettingLayer::Tenant))));
    own.extend(
        state
            .settings
            .iter()
            .map(|(name, value)| (name, (value, SettingLayer::Registry))),
    );
    let (default, config) = (Settings::default(), registry.settings_below(name));
    let items = SettingRow::all()
        .iter()
        .map(|SettingRow { known, get, .. }| {
            let below = get(&config);
            let (value, layer) = match own.remove(known.name) {
                Some(found) => found,
                None if below == get(&default) => (json!(below), SettingLayer::Default),
                None => (json!(below), SettingLayer::Config),
            };
            Setting {
                name: known.name.to_owned(),
                value,
                layer,
                adjustable: adjustable(&plan, &state, known.name).map(Into::into),
                description: known.help.trim().to_owned(),
            }
        });
    Ok(SettingList {
        items: items.collect(),
    })
}
