//! The stored audit logs: one of the cluster, and one of each tenant. This crate does not read their records.

use bifrust_model::{TenantName, TenantNumber};
use bytes::Bytes;

/// A part of an audit log with a limit of its own, so that its records push out no others. The numbers are stored and
/// must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum AuditSection {
    /// Changes by those who manage all tenants.
    OperatorChanges = 0,
    /// Changes with the key of one tenant.
    TenantChanges = 1,
    /// Logins, and requests that were denied or invalid.
    Attempts = 2,
    /// Messages that were published through the API.
    Messages = 3,
}

impl AuditSection {
    /// All sections, in the order of their numbers.
    pub const ALL: [Self; 4] = [
        Self::OperatorChanges,
        Self::TenantChanges,
        Self::Attempts,
        Self::Messages,
    ];

    /// Whether the section has changes.
    pub fn has_changes(self) -> bool {
        matches!(self, Self::OperatorChanges | Self::TenantChanges)
    }

    /// Maximum number of records. The oldest one makes room for a new one.
    pub fn records_max(self) -> u64 {
        if self.has_changes() { 1_000 } else { 200 }
    }

    /// Maximum size of all records in bytes.
    pub fn bytes_max(self) -> u64 {
        if self.has_changes() {
            512 << 10
        } else {
            128 << 10
        }
    }
}

/// Records for one section of one audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditAppend {
    /// The owner of the log; `None` for the cluster. The records of a tenant that has been deleted are discarded.
    pub tenant: Option<(TenantName, TenantNumber)>,
    /// The section.
    pub section: AuditSection,
    /// From old to new.
    pub records: Vec<Bytes>,
}
