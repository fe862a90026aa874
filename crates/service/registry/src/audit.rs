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
    /// Requests that were denied or invalid. Anybody can cause these.
    Attempts = 2,
    /// Messages that were published through the API.
    Messages = 3,
    /// Logins and logouts of those who manage all tenants, and their links.
    OperatorLogins = 4,
    /// The same with the rights of one tenant.
    TenantLogins = 5,
}

impl AuditSection {
    /// All sections, in the order of their numbers.
    pub const ALL: [Self; 6] = [
        Self::OperatorChanges,
        Self::TenantChanges,
        Self::Attempts,
        Self::Messages,
        Self::OperatorLogins,
        Self::TenantLogins,
    ];

    /// The section that takes these records at a cluster version.
    pub(crate) fn at_version(self, version: u16) -> Self {
        let has_logins = matches!(self, Self::OperatorLogins | Self::TenantLogins);
        if has_logins && version < bifrust_versions::LOGIN_SECTIONS {
            return Self::Attempts;
        }
        self
    }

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

#[cfg(test)]
mod tests {
    use bifrust_versions::LOGIN_SECTIONS;

    use super::*;

    #[test]
    fn a_node_of_the_previous_release_gets_only_the_sections_that_it_knows() {
        let numbers = |version| AuditSection::ALL.map(|it| it.at_version(version) as u8);
        assert_eq!(numbers(LOGIN_SECTIONS - 1), [0, 1, 2, 3, 2, 2]);
        assert_eq!(numbers(LOGIN_SECTIONS), [0, 1, 2, 3, 4, 5]);
    }
}
