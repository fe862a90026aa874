//! The objects of tenants, and their way back from a backup.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

/// A host, authority, method, chain, sink, ban or topic role. Its figures are those of the nodes that answer, since each started.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct TenantObject {
    /// Empty for a chain.
    pub name: String,
    /// The fields that are set. A secret is shown as `(hidden)`.
    #[schema(value_type = Object)]
    pub fields: Map<String, Value>,
    /// What its certificates say: `expires_at`; for an authority also `subject`, the number `revoked`, how many of
    /// those are only `kept`, and the issuers of its lists in `revoked_by`.
    /// A webhook whose receiver has to confirm its URL has `confirmation`: `pending`, `confirmed` or `refused`.
    /// A topic role has the number of `users` and `authorities` that it applies to. An authority has the tenant's
    /// `default_roles`.
    #[schema(value_type = Object)]
    pub facts: Value,
    /// Why at least one node cannot use it, or why clients refuse the certificate of a host.
    pub problem: Option<String>,
    /// A flaw that an authority accepts because `strict_certificates` is not set, or wider rights that it gives to
    /// the devices of another authority. The answer to a change also says if that has dropped revocations or all topic rules.
    /// Rules with `${clientid}` or `${username}` get a warning too.
    pub warning: Option<String>,
    /// The number of sessions that have ended. Only in the answer to a request with `end_sessions`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended_sessions: Option<u64>,
    /// Accepted clients, or sent events.
    pub succeeded: u64,
    /// Clients that were refused or could not be checked, or dropped events.
    pub failed: u64,
    /// Why the last client was refused, or the last request failed.
    pub last_error: Option<String>,
    #[schema(format = DateTime)]
    pub last_error_at: Option<String>,
}

/// What the proof of an authority must say.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ProofName {
    /// The common name of the certificate that the authority has to sign.
    pub common_name: String,
}

/// Rows of the registry from a backup.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RegistryRows {
    pub rows: Vec<RegistryRow>,
}

/// A row in Base64.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RegistryRow {
    pub key: String,
    pub value: String,
}

/// What was restored of a tenant's plan, state, users, keys and objects.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct RestoredItems {
    /// Items that are now as in the backup.
    pub restored: u64,
    /// Each item that was left out or has to be entered again, with the reason.
    pub warnings: Vec<String>,
}

/// What was encrypted again.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct Reencrypted {
    /// Objects whose secrets had another key than the first.
    pub changed: u64,
    /// Each object that this node cannot use, with the reason.
    pub warnings: Vec<String>,
    /// `after` for the next tenants; null when all are done.
    pub next: Option<String>,
}
