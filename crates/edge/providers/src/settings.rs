//! Tenant settings from the config.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use bifrust_model::{SettingRow, Settings, TenantName};
use bifrust_plugin_api::SettingsSource;
use parking_lot::Mutex;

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

    fn of(&self, tenant: &TenantName) -> &Arc<Settings> {
        self.named.get(tenant).unwrap_or(&self.all)
    }

    /// These layers, in which each tenant keeps the [safeguards](Settings::with_safeguards_of) that it has in `other`.
    #[must_use]
    pub fn with_safeguards_of(&self, other: &Self) -> Self {
        let guarded = |own: &Settings, other: &Settings| own.clone().with_safeguards_of(other);
        let names = self.named.keys().chain(other.named.keys());
        let named = names.map(|name| (name.clone(), guarded(self.of(name), other.of(name))));
        Self::new(guarded(&self.all, &other.all), named.collect())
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

/// The warning for a section `[tenants.NAME]` whose tenant is not among `tenants`.
pub fn unused_section<'a>(name: &TenantName, tenants: impl IntoIterator<Item = &'a str>) -> String {
    let advice = match bifrust_text::suggest::nearest(name.as_str(), tenants) {
        Some(nearest) => format!("did you mean {nearest}?"),
        None => format!("correct the name, or run `bifrust tenant create {name}`"),
    };
    format!("the config has [tenants.{name}], but there is no such tenant; {advice}")
}

/// The settings of the config. Replaced settings take effect when callers notice that [`SettingsSource::version`] has
/// changed.
#[derive(Debug, Default)]
pub struct ConfigSettings {
    layers: ArcSwap<SettingLayers>,
    /// The layers of the latest config, also after a program has replaced them.
    configured: Mutex<SettingLayers>,
    fingerprint: AtomicU64,
    version: AtomicU64,
}

impl ConfigSettings {
    /// Equal on nodes with the same settings. Those with their default values do not count, so that versions with
    /// different settings can be compared.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint.load(Ordering::Relaxed)
    }

    /// The tenants that have settings of their own in the config.
    pub fn configured_tenants(&self) -> Vec<TenantName> {
        self.configured.lock().named.keys().cloned().collect()
    }

    /// Replaces all settings by those of a config.
    pub fn replace(&self, layers: SettingLayers) {
        let mut configured = self.configured.lock();
        *configured = layers.clone();
        self.store(layers);
    }

    /// Replaces all settings by those of an embedding program, but keeps the safeguards of the config.
    pub fn replace_keeping_safeguards(&self, layers: &SettingLayers) {
        let configured = self.configured.lock();
        self.store(layers.with_safeguards_of(&configured));
    }

    fn store(&self, layers: SettingLayers) {
        (self.fingerprint).store(layers.fingerprint(), Ordering::Relaxed);
        self.layers.store(Arc::new(layers));
        self.version.fetch_add(1, Ordering::Release);
    }
}

impl SettingsSource for ConfigSettings {
    fn settings(&self, tenant: &TenantName) -> Arc<Settings> {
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
    fn each_tenant_keeps_the_safeguards_that_the_config_gives_it() {
        let names = ["exempt", "own", "other"].map(|it| TenantName::new(it).unwrap());
        let only = |name: &TenantName| HashMap::from([(name.clone(), Settings::default())]);
        let bound = Settings::default().with(|it| it.bind_client_ids = true);
        let source = ConfigSettings::default();
        let are_bound = || {
            names
                .each_ref()
                .map(|it| source.settings(it).bind_client_ids)
        };
        source.replace(SettingLayers::new(bound.clone(), only(&names[0])));

        source.replace_keeping_safeguards(&SettingLayers::new(bound, HashMap::new()));
        assert_eq!(are_bound(), [true, true, true]);
        // The program may lift what only the program has turned on.
        let defaults = SettingLayers::new(Settings::default(), only(&names[1]));
        source.replace_keeping_safeguards(&defaults);
        assert_eq!(are_bound(), [false, true, true]);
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
