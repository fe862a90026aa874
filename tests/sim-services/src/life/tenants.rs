//! The tenants of ordinary life, with their users and client ids. All use the same names and topics.

use std::fmt;
use std::time::Duration;

use bifrust_model::TenantName;
use bifrust_registry::{Registry, TenantState};

/// Number of topics with subscribers.
pub(super) const TOPICS: u8 = 3;

/// Number of users in a tenant. The last one has transient sessions.
const USERS: u8 = 4;

/// The settings of a tenant.
pub(super) struct Tenant {
    name: &'static str,
    pub(super) queue_size: u32,
    pub(super) dormancy: Duration,
    /// The expiry of queued messages whose publisher sets none, in seconds.
    pub(super) default_expiry: Option<u32>,
}

pub(super) const TENANTS: [Tenant; 3] = [
    Tenant {
        name: "acme",
        queue_size: 10_000,
        dormancy: Duration::from_secs(86_400),
        default_expiry: None,
    },
    Tenant {
        name: "small",
        queue_size: 8,
        dormancy: Duration::from_secs(half_past(12) as u64),
        default_expiry: Some(half_past(40)),
    },
    // A jump is a gap in the checks of rights, and begins the period anew. So only a short dormancy ends.
    Tenant {
        name: "strict",
        queue_size: 16,
        dormancy: Duration::from_secs(1),
        default_expiry: None,
    },
];

/// The session expiry of MQTT 3 clients, in seconds.
pub(super) const V3_SESSION_EXPIRY: u32 = half_past(100);

/// The seconds of this many hours and a half.
pub(super) const fn half_past(hours: u32) -> u32 {
    hours * 3_600 + 1_800
}

impl Tenant {
    pub(super) fn name(&self) -> TenantName {
        TenantName::new(self.name).expect("a tenant's name")
    }
}

/// Gives a node the tenants and their settings, as its thread for the registry would. Returns false while one is missing.
pub(super) fn load(registry: &Registry) -> bool {
    TENANTS.iter().all(|tenant| {
        let Some(known) = registry.known(&tenant.name()) else {
            registry.tenant(&tenant.name(), Box::new(drop));
            return false;
        };
        let settings = [
            ("SessionInboxSize", tenant.queue_size),
            (
                "DormantSubscriptionSeconds",
                tenant.dormancy.as_secs() as u32,
            ),
            ("V3SessionExpirySeconds", V3_SESSION_EXPIRY),
            ("MaxRetainedExpirySeconds", half_past(60)),
        ];
        let expiry = (tenant.default_expiry).map(|it| ("DefaultQueuedExpirySeconds", it));
        let mut state = TenantState::default();
        for (name, value) in settings.into_iter().chain(expiry) {
            state.settings.set(name, &value.into()).expect("a setting");
        }
        bifrust_registry::sim::set_state(registry, &known, state);
        true
    })
}

/// The owner of rights. A user has one device at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct User {
    pub(super) tenant: usize,
    pub(super) number: u8,
}

impl User {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        (0..TENANTS.len()).flat_map(|tenant| (0..USERS).map(move |number| Self { tenant, number }))
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        let (number, tenant) = name.split_once('@')?;
        Some(Self {
            tenant: TENANTS.iter().position(|it| it.name == tenant)?,
            number: number.parse().ok()?,
        })
    }

    pub(super) fn settings(self) -> &'static Tenant {
        &TENANTS[self.tenant]
    }

    pub(super) fn is_transient(self) -> bool {
        self.number == USERS - 1
    }

    /// Whether queues never fill. Only then may they get wills, retained messages and messages of groups, which the
    /// ledger does not follow.
    pub(super) fn has_large_queue(self) -> bool {
        self.tenant == 0
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.number, self.settings().name)
    }
}

/// One of the client ids that a user has over time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Client {
    pub(super) user: User,
    pub(super) generation: u32,
}

impl Client {
    /// The first digit puts the users between the keys at which ranges are split.
    pub(super) fn id(self) -> String {
        format!("{}-{}", 2 * self.user.number, self.generation)
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {} of {}", self.id(), self.user)
    }
}
