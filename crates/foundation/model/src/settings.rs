//! Settings of a tenant: the rows of their table, and the checks of their values.

mod table;
mod value;

use std::ops::RangeInclusive;

pub use self::table::Settings;
pub use self::value::SettingValue;
use crate::TopicLimits;

/// `ForbiddenPublishV3`: what happens when a v3 client publishes without permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ForbiddenPublish {
    /// The connection is closed, with an event.
    Close,
    /// The publish is acknowledged and dropped, with an event.
    Ack,
}

/// `Durability`: what the acknowledgement of a durable message waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Durability {
    /// The message is synced to disk on a quorum of nodes.
    QuorumFsync,
    /// The message is in the memory of a quorum of nodes.
    QuorumMemory,
    /// The message is in the memory of the leader.
    LeaderMemory,
}

/// Why a setting is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SettingError {
    /// The value is out of range.
    #[error("{name} is {value}, allowed is {min} to {max}")]
    OutOfRange {
        /// The setting's name.
        name: &'static str,
        /// The configured value.
        value: u64,
        /// Lowest value allowed.
        min: u64,
        /// Highest value allowed.
        max: u64,
    },
    /// Two settings contradict each other.
    #[error("{lower} is above {upper}")]
    Contradiction {
        /// The setting that must not be higher than the other.
        lower: &'static str,
        /// The other setting.
        upper: &'static str,
    },
}

/// The type and range of a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingTakes {
    /// `true` or `false`.
    Switch,
    /// A whole number.
    Number(RangeInclusive<u64>),
    /// A whole number, or `"none"` for no limit.
    Limit(RangeInclusive<u64>),
    /// One of these words.
    Word(&'static [&'static str]),
}

/// The description of a setting.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct KnownSetting {
    /// The name in config files.
    pub name: &'static str,
    /// The type and range.
    pub takes: SettingTakes,
    /// The purpose of the setting.
    pub help: &'static str,
}

/// A row of the table of settings.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SettingRow {
    /// The setting's name, type, bounds and text.
    pub known: KnownSetting,
    /// The lowest cluster version whose programs all know the setting.
    pub version: u16,
    /// Reads the setting.
    pub get: fn(&Settings) -> SettingValue,
    /// Changes the setting. The caller must have checked the value against [`KnownSetting::takes`].
    pub set: fn(&mut Settings, &SettingValue),
}

impl SettingRow {
    /// The whole table.
    pub fn all() -> &'static [Self] {
        &table::ROWS
    }

    /// The row with exactly this name.
    pub fn named(name: &str) -> Option<&'static Self> {
        Self::all().iter().find(|row| row.known.name == name)
    }
}

/// A switch of an earlier release that has no effect. Configs, tenants and plans may still have it.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct RetiredSetting {
    /// The name in config files.
    pub name: &'static str,
    /// The value that describes what the broker always does.
    pub value: bool,
    /// What an operator who has set the other value must do.
    pub step: &'static str,
}

impl RetiredSetting {
    /// All retired settings.
    pub const ALL: &'static [Self] = table::RETIRED;
}

impl Settings {
    /// Settings that are accepted for compatibility but have no effect.
    pub const IGNORED: &[&str] = &[
        "MaxResendTimes",
        "ResendTimeoutSeconds",
        "MinSendPerSec",
        "DebugModeEnabled",
    ];

    /// The messages and the bytes of a queue that must have a limit, unless the settings give one.
    pub const QUEUE_MESSAGES: u32 = 10_000;
    /// See [`Self::QUEUE_MESSAGES`].
    pub const QUEUE_BYTES: u64 = 64 << 20;

    /// Maximum number of messages of a queue in memory.
    #[inline]
    pub fn memory_queue_messages(&self) -> u32 {
        self.session_inbox_size.unwrap_or(Self::QUEUE_MESSAGES)
    }

    /// Maximum size of a queue in memory, in bytes.
    #[inline]
    pub fn memory_queue_bytes(&self) -> u64 {
        self.session_inbox_bytes.unwrap_or(Self::QUEUE_BYTES)
    }

