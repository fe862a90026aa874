//! The queue of a group, as operators see it.

mod messages;

use bifrust_dist::{Order, QueueRoute};
use bifrust_model::{ClientId, NodeRef, Qos, TenantNumber, TopicFilter};

pub use messages::{
    AsideMessage, AsideNote, AsidePosition, AsideReason, PeekPosition, PeekedMessage, Purged,
};

/// One partition of a group's queue. Each partition is a whole queue with a part of the limits.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PartitionKey {
    /// The tenant of the group.
    pub tenant: TenantNumber,
    /// The complete filter, which names the group.
    pub filter: TopicFilter,
    /// The number of the partition. Partition 0 has the group's declaration, which the other partitions copy.
    pub number: u8,
}

impl PartitionKey {
    /// Partition 0 of a group.
    pub fn first(tenant: TenantNumber, filter: TopicFilter) -> Self {
        Self {
            tenant,
            filter,
            number: 0,
        }
    }

    /// Another partition of the same group.
    #[must_use]
    pub fn with_number(&self, number: u8) -> Self {
        Self {
            number,
            ..self.clone()
        }
    }

    /// A copy with its own text. A key that was decoded from a command can keep that whole command in memory.
    pub(crate) fn detached(&self) -> Self {
        let filter = TopicFilter::new(self.filter.as_str().into());
        Self {
            filter: filter.expect("the filter was valid before"),
            ..*self
        }
    }
}

/// The options of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Declaration {
    /// Maximum number of messages in all partitions together.
    pub messages: u64,
    /// Maximum size of these messages in bytes.
    pub bytes: u64,
    /// Whether publishers are refused while the queue is full. Otherwise their messages are dropped for this group.
    pub refuses_publishers: bool,
    /// Which messages stay in order. It cannot be changed.
    pub order: Order,
    /// Number of partitions, 1 to 64. It can only grow, and only without an order.
    pub partitions: u8,
    /// Maximum number of unacknowledged messages of one member. `None` leaves that to the member's Receive Maximum.
    pub max_inflight: Option<u16>,
    /// A message is set aside when it has failed more often than this, the last time alone.
    pub max_returns: Option<u32>,
    /// Whether the group is not declared, and has a queue because it has a persistent member. The limits then follow from
    /// those of the members, and the queue ends with their sessions.
    pub is_automatic: bool,
    /// The options that only a declared group can have.
    pub options: GroupOptions,
}

/// The options of a declared group for failing members, a full queue and the history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupOptions {
    /// Whether a full queue drops its oldest waiting message instead of the new one.
    pub drops_oldest: bool,
    /// Whether the members get no messages.
    pub is_paused: bool,
    /// Whether a message that a member answers with an error is set aside instead of deleted.
    pub sets_aside_refused: bool,
    /// The broker disconnects a member that leaves its oldest message unacknowledged for this long. 0: never.
    pub ack_timeout_seconds: u32,
    /// For how long finished messages stay in the history. 0: the group has no history.
    pub keep_seconds: u32,
    /// Maximum size of the history in bytes. 0: [`Declaration::bytes`].
    pub keep_bytes: u64,
    /// Whether the group was declared before cluster version 8, and is not [upgraded](Declaration::upgraded) yet.
    pub has_old_defaults: bool,
}

impl GroupOptions {
    /// The time limit of a new declaration that names none.
    pub const ACK_TIMEOUT_SECONDS_DEFAULT: u32 = 30 * 60;

    /// A group without any of these options.
    pub const NONE: Self = Self {
        drops_oldest: false,
        is_paused: false,
        sets_aside_refused: false,
        ack_timeout_seconds: 0,
        keep_seconds: 0,
        keep_bytes: 0,
        has_old_defaults: false,
    };
}

impl Declaration {
    /// The number of messages or bytes that stands for no limit: the queue grows while the disk has room. Programs that
    /// read JSON numbers as doubles still get it right.
    pub const NO_LIMIT: u64 = 1_000_000_000_000_000;

    /// The most bytes that one member adds to the limit of an automatic queue, so that the sum of all fits into its field.
    /// A member without a limit adds this, for messages too.
    pub(crate) const MEMBER_MAX: u64 = 1 << 44;

    /// The default limits of release 0.5.0: messages and bytes.
    pub const OLD_DEFAULT_LIMITS: (u64, u64) = (1_000_000, 1 << 30);

