//! The tenant settings that are lengths of time. Like a [`Switch`](crate::Switch), they exist only in the registry.

use bifrust_model::{KnownSetting, SettingTakes, TenantNumber};
use serde_json::Value;

use crate::overrides::SettingValue;
use crate::{Overrides, Registry};

/// A setting in seconds.
pub(crate) struct Period {
    name: &'static str,
    /// `None` if the setting is a limit that is off by default.
    default: Option<u32>,
    help: &'static str,
}

const DORMANCY: Period = Period {
    name: "DormantSubscriptionSeconds",
    default: Some(86_400),
    help: "How long a subscription stays dormant after the topic rules have forbidden it; 0 ends it at once. Only the \
           registry can set this.",
};
const DEFAULT_QUEUED: Period = Period {
    name: "DefaultQueuedExpirySeconds",
    default: None,
    help: "Expiry of a message in a persistent session's queue if its publisher sets none. Only the registry can set this.",
};
const MAX_QUEUED: Period = Period {
    name: "MaxQueuedExpirySeconds",
    default: None,
    help: "Longest expiry of a message in a persistent session's queue. Only the registry can set this.",
};
const DEFAULT_RETAINED: Period = Period {
    name: "DefaultRetainedExpirySeconds",
    default: None,
    help: "Expiry of a retained message if its publisher sets none. Only the registry can set this.",
};
const MAX_RETAINED: Period = Period {
    name: "MaxRetainedExpirySeconds",
    default: None,
    help: "Longest expiry of a retained message. Only the registry can set this.",
};

impl Period {
    pub(crate) const ALL: [Self; 5] = [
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
                None => SettingTakes::Limit(1..=u32::MAX.into()),
            },
            help: self.help,
        }
    }

    pub(crate) fn default_value(self) -> Value {
        self.default.map_or_else(|| "none".into(), Value::from)
    }

    fn seconds(&self, settings: &Overrides) -> Option<u32> {
        match settings.values().find(|(name, _)| *name == self.name) {
            Some((_, SettingValue::Number(seconds))) => u32::try_from(*seconds).ok(),
            _ => self.default,
        }
    }
}

fn expiry(settings: &Overrides, [default, max]: &[Period; 2], asked: Option<u32>) -> Option<u32> {
    let wanted = asked.or_else(|| default.seconds(settings));
    wanted.into_iter().chain(max.seconds(settings)).min()
}

impl Registry {
    /// The tenant's setting `DormantSubscriptionSeconds`.
    pub fn dormancy_seconds(&self, tenant: TenantNumber) -> u32 {
        self.tenants
            .with_overrides(tenant, |it| DORMANCY.seconds(it).unwrap_or(0))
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
