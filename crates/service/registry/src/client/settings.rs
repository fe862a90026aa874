//! Reads the settings in effect for a tenant. A change of one increases [`Registry::settings_version`].

use std::sync::Arc;

use bifrust_model::{Settings, TenantName, TenantNumber};

use crate::Registry;

impl Registry {
    /// Reads a tenant's setting, as in `setting(tenant, |it| it.message_origin)`. Takes no lock.
    pub fn setting<T>(&self, tenant: TenantNumber, read: impl FnOnce(&Settings) -> T) -> T {
        self.tenants.setting(tenant, |it| read(it))
    }

    /// A tenant's settings. A tenant that does not exist yet has those of the default plan and the config.
    pub fn settings_by_name(&self, tenant: &TenantName) -> Arc<Settings> {
        match self.known(tenant) {
            Some(tenant) => self.tenants.setting(tenant.number, Arc::clone),
            None => self.tenants.settings_of_new(tenant),
        }
    }

    /// The settings that a tenant has where the registry sets none.
    pub fn settings_below(&self, tenant: &TenantName) -> Arc<Settings> {
        self.tenants.settings_below(tenant)
    }

    /// The tenant's setting `MessageOrigin`.
    pub fn records_origin(&self, tenant: TenantNumber) -> bool {
        self.setting(tenant, |it| it.message_origin)
    }

    /// The expiry interval of a retained message, given the interval that its publisher has `asked` for.
    pub fn retained_expiry(&self, tenant: TenantNumber, asked: Option<u32>) -> Option<u32> {
        self.setting(tenant, |it| {
            let wanted = asked.or(it.default_retained_expiry_seconds);
            (wanted.into_iter().chain(it.max_retained_expiry_seconds)).min()
        })
    }
}
