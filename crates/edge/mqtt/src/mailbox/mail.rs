//! The messages in a mailbox.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bifrust_dist::{LiveMember, MatchError, Matched, Publication, PublishError, RouteError};
use bifrust_inbox::{
    Delivery, Fetched, FoundQueue, GroupNews, InboundId, InboxError, ListedSubscription, LoanPush,
    Opened, PicksError, Queued, SeatReply, Settle, Subscribed,
};
use bifrust_model::{ClientInfo, Hlc, Subscription, Tenant, TenantNumber, Topic, TopicFilter};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_plugin_api::{Access, AuthAnswer, ExchangeAnswer};
use bifrust_registry::RegistryError;
use bifrust_retain::{Page, RetainError};
use bifrust_session_dict::Claim;
use bifrust_transport::Stream;

use super::stores::Ticket;
use crate::chain::ChainAnswer;
use crate::id::{ConnectionId, id_of};
use crate::session::orphan::Orphan;
use crate::session::seats::SeatId;
use crate::session::share::Shared;

/// An accepted connection.
pub(crate) struct Arrival {
    pub(crate) stream: Stream,
    pub(crate) peer: SocketAddr,
    /// Index into the configured listeners.
    pub(crate) listener: usize,
}

/// A message for one member of a shared subscription.
pub(crate) struct Handoff {
    pub(crate) to: ConnectionId,
    pub(crate) shared: Shared,
}

impl Handoff {
    /// No connection has this slot.
    pub(crate) const NO_SLOT: u32 = u32::MAX;

    pub(crate) fn mail(to: LiveMember, shared: Shared) -> Mail {
        let to = id_of(to);
        Mail::Share(Box::new(Self { to, shared }))
    }

    /// For any other member.
    pub(crate) fn refused(by: LiveMember, shared: Shared) -> Mail {
        let missing = LiveMember {
            slot: Self::NO_SLOT,
            ..by
        };
        Self::mail(missing, shared)
    }
}

/// A message to a shard.
pub(crate) enum Mail {
    Arrived(Arrival),
    /// A worker that no longer runs the shard got a report about this socket.
    Ready {
        slot: u32,
    },
    /// For the matching connected subscribers of this shard.
    Publish(Arc<Publication>),
    /// For the chosen member of a shared subscription.
    Share(Box<Handoff>),
    /// The members have been looked up again for the first message that moves to another member.
    Rematched {
        result: Result<Arc<Matched>, MatchError>,
    },
    /// A message that moved to a persistent member was not delivered.
    Undelivered {
        shared: Box<Shared>,
        error: PublishError,
    },
    /// Messages for a persistent session.
    Push {
        to: ConnectionId,
        epoch: u64,
        deliveries: Vec<Delivery>,
    },
    /// Messages for a member of a group with a queue.
    Lent(ConnectionId, Box<LoanPush>),
    /// For all members of groups in this shard.
    GroupNews(Arc<GroupNews>),
    /// A newer connection claims the session.
    Kick {
        to: ConnectionId,
    },
    Completed {
        to: ConnectionId,
        what: Completion,
        /// Bytes that were on their way to a durable store until now.
        ticket: Ticket,
    },
    /// The routes of the filters with these indexes were added or removed.
    Routed {
        tenant: TenantNumber,
        filters: smallvec::SmallVec<usize, 1>,
        result: Result<(), RouteError>,
    },
    /// Runs a function on the shard, for an operator.
    Visit(Visit),
    /// Only wakes the shard.
    Nothing,
    /// Closes all connections, at the latest at the deadline.
    Stop {
        deadline: Instant,
    },
}

/// The answer of a service to a connection's request.
pub(crate) enum Completion {
    Authenticated(Box<AuthAnswer>),
    Exchanged(Box<ExchangeAnswer>),
    Chained(Box<ChainAnswer>),
    /// Whether the will in a CONNECT is permitted.
    WillAccess(Access),
    /// The number of the other clients of a connecting client's user.
    UserCounted(Result<usize, bifrust_plugin_api::AuthError>),
    Tenant(Result<Arc<Tenant>, RegistryError>),
    Claimed(Claim),
    Attached(Box<Result<Opened, InboxError>>),
    /// It is stored that the client knows of its new session.
    Told(Result<(), InboxError>),
    Detached(Result<(), InboxError>),
    /// The will with this epoch has been sent. Without an epoch: the mail that waited at the connect is delivered.
    HoldEnded(TenantNumber, Option<u64>),
    /// For the publish at this place in the inbound pipeline.
    Step(u64, PublishStep),
    /// Whether a filter of a SUBSCRIBE or UNSUBSCRIBE is permitted. The number is its index in the
    /// packet.
    FilterAccess(usize, Access),
    /// Whether the group of such a filter accepts its QoS.
    FilterQos(usize, Access),

    /// For a QoS 0 message: its publisher, whose connection may have ended, its topic, and whether it cleared the retained
    /// message.
    RetainedQos0(Arc<ClientInfo>, Topic, bool, Result<Hlc, RetainError>),

