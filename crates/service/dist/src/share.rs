//! Shared subscriptions: one member of each matching group gets a message.
//!
//! A group is named by its complete filter, `$share/NAME/FILTER` or `$oshare/NAME/FILTER`. Its
//! members are sessions, each with a route of its own. `$share` picks any member for each message.
//! `$oshare` picks the same member for all messages of a publisher, which keeps their order. The
//! publisher's node picks the member: the result of [`Group::pick`] depends only on the members, their [`Load`] and a
//! random number. A group that is declared or has a persistent member also has a queue, which takes the place of its
//! members for messages of QoS 1 and 2.

mod group_set;
mod load;
pub(crate) mod online_members;
pub(crate) mod pick;
mod queue;
mod stored;

use std::sync::Arc;

use bifrust_model::{
    ClientId, FilterScope, Message, NodeRef, Qos, SubscriptionOptions, TopicFilter,
};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use self::group_set::GroupSet;
use crate::Matched;

pub(crate) use load::Loads;
pub use load::{Exclusion, Load, OnlineGuard, Readiness};
pub use pick::hash_publisher;
pub use queue::{Order, QueueRoute};
pub use stored::{KeyedPicks, StoredPick};

/// In picks, the partitions of a queue have the indexes from this one on.
const FIRST_PARTITION: usize = 1 << 30;

/// A connected session as a member of a group. Each connection of a client is a separate member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LiveMember {
    /// The node that serves the connection, and its incarnation.
    pub node: NodeRef,
    /// The connection shard.
    pub shard: u16,
    /// The connection's slot in the shard.
    pub slot: u32,
    /// Tells apart the connections that have used this slot.
    pub generation: u32,
}

/// Identifies a member of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MemberId {
    /// A session that ends with its connection.
    Live(LiveMember),
    /// A persistent session.
    Inbox {
        /// The client identifier.
        client: ClientId,
        /// The session's incarnation, which tells consecutive sessions of a client apart.
        incarnation: u64,
    },
    /// A partition of the group's queue. It is never among [`Group::members`], but a pick can name it.
    Queue(u8),
}

impl MemberId {
    /// Whether messages for this receiver are stored.
    pub fn is_durable(&self) -> bool {
        self.node().is_none()
    }

    /// The node of a live member.
    fn node(&self) -> Option<NodeRef> {
        match self {
            Self::Live(live) => Some(live.node),
            Self::Inbox { .. } | Self::Queue(_) => None,
        }
    }

    /// Input for the rendezvous hash of ordered groups. It is the same for all sessions of a
    /// persistent client.
    fn weight(&self) -> u64 {
        match self {
            Self::Inbox { client, .. } => xxh3_64(client.as_str().as_bytes()),
            Self::Queue(_) => 0,
            Self::Live(live) => {
                let mut bytes = [0; 34];
                bytes[..16].copy_from_slice(&live.node.id.0.to_be_bytes());
                bytes[16..24].copy_from_slice(&live.node.incarnation.0.to_be_bytes());
                bytes[24..26].copy_from_slice(&live.shard.to_be_bytes());
                bytes[26..30].copy_from_slice(&live.slot.to_be_bytes());
                bytes[30..].copy_from_slice(&live.generation.to_be_bytes());
                xxh3_64(&bytes)
            }
        }
    }
}

/// A member of a group.
#[derive(Clone, Debug)]
pub struct Member {
    /// Identifies the member.
    pub id: MemberId,
    /// The options of its subscription.
    pub options: SubscriptionOptions,
    /// Whether it is online, and how many messages wait for it.
    pub load: Arc<Load>,
    weight: u64,
}

impl Member {
    /// Creates a member.
    pub fn new(id: MemberId, options: SubscriptionOptions, load: Arc<Load>) -> Self {
        let weight = id.weight();
        Self {
            id,
            options,
            load,
            weight,
        }
    }
}

/// A group that matches a topic.
#[derive(Clone, Debug)]
pub struct Group {
    /// The complete filter, which names the group.
    pub filter: TopicFilter,
    /// The members in the order of their routes' keys. Only a declared group may have none.
    pub members: Vec<Member>,
    /// Set if the group has a queue.
    pub queue: Option<QueueRoute>,
    /// The set of this group alone.
    set: GroupSet,
    is_ordered: bool,
    has_persistent_member: bool,
    /// Set if `members` has only a picked member: [`Self::has_reserve`] of the whole group.
    had_reserve: bool,
}

impl Group {
    /// Creates a group of these members.
    pub fn new(filter: TopicFilter, members: Vec<Member>) -> Self {
        let is_ordered = matches!(filter.scope(), FilterScope::OrderedShare(_));
        Self {
            set: GroupSet::of([&filter]),
            filter,
            has_persistent_member: members.iter().any(|it| it.id.node().is_none()),
            members,
            queue: None,
            is_ordered,
            had_reserve: false,
        }
    }

    /// Whether the group's routes have a persistent session or a queue.
    pub fn has_persistent_member(&self) -> bool {
        self.has_persistent_member || self.queue.is_some()
    }

