//! Records of the audit log.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::Difference;

/// A request that could change something, or was denied. Texts are cut after 256 characters.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct AuditRecord {
    /// Identifies the request, also in `api.audit_file`. Empty in old records that were stored without an id.
    #[serde(default)]
    pub id: String,
    #[schema(format = DateTime)]
    pub time: String,
    /// The name of the key, `TENANT/NAME` for a key of one tenant, or `uid:N`. `link:` before a name means a login by a
    /// link that this caller has made, and `oidc:` single sign-on. Null without valid credentials.
    pub caller: Option<String>,
    /// With single sign-on: the issuer and the claim `sub`, as `ISSUER#SUB`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub person: Option<String>,
    /// The caller's address, or `socket` for the Unix socket.
    pub from: String,
    pub method: String,
    /// With the query.
    pub path: String,
    pub status: u16,
    /// Why the request was denied.
    pub error: Option<String>,
    #[serde(flatten)]
    pub what: AuditDetails,
}

/// What a request asked for and what it changed. Members without a value are left out, as all are if the caller may not
/// call the operation. Secrets, hashes and payloads appear as `"(hidden)"`.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct AuditDetails {
    /// The summary of the operation, such as `Create an API key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<String>,
    /// What the request is about, such as `user bob of tenant acme`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// The fields of the request's query and body, if it has no `changes`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub fields: BTreeMap<String, Value>,
    /// The tenants, users, keys, plans, objects and placement rules that were changed, up to 50 of each kind. With the
    /// status 503, the last ones may not have been changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<Difference>,
    /// The number of further changes, by action and kind: `{"create user": 950}`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub more_changes: BTreeMap<String, u64>,
}
