//! The route to the queue of a group. A message of QoS 1 or 2 goes to one partition of that queue, instead
//! of to a member.

use std::num::NonZeroU32;
use std::sync::{Arc, LazyLock};

use bifrust_model::{Message, Qos, SubscriptionOptions};
use xxhash_rust::xxh3::xxh3_64;

use super::{Member, MemberId, hash_publisher};

/// Which messages of a queue stay in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    /// Any member with room gets the next message.
    #[default]
    None,
    /// One member at a time gets the messages of a publisher.
    Publisher,
    /// One member at a time gets the messages of a topic.
    Topic,
}

impl Order {
    /// The number that stands for the order in rows and commands.
    pub fn number(self) -> u8 {
        self as u8
    }

    /// The order with this [number](Self::number).
    pub fn of_number(number: u8) -> Option<Self> {
        [Self::None, Self::Publisher, Self::Topic]
            .into_iter()
            .find(|order| order.number() == number)
    }

    /// A hash that is equal for messages that must stay in order. All nodes must compute the same hash.
    pub fn hash(self, message: &Message) -> u64 {
        match self {
            Self::None => 0,
            Self::Publisher => hash_publisher(&message.publisher),
            Self::Topic => xxh3_64(message.topic.as_str().as_bytes()),
        }
    }
}

/// What publishers need to know about the queue of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct QueueRoute {
    partitions: u8,
    order: u8,
    is_automatic: bool,
    is_paused: bool,
    refuses_publishers: bool,
}

impl QueueRoute {
    /// Maximum number of partitions of a queue.
    pub const PARTITIONS_MAX: u8 = 64;

    /// The route to a queue with 1 to [`Self::PARTITIONS_MAX`] partitions.
    pub fn new(partitions: u8, order: Order) -> Self {
        Self {
            partitions: partitions.clamp(1, Self::PARTITIONS_MAX),
            order: order.number(),
            is_automatic: false,
            is_paused: false,
            refuses_publishers: false,
        }
    }

    /// Marks the queue of a group that is not declared. Such a queue gets messages only while the group has a member.
    #[must_use]
    pub fn automatic(self, is_automatic: bool) -> Self {
        Self {
            is_automatic,
            ..self
        }
    }

    /// See [`Self::automatic`].
    pub fn is_automatic(self) -> bool {
        self.is_automatic
    }

    /// Marks the queue of a paused group, whose members get no message of QoS 0 either.
    #[must_use]
    pub fn paused(self, is_paused: bool) -> Self {
        Self { is_paused, ..self }
    }

    /// Marks a queue that refuses publishers when it is full.
    #[must_use]
    pub fn refusing(self, refuses_publishers: bool) -> Self {
        Self {
            refuses_publishers,
            ..self
        }
    }

    /// Whether an operator has asked for the queue: by a declaration, or by a member's session that refuses publishers.
    pub(super) fn is_by_operator(self) -> bool {
        !self.is_automatic || self.refuses_publishers
    }

    /// Whether a message that bypasses the queue may go to this member.
    pub(super) fn admits(self, member: &Member) -> bool {
        // The subscription with QoS 0 of a member that is absent, or has not heard of the declaration yet, keeps its route.
        self.is_automatic || !self.is_paused && member.options.qos > Qos::AtMostOnce
    }

    pub(crate) fn has_partition(self, number: u8) -> bool {
        number < self.partitions
    }

    /// Which messages stay in order.
    pub fn order(self) -> Order {
        Order::of_number(self.order).unwrap_or_default()
    }

    /// The route takes the place of a subscription identifier, so that it needs no commands, rows or notices of its own.
    pub(crate) fn to_options(self) -> SubscriptionOptions {
        SubscriptionOptions {
            id: NonZeroU32::new(u32::from_le_bytes([
                self.partitions,
                self.order,
                self.is_automatic.into(),
                u8::from(self.is_paused) | u8::from(self.refuses_publishers) << 1,
            ])),
            ..SubscriptionOptions::default()
        }
    }

    /// Decodes the result of [`Self::to_options`].
    pub(crate) fn from_options(options: &SubscriptionOptions) -> Self {
        let [partitions, order, is_automatic, flags] =
            options.id.map_or(0, NonZeroU32::get).to_le_bytes();
        Self::new(partitions, Order::of_number(order).unwrap_or_default())
            .automatic(is_automatic != 0)
            .paused(flags & 1 != 0)
            .refusing(flags & 2 != 0)
    }

    /// The partition for a message. In a declared queue without an order, the seed decides.
    pub fn partition(self, message: &Message, seed: u64) -> u8 {
        let number = match self.order() {
            // A group with one member then keeps the order of each publisher, as a session does.
            Order::None if self.is_automatic => hash_publisher(&message.publisher),
            Order::None => seed,
            order => order.hash(message),
        };
        // The upper half of the hash chooses the lane within the partition.
        (number as u32 % u32::from(self.partitions)) as u8
    }
}

/// A partition as the receiver of a pick. All groups share these values, so that a match stays small.
pub(super) fn receiver(partition: usize) -> Option<&'static Member> {
    static ALL: LazyLock<Vec<Member>> = LazyLock::new(|| {
        let options = SubscriptionOptions {
            qos: Qos::ExactlyOnce,
            ..SubscriptionOptions::default()
        };
        let member = |number| Member::new(MemberId::Queue(number), options, Arc::default());
        (0..QueueRoute::PARTITIONS_MAX).map(member).collect()
    });
    ALL.get(partition)
}
