//! Tenant settings from the config.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use bifrust_model::{SettingRow, Settings, TenantName};
use bifrust_plugin_api::SettingsSource;

use crate::fingerprint;

/// The settings of the config: those for all tenants, and separate ones for some.
#[derive(Clone, Debug, Default)]
pub struct SettingLayers {
    /// The settings of each tenant that is not in `named`.
    all: Arc<Settings>,
    /// The settings of individual tenants.
    named: HashMap<TenantName, Arc<Settings>>,
}

impl SettingLayers {
    /// Layers with these settings for all tenants, and separate settings for some.
    pub fn new(all: Settings, named: HashMap<TenantName, Settings>) -> Self {
        let named = named.into_iter().map(|(name, own)| (name, Arc::new(own)));
        Self {
            all: Arc::new(all),
            named: named.collect(),
        }
    }

    fn fingerprint(&self) -> u64 {
        let default = Settings::default();
        let changed = |settings: &Settings| {
            let rows = SettingRow::all().iter();
            let changed = rows.filter(|row| (row.get)(settings) != (row.get)(&default));
            let values = changed.filter_map(|row| {
                let value = toml::Value::try_from((row.get)(settings)).ok()?;
                Some((row.known.name.to_owned(), value))
            });
            values.collect::<toml::Table>().to_string()
        };
        let named = self.named.iter();
        let named = named.map(|(name, settings)| format!("{name} {}", changed(settings)));
        let hashes = named.chain([changed(&self.all)]);
        hashes.fold(0, |sum, text| sum.wrapping_add(fingerprint(&text)))
    }
}

/// The settings of the config. Replaced settings take effect when callers notice that [`SettingsSource::version`] has
/// changed.
#[derive(Debug, Default)]
pub struct ConfigSettings {
    layers: ArcSwap<SettingLayers>,
    fingerprint: AtomicU64,
    version: AtomicU64,
}

impl ConfigSettings {
    /// Equal on nodes with the same settings. Those with their default values do not count, so that versions with
    /// different settings can be compared.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint.load(Ordering::Relaxed)
    }

    /// Replaces all settings.
    pub fn replace(&self, layers: SettingLayers) {
        (self.fingerprint).store(layers.fingerprint(), Ordering::Relaxed);
        self.layers.store(Arc::new(layers));
        self.version.fetch_add(1, Ordering::Release);
    }
}

impl SettingsSource for ConfigSettings {
    fn settings(&self, tenant: &TenantName) -> Arc<Settings> {
        let layers = self.layers.load();
        layers.named.get(tenant).unwrap_or(&layers.all).clone()
    }

    fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_settings_have_equal_fingerprints() {
        let of = |max_inflight, named: &[&str]| {
            let all = Settings::default().with(|it| it.max_inflight = max_inflight);
            let named = named
                .iter()
                .map(|name| (TenantName::new(name).unwrap(), all.clone()));
            SettingLayers::new(all.clone(), named.collect()).fingerprint()
        };
        assert_eq!(of(7, &["a", "b", "c"]), of(7, &["c", "b", "a"]));
        let different = [of(7, &[]), of(8, &[]), of(7, &["a"]), of(7, &["b"])];
        let distinct: std::collections::HashSet<_> = different.iter().collect();
        assert_eq!(distinct.len(), different.len());
    }

    #[test]
    fn the_fingerprint_equals_that_of_the_previous_release() {
        let all = Settings::default().with(|it| {
            it.max_inflight = 7;
            it.mqtt3_enabled = false;
            it.retain_message_match_limit = Some(3);
            it.durability = bifrust_model::Durability::LeaderMemory;
        });
        let [mut changed, default] =
            [&all, &Settings::default()].map(|it| toml::Table::try_from(it).unwrap());
        changed.retain(|name, value| default.get(name) != Some(value));
        let layers = SettingLayers::new(all, HashMap::new());
        assert_eq!(layers.fingerprint(), fingerprint(&changed.to_string()));
    }

    #[test]
    fn a_named_tenant_has_its_own_and_a_replacement_changes_the_version() {
        let acme = TenantName::new("acme").unwrap();
        let own = Settings::default().with(|it| it.max_inflight = 7);
        let source = ConfigSettings::default();
        source.replace(SettingLayers::new(
            Settings::default(),
            [(acme.clone(), own)].into(),
        ));
        assert_eq!(source.settings(&acme).max_inflight, 7);
        let other = TenantName::new("other").unwrap();
        assert_eq!(*source.settings(&other), Settings::default());

        let version = source.version();
        source.replace(SettingLayers::default());
        assert_eq!(*source.settings(&acme), Settings::default());
        assert_ne!(source.version(), version);
    }
}
