//! `[settings]` and `[tenants.NAME.settings]`.

use std::collections::{BTreeSet, HashMap};

use bifrust_model::{SettingError, SettingRow, SettingValue, Settings, TenantName};

use crate::assemble::Assembly;
use crate::values::Value;

impl Assembly<'_> {
    /// The settings of all tenants, and those of the tenants that have their own.
    pub(super) fn all_settings(&mut self) -> (Settings, HashMap<TenantName, Settings>) {
        let all = self.settings("settings.", Settings::default());
        // A tenant's name may contain dots; it ends where its settings begin.
        let names: BTreeSet<&str> = (self.values.under("tenants."))
            .filter_map(|(rest, _)| Some(rest.rsplit_once(".settings.")?.0))
            .collect();
        let mut named = HashMap::new();
        for name in names {
            let own = self.settings(&format!("tenants.{name}.settings."), all.clone());
            named.extend(TenantName::new(name).map(|name| (name, own)));
        }
        for row in SettingRow::all() {
            let value = match (row.get)(&all) {
                SettingValue::Switch(switch) => Value::Switch(switch),
                SettingValue::Number(number) => Value::Number(number),
                SettingValue::Word(word) => Value::Text(word),
            };
            (self.values).fall_back(&format!("settings.{}", row.known.name), value);
        }
        (all, named)
    }

    /// `settings` with the values under `prefix`, whose types and bounds the keys have checked.
    fn settings(&mut self, prefix: &str, mut settings: Settings) -> Settings {
        for row in SettingRow::all() {
            let key = format!("{prefix}{}", row.known.name);
            let value = match self.values.get(&key) {
                Some(Value::Switch(switch)) => SettingValue::Switch(*switch),
                Some(Value::Number(number)) => SettingValue::Number(*number),
                Some(Value::Text(text)) => SettingValue::Word(text.clone()),
                Some(Value::Address(_) | Value::Localhost(_)) | None => continue,
            };
            (row.set)(&mut settings, &value);
            if Settings::IGNORED.contains(&row.known.name) {
                self.warn(&key, "is accepted and has no effect".to_owned());
            }
        }
        for error in settings.errors() {
            if let SettingError::Contradiction { lower, upper } = error {
                self.tell_contradiction(prefix, &settings, [lower, upper]);
            }
        }
        settings
    }

    fn tell_contradiction(&mut self, prefix: &str, settings: &Settings, names: [&str; 2]) {
        let mut keys = names.iter().map(|name| format!("{prefix}{name}"));
        // A contradiction that a tenant only inherits is reported for `[settings]`.
        let Some(key) = keys.find(|key| self.values.get(key).is_some()) else {
            return;
        };
        let number = |name| match SettingRow::named(name).map(|row| (row.get)(settings)) {
            Some(SettingValue::Number(number)) => number,
            _ => 0,
        };
        let ([lower, upper], [low, high]) = (names, names.map(number));
        let message = format!(
            "{lower} is {low} and must not be above {upper}, which is {high}; lower the first or raise the second"
        );
        self.tell(&key, message);
    }
}
