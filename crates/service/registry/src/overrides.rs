//! The settings that the registry has for a tenant: the layer above the config.

use std::sync::LazyLock;

use bifrust_model::{KnownSetting, SettingTakes, Settings};
use serde_json::Value;

use crate::numbers::NumberSetting;

/// A setting that only the registry has, because [`Settings`] is a released type and cannot get a field. Each is off by
/// default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Switch {
    /// Messages get an origin.
    MessageOrigin,
    /// Topic rules for only one direction allow nothing in the other one.
    DenyUnnamedDirection,
    /// A login replaces the user's weak password hash.
    ReplaceWeakHashes,
    /// `MaxInflight` also limits members of groups that use MQTT 5 without a Receive Maximum.
    LimitGroupInflight,
    /// Each client must have a client id that is made of its user name.
    BindClientIds,
}

impl Switch {
    const ALL: [Self; 5] = [
        Self::MessageOrigin,
        Self::DenyUnnamedDirection,
        Self::ReplaceWeakHashes,
        Self::LimitGroupInflight,
        Self::BindClientIds,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::MessageOrigin => "MessageOrigin",
            Self::DenyUnnamedDirection => "DenyUnnamedDirection",
            Self::ReplaceWeakHashes => "ReplaceWeakHashes",
            Self::LimitGroupInflight => "LimitGroupInflight",
            Self::BindClientIds => "BindClientIds",
        }
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name() == name)
    }

    /// The lowest cluster version whose programs all know the setting.
    pub(crate) fn protocol(self) -> u16 {
        match self {
            Self::MessageOrigin => bifrust_versions::MESSAGE_ORIGIN,
            Self::DenyUnnamedDirection => bifrust_versions::TOPIC_ROLES,
            Self::ReplaceWeakHashes => bifrust_versions::IMPORTED_USERS,
            Self::LimitGroupInflight => bifrust_versions::GROUP_QUEUES,
            Self::BindClientIds => bifrust_versions::CLIENT_BINDING,
        }
    }

    fn known(self) -> KnownSetting {
        KnownSetting {
            name: self.name(),
            takes: SettingTakes::Switch,
            help: match self {
                Self::MessageOrigin => {
                    "Record the origin of each message, for subscribers that ask for it. Only the registry can set this."
                }
                Self::DenyUnnamedDirection => {
                    "A client with topic rules only for subscribing may not publish, and one with rules only for \
                     publishing may not subscribe. Only the registry can set this."
                }
                Self::ReplaceWeakHashes => {
                    "After a user's login, replace its imported password hash with argon2id if that hash is quick \
                     to crack. Only the registry can set this."
                }
                Self::BindClientIds => {
                    "A client's id must be its user name, or its user name with a slash and any further text. Only the \
                     registry can set this."
                }
                Self::LimitGroupInflight => {
                    "MaxInflight also limits an MQTT 5 client without Receive Maximum once it joins a shared subscription, so \
                     that one member cannot take all jobs. Only the registry can set this."
                }
            },
        }
    }
}

static KNOWN: LazyLock<Vec<KnownSetting>> = LazyLock::new(|| {
    [
        Settings::known(),
        Switch::ALL.map(Switch::known).into(),
        NumberSetting::ALL.map(NumberSetting::known).into(),
    ]
    .concat()
});

/// The cluster version that a setting needs if only the registry has it; `None` for a field of [`Settings`].
pub(crate) fn version_of_setting(name: &str) -> Option<u16> {
    let number = || NumberSetting::named(name).map(|_| bifrust_versions::PERIOD_SETTINGS);
    Switch::named(name).map(Switch::protocol).or_else(number)
}

/// The cluster version that a number needs, if earlier programs would refuse it for this setting.
fn version_of_number(name: &str, number: u64) -> Option<u16> {
    let earlier_max = match name {
        "SessionInboxSize" => 10_000_000,
        "SessionInboxBytes" => 16 << 30,
        _ => return None,
    };
    (number > earlier_max).then_some(bifrust_versions::QUEUE_INDEX)
}

/// The value of a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SettingValue {
    Switch(bool),
    Number(u64),
    Word(String),
}

/// Some settings with valid values, in the order of their names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overrides(Vec<(&'static str, SettingValue)>);

