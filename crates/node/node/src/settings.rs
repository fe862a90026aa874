//! Checks the settings that an embedding program provides, and applies their changes.

use std::sync::Arc;
use std::time::Duration;

use bifrust_model::{Settings, TenantName};
use bifrust_plugin_api::SettingsSource;
use bifrust_providers::ConfigSettings;
use bifrust_registry::Registry;
use bifrust_threads::{JobStatus, contain};
use parking_lot::Mutex;

/// Time between two checks of the provider's version.
const INTERVAL: Duration = Duration::from_millis(200);

/// The settings of a provider with the safeguards of the config. If they are invalid, those of the config apply.
pub(crate) struct ProvidedSettings {
    provider: Arc<dyn SettingsSource>,
    config: Arc<ConfigSettings>,
    /// The provider's version before the registry first asked it.
    first_version: u64,
    /// The last version that was reported as invalid. One report is enough for thousands of tenants.
    reported: Mutex<Option<u64>>,
    /// Fails until the provider has a new version.
    status: JobStatus,
}

impl ProvidedSettings {
    pub(crate) fn new(provider: Arc<dyn SettingsSource>, config: Arc<ConfigSettings>) -> Arc<Self> {
        Arc::new(Self {
            first_version: provider.version(),
            provider,
            config,
            reported: Mutex::default(),
            status: JobStatus::new("the settings provider"),
        })
    }

    fn provided_version(&self) -> u64 {
        contain(|| self.provider.version()).unwrap_or(self.first_version)
    }

    /// Gives all tenants their new settings whenever the provider's version changes.
    pub(crate) async fn follow(self: Arc<Self>, registry: Registry) {
        let mut applied = self.first_version;
        loop {
            let version = self.provided_version();
            if std::mem::replace(&mut applied, version) != version {
                self.status.succeed();
                registry.refresh_settings();
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

impl SettingsSource for ProvidedSettings {
    fn settings(&self, tenant: &TenantName) -> Arc<Settings> {
        let Some(settings) = contain(|| self.provider.settings(tenant)) else {
            self.status.fail("it has panicked");
            return self.config.settings(tenant);
        };
        let Err(error) = settings.check() else {
            let guarded =
                Settings::clone(&settings).with_safeguards_of(&self.config.settings(tenant));
            // Tenants that get the same settings from the provider go on sharing them.
            return if guarded == *settings {
                settings
            } else {
                Arc::new(guarded)
            };
        };
        self.status.fail(&error);
        let version = self.provided_version();
        let mut reported = self.reported.lock();
        if reported.replace(version) != Some(version) {
            tracing::error!(
                %tenant,
                "the settings provider returned invalid settings, so those of the config apply: {error}"
            );
        }
        self.config.settings(tenant)
    }

    fn version(&self) -> u64 {
        self.provided_version().wrapping_add(self.config.version())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use bifrust_plugin_api::DefaultSettings;
    use bifrust_threads::Supervisor;

    use super::*;

    #[test]
    fn the_node_learns_that_the_provided_settings_are_invalid() {
        let mut invalid = Settings::default();
        (
            invalid.min_keep_alive_seconds,
            invalid.max_keep_alive_seconds,
        ) = (20, 10);
        let (node, provider) = (Supervisor::for_node(), DefaultSettings(Arc::new(invalid)));
        let provided = node.run(|| ProvidedSettings::new(Arc::new(provider), Arc::default()));
        provided.settings(&TenantName::new("acme").unwrap());
        let jobs = node.failing_jobs(Instant::now() + Duration::from_secs(60));
        assert!(jobs[0].why.contains("MinKeepAliveSeconds"), "{jobs:?}");
    }
}