    /// The declaration without the defaults of release 0.5.0, which dropped messages while the disk had room.
    #[must_use]
    pub fn upgraded(self) -> Self {
        if !self.options.has_old_defaults {
            return self;
        }
        let unless = |limit, default| {
            if limit == default {
                Self::NO_LIMIT
            } else {
                limit
            }
        };
        Self {
            messages: unless(self.messages, Self::OLD_DEFAULT_LIMITS.0),
            bytes: unless(self.bytes, Self::OLD_DEFAULT_LIMITS.1),
            refuses_publishers: !self.options.drops_oldest,
            options: GroupOptions {
                sets_aside_refused: true,
                has_old_defaults: false,
                ..self.options
            },
            ..self
        }
    }

    /// The limits that somebody has chosen: messages and bytes.
    pub fn chosen_limits(&self) -> (Option<u64>, Option<u64>) {
        let none_from = if self.is_automatic {
            Self::MEMBER_MAX
        } else {
            Self::NO_LIMIT
        };
        let chosen = |limit| (limit < none_from).then_some(limit);
        (chosen(self.messages), chosen(self.bytes))
    }

    /// Whether somebody has chosen a limit for the bytes.
    pub fn has_byte_limit(&self) -> bool {
        self.chosen_limits().1.is_some()
    }

    /// Whether `new` may replace this declaration. Other changes would move waiting messages out of their order, or
    /// leave them in a partition that no member reads.
    pub fn allows(&self, new: &Self) -> bool {
        self.conflict(new).is_none()
    }

    /// Why `new` may not replace this declaration.
    pub fn conflict(&self, new: &Self) -> Option<&'static str> {
        if new.partitions < self.partitions {
            Some(
                "a group cannot get fewer partitions; leave out the option, or delete the group first",
            )
        } else if self.is_automatic {
            // No operator has chosen the order of such a queue, and it cannot be deleted first while its members are there.
            None
        } else if new.order != self.order {
            Some(
                "the order of a declared group cannot change; let the consumers empty the queue, and delete the group first",
            )
        } else if new.partitions > self.partitions && self.order != Order::None {
            Some(
                "a group with an order cannot get more partitions; let the consumers empty the queue, and delete the group first",
            )
        } else {
            None
        }
    }

    /// Maximum size of the history of all partitions together, in bytes.
    pub fn history_bytes(&self) -> u64 {
        match self.options {
            GroupOptions {
                keep_seconds: 0, ..
            } => 0,
            GroupOptions { keep_bytes: 0, .. } => self.bytes,
            GroupOptions { keep_bytes, .. } => keep_bytes,
        }
    }

    pub(crate) fn route(&self) -> QueueRoute {
        QueueRoute::new(self.partitions, self.order)
            .automatic(self.is_automatic)
            .paused(self.options.is_paused)
            .refusing(self.is_automatic && self.refuses_publishers)
    }

    /// The limits of one partition: messages and bytes.
    pub(crate) fn partition_limits(&self) -> (u64, u64) {
        // All messages of a publisher go to one partition of an automatic queue.
        let partitions = if self.is_automatic {
            1
        } else {
            u64::from(self.partitions.max(1))
        };
        (
            self.messages.div_ceil(partitions),
            self.bytes.div_ceil(partitions),
        )
    }
}

/// The messages of a queue or of one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupSize {
    /// Messages that wait for a member with room.
    pub waiting: u64,
    /// Messages that members have got and not acknowledged.
    pub lent: u64,
    /// Messages that wait because a member's topic rules forbid them.
    pub withheld: u64,
    /// Messages that have failed, and wait for an operator.
    pub set_aside: u64,
    /// Size of all these messages in bytes.
    pub bytes: u64,
    /// When the oldest waiting or lent message was published, in milliseconds of the node's time.
    pub oldest_ms: Option<u64>,
}

impl GroupSize {
    /// Number of messages that count against the limit.
    pub fn messages(&self) -> u64 {
        self.waiting + self.lent + self.withheld + self.set_aside
    }

    /// Adds the messages of another partition.
    pub fn add(&mut self, other: &Self) {
        self.waiting += other.waiting;
        self.lent += other.lent;
        self.withheld += other.withheld;
        self.set_aside += other.set_aside;
        self.bytes += other.bytes;
        self.oldest_ms = self.oldest_ms.into_iter().chain(other.oldest_ms).min();
    }
}

