//! The settings that the registry has for a tenant: the layer above the config.

use std::sync::Arc;

use bifrust_model::{RetiredSetting, SettingRow, SettingTakes, SettingValue, Settings};
use serde_json::{Value, json};

pub(crate) fn rows() -> impl Iterator<Item = &'static SettingRow> {
    let rows = SettingRow::all().iter();
    #[cfg(test)]
    let rows = rows.chain([&*tests::NEW_SETTING]);
    rows
}

/// The cluster version that a setting needs.
pub(crate) fn version_of_setting(name: &str) -> u16 {
    find(name).map_or(0, |row| row.version)
}

/// The cluster version that a setting needs with this value.
fn version_of_value(name: &str, value: &SettingValue) -> u16 {
    let took_only_numbers = matches!(
        name,
        "SessionInboxSize" | "SessionInboxBytes" | "V3SessionExpirySeconds"
    );
    match value {
        SettingValue::Word(_) if took_only_numbers => bifrust_versions::ROOM,
        _ => version_of_setting(name),
    }
}

/// Gives each setting that needs a higher cluster version its default. Each node reads its own config, so only the
/// node itself can hold back a feature that older nodes lack.
pub(crate) fn hold_back(settings: &mut Arc<Settings>, cluster_version: u16) {
    for row in rows().filter(|row| row.version > cluster_version) {
        let default = (row.get)(&Settings::default());
        if (row.get)(settings) != default {
            (row.set)(Arc::make_mut(settings), &default);
        }
    }
}

/// Some settings with valid values, in the order of their names.
///
/// A retired setting is kept without effect: a change must name the stored item exactly, and the nodes of an earlier
/// release still obey the setting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overrides(Vec<(&'static str, SettingValue)>);

/// Why a setting cannot have a value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OverrideError {
    /// No setting has the name.
    #[error("{0:?} is not a setting; `bifrust tenant show TENANT --all` lists all")]
    Unknown(String),
    /// The value asks for what the broker does not do.
    #[error("{name} is retired: {step}; then remove this setting")]
    Retired {
        /// The name of the setting.
        name: &'static str,
        /// The upgrade step.
        step: &'static str,
    },
    /// The value has another type, or is out of range.
    #[error("{name} must be {expected}")]
    Value {
        /// The name of the setting.
        name: &'static str,
        /// The values that the setting takes.
        expected: String,
    },
}

impl Overrides {
    /// Sets a setting; `null` removes it. Case, `_` and `-` in the name do not matter.
    pub fn set(&mut self, name: &str, value: &Value) -> Result<(), OverrideError> {
        let (name, takes) = describe(name)?;
        let value = match value {
            Value::Null => None,
            value => Some(checked(name, takes, value)?),
        };
        self.0.retain(|it| it.0 != name);
        self.0.extend(value.map(|value| (name, value)));
        self.0.sort_unstable_by_key(|(name, _)| *name);
        self.0.shrink_to_fit();
        Ok(())
    }

    /// The name of a setting as the config spells it.
    pub fn name(name: &str) -> Result<&'static str, OverrideError> {
        describe(name).map(|it| it.0)
    }

    /// Fails if a retired setting asks for what the broker does not do. Only an earlier release stores such a value.
    pub fn check_retired(name: &str, value: &Value) -> Result<(), OverrideError> {
        match retired(name) {
            Some(it) if value.as_bool() == Some(!it.value) => Err(OverrideError::Retired {
                name: it.name,
                step: it.step,
            }),
            _ => Ok(()),
        }
    }

    /// The cluster versions that these settings need.
    pub(crate) fn versions(&self) -> impl Iterator<Item = u16> {
        self.values()
            .map(|(name, value)| version_of_value(name, value))
    }

    /// Whether no setting is set.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The settings with their values.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, Value)> + '_ {
        self.values().map(|(name, value)| (name, json!(value)))
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = (&'static str, &SettingValue)> {
        self.0.iter().map(|(name, value)| (*name, value))
    }

    /// These settings, and the others from `below`.
    pub fn over(&self, below: &Settings) -> Settings {
        let mut settings = below.clone();
        for (name, value) in self.values() {
            // A retired setting has no row.
            if let Some(row) = find(name) {
                (row.set)(&mut settings, value);
            }
        }
        settings
    }

    /// Like [`Self::over`], but returns `below` itself if no setting is set.
    pub(crate) fn shared_over(&self, below: Arc<Settings>) -> Arc<Settings> {
        if self.is_empty() {
            return below;
        }
        Arc::new(self.over(&below))
    }
}

fn is_spelling_of(name: &str, written: &str) -> bool {
    let plain = written.bytes().filter(|it| !matches!(it, b'_' | b'-'));
    (plain.map(|it| it.to_ascii_lowercase())).eq(name.bytes().map(|it| it.to_ascii_lowercase()))
}

fn find(name: &str) -> Option<&'static SettingRow> {
    let exact = rows().find(|row| row.known.name == name);
    exact.or_else(|| rows().find(|row| is_spelling_of(row.known.name, name)))
}

fn retired(name: &str) -> Option<&'static RetiredSetting> {
    (RetiredSetting::ALL.iter()).find(|it| is_spelling_of(it.name, name))
}

