//! Types that all services share: tenants, clients, topics, messages, stamps, settings, events.
//!
//! This crate performs no I/O, reads no clock and uses no random numbers. It contains only types
//! that the public interfaces of at least two services need.

mod client;
mod control_characters;
mod event;
mod filter;
#[doc(hidden)]
pub mod fuzz;
mod hlc;
pub mod levels;
mod message;
mod node;
mod qos;
pub mod record;
mod settings;
mod subscription;
mod tenant;
mod tenant_of;
mod topic;

pub use client::{ClientId, ClientIdError, ClientInfo, Protocol, SessionKey};
pub use control_characters::control_character;
pub use event::{Event, EventKind};
pub use filter::{FilterError, FilterScope, TopicFilter};
pub use hlc::{DriftError, Hlc, HybridClock, MAX_DRIFT_MS};
pub use message::{Expiry, Message};
pub use node::{Incarnation, NodeId, NodeRef};
pub use qos::Qos;
pub use settings::{
    Durability, ForbiddenPublish, KnownSetting, RetiredSetting, SettingError, SettingRow,
    SettingTakes, SettingValue, Settings,
};
pub use subscription::{RetainHandling, Subscription, SubscriptionOptions};
pub use tenant::{DEFAULT_TENANT, Tenant, TenantName, TenantNameError, TenantNumber};
pub use tenant_of::{TenantAndUser, tenant_of};
pub use topic::{Topic, TopicError, TopicLimits};
