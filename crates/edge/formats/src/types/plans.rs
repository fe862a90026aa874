//! Plans.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::fields::{Quotas, SettingName, Settings, Table};

/// A named set of settings and quotas. The plan `default` applies to each tenant without another one.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Plan {
    pub name: String,
    /// Settings that replace those of the config.
    #[schema(value_type = Object)]
    pub settings: BTreeMap<String, Value>,
    /// The quotas that have a limit.
    pub quotas: BTreeMap<String, u64>,
    /// The settings that a tenant's admin may change.
    pub adjustable: BTreeMap<String, Bounds>,
}

/// The contents of a plan. What is left out stays as it is, and null removes an entry.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields, expecting = "the table of a plan")]
pub struct PlanFields {
    /// Settings by name. Sizes and durations may have a unit, as in `"4MB"` or `"30d"`.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = Object, example = json!({"MaxInflight": 16}))]
    pub settings: Settings,
    /// Limits by the name of their quota.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, WrittenLimit>, example = json!({"TotalConnections": 1000}))]
    pub quotas: Quotas,
    /// The settings that a tenant's admin may change, by name.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, WrittenBounds>, example = json!({"MaxInflight": {"min": 1, "max": 64}}))]
    pub adjustable: Table<SettingName, Option<Bounds>>,
}

/// The lowest and the highest value of a setting. Without both, it may have any value.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
#[serde(
    deny_unknown_fields,
    expecting = "a table with min and max, or an empty one"
)]
pub struct Bounds {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<u64>,
}

/// The bounds of a setting in a request. Those of a size or a duration may have a unit.
#[derive(Deserialize, ToSchema)]
#[serde(
    deny_unknown_fields,
    expecting = "a table with min and max, or an empty one"
)]
pub struct WrittenBounds {
    pub min: Option<Amount>,
    pub max: Option<Amount>,
}

/// A whole number. A size or a duration can also be a text with a unit, such as `"4MB"` or `"30d"`. Responses always have the
/// number.
#[derive(Deserialize, ToSchema)]
#[serde(
    untagged,
    expecting = "expected a whole number from 0, or a text with a unit"
)]
pub enum Amount {
    Number(u64),
    WithUnit(String),
}

/// The limit of a quota in a request. A limit of bytes may have a unit, as in `"4MB"`. Null removes the limit.
#[derive(Deserialize, ToSchema)]
#[serde(untagged)]
pub enum WrittenLimit {
    Number(u64),
    WithUnit(String),
    Removed,
}

/// Settings that a tenant's admin chooses.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChosenSettings {
    /// Settings by name. Null removes one, so that the plan applies again.
    #[schema(value_type = Object, example = json!({"MaxInflight": 16}))]
    pub settings: Settings,
}
