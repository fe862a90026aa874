//! The types by which sinks choose events: the kinds of events, and the activities of clients.

use bifrust_model::EventKind;
use bifrust_plugin_api::EventSet;

use crate::exports::{Activity, DeliveryStep};

/// The value of the field `type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventType {
    /// An event of this kind.
    Kind(EventKind),
    /// [`Activity::Refused`].
    Refused,
    /// [`Activity::Disconnected`].
    Disconnected,
    /// [`Activity::Subscribed`].
    Subscribed,
    /// [`Activity::Unsubscribed`].
    Unsubscribed,
    /// [`Activity::Delivery`].
    Delivery(DeliveryStep),
}

/// The types of which a client causes a few per connection or subscription, and none per message.
const DEFAULT: [EventType; 6] = [
    EventType::Kind(EventKind::ClientConnected),
    EventType::Refused,
    EventType::Disconnected,
    EventType::Subscribed,
    EventType::Unsubscribed,
    EventType::Kind(EventKind::SubActionDisallow),
];

/// The kinds that say that a message did not reach a receiver.
pub const DROPS: [EventKind; 13] = [
    EventKind::Qos0Dropped,
    EventKind::Qos1Dropped,
    EventKind::Qos2Dropped,
    EventKind::Qos0DistError,
    EventKind::Qos1DistError,
    EventKind::Qos2DistError,
    EventKind::DeliverError,
    EventKind::Overflowed,
    EventKind::OversizePacketDropped,
    EventKind::GroupFanoutThrottled,
    EventKind::PersistentFanoutThrottled,
    EventKind::PersistentFanoutBytesThrottled,
    EventKind::MessagesDropped,
];

impl EventType {
    fn all() -> impl Iterator<Item = Self> {
        let activities = [
            Self::Refused,
            Self::Disconnected,
            Self::Subscribed,
            Self::Unsubscribed,
        ];
        EventKind::ALL
            .iter()
            .copied()
            .map(Self::Kind)
            .chain(activities)
            .chain(DeliveryStep::ALL.map(Self::Delivery))
    }

    fn is_delivery(self) -> bool {
        matches!(self, Self::Delivery(_))
    }

    /// The type of an activity.
    pub fn of(activity: Activity<'_>) -> Self {
        match activity {
            Activity::Refused { .. } => Self::Refused,
            Activity::Connected => Self::Kind(EventKind::ClientConnected),
            Activity::Disconnected => Self::Disconnected,
            Activity::Subscribed(..) => Self::Subscribed,
            Activity::Unsubscribed(_) => Self::Unsubscribed,
            Activity::Delivery(delivery) => Self::Delivery(delivery.step),
        }
    }

    /// Its name in events and in lists of types.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kind(kind) => kind.name(),
            Self::Refused => "CLIENT_REFUSED",
            Self::Disconnected => "CLIENT_DISCONNECTED",
            Self::Subscribed => "SUBSCRIBED",
            Self::Unsubscribed => "UNSUBSCRIBED",
            Self::Delivery(step) => step.name(),
        }
    }
}

/// A set of event types.
#[derive(Clone, Debug, Default)]
pub struct EventTypes {
    /// The kinds of events in it.
    pub kinds: EventSet,
    activities: Vec<EventType>,
}

impl EventTypes {
    /// All names that [`parse`](Self::parse) accepts: those of groups and of single types.
    pub fn names() -> impl Iterator<Item = &'static str> {
        let groups = ["default", "drops", "deliveries", "all"].into_iter();
        groups.chain(EventType::all().map(EventType::name))
    }

    /// The types with these names. The error is the first unknown name.
    pub fn parse<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<Self, &'a str> {
        let mut types = Self::default();
        for name in names {
            match name {
                "default" => types.add(DEFAULT),
                "drops" => types.add(DROPS.map(EventType::Kind)),
                "deliveries" => types.add(DeliveryStep::ALL.map(EventType::Delivery)),
                // Events of deliveries slow down each message, so a sink has to ask for them by name.
                "all" => types.add(EventType::all().filter(|it| !it.is_delivery())),
                _ => types.add([EventType::all().find(|it| it.name() == name).ok_or(name)?]),
            }
        }
        Ok(types)
    }

    fn add(&mut self, types: impl IntoIterator<Item = EventType>) {
        for one in types {
            match one {
                EventType::Kind(kind) => self.kinds = self.kinds.with(kind),
                activity if self.activities.contains(&activity) => {}
                activity => self.activities.push(activity),
            }
        }
    }

    /// The types that tenants can choose. None occurs for a message that is delivered: a node makes the events of these
    /// types for all tenants.
    pub fn of_tenants() -> Self {
        let mut types = Self::default();
        types.add(DEFAULT);
        types.add(DROPS.map(EventType::Kind));
        types.add(
            [EventKind::PubActionDisallow, EventKind::OutOfTenantResource].map(EventType::Kind),
        );
        types
    }

    /// The types in the set.
    pub fn iter(&self) -> impl Iterator<Item = EventType> {
        EventType::all().filter(|one| self.contains(*one))
    }

    /// Whether the set has a type that occurs for each delivered message.
    pub fn has_deliveries(&self) -> bool {
        self.activities.iter().any(|it| it.is_delivery())
    }

    /// Whether the set has this type.
    pub fn contains(&self, one: EventType) -> bool {
        match one {
            EventType::Kind(kind) => self.kinds.contains(kind),
            activity => self.activities.contains(&activity),
        }
    }
}
