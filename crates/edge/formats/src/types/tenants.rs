//! Tenants, what they use, and differences from a file.

use std::collections::BTreeMap;

use bifrust_registry::Metered;
use bifrust_usage::{Level, Levels};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::{RightsEffect, WrittenLimit};
use crate::fields::{self, Labels, PlanName, Quotas, Settings, Table, Weight};

/// A tenant.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Tenant {
    pub name: String,
    /// Whether its clients are refused.
    pub suspended: bool,
    /// Its share of a busy broker, relative to other tenants.
    pub weight: u8,
    /// The settings that the registry has for it. They replace those of the config.
    #[schema(value_type = Object)]
    pub settings: BTreeMap<String, Value>,
    /// The limits that are set for it. They replace those of its plan.
    pub quotas: BTreeMap<String, u64>,
    /// The name of its plan. Left out: the plan `default`, if that exists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// Left out if it has none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

/// A tenant to create.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewTenant {
    #[schema(value_type = String, pattern = "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$", example = "acme")]
    pub name: fields::Tenant,
    /// Whether its clients are refused.
    #[serde(default)]
    pub suspended: bool,
    /// Its share of a busy broker, relative to other tenants. The default is 1.
    #[schema(value_type = Option<u8>, minimum = 1, maximum = 100)]
    pub weight: Option<Weight>,
    /// Settings by name.
    #[serde(default)]
    #[schema(value_type = Object, example = json!({"MaxInflight": 16}))]
    pub settings: Settings,
    /// Limits by the name of their quota.
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, WrittenLimit>, example = json!({"TotalConnections": 1000}))]
    pub quotas: Quotas,
    /// The name of its plan; `default` for the plan of all tenants without another one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "default")]
    pub plan: Option<PlanName>,
    /// Texts by name, which the tenant can read too.
    #[serde(default, skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, Option<String>>, example = json!({"customer": "4711"}))]
    pub labels: Labels,
}

/// Changes of a tenant. What is left out stays as it is.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TenantChanges {
    /// Whether its clients are refused.
    pub suspended: Option<bool>,
    /// Its share of a busy broker, relative to other tenants.
    #[schema(value_type = Option<u8>, minimum = 1, maximum = 100)]
    pub weight: Option<Weight>,
    /// Settings by name. Null removes one, so that the plan or the config applies again.
    #[serde(default)]
    #[schema(value_type = Object, example = json!({"MaxInflight": 16}))]
    pub settings: Settings,
    /// Limits by the name of their quota. Null removes one.
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, WrittenLimit>, example = json!({"TotalConnections": 1000}))]
    pub quotas: Quotas,
    /// The name of its plan; `default` for the plan of all tenants without another one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "default")]
    pub plan: Option<PlanName>,
    /// Texts by name, which the tenant can read too. Null removes one.
    #[serde(default, skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, Option<String>>, example = json!({"customer": "4711"}))]
    pub labels: Labels,
}

/// The layer that a setting's value comes from. A value in the config that equals the default counts as `default`.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum SettingLayer {
    Default,
    Config,
    Plan,
    /// Chosen by the tenant's admin.
    Tenant,
    Registry,
}

/// A setting in effect.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Setting {
    pub name: String,
    pub value: Value,
    pub layer: SettingLayer,
    /// Set if the tenant's admin may change it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub adjustable: Option<super::Bounds>,
    pub description: String,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct SettingList {
    pub items: Vec<Setting>,
}

/// A quota with its limit.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct QuotaLimit {
    pub name: String,
    /// Null if neither the tenant nor its plan sets a limit. Totals apply to the cluster, rates to each node.
    pub limit: Option<u64>,
    /// What applies while `limit` is null. Only the quotas of objects have one; the others are then unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_limit: Option<u64>,
    pub unit: String,
    pub description: String,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct QuotaLimitList {
    pub items: Vec<QuotaLimit>,
}

/// What a tenant uses in the whole cluster, and has used in a period.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Usage {
    pub tenant: String,
    pub current: CurrentUse,
    /// The quotas that have a limit.
    pub quotas: Vec<QuotaUse>,
    pub metered: MeteredUse,
}

/// The present use. The part of other nodes is up to two seconds old.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct CurrentUse {
    pub connections: u64,
    /// An estimate.
    pub session_memory_bytes: u64,
    /// Without shared ones.
    pub transient_subscriptions: u64,
    /// Without shared ones.
    pub persistent_subscriptions: u64,
    pub shared_subscriptions: u64,
    pub persistent_sessions: u64,
    pub queued_messages: u64,
    pub queued_bytes: u64,
    pub retained_topics: u64,
    pub retained_bytes: u64,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct QuotaUse {
    pub name: String,
    pub unit: String,
    pub limit: u64,
    /// The present use; null for a rate.
    pub used: Option<u64>,
}