/// A session that takes messages from a queue, or still has some.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMember {
    /// The client identifier.
    pub client: ClientId,
    /// The node of its connection; `None` if it has none.
    pub node: Option<NodeRef>,
    /// Number of messages that it has not finished.
    pub lent: u64,
    /// The QoS of its subscription; `None` while it takes no messages.
    pub qos: Option<Qos>,
    /// Whether it has exceeded the group's time limit lately, and gets messages only while no other member takes any.
    pub is_demoted: bool,
}

/// One partition of a group's queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupPartition {
    /// The number of the partition.
    pub number: u8,
    /// Its messages.
    pub size: GroupSize,
    /// Its limits: messages, and bytes as far as the disk and the quota allow. See [`Declaration::NO_LIMIT`].
    pub limits: (u64, u64),
}

impl GroupPartition {
    /// The used share of the message or byte limit, whichever is higher, in per cent.
    pub fn fill_percent(&self) -> u64 {
        let percent = |used: u64, limit: u64| used.saturating_mul(100) / limit.max(1);
        percent(self.size.messages(), self.limits.0).max(percent(self.size.bytes, self.limits.1))
    }

    /// Whether a further message of the average size would not fit.
    pub fn is_full(&self) -> bool {
        let (messages, bytes) = (self.size.messages(), self.size.bytes);
        messages >= self.limits.0 || bytes + bytes / messages.max(1) > self.limits.1
    }
}

/// The finished messages that a group keeps for a rewind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupHistory {
    /// Number of these messages.
    pub messages: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// The group still has every message that was published from this time on, in milliseconds of the node's time.
    pub since_ms: u64,
    /// Why earlier messages are gone; `None` if the history reaches back to its beginning.
    pub cut_by: Option<HistoryCut>,
}

/// Why messages have left the history of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryCut {
    /// They were kept for [`GroupOptions::keep_seconds`].
    Age,
    /// The history had reached [`Declaration::history_bytes`].
    Size,
    /// The tenant's queues were near their quota.
    Quota,
    /// The disk was nearly full.
    Disk,
    /// An operator has deleted them.
    Operator,
}

/// The queue of a group, with all its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupState {
    /// The complete filter, which names the group.
    pub filter: TopicFilter,
    /// Its declaration.
    pub declaration: Declaration,
    /// Its messages.
    pub size: GroupSize,
    /// Its partitions, in the order of their numbers.
    pub partitions: Vec<GroupPartition>,
    /// `None` if the group keeps no history.
    pub history: Option<GroupHistory>,
    /// Its members, ordered by client identifier.
    pub members: Vec<GroupMember>,
    /// Number of persistent sessions that subscribe to it with QoS 1 or 2, connected or not.
    pub subscribers: u32,
    /// Tells the queue from others with the same filter.
    pub created: u64,
    /// The value of `created` of the queue in a backup whose messages were added to this one, or 0.
    pub restored_from: u64,
}

/// The latest measurement of a partition that this node leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MeasuredPartition {
    /// The partition.
    pub key: PartitionKey,
    /// Its messages.
    pub size: GroupSize,
    /// Number of partitions of the group.
    pub partitions: u8,
    /// The size of its history in bytes.
    pub history_bytes: u64,
    /// Number of connected members.
    pub members: u64,
    /// The used share of its limits or of its room, whichever is highest, in per cent.
    pub fill_percent: u64,
    /// The used share of what the disk and the quota leave to it, in per cent.
    pub room_percent: u64,
    /// In partition 0 of an automatic queue with messages, how much of its session expiry each member has used at least,
    /// in per cent.
    pub expiry_percent: u64,
}

/// A group that has a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupQueue {
    /// The tenant of the group.
    pub tenant: TenantNumber,
    /// The complete filter, which names the group.
    pub filter: TopicFilter,
    /// Its declaration.
    pub declaration: Declaration,
}

/// Why a group could not be read or changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// The group is not declared, and has no persistent member.
    #[error("the group has no queue")]
    NoQueue,
    /// The filter is not shared or too long, or an `$oshare` group has no order, or the number of partitions is invalid.
    #[error("the declaration does not fit the group's filter")]
    Invalid,
    /// See [`Declaration::allows`].
    #[error("the order or the partitions of the group's queue cannot change in this way")]
    Conflict,
    /// A rewind needs [`GroupOptions::keep_seconds`].
    #[error(
        "the group keeps no history; `bifrust group declare --keep 24h` keeps the messages that are published from then on"
    )]
    NoHistory,
    /// A range has not answered. A change may have taken effect, and can be repeated.
    #[error("the group's queue has not answered; try again")]
    Unavailable,
}
