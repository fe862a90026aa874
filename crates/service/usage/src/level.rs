//! The amounts that a tenant uses at one moment.

use std::ops::{AddAssign, Index, IndexMut, Neg};

use bifrust_registry::Quota;

use crate::Service;

macro_rules! levels {
    ($(#[doc = $doc:literal] $level:ident = $name:literal,)+) => {
        /// An amount that rises and falls. Nodes exchange the levels before `GroupMemoryBytes` by position, so add new ones just before it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Level {
            $(#[doc = $doc] $level,)+
        }

        impl Level {
            /// All levels.
            pub const ALL: &'static [Level] = &[$(Self::$level,)+];

            /// The name in metrics.
            pub fn name(self) -> &'static str {
                match self { $(Self::$level => $name,)+ }
            }

            /// The description, in one sentence.
            pub fn help(self) -> &'static str {
                match self { $(Self::$level => $doc.trim_ascii(),)+ }
            }
        }
    };
}

levels! {
    /// Connected clients.
    Connections = "connections",
    /// Estimated memory of the sessions of connected clients, in bytes.
    SessionMemoryBytes = "session_memory_bytes",
    /// Subscriptions of transient sessions, without shared ones.
    TransientSubscriptions = "transient_subscriptions",
    /// Subscriptions of persistent sessions, without shared ones.
    PersistentSubscriptions = "persistent_subscriptions",
    /// Shared subscriptions.
    SharedSubscriptions = "shared_subscriptions",
    /// Persistent sessions, with or without a connection.
    PersistentSessions = "persistent_sessions",
    /// Messages in the queues of persistent sessions and groups.
    QueuedMessages = "queued_messages",
    /// Size of the messages in the queues of persistent sessions and groups, in bytes.
    QueuedBytes = "queued_bytes",
    /// Topics with a retained message.
    RetainedTopics = "retained_topics",
    /// Size of the retained messages, in bytes.
    RetainedBytes = "retained_bytes",
    /// Estimated memory of groups beyond 1 MiB on each node, in bytes.
    GroupMemoryBytes = "group_memory_bytes",
}

impl Level {
    /// The level that a quota limits; `None` if it limits a rate.
    pub fn of(quota: Quota) -> Option<Self> {
        Some(match quota {
            Quota::TotalConnections => Self::Connections,
            Quota::TotalSessionMemoryBytes => Self::SessionMemoryBytes,
            Quota::TotalTransientSubscriptions => Self::TransientSubscriptions,
            Quota::TotalPersistentSubscriptions => Self::PersistentSubscriptions,
            Quota::TotalSharedSubscriptions => Self::SharedSubscriptions,
            Quota::TotalPersistentSessions => Self::PersistentSessions,
            Quota::TotalPersistentSessionSpaceBytes => Self::QueuedBytes,
            Quota::TotalRetainTopics => Self::RetainedTopics,
            Quota::TotalRetainMessageSpaceBytes => Self::RetainedBytes,
            _ => return None,
        })
    }

    /// The service whose ranges count this level; `None` if it is not counted from rows.
    pub(crate) fn service(self) -> Option<Service> {
        match self {
            Self::Connections
            | Self::SessionMemoryBytes
            | Self::TransientSubscriptions
            | Self::GroupMemoryBytes => None,
            Self::PersistentSubscriptions
            | Self::SharedSubscriptions
            | Self::PersistentSessions
            | Self::QueuedMessages
            | Self::QueuedBytes => Some(Service::Inbox),
            Self::RetainedTopics | Self::RetainedBytes => Some(Service::Retain),
        }
    }
}

/// A value for each level, or a change of each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Levels(pub(crate) [i64; Level::ALL.len()]);

impl Levels {
    /// The value of a level. A sum can be negative while the rows of a range are being counted; it then counts as 0.
    pub fn amount(&self, level: Level) -> u64 {
        u64::try_from(self[level]).unwrap_or(0)
    }

    /// Whether all values are 0.
    pub fn is_zero(&self) -> bool {
        *self == Self::default()
    }

    /// The size of queued and retained messages together.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.amount(Level::QueuedBytes) + self.amount(Level::RetainedBytes)
    }
}

impl<const N: usize> From<[(Level, i64); N]> for Levels {
    fn from(values: [(Level, i64); N]) -> Self {
        let mut levels = Self::default();
        for (level, value) in values {
            levels[level] += value;
        }
        levels
    }
}

impl Index<Level> for Levels {
    type Output = i64;

    fn index(&self, level: Level) -> &i64 {
        &self.0[level as usize]
    }
}

impl IndexMut<Level> for Levels {
    fn index_mut(&mut self, level: Level) -> &mut i64 {
        &mut self.0[level as usize]
    }
}

impl AddAssign for Levels {
    fn add_assign(&mut self, change: Self) {
        for (value, change) in self.0.iter_mut().zip(change.0) {
            *value = value.wrapping_add(change);
        }
    }
}

impl Neg for Levels {
    type Output = Self;

    fn neg(self) -> Self {
        Self(self.0.map(i64::wrapping_neg))
    }
}