/// The use in a period. The last five seconds may be missing. With more than 250 tenants, so may the last minute of a
/// tenant without messages, and the last 70 minutes of stored bytes.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct MeteredUse {
    /// The start of the period.
    pub from: String,
    /// The end of the period, which is not included.
    pub to: String,
    /// Accepted CONNECT packets.
    pub connects: u64,
    /// The sum of the durations of all connections.
    pub connection_minutes: f64,
    /// PUBLISH packets from clients, and messages from the API.
    pub messages_in: u64,
    /// Bytes of MQTT packets from clients, and of messages from the API.
    pub bytes_in: u64,
    /// PUBLISH packets to clients.
    pub messages_out: u64,
    /// Bytes of MQTT packets to clients.
    pub bytes_out: u64,
    /// The size of queued and retained messages, times the hours for which they were stored.
    pub stored_byte_hours: f64,
    /// Bytes of the API's responses to the tenant's keys, and of retained messages that the operator reads.
    pub api_bytes_out: u64,
    /// Bytes of requests to the tenant's webhooks.
    pub webhook_bytes_out: u64,
    /// Bytes of requests to the servers of the tenant's authenticators.
    pub auth_bytes_out: u64,
}

/// What a tenant has used in one hour.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct UsageRecord {
    pub tenant: String,
    /// Tells a deleted tenant from a later one of the same name.
    pub tenant_number: u64,
    #[serde(flatten)]
    pub metered: MeteredUse,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct DifferenceList {
    /// In the order in which they are applied.
    pub items: Vec<Difference>,
    /// What the request leaves as it is, each with the action `keep` and its reason as a warning. These are no differences.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<Difference>,
    /// What the changes do to existing users, if rights change. Only a diff has it, and a request with `delete_data`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<RightsEffect>,
}

/// An item that differs between the registry and a document, or that a request has changed.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct Difference {
    /// `create`, `change`, `delete` or `keep`.
    pub action: String,
    /// `tenant`, `user`, `key`, `placement`, `plan`, `host`, `authority`, `method`, `chain`, `sink`, `ban`, `role` or `group`;
    /// or `sessions` and `revocations` for what earlier pruning has kept of a user and of an authority.
    pub kind: String,
    /// The tenant that owns the item; null for the cluster.
    pub tenant: Option<String>,
    /// The name of the item, or the id of the node.
    pub name: String,
    /// The fields that differ; empty if the item is deleted.
    pub fields: Vec<FieldDifference>,
    /// Effects on the rights of clients that the fields do not show.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A field that differs. Null stands for a field that is not set, `"(hidden)"` for a hash or a secret.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct FieldDifference {
    pub name: String,
    pub before: Value,
    pub after: Value,
}

impl CurrentUse {
    pub fn of(levels: &Levels) -> Self {
        let of = |level| levels.amount(level);
        Self {
            connections: of(Level::Connections),
            session_memory_bytes: of(Level::SessionMemoryBytes),
            transient_subscriptions: of(Level::TransientSubscriptions),
            persistent_subscriptions: of(Level::PersistentSubscriptions),
            shared_subscriptions: of(Level::SharedSubscriptions),
            persistent_sessions: of(Level::PersistentSessions),
            queued_messages: of(Level::QueuedMessages),
            queued_bytes: of(Level::QueuedBytes),
            retained_topics: of(Level::RetainedTopics),
            retained_bytes: of(Level::RetainedBytes),
        }
    }
}

impl MeteredUse {
    pub fn add(&mut self, more: &Metered) {
        self.connects = self.connects.saturating_add(more.connects);
        self.connection_minutes += more.connection_ms as f64 / 60e3;
        self.messages_in = self.messages_in.saturating_add(more.messages_in);
        self.bytes_in = self.bytes_in.saturating_add(more.bytes_in);
        self.messages_out = self.messages_out.saturating_add(more.messages_out);
        self.bytes_out = self.bytes_out.saturating_add(more.bytes_out);
        self.stored_byte_hours += more.stored_byte_ms as f64 / 3600e3;
        self.api_bytes_out = self.api_bytes_out.saturating_add(more.api_bytes_out);
        self.webhook_bytes_out = self
            .webhook_bytes_out
            .saturating_add(more.webhook_bytes_out);
        self.auth_bytes_out = self.auth_bytes_out.saturating_add(more.auth_bytes_out);
    }
}
