//! The source of tenants' settings.

use std::sync::Arc;

use bifrust_model::{Settings, TenantName};

/// Provides the settings of each tenant. The config file is one such source. Settings that an operator has set
/// through the API override those of the source.
pub trait SettingsSource: Send + Sync {
    /// The current settings of the tenant.
    fn settings(&self, tenant: &TenantName) -> Arc<Settings>;

    /// Changes whenever the settings of any tenant change.
    fn version(&self) -> u64;
}

/// The built-in defaults, or the same settings for all tenants.
#[derive(Clone, Debug, Default)]
pub struct DefaultSettings(pub Arc<Settings>);

impl SettingsSource for DefaultSettings {
    fn settings(&self, _tenant: &TenantName) -> Arc<Settings> {
        self.0.clone()
    }

    fn version(&self) -> u64 {
        0
    }
}
