//! The tenant settings that are numbers and, like a [`Switch`](crate::Switch), exist only in the registry.

use bifrust_model::{KnownSetting, SettingTakes, TenantNumber};
use serde_json::Value;

use crate::overrides::SettingValue;
use crate::{Overrides, Registry};

/// A period or a number of connections.
pub(crate) struct NumberSetting {
    name: &'static str,
    /// `None` if the setting is a limit that is off by default.
    default: Option<u32>,
    help: &'static str,
}

const DORMANCY: NumberSetting = NumberSetting {
    name: "DormantSubscriptionSeconds",
    default: Some(86_400),
    help: "How long a subscription stays dormant after the topic rules have forbidden it; 0 ends it at once. Only the \
           registry can set this.",
};
const DEFAULT_QUEUED: NumberSetting = NumberSetting {
    name: "DefaultQueuedExpirySeconds",
    default: None,
    help: "Expiry of a message in a persistent session's queue if its publisher sets none. Only the registry can set this.",
};
const MAX_QUEUED: NumberSetting = NumberSetting {
    name: "MaxQueuedExpirySeconds",
    default: None,
    help: "Longest expiry of a message in a persistent session's queue. Only the registry can set this.",
};
const DEFAULT_RETAINED: NumberSetting = NumberSetting {
    name: "DefaultRetainedExpirySeconds",
    default: None,
    help: "Expiry of a retained message if its publisher sets none. Only the registry can set this.",
};
const MAX_RETAINED: NumberSetting = NumberSetting {
    name: "MaxRetainedExpirySeconds",
    default: None,
    help: "Longest expiry of a retained message. Only the registry can set this.",
};

const USER_CONNECTIONS: NumberSetting = NumberSetting {
    name: "MaxUserConnections",
    default: None,
    help: "Maximum number of connections of each user in the whole cluster. Only the registry can set this.",
};

const TELEMETRY_BEAT: NumberSetting = NumberSetting {
    name: "TelemetryBeatMilliseconds",
    default: None,
    help: "A cluster stores the messages of clients that publish rarely together, once in this period. This saves CPU \
           time and writes, and delays each such message by up to the period. Only the registry can set this.",
};

/// Longer beats would save little more, and would lengthen the time in which acknowledgements are not stored.
const TELEMETRY_BEAT_MAX_MS: u8 = 100;

impl NumberSetting {
    pub(crate) const ALL: [Self; 7] = [
        TELEMETRY_BEAT,
        USER_CONNECTIONS,
        DORMANCY,
        DEFAULT_QUEUED,
        MAX_QUEUED,
        DEFAULT_RETAINED,
        MAX_RETAINED,
    ];

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name == name)
    }

    pub(crate) fn known(self) -> KnownSetting {
        KnownSetting {
            name: self.name,
            takes: match self.default {
                Some(_) => SettingTakes::Number(0..=u32::MAX.into()),
                None if self.name == TELEMETRY_BEAT.name => {
                    SettingTakes::Limit(1..=TELEMETRY_BEAT_MAX_MS.into())
                }
                None => SettingTakes::Limit(1..=u32::MAX.into()),
            },
            help: self.help,
        }
    }

    pub(crate) fn default_value(self) -> Value {
        self.default.map_or_else(|| "none".into(), Value::from)
    }

    fn value(&self, settings: &Overrides) -> Option<u32> {
        match settings.values().find(|(name, _)| *name == self.name) {
            Some((_, SettingValue::Number(number))) => u32::try_from(*number).ok(),
            _ => self.default,
        }
    }
}

fn expiry(
    settings: &Overrides,
    [default, max]: &[NumberSetting; 2],
    asked: Option<u32>,
) -> Option<u32> {
    let wanted = asked.or_else(|| default.value(settings));
    wanted.into_iter().chain(max.value(settings)).min()
}

impl Registry {
    /// The tenant's setting `MaxUserConnections`.
    pub fn user_connections_max(&self, tenant: TenantNumber) -> Option<u32> {
        self.tenants
            .with_overrides(tenant, |it| USER_CONNECTIONS.value(it))
    }

    /// The tenant's setting `TelemetryBeatMilliseconds`. A change increases [`Self::settings_version`].
    pub fn telemetry_beat_ms(&self, tenant: TenantNumber) -> Option<u8> {
        let beat = self
            .tenants
            .with_overrides(tenant, |it| TELEMETRY_BEAT.value(it))?;
        u8::try_from(beat).ok()
    }

    /// The tenant's setting `DormantSubscriptionSeconds`.
    pub fn dormancy_seconds(&self, tenant: TenantNumber) -> u32 {
        self.tenants
            .with_overrides(tenant, |it| DORMANCY.value(it).unwrap_or(0))
    }

    /// The expiry interval of a message in a persistent queue, given the interval that its publisher has `asked` for.
    pub fn queued_expiry(&self, tenant: TenantNumber, asked: Option<u32>) -> Option<u32> {
        self.tenants.with_overrides(tenant, |it| {
            expiry(it, &[DEFAULT_QUEUED, MAX_QUEUED], asked)
        })
    }

    /// The expiry interval of a retained message, given the interval that its publisher has `asked` for.
    pub fn retained_expiry(&self, tenant: TenantNumber, asked: Option<u32>) -> Option<u32> {
        self.tenants.with_overrides(tenant, |it| {
            expiry(it, &[DEFAULT_RETAINED, MAX_RETAINED], asked)
        })
    }
}
