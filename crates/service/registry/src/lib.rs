//! Tenants with their numbers and settings, and whether this node may accept clients.
//!
//! ```text
//! connection --tenant(name)--> known? --yes--> Arc<Tenant>, no lock
//!                                |no
//!                                v
//!                     range "registry": next number, durable --effect--> maps of all tenants
//! SettingsSource --refresh_settings--> snapshot inside each Tenant
//! ```
//!
//! Row keys are a kind byte and a name. Keys of all services begin with a tenant's number.
//! Therefore a number is stored durably before its first use, and is never given to another tenant.
//!
//! This crate never reads a row to find a tenant, does not interpret settings, and never removes a
//! tenant.

mod client;
mod config;
mod error;
mod follow;
#[doc(hidden)]
pub mod fuzz;
mod lease;
mod quota;
mod schema;
#[doc(hidden)]
pub mod sim;
mod store;
mod tenants;

pub use bifrust_kv::Then;
pub use client::Registry;
pub use config::Config;
pub use error::{OpenError, RegistryError};
pub use lease::{AlwaysHeld, NodeLease};
pub use quota::{Limits, Quota, Unit, UnknownQuota};

use bifrust_model::record::RecordError;
use bifrust_model::{TenantName, TenantNumber};
use bytes::Bytes;

/// The keyspaces that the storage engine has to open for this service.
pub fn keyspaces() -> &'static [bifrust_storage::Keyspace] {
    <store::Names as bifrust_kv::Coprocessor>::KEYSPACES
}

/// Decodes a row of [`keyspaces`], for example one from a backup. `None`: it is not the row of a tenant.
pub fn tenant_of_row(
    key: &[u8],
    value: Bytes,
) -> Result<Option<(TenantName, TenantNumber)>, RecordError> {
    let name = schema::tenant::name(key);
    name.map(|name| Ok((name, schema::tenant::decode(value)?)))
        .transpose()
}
