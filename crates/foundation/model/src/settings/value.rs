//! The types that settings have.

use std::ops::RangeInclusive;

use super::{Durability, ForbiddenPublish, SettingTakes};

type Bounds = Option<RangeInclusive<u64>>;

/// The value of any setting.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(untagged)]
pub enum SettingValue {
    /// `true` or `false`.
    Switch(bool),
    /// A whole number.
    Number(u64),
    /// One of the setting's words, or `none` for no limit.
    Word(String),
}

/// The type of a setting's field.
pub(super) trait Value: Sized {
    fn takes(bounds: Bounds) -> SettingTakes;

    fn get(&self) -> SettingValue;

    /// `None` if the value has another type.
    fn of(value: &SettingValue) -> Option<Self>;

    fn set(&mut self, value: &SettingValue) {
        *self = Self::of(value).expect("the caller has checked the value against the row");
    }
}

impl Value for bool {
    fn takes(_: Bounds) -> SettingTakes {
        SettingTakes::Switch
    }

    fn get(&self) -> SettingValue {
        SettingValue::Switch(*self)
    }

    fn of(value: &SettingValue) -> Option<Self> {
        Some(*value == SettingValue::Switch(true))
    }
}

macro_rules! numbers {
    ($($kind:ty),+) => {$(
        impl Value for $kind {
            fn takes(bounds: Bounds) -> SettingTakes {
                // TOML has no higher number than `i64::MAX`.
                SettingTakes::Number(bounds.unwrap_or(0..=u64::from(Self::MAX).min(i64::MAX as u64)))
            }

            fn get(&self) -> SettingValue {
                SettingValue::Number((*self).into())
            }

            fn of(value: &SettingValue) -> Option<Self> {
                let SettingValue::Number(number) = value else { return None };
                Self::try_from(*number).ok()
            }
        }
    )+};
}

numbers!(u8, u32, u64);

impl<T: Value> Value for Option<T> {
    fn takes(bounds: Bounds) -> SettingTakes {
        match T::takes(bounds) {
            SettingTakes::Number(range) => SettingTakes::Limit(range),
            other => other,
        }
    }

    fn get(&self) -> SettingValue {
        (self.as_ref()).map_or_else(|| SettingValue::Word("none".to_owned()), T::get)
    }

    fn of(value: &SettingValue) -> Option<Self> {
        Some(T::of(value))
    }
}

macro_rules! words {
    ($($kind:ty { $($variant:ident: $word:literal),+ })+) => {$(
        impl Value for $kind {
            fn takes(_: Bounds) -> SettingTakes {
                SettingTakes::Word(&[$($word),+])
            }

            fn get(&self) -> SettingValue {
                SettingValue::Word(match self { $(Self::$variant => $word),+ }.to_owned())
            }

            fn of(value: &SettingValue) -> Option<Self> {
                [$(Self::$variant),+].into_iter().find(|it| it.get() == *value)
            }
        }
    )+};
}

words! {
    ForbiddenPublish { Close: "close", Ack: "ack" }
    Durability { QuorumFsync: "quorum-fsync", QuorumMemory: "quorum-memory", LeaderMemory: "leader-memory" }
}