/// The name and the type of a setting, which may be retired.
fn describe(name: &str) -> Result<(&'static str, &'static SettingTakes), OverrideError> {
    static SWITCH: SettingTakes = SettingTakes::Switch;
    let in_use = find(name).map(|row| (row.known.name, &row.known.takes));
    let found = in_use.or_else(|| Some((retired(name)?.name, &SWITCH)));
    found.ok_or_else(|| OverrideError::Unknown(name.chars().take(80).collect()))
}

fn checked(
    name: &'static str,
    takes: &SettingTakes,
    value: &Value,
) -> Result<SettingValue, OverrideError> {
    let word = |words: &[&str]| {
        let word = value.as_str().filter(|word| words.contains(word));
        word.map(|word| SettingValue::Word(word.to_owned()))
    };
    let taken = match takes {
        SettingTakes::Switch => value.as_bool().map(SettingValue::Switch),
        SettingTakes::Limit(_) if value.is_string() => word(&["none"]),
        SettingTakes::Number(range) | SettingTakes::Limit(range) => {
            let number = value.as_u64().filter(|number| range.contains(number));
            number.map(SettingValue::Number)
        }
        SettingTakes::Word(words) => word(words),
    };
    taken.ok_or_else(|| OverrideError::Value {
        name,
        expected: expected(takes),
    })
}

fn expected(takes: &SettingTakes) -> String {
    match takes {
        SettingTakes::Switch => "true or false".to_owned(),
        SettingTakes::Number(range) => {
            format!("a whole number from {} to {}", range.start(), range.end())
        }
        SettingTakes::Limit(range) => {
            let number = expected(&SettingTakes::Number(range.clone()));
            format!("{number}, or \"none\"")
        }
        SettingTakes::Word(words) => format!("one of {}", words.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::*;

    /// A setting that the previous release lacks. It stores its value in a field that has no effect.
    pub(super) static NEW_SETTING: LazyLock<SettingRow> = LazyLock::new(|| {
        let mut row = SettingRow::named("MaxResendTimes").unwrap().clone();
        (row.known.name, row.version) = ("NewSetting", bifrust_versions::CURRENT);
        row
    });

    #[test]
    fn each_setting_takes_the_ends_of_its_range() {
        for row in SettingRow::all() {
            let values = match &row.known.takes {
                SettingTakes::Switch => vec![json!(true), json!(false)],
                SettingTakes::Number(range) => vec![json!(range.start()), json!(range.end())],
                SettingTakes::Limit(range) => vec![json!(range.end()), json!("none")],
                SettingTakes::Word(words) => words.iter().map(|word| json!(word)).collect(),
            };
            let mut overrides = Overrides::default();
            let default = json!((row.get)(&Settings::default()));
            for value in values.into_iter().chain([default]) {
                overrides.set(row.known.name, &value).unwrap();
                let settings = overrides.over(&Settings::default());
                assert_eq!(json!((row.get)(&settings)), value);
                let written = json!(settings);
                assert_eq!(written[row.known.name], value);
                assert_eq!(
                    serde_json::from_value::<Settings>(written).unwrap(),
                    settings
                );
            }
        }
    }

    #[test]
    fn a_new_row_has_the_version_of_the_coming_release() {
        // Release 0.5.0 has cluster version 7 and 60 settings, of which three are retired.
        let (released, new) = SettingRow::all().split_at(57);
        assert!(released.iter().all(|row| row.version <= 7));
        for row in new {
            let versions = 8..=bifrust_versions::CURRENT;
            assert!(versions.contains(&row.version), "{}", row.known.name);
        }
    }

    #[test]
    fn a_retired_setting_is_kept_with_either_value_and_has_no_effect() {
        const NAME: &str = "DenyUnnamedDirection";
        for is_on in [false, true] {
            let mut overrides = Overrides::default();
            overrides
                .set("deny_unnamed_direction", &json!(is_on))
                .unwrap();
            assert_eq!(Vec::from_iter(overrides.iter()), [(NAME, json!(is_on))]);
            assert_eq!(overrides.over(&Settings::default()), Settings::default());
            assert_eq!(Overrides::check_retired(NAME, &json!(is_on)).is_ok(), is_on);
            overrides.set(NAME, &Value::Null).unwrap();
            assert!(overrides.is_empty());
        }
    }

    #[test]
    fn a_wrong_value_changes_nothing_and_null_removes() {
        let mut overrides = Overrides::default();
        overrides.set("max_inflight", &json!(7)).unwrap();
        for wrong in [json!(0), json!(-1), json!(1.5), json!("7"), json!([7])] {
            let error = overrides.set("MaxInflight", &wrong).unwrap_err();
            let expected = "MaxInflight must be a whole number from 1 to 65535";
            assert_eq!(error.to_string(), expected);
        }
        assert_eq!(overrides.over(&Settings::default()).max_inflight, 7);
        assert!(overrides.set("MaxFlight", &Value::Null).is_err());
        overrides.set("MaxInflight", &Value::Null).unwrap();
        assert!(overrides.is_empty());
    }
}
