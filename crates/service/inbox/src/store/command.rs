//! Commands to a range of sessions. They contain all times, so applying them needs no clock.

mod reply;

use std::net::SocketAddr;
use std::sync::Arc;

use bifrust_dist::RoutingKey;
use bifrust_model::{
    ClientId, Hlc, Message, NodeRef, SessionKey, Subscription, TenantNumber, TopicFilter,
};
use bifrust_session_dict::ConnectionRef;
use bytes::Bytes;

pub(crate) use self::reply::{Attached, Reply, Sessions};
use super::group::GroupCommand;
use crate::schema::{EntryHeader, Prefix};
use crate::{Cause, DormantMark, EndReport, ReservedId, SessionLimits, Will};

/// An entry of the range's log.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Command {
    Attach(Box<Attach>),
    Detach(Box<Detach>),
    Subscribe(Subscribe),
    Unsubscribe(Unsubscribe),
    ConfirmRoutes(ConfirmRoutes),
    EndRetained(EndRetained),
    Insert(Insert),
    InsertRetained(InsertRetained),
    Settle(Settle),
    BeginInbound(BeginInbound),
    ReleaseInbound(ReleaseInbound),
    StorePicks(StorePicks),
    Expire(Expire),
    WillSent(WillSent),
    ClaimWill(ClaimWill),
    ReleaseWill(ReleaseWill),
    Sweep(Sweep),
    Tidy(Tidy),
    End(End),
    /// Like `End`, but only if the session is marked, and because the disk is nearly full.
    EndMarked(End),
    SetLimits(SetLimits),
    CheckRoom(CheckRoom),
    Reconcile(Reconcile),
    InsertMoved(InsertMoved),
    Purge(Purge),
    SetDormant(SetDormant),
    Hold(Hold),
    Forget(Forget),
    IndexQueue(IndexQueue),
    Group(Box<GroupCommand>),
    MarkSeated(MarkSeated),
    MarkMember(MarkMember),
    Extend(Extend),
    Told(Told),
    MarkLoss(MarkLoss),
    ReserveId(ReserveId),
}

/// Gives a session to a connection.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Attach {
    pub(crate) mode: AttachMode,
    pub(crate) session: SessionKey,
    pub(crate) stamp: Hlc,
    pub(crate) user: Option<Arc<str>>,
    pub(crate) owner: ConnectionRef,
    pub(crate) clean_start: bool,
    pub(crate) expiry_seconds: u32,
    pub(crate) window: u16,
    pub(crate) will: Option<Will>,
    pub(crate) certificates: AtEnd<Vec<u128>>,
    /// The client's address. `None` if no client connects, and in old log entries.
    pub(crate) address: Option<SocketAddr>,
    /// Whether a new session waits for [`Told`]. False without an address, and in old log entries.
    pub(crate) begins_untold: bool,
}

/// Records that the client of this connection has got its CONNACK, and so knows that the session is new.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Told {
    pub(crate) session: SessionKey,
    pub(crate) epoch: u64,
}

/// What an [`Attach`] does besides giving the session to the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttachMode {
    /// Nothing. For a node without a cluster that knows of no will of the client.
    Plain,
    /// Settles the wills of earlier connections.
    TakeOver,
    /// Changes the rows as `TakeOver` does. The reply may be [`Reply::Resumed`].
    Resume,
    /// Repeats a `TakeOver` or a `Resume` whose reply is lost. Refused if its connection has ended since.
    Repeat,
}

/// The last field of an encoding, which is left out if it has its default. So programs without the field read and write
/// the same bytes as long as nobody uses it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AtEnd<T>(pub(crate) T);

/// Ends the connection of a session.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Detach {
    pub(crate) session: SessionKey,
    pub(crate) epoch: u64,
    pub(crate) stamp: Hlc,
    pub(crate) will: WillFate,
    pub(crate) expiry_seconds: Option<u32>,
    /// `None` if unknown, for example after a crash.
    pub(crate) sent_before: Option<u64>,
    pub(crate) routed: Vec<u16>,
    /// `None` in old log entries.
    pub(crate) report: AtEnd<Option<EndReport>>,
}

/// What happens to the will when its connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WillFate {
    Dropped,
    Due,
}