    /// The expiry of a persistent session of MQTT 3, whose client cannot ask for one. A session that was never resumed may
    /// belong to a client with random identifiers, so it ends sooner.
    pub fn v3_session_expiry(&self, is_resumed: bool) -> u32 {
        let default = if is_resumed { u32::MAX } else { 30 * 86_400 };
        self.clamp_session_expiry(self.v3_session_expiry_seconds.unwrap_or(default))
    }

    /// These settings after `change`, as in `Settings::default().with(|it| it.max_inflight = 7)`.
    #[must_use]
    pub fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    /// These settings, but at least as strict as `other` in each safeguard.
    ///
    /// The safeguards are the restrictions that are off by default. A program that builds settings from the defaults
    /// leaves them off without meaning to, so that must not lift those that the operator has turned on.
    #[must_use]
    pub fn with_safeguards_of(mut self, other: &Self) -> Self {
        self.bind_client_ids |= other.bind_client_ids;
        self.session_inbox_size = self.session_inbox_size.or(other.session_inbox_size);
        self.session_inbox_bytes = self.session_inbox_bytes.or(other.session_inbox_bytes);
        for (own, other) in [
            (&mut self.max_user_connections, other.max_user_connections),
            (
                &mut self.max_queued_expiry_seconds,
                other.max_queued_expiry_seconds,
            ),
            (
                &mut self.max_retained_expiry_seconds,
                other.max_retained_expiry_seconds,
            ),
        ] {
            *own = own.iter().copied().chain(other).min();
        }
        self
    }

    /// All errors: first values out of range, then contradictions between two settings.
    pub fn errors(&self) -> Vec<SettingError> {
        let mut errors = Vec::new();
        for SettingRow { known, get, .. } in SettingRow::all() {
            if let SettingTakes::Number(range) | SettingTakes::Limit(range) = &known.takes
                && let SettingValue::Number(value) = get(self)
                && !range.contains(&value)
            {
                errors.push(SettingError::OutOfRange {
                    name: known.name,
                    value,
                    min: *range.start(),
                    max: *range.end(),
                });
            }
        }
        self.check_pairs(&mut errors);
        errors
    }

    /// The limits for topic names and filters.
    pub fn topic_limits(&self) -> TopicLimits {
        TopicLimits {
            length: self.max_topic_length as usize,
            levels: self.max_topic_levels as usize,
            level_length: self.max_topic_level_length as usize,
        }
    }

    /// A session expiry in seconds within the tenant's limits; `u32::MAX` never expires.
    pub fn clamp_session_expiry(&self, asked: u32) -> u32 {
        if asked == 0 || self.force_transient {
            return 0;
        }
        asked
            .max(self.min_session_expiry_seconds)
            .min(self.max_session_expiry_seconds)
    }

    /// Returns the first error of [`Settings::errors`].
    pub fn check(&self) -> Result<(), SettingError> {
        self.errors().into_iter().next().map_or(Ok(()), Err)
    }

    fn check_pairs(&self, errors: &mut Vec<SettingError>) {
        let pairs = [
            (
                self.max_last_will_bytes > self.max_user_payload_bytes,
                ("MaxLastWillBytes", "MaxUserPayloadBytes"),
            ),
            (
                self.min_session_expiry_seconds > self.max_session_expiry_seconds,
                ("MinSessionExpirySeconds", "MaxSessionExpirySeconds"),
            ),
            (
                self.max_keep_alive_seconds != 0
                    && self.min_keep_alive_seconds > self.max_keep_alive_seconds,
                ("MinKeepAliveSeconds", "MaxKeepAliveSeconds"),
            ),
        ];
        for (is_wrong, (lower, upper)) in pairs {
            if is_wrong {
                errors.push(SettingError::Contradiction { lower, upper });
            }
        }
    }
}