    /// The number is the token of the waiting acknowledgement.
    Delivered(u64, Result<(), PublishError>),
    /// Whether a QoS 0 publish reached its durable receivers.
    DeliveredQos0 {
        publisher: Arc<ClientInfo>,
        /// Whether the message has waited for a beat or a broadcast. Its session does not end before this answer.
        is_awaited: bool,
        result: Result<(), PublishError>,
    },
    /// A QoS 2 identifier has been freed, so its exchange can be answered: the token, identifier
    /// and reason of the answer.
    Released(u64, u16, ReasonCode, Result<(), InboxError>),
    /// Messages that are published on any node get later stamps than this one, so SUBACK can be sent.
    ClocksAdvanced(Hlc),
    /// Whether the routes of the repeated SUBSCRIBE with this stamp exist.
    RoutesFound(Hlc, bool),
    /// Whether an existing subscription is still permitted.
    FilterReviewed(Subscription, Access),
    /// Whether the client may still get a queued message with this topic.
    TopicReviewed(Topic, Access),
    /// More may be known about the totals of the tenant of a client that connects.
    TotalsForConnection {
        took_over: bool,
    },
    /// That news for a client that needs room for a new persistent session.
    TotalsForSession,
    /// Whether a client that connects has a stored session.
    LookedUp(Result<bifrust_inbox::Lookup, InboxError>),
    /// Whether a tenant whose queues are at their quota has a group with a queue.
    GroupsFound(bool),
    /// The subscriptions of a persistent session that wants more, near a quota.
    HeldRead(Result<Vec<ListedSubscription>, InboxError>),
    /// The subscriptions of a persistent session, to be checked again.
    Subscriptions(Result<Vec<ListedSubscription>, InboxError>),
    /// The limits of a persistent session whose rules no longer permit these filters.
    LimitsRead(
        Vec<Subscription>,
        Result<bifrust_inbox::SessionLimits, InboxError>,
    ),
    /// Subscriptions of a persistent session were made dormant, woken or removed after a change of its rules.
    ReviewStored(Result<(), InboxError>),
    /// Whether a dormant subscription is permitted again.
    DormantChecked(TopicFilter, Access),
    /// Entries were held or released, except for these, which have left the queue.
    Marked(Result<Vec<u64>, InboxError>),
    Subscribed(Result<Vec<Subscribed>, InboxError>),
    Unsubscribed(Result<Vec<bool>, InboxError>),
    Fetched(Result<Fetched, InboxError>),
    Settled(Vec<Settle>, Result<(), InboxError>),
    /// A group, and its declaration if it has one.
    GroupFound(Box<(TopicFilter, Result<Option<FoundQueue>, InboxError>)>),
    Seat(SeatId, Box<Result<SeatReply, InboxError>>),
    /// Whether the client may get the loan with this packet identifier.
    LoanJudged(u16, Access),
    /// A connection that has ended has given up one of its seats.
    SeatLeft,
    /// The retained copies that a scan waited for are stored.
    ScanReady(u64),
    RetainedPage(TenantNumber, u64, Box<Result<Page, RetainError>>),
    /// The scans with these numbers would find nothing.
    RuledOut(TenantNumber, Vec<u64>),
    RetainedInserted(Result<Queued, InboxError>),
}

impl Completion {
    /// Whether it concerns a publish of the client.
    pub(crate) fn is_for_publish(&self) -> bool {
        use Completion::{Delivered, DeliveredQos0, Released, RetainedQos0, Step};
        matches!(
            self,
            Step(..) | RetainedQos0(..) | Delivered(..) | DeliveredQos0 { .. } | Released(..)
        )
    }
}

impl Mail {
    /// The publication, if the mail is a message for clients of the shard.
    pub(crate) fn publication(&self) -> Option<&Publication> {
        match self {
            Self::Publish(publication) => Some(publication),
            Self::Share(handoff) => Some(&handoff.shared.publication),
            _ => None,
        }
    }
}

/// The result of a step that a publish in the pipeline has waited for.
pub(crate) enum PublishStep {
    /// Whether it is permitted.
    Access(Access),
    /// Its QoS 2 identifier is stored.
    Begun(Result<InboundId, InboxError>),
    /// Its receivers, to tell whether the quota of queue space refuses it.
    Previewed(Result<Arc<Matched>, MatchError>),
    /// Its retained copy is stored.
    Retained(Result<Hlc, RetainError>),
    Matched(Result<Arc<Matched>, MatchError>),
    /// The members that were chosen for it are stored.
    Picked(Option<Box<Orphan>>, Result<(), PicksError>),
    /// The pipeline has had to stop for other tenants, and has its next turn.
    Turn,
}

/// A function that a shard calls with itself. Mailboxes do not know the type of the shard.
pub(crate) type Visit = Box<dyn FnOnce(&mut dyn std::any::Any) + Send>;
