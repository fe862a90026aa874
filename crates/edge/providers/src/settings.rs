//! Tenant settings from the config.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use bifrust_model::{AllSettings, SettingRow, Settings, TenantName};
use bifrust_plugin_api::SettingsSource;

use crate::fingerprint;

/// The settings of the config: those for all tenants, and separate ones for some.
#[derive(Clone, Debug, Default)]
pub struct SettingLayers {
    /// The settings of each tenant that is not in `named`.
    pub all: Arc<AllSettings>,
    /// The settings of individual tenants.
    pub named: HashMap<TenantName, Arc<AllSettings>>,
}

impl SettingLayers {
    fn of(&self, tenant: &TenantName) -> &Arc<AllSettings> {
        self.named.get(tenant).unwrap_or(&self.all)
    }

    /// These layers with the views that an embedding program may have changed. The settings that [`Settings`] lacks
    /// stay as they are.
    #[must_use]
    pub fn with_views(&self, all: Settings, views: HashMap<TenantName, Settings>) -> Self {
        let all = Arc::new(self.all.with_view(Arc::new(all)));
        let mut named = HashMap::new();
        for (name, own) in &self.named {
            let own = own.with_view(all.view.clone());
            named.extend((own != *all).then(|| (name.clone(), Arc::new(own))));
        }
        for (name, view) in views {
            let own = self.of(&name).with_view(Arc::new(view));
            named.insert(name, Arc::new(own));
        }
        Self { all, named }
    }

    fn fingerprint(&self) -> u64 {
        let default = AllSettings::default();
        let changed = |settings: &AllSettings| {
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

    /// The current settings.
    pub fn layers(&self) -> Arc<SettingLayers> {
        self.layers.load_full()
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
        self.all_settings(tenant).view.clone()
    }

    fn all_settings(&self, tenant: &TenantName) -> Arc<AllSettings> {
        self.layers.load().of(tenant).clone()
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
            let all = Settings {
                max_inflight,
                ..Settings::default()
            };
            let named = named
                .iter()
                .map(|name| (TenantName::new(name).unwrap(), all.clone()));
            SettingLayers::default()
                .with_views(all.clone(), named.collect())
                .fingerprint()
        };
        assert_eq!(of(7, &["a", "b", "c"]), of(7, &["c", "b", "a"]));
        let different = [of(7, &[]), of(8, &[]), of(7, &["a"]), of(7, &["b"])];
        let distinct: std::collections::HashSet<_> = different.iter().collect();
        assert_eq!(distinct.len(), different.len());
    }

    #[test]
    fn the_fingerprint_equals_that_of_the_previous_release() {
        let all = Settings {
            max_inflight: 7,
            mqtt3_enabled: false,
            retain_message_match_limit: Some(3),
            durability: bifrust_model::Durability::LeaderMemory,
            ..Settings::default()
        };
        let [mut changed, default] =
            [&all, &Settings::default()].map(|it| toml::Table::try_from(it).unwrap());
        changed.retain(|name, value| default.get(name) != Some(value));
        let layers = SettingLayers::default().with_views(all, HashMap::new());
        assert_eq!(layers.fingerprint(), fingerprint(&changed.to_string()));
    }

    #[test]
    fn new_views_keep_the_settings_that_a_view_lacks() {
        let [bound, plain] = ["bound", "plain"].map(|it| TenantName::new(it).unwrap());
        let mut own = AllSettings::default();
        Arc::make_mut(&mut own.view).max_inflight = 7;
        let mut layers = SettingLayers::default();
        layers.named.insert(plain.clone(), Arc::new(own.clone()));
        let unbound = layers.fingerprint();
        own.bind_client_ids = true;
        layers.named.insert(plain.clone(), Arc::new(own.clone()));
        assert_ne!(layers.fingerprint(), unbound);

        layers.named.insert(bound.clone(), Arc::new(own));
        layers.named.insert(plain, Arc::default());
        let layers = layers.with_views(Settings::default(), HashMap::new());
        assert_eq!(Vec::from_iter(layers.named.keys()), [&bound]);
        assert!(layers.of(&bound).bind_client_ids);
        assert_eq!(*layers.of(&bound).view, Settings::default());
    }

    #[test]
    fn a_named_tenant_has_its_own_and_a_replacement_changes_the_version() {
        let acme = TenantName::new("acme").unwrap();
        let own = Settings {
            max_inflight: 7,
            ..Settings::default()
        };
        let source = ConfigSettings::default();
        source.replace(
            source
                .layers()
                .with_views(Settings::default(), [(acme.clone(), own)].into()),
        );
        assert_eq!(source.settings(&acme).max_inflight, 7);
        let other = TenantName::new("other").unwrap();
        assert_eq!(*source.settings(&other), Settings::default());

        let version = source.version();
        source.replace(SettingLayers::default());
        assert_eq!(*source.settings(&acme), Settings::default());
        assert_ne!(source.version(), version);
    }
}