impl WillFate {
    pub(crate) fn of(cause: Cause, drops_when_stopping: bool) -> Self {
        match cause {
            Cause::Normal => Self::Dropped,
            Cause::ServerStopping if drops_when_stopping => Self::Dropped,
            Cause::WithWill | Cause::Lost | Cause::TakenOver | Cause::ServerStopping => Self::Due,
        }
    }
}

/// Adds or replaces subscriptions.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Subscribe {
    pub(crate) session: SessionKey,
    pub(crate) epoch: u64,
    /// Whether the connection with this epoch must be open. Otherwise it must have ended.
    pub(crate) is_connected: bool,
    pub(crate) stamp: Hlc,
    pub(crate) subscriptions: Vec<Subscription>,
    pub(crate) max_filters: u32,
}

/// Ends subscriptions. Their rows remain until their routes are removed.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Unsubscribe {
    pub(crate) session: SessionKey,
    pub(crate) epoch: u64,
    /// Whether the connection with this epoch must be open. Otherwise it must have ended.
    pub(crate) is_connected: bool,
    pub(crate) stamp: Hlc,
    pub(crate) filters: Vec<TopicFilter>,
}

/// Confirms that the routes agree with the subscriptions as of `changed_at`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ConfirmRoutes {
    pub(crate) session: SessionKey,
    pub(crate) incarnation: u64,
    pub(crate) changed_at: u64,
    /// Ended subscriptions whose routes are removed.
    pub(crate) gone: Vec<TopicFilter>,
}

/// Records that the retained messages for these subscriptions are in the queue.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct EndRetained {
    pub(crate) session: SessionKey,
    /// The filters, each with the time at which reading the retained messages began.
    pub(crate) queued: Vec<(TopicFilter, Hlc)>,
}

/// Queues one message for many sessions of a tenant. The message is included once.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Insert {
    pub(crate) tenant: TenantNumber,
    pub(crate) message: Arc<Message>,
    pub(crate) key: Option<Keyed>,
    pub(crate) bounds: Bounds,
    pub(crate) targets: Vec<Target>,
    /// Whether the entries share one copy of the payload.
    pub(crate) is_stored_once: AtEnd<bool>,
}

impl Insert {
    /// The key that all rows of the target's session begin with.
    pub(crate) fn key_of(&self, target: &Target) -> Bytes {
        Prefix::of(self.tenant, &target.client).into_bytes()
    }
}

/// Lets sessions recognise a message that they have already accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Keyed {
    pub(crate) key: RoutingKey,
    /// The publisher has released all generations below this one; 0 if unknown.
    pub(crate) floor: u64,
}

/// The tenant's bounds for the queue of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// The limits that somebody has chosen, or the highest numbers.
    pub(crate) messages: u32,
    pub(crate) bytes: u64,
    /// Whether QoS 0 messages are queued for offline sessions.
    pub(crate) queues_qos0: bool,
    /// Whether a full queue removes its oldest QoS 0 message to accept a new one.
    pub(crate) drops_oldest_qos0: bool,
    /// Whether a full queue removes held entries to accept a new one. False without `now_ms`.
    pub(crate) drops_held: bool,
    /// The time by which entries expire. `None` in old log entries: the command then neither indexes nor deletes
    /// expiring entries, and skips no packet identifier.
    pub(crate) now_ms: Option<u64>,
    /// The number of entries from which a queue is [long](super::pages). `None` in old log entries.
    pub(crate) long_from: Option<u32>,
    /// `None` before cluster version 8. `messages` and `bytes` then have the standard size unless somebody has chosen one.
    pub(crate) room: Option<super::PackedRoom>,
}

impl Bounds {
    /// The bounds for a message of QoS 0, whose publisher nothing slows down.
    #[inline]
    pub(crate) fn for_qos0(mut self) -> Self {
        if let Some(room) = &self.room {
            if self.messages == u32::MAX {
                self.messages = room.standard_messages;
            }
            if self.bytes == u64::MAX {
                self.bytes = room.standard_bytes;
            }
        }
        self
    }
}

/// A session that gets the message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) client: ClientId,
    pub(crate) incarnation: u64,
    pub(crate) header: EntryHeader,
}

