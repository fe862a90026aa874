//! What a member's connection and the queue of its group tell each other.
//!
//! A connection has a *seat* in each partition. It *offers* credit and a block of packet identifiers, and the partition
//! *lends* it messages. A loan ends when the client acknowledges it, or when it goes back to the queue.

use std::sync::Arc;

use bifrust_model::{ClientId, Hlc, Message, Qos, SubscriptionOptions, TenantNumber, TopicFilter};
use bifrust_session_dict::ConnectionRef;

use crate::{Declaration, PartitionKey, SessionRanges};

/// The session that has a seat.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SeatKey {
    /// The session's incarnation. It comes first, because numbers compare faster than texts.
    pub incarnation: u64,
    /// The client identifier.
    pub client: ClientId,
}

/// Orders the requests for a seat. A partition ignores a request that a later one has overtaken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Turn {
    /// The number of the connection.
    pub epoch: u64,
    /// Rises with each request of the connection that joins, leaves, recalls loans or changes the offer.
    pub serial: u64,
}

/// The sender of a request for a seat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeatRef {
    /// The session.
    pub key: SeatKey,
    /// The place of the request among those of the session.
    pub turn: Turn,
}

/// Consecutive packet identifiers, which the connection uses for nothing else.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IdBlock {
    /// The first identifier; at least 1 unless the block is empty.
    pub first: u16,
    /// Number of identifiers.
    pub len: u16,
}

impl IdBlock {
    /// Whether the block has this identifier.
    pub fn contains(self, id: u16) -> bool {
        id.wrapping_sub(self.first) < self.len
    }
}

/// What a member can take. An offer replaces the previous one, so repeating it does no harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The seat gets a further loan while it has fewer than this many.
    pub credit: u16,
    /// The seat gets a further loan while its loans have fewer bytes than this.
    pub bytes: u32,
    /// The identifiers for new loans.
    pub ids: IdBlock,
    /// The QoS of the subscription.
    pub qos: Qos,
    /// A number that differs between connections, and changes with the client's topic rules. The seat is not lent a withheld message again while
    /// this stays the same.
    pub rights: u64,
}

/// What has become of loans, by their numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcomes {
    /// PUBREC has arrived. PUBREL waits until this is stored.
    pub received: Vec<u64>,
    /// The delivery has ended.
    pub done: Vec<u64>,
    /// The client may not get these messages, and no other member must miss them.
    pub withheld: Vec<u64>,
    /// The client has answered with these reason codes of 0x80 or above.
    pub refused: Vec<(u64, u8)>,
}

impl Outcomes {
    /// Number of outcomes.
    pub fn len(&self) -> usize {
        self.received.len() + self.done.len() + self.withheld.len() + self.refused.len()
    }

    /// Whether there are no outcomes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds later outcomes.
    pub fn append(&mut self, mut later: Self) {
        self.received.append(&mut later.received);
        self.done.append(&mut later.done);
        self.withheld.append(&mut later.withheld);
        self.refused.append(&mut later.refused);
    }
}

/// A connection's request for its seat.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The outcomes that the partition has not confirmed yet.
    pub outcomes: Outcomes,
    /// `None` while the connection takes no new messages, because its subscription has ended or is dormant.
    pub offer: Option<Offer>,
    /// The loans from this number on were not sent and never will be, so they go back to the queue.
    pub recall_from: Option<u64>,
    /// The loans after this number have not arrived, and are pushed again.
    pub push_after: Option<u64>,
}

/// The end of a connection's seat.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leave {
    /// The outcomes that the partition has not confirmed yet.
    pub outcomes: Outcomes,
    /// As in [`Report`].
    pub recall_from: Option<u64>,
    /// Whether the session ends too, so that no later connection finishes its loans.
    pub ends_session: bool,
    /// Set if a message of the group may have ended the connection.
    pub failure: Option<Failure>,
}

/// The end of a connection that its client has caused in the middle of its work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Failure {
    /// Whether the client has exceeded the group's time limit.
    pub has_timed_out: bool,
    /// Set in the partition that has lent the oldest unanswered message of the group, if that message has QoS 1.
    pub blame: Option<Blame>,
}

/// The loan that a failure counts against. Only the connection knows in which order it has sent the loans of several
/// partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Blame {
    /// The number of the loan.
    pub loan: u64,
    /// Whether the client had no other message of the group.
    pub is_alone: bool,
}

/// A loan of an earlier connection of the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EarlierLoan {
    /// The number of the loan.
    pub number: u64,
    /// Its packet identifier.
    pub packet_id: u16,
    /// Whether PUBREC has arrived, so that only PUBREL has to be repeated.
    pub is_received: bool,
}

/// A partition's reply to a request for a seat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SeatReply {
    /// The connection has the seat.
    Joined {
        /// The unfinished loans of the session, in order.
        earlier: Vec<EarlierLoan>,
        /// New loans have this number or a higher one.
        next_loan: u64,
    },
    /// The report is stored.
    Reported {
        /// The seat's highest unfinished loan, or 0.
        last_loan: u64,
        /// As in `Joined`.
        next_loan: u64,
    },
    /// The partition or the seat does not exist, and has no loans.
    Gone,
    /// A newer connection has the seat, or the partition's leader has given this connection's node up.
    Fenced,
}

/// A message that is lent to a seat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loan {
    /// The number of the loan. A partition never uses a number twice.
    pub number: u64,
    /// The seat's unfinished loan before this one, or 0. A connection that does not know that loan has missed a push.
    pub previous: u64,
    /// The packet identifier to send the message with.
    pub packet_id: u16,
    /// The QoS of the delivery.
    pub qos: Qos,
    /// Whether the message has failed before, so that the connection has to send it alone.
    pub is_suspect: bool,
    /// The message.
    pub message: Arc<Message>,
}

/// Durable loans on their way to a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoanPush {
    /// The partition that lends.
    pub partition: PartitionKey,
    /// The connection that has the seat.
    pub to: ConnectionRef,
    /// The number of that connection.
    pub epoch: u64,
    /// The loans in order. None: the connection has lost its seat.
    pub loans: Vec<Loan>,
    /// Whether further messages wait in the partition.
    pub has_backlog: bool,
}

/// What the connection of a member learns about the queue of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundQueue {
    /// The options of the queue.
    pub declaration: Declaration,
    /// Set if the session has unsubscribed, and has left messages that no other persistent member will take.
    pub backlog: Option<Backlog>,
}

/// The messages of an automatic queue that a former member may still take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// The options of the subscription that has ended.
    pub options: SubscriptionOptions,
    /// When it ended. The session must get no later message (MQTT-3.10.4-2).
    pub until: Hlc,
}

/// A reason for the members on a node to look at their groups again.
#[derive(Clone, Debug)]
pub enum GroupNews {
    /// This group was declared, changed or deleted.
    Changed(TenantNumber, TopicFilter),
    /// The node may have missed such a change for these tenants.
    AnyChanged(std::ops::RangeInclusive<TenantNumber>),
    /// Pushes from these ranges may be lost.
    PushesLost(SessionRanges),
}

impl From<bifrust_dist::QueueNews<'_>> for GroupNews {
    fn from(news: bifrust_dist::QueueNews<'_>) -> Self {
        match news {
            bifrust_dist::QueueNews::Group(tenant, filter) => Self::Changed(tenant, filter.clone()),
            bifrust_dist::QueueNews::Tenants(tenants) => Self::AnyChanged(tenants),
        }
    }
}
