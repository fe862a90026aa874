//! Bounds of the service.

use std::num::NonZeroU64;

use crate::{Quota, TenantState};

/// The room for each user that the quota `TotalUsers` of a tenant allows, and the most users that get such room.
const BYTES_PER_USER: u64 = 1 << 10;
const USERS_MAX: u64 = 10_000_000;

/// Bounds of the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Maximum number of tenants, 1 to 10,000,000. Every node holds them in memory.
    pub tenants_max: NonZeroU64,
    /// Whether only operators create tenants. Otherwise a client that names a new one creates it.
    pub must_exist: bool,
    /// Maximum size of the users and keys of one tenant, in bytes. The tenant's own quota `TotalUsers` can raise it.
    pub tenant_bytes_max: u64,
    /// Maximum size of all users, keys and placement rules, in bytes. Every node holds them in memory.
    pub bytes_max: u64,
}

impl Config {
    /// The room that a tenant has above [`Self::tenant_bytes_max`]. Only the tenant's own quota counts. The quota of a
    /// plan would multiply the memory by the number of its tenants.
    pub(crate) fn raised_room(&self, state: Option<&TenantState>) -> u64 {
        let users = state.and_then(|it| it.quotas.get(Quota::TotalUsers));
        (users.unwrap_or(0).min(USERS_MAX) * BYTES_PER_USER).saturating_sub(self.tenant_bytes_max)
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            tenants_max: NonZeroU64::new(100_000).expect("the literal is above 0"),
            must_exist: false,
            tenant_bytes_max: 128 << 20,
            bytes_max: 512 << 20,
        }
    }
}