/// Queues retained messages for one session, as many as fit.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct InsertRetained {
    pub(crate) session: SessionKey,
    pub(crate) epoch: u64,
    pub(crate) bounds: Bounds,
    pub(crate) messages: Vec<(EntryHeader, Arc<Message>)>,
}

/// Queues messages that have waited at another member of their group, as many as fit. Only old log entries have this.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct InsertMoved {
    pub(crate) session: SessionKey,
    pub(crate) incarnation: u64,
    pub(crate) bounds: Bounds,
    pub(crate) messages: Vec<(EntryHeader, Arc<Message>)>,
}

/// Removes entries from a queue.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Settle {
    pub(crate) session: SessionKey,
    pub(crate) epoch: u64,
    pub(crate) received: Vec<u64>,
    pub(crate) done: Vec<u64>,
    pub(crate) mode: SettleMode,
}

/// The state that the connection with the epoch of a [`Settle`] must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SettleMode {
    /// The connection is open. It has finished the `expired` entries of `done` without sending them.
    Connected { expired: Vec<u64> },
    /// The connection has ended.
    Stored,
}

impl Default for SettleMode {
    fn default() -> Self {
        Self::Connected {
            expired: Vec::new(),
        }
    }
}

/// Records a QoS 2 publish from the client.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct BeginInbound {
    pub(crate) session: SessionKey,
    pub(crate) epoch: u64,
    pub(crate) stamp: Hlc,
    pub(crate) packet_id: u16,
    /// `None` in old log entries, whose generations come from the counter alone.
    pub(crate) content: Option<InboundContent>,
}

/// Tells a repeated publish from a new one that reuses a packet identifier from before a rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InboundContent {
    /// The DUP flag.
    pub(crate) is_repeated: bool,
    /// A hash of the topic and the payload.
    pub(crate) hash: u64,
}

/// Prepares a session for its next connection after a rollback, and marks its routes as unconfirmed.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Reconcile {
    pub(crate) session: SessionKey,
    pub(crate) rollback: u64,
    pub(crate) stamp: Hlc,
}

/// Releases the packet identifier of a QoS 2 publish from the client.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ReleaseInbound {
    pub(crate) session: SessionKey,
    pub(crate) epoch: u64,
    pub(crate) stamp: Hlc,
    pub(crate) packet_id: u16,
}

/// Stores the group members picked for a QoS 2 publish from the client.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StorePicks {
    pub(crate) session: SessionKey,
    pub(crate) epoch: u64,
    pub(crate) packet_id: u16,
    pub(crate) generation: u64,
    /// Encoded by `bifrust-dist`.
    pub(crate) picks: Bytes,
}

/// Ends the session if it has expired.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Expire {
    pub(crate) session: SessionKey,
    pub(crate) epoch: u64,
    pub(crate) stamp: Hlc,
}

/// Ends a session whose connection with this epoch has ended.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct End {
    pub(crate) session: SessionKey,
    pub(crate) epoch: u64,
    pub(crate) stamp: Hlc,
}

/// Deletes a will that was sent or must not be sent.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct WillSent {
    pub(crate) session: SessionKey,
    pub(crate) epoch: u64,
}

/// Lets one of the nodes that share the sessions send a will that is due. Several may try: the old and the new
/// leader of the range, and the node of the client's next connection.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ClaimWill {
    pub(crate) session: SessionKey,
    pub(crate) epoch: u64,
    pub(crate) node: NodeRef,
    /// A node that had claimed the will and loses the claim, because it has ended or takes too long.
    pub(crate) ended: Option<NodeRef>,
    /// Whether the claim stays when the session ends.
    pub(crate) is_lasting: bool,
}

/// A client connects while the node of its former connection may not answer. Its will is due if the node has been away for
/// longer than the Will Delay Interval.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ReleaseWill {
    pub(crate) session: SessionKey,
    pub(crate) stamp: Hlc,
    /// The user that connects. A will is released only if the session belongs to it.
    pub(crate) user: Option<Arc<str>>,
    /// The nodes that do not answer, and for how many milliseconds.
    pub(crate) away: Vec<(NodeRef, u64)>,
}