    /// Whether an operator has declared the group.
    pub(crate) fn is_declared(&self) -> bool {
        self.queue.is_some_and(|it| !it.is_automatic())
    }

    /// Whether the group counts against `MaxGroupFanout`. Otherwise any reader could push out an operator's group.
    pub(crate) fn counts_for_fanout(&self) -> bool {
        !self.queue.is_some_and(QueueRoute::is_by_operator)
    }

    /// Whether the member is absent, and the group's join rule would not admit it.
    pub fn excludes(&self, member: &Member) -> bool {
        member.load.readiness_in(self.set).is_none()
            && member.load.is_excluded(&self.filter, member.options.qos)
    }

    /// Orders the groups of a match, so that `MaxGroupFanout` leaves out those first that were promised least.
    pub(crate) fn precedence(&self) -> u8 {
        match self.queue {
            Some(queue) => u8::from(!queue.is_by_operator()),
            None if self
                .members
                .iter()
                .any(|it| it.options.qos > Qos::AtMostOnce) =>
            {
                2
            }
            None => 3,
        }
    }

    /// Chooses the receiver of a message: a partition of the queue, or else a member as in [`Self::pick`]. The queue
    /// gets a message of QoS 0 only if no member does, and counts it as dropped.
    pub fn choose(
        &self,
        message: &Message,
        seed: u64,
        may: impl Fn(&Member) -> bool,
    ) -> Option<usize> {
        let member = || {
            let may = |it: &Member| self.queue.is_none_or(|queue| queue.admits(it)) && may(it);
            self.pick((hash_publisher(&message.publisher), message.qos), seed, may)
        };
        let Some(queue) = self.queue else {
            return member();
        };
        let member = (message.qos == Qos::AtMostOnce).then(member).flatten();
        member.or_else(|| Some(FIRST_PARTITION + usize::from(queue.partition(message, seed))))
    }

    /// The receiver at an index that [`Self::choose`] has returned.
    pub fn receiver(&self, at: usize) -> Option<&Member> {
        match at.checked_sub(FIRST_PARTITION) {
            Some(partition) => queue::receiver(partition),
            None => self.members.get(at),
        }
    }

    /// The index of a receiver.
    fn position(&self, id: &MemberId) -> Option<usize> {
        match id {
            MemberId::Queue(partition) => Some(FIRST_PARTITION + usize::from(*partition)),
            _ => self.members.iter().position(|member| member.id == *id),
        }
    }

    /// A match of this group alone and the pick of `member`, to deliver one message to this member.
    pub fn only(&self, member: &Member) -> (Arc<Matched>, [Pick; 1]) {
        let group = Self {
            had_reserve: self.has_reserve(),
            queue: self.queue,
            ..Self::new(self.filter.clone(), vec![member.clone()])
        };
        let pick = Pick {
            group: 0,
            member: 0,
        };
        (
            Arc::new(Matched::default().with_groups(vec![group])),
            [pick],
        )
    }

    /// Whether the session of a picked member may take a message beyond its limits, because another member may have room.
    /// This matters only until the group has its queue.
    pub fn has_reserve(&self) -> bool {
        self.had_reserve || !self.is_ordered && self.members.len() > 1
    }

    pub(crate) fn bytes(&self) -> usize {
        let members = self.members.iter().map(|member| {
            let named = match &member.id {
                MemberId::Inbox { client, .. } => client.as_str().len() + 16,
                MemberId::Live(_) | MemberId::Queue(_) => 0,
            };
            size_of::<Member>() + size_of::<Load>() + 16 + named
        });
        size_of::<Self>() + self.filter.as_str().len() + members.sum::<usize>()
    }
}

/// The member of a group that gets a message, as indexes into
/// [`Matched::groups`](crate::Matched::groups).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pick {
    /// Index of the group.
    pub group: u32,
    /// Index of the member in the group, for [`Group::receiver`].
    pub member: u32,
}

/// The members that get a message, at most one of each group.
pub type Picks = SmallVec<Pick, 2>;

/// Tells which kinds of sessions are among picked members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Taken {
    /// Whether there are live sessions.
    pub live: bool,
    /// Whether there are persistent sessions or queues.
    pub durable: bool,
}

impl Taken {
    /// The kinds of sessions among `picks` from `matched`.
    pub fn by(matched: &Matched, picks: &[Pick]) -> Self {
        let mut taken = Self::default();
        for pick in picks {
            match matched.picked(*pick).map(|(_, member)| &member.id) {
                Some(MemberId::Live(_)) => taken.live = true,
                Some(MemberId::Inbox { .. } | MemberId::Queue(_)) => taken.durable = true,
                None => {}
            }
        }
        taken
    }
}

/// A group as stored in the routes, without the load of its members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupRoutes {
    pub(crate) filter: TopicFilter,
    pub(crate) members: Vec<(MemberId, SubscriptionOptions)>,
}

#[cfg(test)]
mod tests;