/// `"none"` or a number.
mod optional_limit {
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[derive(Deserialize, Serialize)]
    #[serde(untagged)]
    enum Limit {
        Number(u64),
        Word(String),
    }

    pub(super) fn serialize<T: Copy + Into<u64>, S: Serializer>(
        limit: &Option<T>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        match *limit {
            Some(number) => Limit::Number(number.into()).serialize(serializer),
            None => Limit::Word("none".to_owned()).serialize(serializer),
        }
    }

    pub(super) fn deserialize<'de, T: TryFrom<u64>, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<T>, D::Error> {
        match Limit::deserialize(deserializer)? {
            Limit::Number(number) => (T::try_from(number).map(Some))
                .map_err(|_| D::Error::custom(format!("{number} is too large"))),
            Limit::Word(word) if word == "none" => Ok(None),
            Limit::Word(word) => Err(D::Error::custom(format!("{word:?}: a number or \"none\""))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_within_their_ranges() {
        assert_eq!(Settings::default().check(), Ok(()));
    }

    #[test]
    fn a_value_out_of_range_names_the_setting() {
        let settings = Settings {
            max_client_id_length: 22,
            ..Settings::default()
        };
        let error = settings.check().unwrap_err();
        assert_eq!(
            error.to_string(),
            "MaxClientIdLength is 22, allowed is 23 to 8192"
        );
    }

    #[test]
    fn every_setting_has_its_range_and_a_description() {
        let limit = &SettingRow::named("MaxClientIdLength").unwrap().known;
        assert_eq!(limit.takes, SettingTakes::Number(23..=8192));
        assert!(SettingRow::all().iter().all(|it| !it.known.help.is_empty()));
    }

    #[test]
    fn all_errors_are_told_at_once() {
        let settings = Settings {
            max_client_id_length: 22,
            maximum_qos: 3,
            retain_message_match_limit: Some(0),
            min_session_expiry_seconds: u32::MAX,
            ..Settings::default()
        };
        assert_eq!(settings.errors().len(), 4);
    }

    #[test]
    fn of_two_safeguards_the_stricter_one_applies() {
        let strict = Settings::default().with(|it| {
            it.bind_client_ids = true;
            it.max_user_connections = Some(1);
            it.max_queued_expiry_seconds = Some(2);
            it.max_retained_expiry_seconds = Some(3);
        });
        let lax = Settings::default().with(|it| it.max_user_connections = Some(9));
        assert_eq!(lax.clone().with_safeguards_of(&strict), strict);
        assert_eq!(strict.clone().with_safeguards_of(&lax), strict);

        let other = Settings::default().with(|it| it.by_pass_perm_check_error = true);
        assert_eq!(lax.clone().with_safeguards_of(&other), lax);
    }

    #[test]
    fn contradictions_are_found() {
        let settings = Settings {
            max_last_will_bytes: 2 << 20,
            ..Settings::default()
        };
        assert!(matches!(
            settings.check(),
            Err(SettingError::Contradiction { .. })
        ));
    }

    #[test]
    fn session_expiry_is_clamped_but_zero_stays() {
        let settings = Settings {
            min_session_expiry_seconds: 60,
            ..Settings::default()
        };
        assert_eq!(settings.clamp_session_expiry(0), 0);
        assert_eq!(settings.clamp_session_expiry(5), 60);
        assert_eq!(settings.clamp_session_expiry(u32::MAX), 365 * 86_400);
    }

    #[test]
    fn a_resumed_v3_session_lasts_longer_unless_its_expiry_is_set() {
        let days =
            |settings: Settings| [false, true].map(|it| settings.v3_session_expiry(it) / 86_400);
        assert_eq!(days(Settings::default()), [30, 365]);
        let capped = Settings::default().with(|it| it.max_session_expiry_seconds = 7 * 86_400);
        assert_eq!(days(capped), [7, 7]);
        let set = Settings::default().with(|it| it.v3_session_expiry_seconds = Some(30 * 86_400));
        assert_eq!(days(set), [30, 30]);
    }
}