/// Deletes a limited number of an ended session's rows.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Sweep {
    pub(crate) session: SessionKey,
    pub(crate) incarnation: u64,
    /// Subscriptions whose routes are removed.
    pub(crate) filters: Vec<TopicFilter>,
    /// Maximum number of other rows to delete.
    pub(crate) limit: u32,
    /// Whether the cursor records how far the steps have come. False in old log entries, where each step passes all
    /// deleted rows again.
    pub(crate) resumes: bool,
}

/// Deletes records of publishers that have no unreleased publishes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Tidy {
    pub(crate) session: SessionKey,
    pub(crate) incarnation: u64,
    pub(crate) publishers: Vec<ClientId>,
}

/// Deletes records of publishers that had neither a session nor a will after these records were read.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Forget {
    pub(crate) session: SessionKey,
    pub(crate) incarnation: u64,
    pub(crate) records: Vec<PublisherRecord>,
}

/// A row that tells which publishes or wills a session has accepted from a publisher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PublisherRecord {
    pub(crate) publisher: ClientId,
    pub(crate) is_of_wills: bool,
    pub(crate) value: Bytes,
}

impl PublisherRecord {
    pub(crate) fn key(&self, prefix: &Prefix, incarnation: u64) -> Bytes {
        if self.is_of_wills {
            prefix.seen_wills(incarnation, &self.publisher)
        } else {
            prefix.seen(incarnation, &self.publisher)
        }
    }
}

/// Deletes a limited number of expired entries.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Purge {
    pub(crate) session: SessionKey,
    pub(crate) now_ms: u64,
}

/// Indexes a limited number of entries that were stored without an index, and pages them if the queue is long.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct IndexQueue {
    pub(crate) session: SessionKey,
    /// See [`Bounds::long_from`]. Also the number of entries in one step.
    pub(crate) long_from: u32,
}

/// Makes subscriptions dormant, or wakes them. Their routes stay.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SetDormant {
    pub(crate) session: SessionKey,
    pub(crate) epoch: u64,
    pub(crate) filters: Vec<TopicFilter>,
    /// `None` wakes the subscriptions.
    pub(crate) mark: Option<DormantMark>,
}

/// Records whether a session may have seats in the queue of a group.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct MarkSeated {
    pub(crate) session: SessionKey,
    pub(crate) epoch: u64,
    pub(crate) filter: TopicFilter,
    pub(crate) is_seated: bool,
}

/// Holds unsent entries for dormant subscriptions, or releases them.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Hold {
    pub(crate) session: SessionKey,
    pub(crate) epoch: u64,
    /// The connection has sent no entry from this number on.
    pub(crate) sent_before: u64,
    /// The number of each entry, and whether it is held from now on.
    pub(crate) marks: Vec<(u64, bool)>,
}

/// Replaces the session's [`ReservedId`]. The entry of the former one is finished.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ReserveId {
    pub(crate) session: SessionKey,
    pub(crate) epoch: u64,
    pub(crate) reserved: ReservedId,
}

/// [Marks](super::loss_mark) a session for a loss outside its own queue.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct MarkLoss {
    pub(crate) session: SessionKey,
    pub(crate) incarnation: u64,
    /// The time of the loss; `None` if the command only concerns earlier losses.
    pub(crate) lost_ms: Option<u64>,
    /// Whether a connection has to end whose CONNACK has not reported all losses.
    pub(crate) closes: bool,
}

/// Replaces the limits of a session, whether it has a connection or not.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SetLimits {
    pub(crate) session: SessionKey,
    pub(crate) incarnation: u64,
    pub(crate) limits: SessionLimits,
}

/// Raises the session expiry of a session without a connection.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Extend {
    pub(crate) session: SessionKey,
    pub(crate) incarnation: u64,
    pub(crate) expiry_seconds: u32,
}

/// Asks whether a session that [`Reply::Full`] has named still refuses publishers, and deletes expired entries. This is no
/// query, because only commands know the size of a queue without reading it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CheckRoom {
    pub(crate) session: SessionKey,
    pub(crate) incarnation: u64,
    pub(crate) bounds: Bounds,
}

/// Records that the queue of a group has the session as a member. The subscription's row then outlives the subscription,
/// as with [`MarkSeated`], so that a later connection finds the messages that were left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MarkMember {
    pub(crate) session: SessionKey,
    pub(crate) incarnation: u64,
    pub(crate) filter: TopicFilter,
}
