//! Tenants with their numbers, what operators declare (settings, quotas, users, API keys, placement rules), the
//! records of metering, the audit logs, the nodes in maintenance, and whether this node may accept clients.
//!
//! ```text
//! connection --tenant(name)--> known? --yes--> Arc<Tenant>, no lock
//!                                |no
//!                                v
//! API --change(..)--> range "registry": durable rows, and a history of their changes
//!                                |
//!                                v  thread "tenants" of each node
//!                     the node's copy in memory --> settings inside each Tenant, Watcher
//! ```
//!
//! Keys of all services begin with a tenant's number. Therefore a number is stored durably before its first use, and is
//! never given to another tenant, not even to a later one of the same name.
//!
//! This crate never reads a row to find a tenant, does not check passwords or rules, and does not remove the sessions
//! and messages of a deleted tenant.

mod audit;
mod client;
mod config;
mod declared;
mod error;
mod excerpt;
mod follow;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod fuzz;
mod items;
mod lease;
mod maintenance;
mod marks;
mod metering;
mod overrides;
mod packed;
mod plan;
mod quota;
mod schema;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod sim;
mod store;
mod tenants;

pub use audit::{AuditAppend, AuditSection};
pub use bifrust_fair_queue::{Weight, WeightError};
pub use bifrust_kv::Then;
pub use client::Registry;
pub use client::conversion::{Converter, ReadItems};
pub use client::declare::{Author, CHANGES_MAX, ITEM_BYTES_MAX, steps};
pub use client::forecast::Forecast;
pub use client::maintenance::MaintenanceError;
pub use client::metering::{MEMORY_SYNC_DELAY, MeteringError};
pub use client::rollback::RollbackError;
pub use client::room::{Fill, Occupancy};
pub use config::Config;
pub use declared::{
    ApiKey, Change, Creator, Item, Kind, NAME_BYTES_MAX, Object, OldPassword, Placement, Role,
    Target, TenantState, User,
};
pub use error::{ChangeError, OpenError, RegistryError};
pub use excerpt::{TenantRows, item_of_row, row_value};
pub use items::{Changed, ChangedUsers, Watcher};
pub use lease::{AlwaysHeld, NodeLease};
pub use maintenance::{Maintenance, MaintenanceEntry};
pub use marks::Mark;
pub use metering::{ALL_TENANTS, Metered, Record, RecordsWanted, Report, TenantUse};
pub use overrides::{OverrideError, Overrides};
pub use packed::PackedChanges;
pub use plan::{Adjustable, DEFAULT_PLAN, Plan};
pub use quota::{Limits, Quota, Unit, UnknownQuota};
pub use schema::rollback::Rollback;
pub use store::metering::RECORDS_MAX;
pub use store::rollback::{record_conversion, record_restore};
pub use tenants::TenantStatus;

use bifrust_model::record::RecordError;
use bifrust_model::{TenantName, TenantNumber};
use bytes::Bytes;

/// Applies the commands of this service to its rows, for a backup of a node that is not running.
pub fn coprocessor() -> impl bifrust_kv::Coprocessor {
    store::Names
}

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