/// Why a setting cannot have a value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OverrideError {
    /// No setting has the name.
    #[error("{0:?} is not a setting; `bifrust tenant show TENANT --all` lists all")]
    Unknown(String),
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
        let known = find(name)?;
        let value = match value {
            Value::Null => None,
            value => Some(checked(known, value)?),
        };
        self.0.retain(|(name, _)| *name != known.name);
        self.0.extend(value.map(|value| (known.name, value)));
        self.0.sort_unstable_by_key(|(name, _)| *name);
        self.0.shrink_to_fit();
        Ok(())
    }

    /// The name of a setting as the config spells it.
    pub fn name(name: &str) -> Result<&'static str, OverrideError> {
        find(name).map(|known| known.name)
    }

    /// All settings that the registry can have, including those that [`Settings`] lacks.
    pub fn known() -> &'static [KnownSetting] {
        &KNOWN
    }

    /// The default of a setting that [`Settings`] lacks.
    pub fn default_of(name: &str) -> Value {
        NumberSetting::named(name).map_or(Value::Bool(false), NumberSetting::default_value)
    }

    /// Whether the switch is set to true.
    pub fn is_on(&self, switch: Switch) -> bool {
        self.values()
            .any(|(name, value)| name == switch.name() && *value == SettingValue::Switch(true))
    }

    /// The cluster versions that these settings and their values need.
    pub(crate) fn versions(&self) -> impl Iterator<Item = u16> {
        self.values().filter_map(|(name, value)| {
            version_of_setting(name).or_else(|| match value {
                SettingValue::Number(number) => version_of_number(name, *number),
                _ => None,
            })
        })
    }

    /// Whether no setting is set.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The settings with their values.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, Value)> + '_ {
        self.values().map(|(name, value)| (name, value.into()))
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = (&'static str, &SettingValue)> {
        self.0.iter().map(|(name, value)| (*name, value))
    }

    /// These settings, and the others from `below`.
    pub fn over(&self, below: &Settings) -> Settings {
        let mut values = serde_json::to_value(below).expect("settings are plain values");
        for (name, value) in self
            .iter()
            .filter(|(name, _)| version_of_setting(name).is_none())
        {
            values[name] = value;
        }
        serde_json::from_value(values).expect("each value was checked when it was set")
    }
}

impl From<&SettingValue> for Value {
    fn from(value: &SettingValue) -> Self {
        match value {
            SettingValue::Switch(is_on) => (*is_on).into(),
            SettingValue::Number(number) => (*number).into(),
            SettingValue::Word(word) => word.as_str().into(),
        }
    }
}

fn find(name: &str) -> Result<&'static KnownSetting, OverrideError> {
    let exact = KNOWN.iter().find(|known| known.name == name);
    let similar = || {
        let plain = name.replace(['_', '-'], "");
        (KNOWN.iter()).find(|known| known.name.eq_ignore_ascii_case(&plain))
    };
    (exact.or_else(similar)).ok_or_else(|| OverrideError::Unknown(name.chars().take(80).collect()))
}

fn checked(known: &KnownSetting, value: &Value) -> Result<SettingValue, OverrideError> {
    let word = |words: &[&str]| {
        let word = value.as_str().filter(|word| words.contains(word));
        word.map(|word| SettingValue::Word(word.to_owned()))
    };
    let taken = match &known.takes {
        SettingTakes::Switch => value.as_bool().map(SettingValue::Switch),
        SettingTakes::Limit(_) if value.is_string() => word(&["none"]),
        SettingTakes::Number(range) | SettingTakes::Limit(range) => {
            let number = value.as_u64().filter(|number| range.contains(number));
            number.map(SettingValue::Number)
        }
        SettingTakes::Word(words) => word(words),
    };
    taken.ok_or_else(|| OverrideError::Value {
        name: known.name,
        expected: expected(&known.takes),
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
    use serde_json::json;

    use super::*;

    #[test]
    fn each_setting_takes_the_ends_of_its_range() {
        for known in Settings::known() {
            let values = match known.takes {
                SettingTakes::Switch => vec![json!(true), json!(false)],
                SettingTakes::Number(range) => vec![json!(range.start()), json!(range.end())],
                SettingTakes::Limit(range) => vec![json!(range.end()), json!("none")],
                SettingTakes::Word(words) => words.iter().map(|word| json!(word)).collect(),
            };
            for value in values {
                let mut overrides = Overrides::default();
                overrides.set(known.name, &value).unwrap();
                let settings = overrides.over(&Settings::default());
                assert_eq!(serde_json::to_value(settings).unwrap()[known.name], value);
            }
        }
    }

    #[test]
    fn queue_limits_above_the_earlier_maxima_wait_for_the_cluster_version() {
        for (name, earlier_max) in [
            ("SessionInboxSize", 10_000_000),
            ("SessionInboxBytes", 16 << 30),
        ] {
            let versions = [earlier_max, earlier_max + 1].map(|number| {
                Overrides(vec![(name, SettingValue::Number(number))])
                    .versions()
                    .max()
            });
            assert_eq!(versions, [None, Some(bifrust_versions::QUEUE_INDEX)]);
        }
    }

    #[test]
    fn a_beat_is_short_and_waits_for_the_cluster_version() {
        let (name, mut overrides) = ("TelemetryBeatMilliseconds", Overrides::default());
        let error = overrides.set(name, &json!(101)).unwrap_err();
        assert!(error.to_string().contains("from 1 to 100"), "{error}");
        overrides.set(name, &json!(100)).unwrap();
        assert_eq!(
            overrides.versions().max(),
            Some(bifrust_versions::PERIOD_SETTINGS)
        );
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
